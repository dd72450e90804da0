# A sidecar in front of an application. The sidecar listens on the pod's port 8080, and the application only on loopback.
# Clients therefore cannot bypass the sidecar, and its metrics count every request.
#
#   kubectl create namespace reports
#   kubectl -n reports apply -f deploy/examples/inbound.yaml
#   kubectl -n reports rollout status deployment --timeout 5m
#   kubectl -n reports run client --image localhost/sidecar-workload:0.1.0 -- sleep
#   kubectl -n reports wait pod/client --for condition=Ready --timeout 5m
#   kubectl -n reports exec client -- workload get http://reports/
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: reports
spec:
  podSelector:
    matchLabels:
      app: reports
  http:
  - name: inbound
    # Listens on all of the pod's addresses. The default is loopback only.
    address: 0.0.0.0
    port: 8080
    sites:
    - name: application
      backends:
      - addresses: ["127.0.0.1:8081"]
    health:
      # The application is in the same pod, so frequent checks are cheap.
      path: /healthz
      interval: 1s
      timeout: 1s
---
apiVersion: v1
kind: Service
metadata:
  name: reports
spec:
  selector:
    app: reports
  ports:
  - name: http
    port: 80
    # The sidecar's port. Use its number, because the application's container does not declare it.
    targetPort: 8080
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reports
spec:
  replicas: 2
  selector:
    matchLabels:
      app: reports
  template:
    metadata:
      labels:
        app: reports
      annotations:
        sidecar.io/inject: "true"
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: reports
        image: localhost/sidecar-workload:0.1.0
        imagePullPolicy: IfNotPresent
        # It keeps serving for 5 s after SIGTERM, while clients drop the pod. An application that exits immediately
        # needs a preStop hook that sleeps for that long.
        args: [serve, --address, 127.0.0.1, --port, "8081"]
        # This probe goes through the sidecar, so the pod is ready only when both containers are.
        readinessProbe:
          httpGet:
            path: /healthz
            port: 8080
          periodSeconds: 1
        # This probe bypasses the sidecar, so a sidecar failure does not restart the application.
        livenessProbe:
          exec:
            command: [/bin/workload, get, "http://127.0.0.1:8081/healthz", --timeout, 2s]
          periodSeconds: 10
          timeoutSeconds: 5
        resources:
          requests: {cpu: 20m, memory: 16Mi}
          limits: {memory: 64Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
