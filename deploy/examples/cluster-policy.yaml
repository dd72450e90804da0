# One policy for every namespace that has the label team=data. Their opted-in pods reach MinIO at http://127.0.0.1:9000.
# It needs the Service `minio` in the namespace `storage`, which storage.yaml provides.
#
#   kubectl create namespace analytics --dry-run=client -o yaml | kubectl apply -f -
#   kubectl annotate namespace storage sidecar.io/export-to=analytics
#   kubectl label namespace analytics team=data
#   kubectl apply -f deploy/examples/cluster-policy.yaml
#   kubectl -n analytics run tenant --image localhost/sidecar-demo:1 --annotations sidecar.io/inject=true -- sleep 1h
#   kubectl -n analytics wait pod/tenant --for condition=Ready --timeout 5m
#   kubectl -n analytics exec tenant -c tenant -- curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user demo:demo-password \
#     http://127.0.0.1:9000/texts/in/hello
apiVersion: sidecar.io/v1alpha1
kind: ClusterSidecarPolicy
metadata:
  name: minio
spec:
  namespaceSelector:
    matchLabels:
      team: data
  http:
  - name: minio
    port: 9000
    sites:
    - name: primary
      backends:
      - service:
          name: minio
          namespace: storage
          port: 9000
    health:
      path: /minio/health/ready
