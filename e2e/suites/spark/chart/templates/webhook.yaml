{{- if .Values.webhook.enable }}
apiVersion: apps/v1
kind: Deployment
metadata: {name: webhook}
spec:
  selector:
    matchLabels: {app: webhook}
  template:
    metadata:
      labels: {app: webhook}
    spec:
      serviceAccountName: spark-operator
      containers:
      - name: webhook
        image: spark:test
        args:
        - webhook
        - start
        - --namespaces={{ .Values.jobNamespace }}
        - --webhook-cert-dir=/tmp/certificates
        - --webhook-secret-namespace={{ .Release.Namespace }}
        - --webhook-svc-namespace={{ .Release.Namespace }}
        - --webhook-svc-name=webhook
        readinessProbe:
          httpGet: {path: /readyz, port: 8081}
          periodSeconds: 2
          timeoutSeconds: 5
        volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {name: webhook}
spec:
  selector: {app: webhook}
  ports: [{port: 443, targetPort: 9443}]
---
# This is the Spark operator's default name. Webhooks are called in order of name, so it runs after the sidecar's.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: spark-operator-webhook}
webhooks:
- name: pods.sparkoperator.k8s.io
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig:
    service: {name: webhook, namespace: "{{ .Release.Namespace }}", path: /mutate--v1-pod}
  rules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: "{{ .Values.jobNamespace }}"}
  objectSelector:
    matchLabels: {sparkoperator.k8s.io/launched-by-spark-operator: "true"}
- name: applications.sparkoperator.k8s.io
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig:
    service: {name: webhook, namespace: "{{ .Release.Namespace }}", path: /mutate-sparkoperator-k8s-io-v1beta2-sparkapplication}
  rules: [{apiGroups: [sparkoperator.k8s.io], apiVersions: [v1beta2], resources: [sparkapplications], operations: [CREATE]}]
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: "{{ .Values.jobNamespace }}"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: spark-operator-webhook}
webhooks:
- name: applications.sparkoperator.k8s.io
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig:
    service: {name: webhook, namespace: "{{ .Release.Namespace }}", path: /validate-sparkoperator-k8s-io-v1beta2-sparkapplication}
  rules: [{apiGroups: [sparkoperator.k8s.io], apiVersions: [v1beta2], resources: [sparkapplications], operations: [CREATE]}]
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: "{{ .Values.jobNamespace }}"}
{{- end }}
