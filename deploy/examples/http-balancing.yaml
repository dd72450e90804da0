# A client calls 127.0.0.1:9000, and its sidecar balances the requests across three backends. This needs no privileges:
# the namespace enforces the restricted Pod Security Standard.
#
#   kubectl apply -f deploy/examples/http-balancing.yaml
#   kubectl -n sidecar-demo rollout status deployment --timeout 5m
#   kubectl -n sidecar-demo exec deploy/client -c client -- workload load --url http://127.0.0.1:9000/ --requests 300
#
# The report shows how many responses came from each backend.
apiVersion: v1
kind: Namespace
metadata:
  name: sidecar-demo
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: demo
  namespace: sidecar-demo
spec:
  podSelector:
    matchLabels:
      app: client
  http:
  - name: backend
    port: 9000
    sites:
    - name: primary
      backends:
      - service:
          name: backend
          port: 80
    health:
      path: /healthz
      interval: 2s
      timeout: 1s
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
      annotations:
        # This annotation is the only change that a workload needs.
        sidecar.io/inject: "true"
    spec:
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
