# Shared configuration without a database. A key that is written in one pod appears as a file in every pod.
#
#   kubectl create namespace orders
#   kubectl -n orders apply -f deploy/examples/key-value.yaml
#   kubectl -n orders rollout status deployment --timeout 5m
#   echo '{"retries": 3}' | kubectl -n orders exec -i deploy/orders -c sidecar -- conf put /services/orders
#   for pod in $(kubectl -n orders get pods -o name); do
#     kubectl -n orders exec "$pod" -c orders -- timeout 60 sh -c 'until cat /config/orders.json; do sleep 1; done'
#   done
#
# Applications can also read the key at http://127.0.0.1:7070/value?k=/services/orders.
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: orders
spec:
  podSelector:
    matchLabels:
      app: orders
  # The policy's pods find and authenticate each other automatically.
  kv:
    maxSize: 64Mi
  files:
    mountPath: /config
    # After this time, the application starts even if a file is missing.
    startTimeout: 10s
    items:
    - key: /services/orders
      path: orders.json
      # Invalid JSON is rejected, and the last valid file is kept.
      check: Json
    - configMap:
        name: orders
        key: log.yaml
      path: log.yaml
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: orders
data:
  log.yaml: |
    level: info
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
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
      - name: orders
        image: localhost/sidecar-workload:0.1.0
        imagePullPolicy: IfNotPresent
        args: [serve, --port, "8080"]
        resources:
          requests: {cpu: 20m, memory: 16Mi}
          limits: {memory: 64Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
