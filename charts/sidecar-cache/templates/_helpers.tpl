{{- define "sidecar-cache.labels" -}}
app.kubernetes.io/name: sidecar-cache
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A job's `cache.members` names both the policy and the ServiceAccount, so all objects have the release's name. */}}
{{- define "sidecar-cache.metadata" -}}
name: {{ .Release.Name | quote }}
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "sidecar-cache.labels" . | nindent 2 }}
{{- end }}
