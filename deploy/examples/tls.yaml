# Mutual TLS with your own certificates. Each sidecar presents its certificate and verifies the other's. Both applications
# use plain HTTP on loopback. These commands create a test CA with OpenSSL 3:
#
#   keys=$(mktemp -d)
#   openssl req -x509 -newkey ed25519 -noenc -subj /CN=ca -keyout "$keys/ca.key" -out "$keys/ca.crt"
#   kubectl create namespace secure
#   kubectl -n secure create secret generic ca --from-file "$keys/ca.crt"
#   for name in web client; do
#     openssl req -newkey ed25519 -noenc -subj "/CN=$name" -keyout "$keys/$name.key" -out "$keys/$name.crt" \
#       -CA "$keys/ca.crt" -CAkey "$keys/ca.key" \
#       -addext basicConstraints=CA:FALSE -addext "subjectAltName=DNS:$name.secure.svc"
#     kubectl -n secure create secret tls "$name-tls" --cert "$keys/$name.crt" --key "$keys/$name.key"
#   done
#   rm -r "$keys"
#   kubectl -n secure apply -f deploy/examples/tls.yaml
#   kubectl -n secure rollout status deployment --timeout 5m
#   kubectl -n secure exec deploy/client -c client -- workload get http://127.0.0.1:9000/
#
# Secrets from cert-manager include ca.crt, so with those you can write `caSecret: {name: client-tls}`. The sidecars load
# a renewed Secret within about a minute, without failing any requests.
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
      certificateSecret:
        name: web-tls
      # Clients must present a certificate from this CA.
      clientCa:
        secret:
          name: ca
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
      # The server's certificate must be valid for the Service's name, web.NAMESPACE.svc.
      tls:
        caSecret:
          name: ca
        clientCertificateSecret:
          name: client-tls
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
