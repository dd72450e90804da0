{{- if .Values.crds.install }}
{{- /* In templates and not in crds/, which Helm never upgrades. Kept on uninstall, or all policies would go with it. */}}
{{- range $file := list "sidecarpolicies" "clustersidecarpolicies" }}
{{- $crd := $.Files.Get (printf "files/%s.yaml" $file) | fromYaml }}
{{- if ne (toString $crd.kind) "CustomResourceDefinition" }}
{{- fail (printf "files/%s.yaml is not a CRD: run charts/generate" $file) }}
{{- end }}
{{- $_ := set $crd.metadata "annotations" (dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false") }}
{{- $_ := set $crd.metadata "labels" (include "sidecar-operator.labels" $ | fromYaml) }}
---
{{ toYaml $crd }}
{{- end }}
{{- end }}
