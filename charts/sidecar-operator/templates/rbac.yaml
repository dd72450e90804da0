{{- $name := include "sidecar-operator.fullname" . }}
{{- $ownCertificates := not .Values.certificates.certManager.enabled }}
# No escalate and no bind: what the operator grants to injected pods, it holds itself.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
rules:
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies, clustersidecarpolicies]
  verbs: [get, list, watch]
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies/status, clustersidecarpolicies/status]
  verbs: [patch]
# One ConfigMap a policy; get, list and watch are granted on to its pods, only for that ConfigMap.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, delete]
# Granted on to the pods of a policy, in the namespaces of the Services that it names.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch]
- apiGroups: [""]
  resources: [endpoints]
  verbs: [get, list, watch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [pods, services, namespaces, nodes]
  verbs: [get, list, watch]
# The ranges of cluster IPs, which meshed pods redirect.
- apiGroups: [networking.k8s.io]
  resources: [servicecidrs]
  verbs: [get, list, watch]
# Which CPU and memory a namespace lets a container have.
- apiGroups: [""]
  resources: [resourcequotas, limitranges]
  verbs: [get, list, watch]
# One for each key-value group, by which its pods find each other.
- apiGroups: [""]
  resources: [services]
  verbs: [create, patch, delete]
# Rules for the requests to captured Services, where the cluster has Gateway API, and what becomes of them. Grants let the
# routes of other namespaces lead to Services.
- apiGroups: [gateway.networking.k8s.io]
  resources: [httproutes, grpcroutes, referencegrants]
  verbs: [get, list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [httproutes/status, grpcroutes/status]
  verbs: [update]
{{- if (.Values.eviction).enabled }}
# Pods that are not as their policy says, where it wants them replaced.
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
# How many pods their owners want: one that was scaled in meanwhile replaces none.
- apiGroups: [apps]
  resources: [statefulsets, daemonsets]
  verbs: [get]
- apiGroups: [""]
  resources: [replicationcontrollers]
  verbs: [get]
{{- end }}
# Which Deployment gets the Events about a pod's problems.
- apiGroups: [apps]
  resources: [replicasets]
  verbs: [get]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
# Whose token a sidecar shows that asks for the certificate of its identity.
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
{{- if (.Values.monitoring.authentication).enabled }}
# Whether the caller may read the metrics.
- apiGroups: [authorization.k8s.io]
  resources: [subjectaccessreviews]
  verbs: [create]
{{- end }}
{{- if $ownCertificates }}
# Only for caBundle.
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations]
  resourceNames: [{{ $name | quote }}]
  verbs: [get, list, watch, patch]
- apiGroups: [admissionregistration.k8s.io]
  resources: [validatingwebhookconfigurations]
  resourceNames: [{{ $name | quote }}]
  verbs: [list, watch, patch]
{{- else if (.Values.eviction).enabled }}
# Whether new pods get their sidecars: no pod is evicted otherwise.
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations]
  resourceNames: [{{ $name | quote }}]
  verbs: [get]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name | quote }}
subjects:
- kind: ServiceAccount
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
rules:
# A create has no name yet that a rule could narrow.
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
# The CA of the identities, which is the operator's own also where cert-manager serves the webhook.
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ include "sidecar-operator.identityService" . }}]
  verbs: [get, update]
{{- if $ownCertificates }}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ include "sidecar-operator.certificateSecret" . }}]
  verbs: [get, list, watch, update]
{{- end }}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ include "sidecar-operator.lease" . | quote }}]
  verbs: [get, patch, update]
# Its uid, for the owner references of the Secret and the Lease: they go with the Deployment.
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [{{ $name | quote }}]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
- kind: ServiceAccount
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
{{- if (.Values.monitoring.authentication).enabled }}
---
# For Prometheus: bind its ServiceAccount to this.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-metrics-reader
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
rules:
- nonResourceURLs: [/metrics]
  verbs: [get]
{{- end }}
