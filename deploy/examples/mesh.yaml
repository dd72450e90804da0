# A client that calls three backends at http://backend/. One label and one policy balance its requests and encrypt them
# with mutual TLS. The Service and the Deployments need no changes.
#
#   kubectl apply -f deploy/examples/mesh.yaml
#   kubectl -n sidecar-demo rollout status deployment --timeout 5m
#   kubectl -n sidecar-demo exec deploy/client -c client -- workload load --url http://backend/ --requests 300
#   kubectl sidecar edges -n sidecar-demo
#
# The namespace forbids NET_ADMIN, so the policy captures calls with the hosts file. docs/guides/mesh.md describes what
# that misses, and the node agent, which makes it unnecessary.
apiVersion: v1
kind: Namespace
metadata:
  name: sidecar-demo
  labels:
    # Gives every new pod a sidecar.
    sidecar.io/inject: enabled
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: mesh
  namespace: sidecar-demo
spec:
  capture: HostsFile
  mesh: {}
---
apiVersion: v1
kind: Service
metadata:
  name: backend
  namespace: sidecar-demo
spec:
  selector:
    app: backend
  ports:
  - name: http
    port: 80
    targetPort: http
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: backend
  namespace: sidecar-demo
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: client
  namespace: sidecar-demo
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: backend
  namespace: sidecar-demo
spec:
  replicas: 3
  selector:
    matchLabels:
      app: backend
  template:
    metadata:
      labels:
        app: backend
    spec:
      serviceAccountName: backend
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: backend
        image: localhost/sidecar-workload:0.1.0
        imagePullPolicy: IfNotPresent
        # Responds to each request with the name of its pod.
        args: [serve, --port, "8080"]
        ports:
        - name: http
          containerPort: 8080
        readinessProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 1
        resources:
          requests: {cpu: 20m, memory: 16Mi}
          limits: {memory: 64Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: client
  namespace: sidecar-demo
spec:
  replicas: 1
  selector:
    matchLabels:
      app: client
  template:
    metadata:
      labels:
        app: client
    spec:
      serviceAccountName: client
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: client
        image: localhost/sidecar-workload:0.1.0
        imagePullPolicy: IfNotPresent
        args: [sleep]
        resources:
          requests: {cpu: 20m, memory: 16Mi}
          limits: {memory: 64Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
