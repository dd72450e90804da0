# A cache that many pods share, so that they fetch each object from MinIO once. MinIO still authorizes every request.
# It needs the Service `minio` in the namespace `storage`, which storage.yaml provides.
#
# A client needs the label `s3-cache: client` and the annotation, and must run in the namespace of these policies. It
# uses http://127.0.0.1:9000 as its S3 endpoint.
#
#   kubectl -n storage apply -f deploy/examples/cache-deployment.yaml
#   kubectl -n storage rollout status deployment/s3-cache --timeout 5m
#   kubectl -n storage run reader --image localhost/sidecar-demo:1 --annotations sidecar.io/inject=true \
#     --labels s3-cache=client -- sleep 1h
#   kubectl -n storage wait pod/reader --for condition=Ready --timeout 5m
#   kubectl -n storage exec reader -c reader -- curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user demo:demo-password \
#     http://127.0.0.1:9000/texts/in/hello
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: s3-cache
spec:
  podSelector:
    matchLabels:
      s3-cache: server
  # These sizes fit a laptop. For real use, start with 500m CPU, 2Gi of memory, 20Gi of capacity and 256Mi of fillMemory.
  injection:
    resources:
      # The page cache counts against the limit, which therefore bounds the data that is served from memory.
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 512Mi}
  http:
  - name: s3
    address: 0.0.0.0
    port: 9000
    cache:
      local: {capacity: 2Gi}
      fillMemory: 64Mi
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
