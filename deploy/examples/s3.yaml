# Caches S3 for a pod that has no settings of its own. It needs the MinIO of storage.yaml. With EKS Pod Identity,
# keep only `region`. The client must sign its requests, as every SDK does.
#
#   kubectl apply -f deploy/examples/s3.yaml
#   kubectl -n storage run s3-client --image localhost/sidecar-demo:1 --annotations sidecar.io/inject=true -- sleep 1h
#   kubectl -n storage wait pod/s3-client --for condition=Ready --timeout 5m
#   kubectl -n storage exec s3-client -- sh -c 'curl -fsS --aws-sigv4 aws:amz:$AWS_REGION:s3 \
#     --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY $AWS_ENDPOINT_URL_S3/texts/in/hello'
apiVersion: v1
kind: Secret
metadata:
  name: s3-client
  namespace: storage
stringData: {accessKey: demo, secretKey: demo-password}
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: s3-client
  namespace: storage
spec:
  podSelector:
    matchLabels: {run: s3-client}
  s3:
    region: us-east-1
    endpoint: http://minio:9000
    credentialsSecret: {name: s3-client}
    # Gives the container a region, and a random key that the sidecar replaces with the Secret's.
    injectRegionAndKeys: true
