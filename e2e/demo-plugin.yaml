# The demo runs the kubectl plugin in this pod if the machine cannot run the images' binaries, as on macOS.
apiVersion: v1
kind: ServiceAccount
metadata: {name: plugin}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: plugin}
rules:
- {apiGroups: [""], resources: [configmaps, events, pods, pods/proxy, services], verbs: [get, list]}
- {apiGroups: [apps, batch, discovery.k8s.io, sidecar.io], resources: ["*"], verbs: [get, list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: plugin}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: plugin}
subjects: [{kind: ServiceAccount, name: plugin}]
---
apiVersion: v1
kind: Pod
metadata: {name: plugin}
spec:
  serviceAccountName: plugin
  containers:
  - name: plugin
    image: localhost/sidecar-demo:1
    command: [sh, -c, "trap exit TERM; sleep 365d & wait"]
