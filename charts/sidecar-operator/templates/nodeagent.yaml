{{- if (.Values.nodeAgent).enabled }}
{{- $name := printf "%s-node-agent" (include "sidecar-operator.fullname" .) }}
{{- /* The agent has its own name label, or the operator's Services and PodDisruptionBudget would select it. */}}
{{- $selector := dict "app.kubernetes.io/name" "sidecar-node-agent" "app.kubernetes.io/instance" .Release.Name }}
{{- $labels := merge (deepCopy $selector) (include "sidecar-operator.labels" . | fromYaml) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
rules:
# The agent reads a waiting pod's rules from its spec.
- apiGroups: [""]
  resources: [pods]
  verbs: [get]
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
- apiGroups: [security.openshift.io]
  resources: [securitycontextconstraints]
  resourceNames: [privileged]
  verbs: [use]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name | quote }}
subjects:
- kind: ServiceAccount
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml $labels | nindent 8 }}
    spec:
      serviceAccountName: {{ $name | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      # The agent finds pods among the node's processes.
      hostPID: true
      # The agent recognizes the node's network namespace, which it must not change, as its own. It opens no port.
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      # An injected pod may run on any node.
      tolerations:
      - operator: Exists
      {{- with .Values.nodeAgent.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with concat (.Values.imagePullSecrets | default list) (.Values.sidecarImage.pullSecrets | default list) | uniq }}
      imagePullSecrets:
      {{- range . }}
      - name: {{ . | quote }}
      {{- end }}
      {{- end }}
      containers:
      - name: node-agent
        image: {{ include "sidecar-operator.image" (dict "image" .Values.sidecarImage "root" .) }}
        imagePullPolicy: {{ .Values.sidecarImage.pullPolicy | default "IfNotPresent" }}
        args:
        - node-agent
        - --log-level={{ .Values.log.level }}
        - --log-format={{ .Values.log.format }}
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        resources:
          requests:
            cpu: 10m
            memory: 16Mi
          limits:
            memory: 128Mi
        securityContext:
          privileged: true
          readOnlyRootFilesystem: true
          runAsUser: 0
          runAsGroup: 0
{{- if hasPrefix "system-" (.Values.nodeAgent.priorityClassName | default "") }}
---
# GKE admits a system priority class only in a namespace that has a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
    - scopeName: PriorityClass
      operator: In
      values: [{{ .Values.nodeAgent.priorityClassName | quote }}]
{{- end }}
{{- end }}
