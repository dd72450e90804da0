apiVersion: v1
kind: ServiceAccount
metadata: {name: spark-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: spark-operator}
rules:
- {apiGroups: [sparkoperator.k8s.io], resources: ["*"], verbs: ["*"]}
- {apiGroups: [""], resources: [pods, services, configmaps, persistentvolumeclaims, secrets, events], verbs: ["*"]}
- {apiGroups: [""], resources: [namespaces], verbs: [get, list, watch]}
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  verbs: [get, list, watch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: spark-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: spark-operator}
subjects: [{kind: ServiceAccount, name: spark-operator, namespace: "{{ .Release.Namespace }}"}]
