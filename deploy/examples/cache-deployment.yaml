# A cache that many pods share, so that they fetch each object from MinIO once. Clients with the label
# `s3-cache: client` use http://localhost:9000 as their S3 endpoint. MinIO still authorizes every request.
#
#   kubectl -n storage apply -f deploy/examples/cache-deployment.yaml
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: s3-cache
spec:
  podSelector:
    matchLabels:
      s3-cache: server
  injection:
    resources:
      # The page cache counts against the limit, which therefore bounds the data that is served from memory.
      requests: {cpu: 500m, memory: 2Gi}
      limits: {memory: 2Gi}
  http:
  - name: s3
    address: 0.0.0.0
    port: 9000
    cache:
      local: {capacity: 20Gi}
      fillMemory: 256Mi
    sites:
    - name: minio
      backends:
      - service: {name: minio, port: 9000}
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: s3-cache-client
spec:
  podSelector:
    matchLabels:
      s3-cache: client
  http:
  - name: s3
    port: 9000
    # All clients send the requests for one object to the same replica.
    balance: PathHash
    sites:
    - name: cache
      backends:
      - service: {name: s3-cache, port: 9000}
    # Used only while no replica is healthy.
    - name: minio
      backends:
      - service: {name: minio, port: 9000}
---
apiVersion: v1
kind: Service
metadata:
  name: s3-cache
spec:
  selector:
    s3-cache: server
  ports:
  - name: http
    port: 9000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: s3-cache
spec:
  replicas: 3
  selector:
    matchLabels:
      s3-cache: server
  template:
    metadata:
      labels:
        s3-cache: server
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
      # The injected sidecar does all the work.
      - name: pause
        image: registry.k8s.io/pause:3.10
        readinessProbe:
          tcpSocket: {port: 9000}
        resources:
          requests: {cpu: 1m, memory: 8Mi}
          limits: {memory: 8Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
