# A disposable MinIO server for the S3 examples, with one object: texts/in/hello. Skip this file if the namespace
# `storage` already has your own Service `minio`. Unlike `apply`, `create` never overwrites it.
#
#   kubectl create -f deploy/examples/storage.yaml
#   kubectl -n storage rollout status deployment/example-minio --timeout 5m
apiVersion: v1
kind: Namespace
metadata:
  name: storage
---
apiVersion: v1
kind: Service
metadata:
  name: minio
  namespace: storage
spec:
  selector: {app: example-minio}
  ports:
  - {port: 9000}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: example-minio
  namespace: storage
spec:
  selector:
    matchLabels: {app: example-minio}
  template:
    metadata:
      labels: {app: example-minio}
    spec:
      containers:
      - name: minio
        image: localhost/sidecar-demo:1
        command: [minio, server, /tmp/data]
        env:
        - {name: MINIO_ROOT_USER, value: demo}
        - {name: MINIO_ROOT_PASSWORD, value: demo-password}
        lifecycle:
          # Creates the object before the pod becomes ready.
          postStart:
            exec:
              command:
              - sh
              - -ec
              - |
                s3() {
                  curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user "$MINIO_ROOT_USER:$MINIO_ROOT_PASSWORD" \
                    --retry 120 --retry-delay 1 --retry-connrefused "$@"
                }
                echo 'hello from MinIO' >/tmp/hello
                s3 -X PUT http://127.0.0.1:9000/texts
                s3 -T /tmp/hello http://127.0.0.1:9000/texts/in/hello
