{{- $name := include "sidecar-operator.fullname" . }}
{{- include "sidecar-operator.checkPorts" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
spec:
  {{- $replicas := .Values.replicas }}
  {{- if (.Values.autoscaling).enabled }}
  {{- /* As many as there are, where that can be looked up: any other number would be in conflict with the autoscaler's. */}}
  {{- with lookup "apps/v1" "Deployment" .Release.Namespace $name }}
  {{- $replicas = .spec.replicas | default 1 }}
  {{- end }}
  {{- end }}
  replicas: {{ $replicas }}
  selector:
    matchLabels:
      {{- include "sidecar-operator.selectorLabels" . | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      {{- if .Values.hostNetwork }}
      # A node has the ports of one replica, and there may be no further node: one goes first, and the others serve meanwhile.
      maxUnavailable: 1
      maxSurge: 0
      {{- else }}
      # A replica goes only when its successor is ready: every admission request finds a replica.
      maxUnavailable: 0
      maxSurge: 1
      {{- end }}
  template:
    metadata:
      labels:
        {{- include "sidecar-operator.labelsWith" (list . .Values.podLabels) | nindent 8 }}
      annotations:
        {{- merge dict (.Values.podAnnotations | default dict) (dict "kubectl.kubernetes.io/default-container" "operator") | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      securityContext:
        {{- include "sidecar-operator.podSecurityContext" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
      {{- range . }}
      - name: {{ . | quote }}
      {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      containers:
      - name: operator
        image: {{ include "sidecar-operator.image" (dict "image" .Values.image "root" .) }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args:
        - run
        - --sidecar-image={{ include "sidecar-operator.image" (dict "image" .Values.sidecarImage "root" .) }}
        {{- if ne (.Values.sidecarImage.pullPolicy | default "IfNotPresent") "IfNotPresent" }}
        - --sidecar-image-pull-policy={{ .Values.sidecarImage.pullPolicy }}
        {{- end }}
        {{- range .Values.sidecarImage.pullSecrets }}
        - --sidecar-image-pull-secret={{ . }}
        {{- end }}
        {{- /* Not there with --reuse-values of an earlier release. */}}
        {{- with .Values.bounds }}
        {{- range .images }}
        - --allow-image={{ . }}
        {{- end }}
        {{- range $resource, $most := .maxResources }}
        {{- /* As JSON, large numbers keep their digits. 0 is a bound too. */}}
        {{- $most = toJson $most | trimAll "\"" }}
        {{- if not (has $most (list "" "null")) }}
        - --max-{{ $resource }}={{ $most }}
        {{- end }}
        {{- end }}
        {{- range .modes }}
        - --allow-mode={{ . }}
        {{- end }}
        {{- end }}
        {{- range .Values.webhook.excludedNamespaces }}
        - --exclude-namespace={{ . }}
        {{- end }}
        {{- if (.Values.eviction).enabled }}
        - --evict
        {{- end }}
        {{- if (.Values.nodeAgent).enabled }}
        - --node-agent
        {{- end }}
        {{- with .Values.clusterNetworks }}
        - --cluster-networks={{ join "," . }}
        {{- end }}
        - --webhook-address=[::]:{{ .Values.webhook.port }}
        - --admin-address=[::]:{{ include "sidecar-operator.metricsPort" . }}
        {{- if (.Values.monitoring.authentication).enabled }}
        - --metrics-authentication
        {{- end }}
        - --webhook-service={{ include "sidecar-operator.webhookService" . }}
        - --webhook-configuration={{ $name }}
        {{- if .Values.certificates.certManager.enabled }}
        - --certificate-dir=/etc/sidecar-operator/certificates
        {{- else }}
        - --certificate-secret={{ include "sidecar-operator.certificateSecret" . }}
        - --ca-validity={{ .Values.certificates.caValidity }}
        - --leaf-validity={{ .Values.certificates.leafValidity }}
        {{- end }}
        - --identity-address=[::]:{{ include "sidecar-operator.identityPort" . }}
        {{- if (.Values.relay).enabled }}
        - --relay-address=[::]:{{ include "sidecar-operator.relayPort" . }}
        {{- end }}
        - --identity-service={{ include "sidecar-operator.identityService" . }}
        - --identity-secret={{ include "sidecar-operator.identityService" . }}
        {{- if (.Values.identity).caSecret }}
        - --identity-ca-dir=/etc/sidecar-operator/identity-ca
        {{- end }}
        {{- with (.Values.identity).trustDomain }}
        - --identity-trust-domain={{ . }}
        {{- end }}
        {{- with (.Values.identity).caValidity }}
        - --identity-ca-validity={{ . }}
        {{- end }}
        {{- with (.Values.identity).certificateValidity }}
        - --identity-certificate-validity={{ . }}
        {{- end }}
        - --lease={{ include "sidecar-operator.lease" . }}
        - --deployment={{ $name }}
        - --log-level={{ .Values.log.level }}
        - --log-format={{ .Values.log.format }}
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        ports:
        - name: webhook
          containerPort: {{ .Values.webhook.port }}
          protocol: TCP
        - name: identity
          containerPort: {{ include "sidecar-operator.identityPort" . }}
          protocol: TCP
        {{- if (.Values.relay).enabled }}
        - name: relay
          containerPort: {{ include "sidecar-operator.relayPort" . }}
          protocol: TCP
        {{- end }}
        - name: http
          containerPort: {{ include "sidecar-operator.metricsPort" . }}
          protocol: TCP
        startupProbe:
          httpGet:
            path: /healthz
            port: http
          {{- include "sidecar-operator.probeTimings" (list .Values.startupProbe (dict "periodSeconds" 1 "timeoutSeconds" 1 "failureThreshold" 60)) | nindent 10 }}
        livenessProbe:
          httpGet:
            path: /healthz
            port: http
          {{- include "sidecar-operator.probeTimings" (list .Values.livenessProbe (dict "periodSeconds" 10 "timeoutSeconds" 2 "failureThreshold" 3)) | nindent 10 }}
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          {{- include "sidecar-operator.probeTimings" (list .Values.readinessProbe (dict "periodSeconds" 2 "timeoutSeconds" 2 "failureThreshold" 2)) | nindent 10 }}
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        securityContext:
          {{- include "sidecar-operator.securityContext" . | nindent 10 }}
        {{- if or .Values.certificates.certManager.enabled (.Values.identity).caSecret }}
        volumeMounts:
        {{- if .Values.certificates.certManager.enabled }}
        - name: certificates
          mountPath: /etc/sidecar-operator/certificates
          readOnly: true
        {{- end }}
        {{- if (.Values.identity).caSecret }}
        - name: identity-ca
          mountPath: /etc/sidecar-operator/identity-ca
          readOnly: true
        {{- end }}
        {{- end }}
      {{- if or .Values.certificates.certManager.enabled (.Values.identity).caSecret }}
      # Directories and not single files, so that renewed certificates arrive in running pods.
      volumes:
      {{- if .Values.certificates.certManager.enabled }}
      - name: certificates
        secret:
          secretName: {{ include "sidecar-operator.certManagerSecret" . }}
          defaultMode: 0440
      {{- end }}
      {{- with (.Values.identity).caSecret }}
      - name: identity-ca
        secret:
          secretName: {{ . | quote }}
          defaultMode: 0440
      {{- end }}
      {{- end }}
      # The replicas of one revision are spread, so that a rollout does not count the ones that go.
      topologySpreadConstraints:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - maxSkew: 1
        topologyKey: {{ . }}
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            {{- include "sidecar-operator.selectorLabels" $ | nindent 12 }}
        matchLabelKeys:
        - pod-template-hash
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
