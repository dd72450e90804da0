{{- $_ := required "set s3.region to the region of the jobs' policy, such as eu-central-1" .Values.s3.region }}
{{- $size := .Values.persistence.size }}
{{- $mebibytes := mul (regexFind "[0-9]+" $size) (hasSuffix "Ti" $size | ternary 1048576 1024) }}
{{- $readers := list }}
{{- range .Values.readers }}
{{- $readers = append $readers (printf "%s/%s" $.Release.Namespace .) }}
{{- end -}}
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {{- include "sidecar-cache.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "sidecar-cache.labels" . | nindent 6 }}
  injection:
    resources: {{- toYaml .Values.resources | nindent 6 }}
    volumeMounts:
    - {name: disk, mountPath: /cache}
  s3:
    {{- toYaml .Values.s3 | nindent 4 }}
    cache:
      local:
        directory: /cache
        capacity: {{ div (mul $mebibytes 9) 10 }}Mi
      group:
        readers: {{ toJson $readers }}
      {{- with .Values.cache }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
