# Mutual TLS for one listener, with no certificates to manage. The operator issues each sidecar an identity for its
# ServiceAccount, and the listener lists the accounts that may connect. Both applications use plain HTTP on loopback.
#
#   kubectl create namespace shop
#   kubectl -n shop apply -f deploy/examples/identity.yaml
#   kubectl -n shop rollout status deployment --timeout 5m
#   kubectl -n shop exec deploy/client -c client -- workload get http://127.0.0.1:9000/
#
# To see a rejected request, run `kubectl -n shop set serviceaccount deployment/client default`, and repeat the last two
# commands.
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: web
spec:
  podSelector:
    matchLabels:
      app: web
  http:
  - name: inbound
    address: 0.0.0.0
    port: 8443
    tls:
      identity:
        accounts: [shop/client]
    sites:
    - name: application
      backends:
      - addresses: ["127.0.0.1:8081"]
    health:
      path: /healthz
      interval: 1s
      timeout: 1s
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: client
spec:
  podSelector:
    matchLabels:
      app: client
  http:
  - name: web
    port: 9000
    sites:
    - name: primary
      backends:
      - service:
          name: web
          port: 443
      # The server must run as a ServiceAccount in the Service's namespace.
      tls:
        identity: {}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: client
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app: web
  ports:
  - name: https
    port: 443
    targetPort: 8443
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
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
      - name: web
        image: localhost/sidecar-workload:0.1.0
        imagePullPolicy: IfNotPresent
        args: [serve, --address, 127.0.0.1, --port, "8081"]
        # The kubelet has no client certificate, so the probe runs in the container and bypasses the sidecar.
        readinessProbe:
          exec:
            command: [/bin/workload, get, "http://127.0.0.1:8081/healthz", --timeout, 2s]
          periodSeconds: 2
          timeoutSeconds: 5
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
        sidecar.io/inject: "true"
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
