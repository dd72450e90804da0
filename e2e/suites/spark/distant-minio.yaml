# One MinIO server behind the slow link of e2e/suites/spark/bench.
apiVersion: v1
kind: Service
metadata: {name: minio}
spec:
  selector: {app: minio}
  ports: [{name: distant, port: 9000}, {name: counters, port: 9001}, {name: near, port: 9002}]
---
apiVersion: v1
kind: Pod
metadata: {name: minio, labels: {app: minio}}
spec:
  containers:
  - name: link
    image: spark-link:test
    args: [-latency=@LATENCY@, -bandwidth=@BANDWIDTH@]
    readinessProbe: {httpGet: {path: /minio/health/cluster, port: 9000}, periodSeconds: 2, timeoutSeconds: 10}
    # A real origin does not wait for the job's CPUs, so give both containers a larger share than the job's pods.
    resources: {requests: {cpu: 250m}}
  - name: minio
    image: minio:test
    args: [server, --quiet, "--address=:9002", /data]
    env:
    - {name: MINIO_ROOT_USER, valueFrom: {secretKeyRef: {name: s3, key: accessKey}}}
    - {name: MINIO_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: s3, key: secretKey}}}
    - {name: MINIO_BROWSER, value: "off"}
    - {name: MINIO_UPDATE, value: "off"}
    resources: {requests: {cpu: 250m}}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {}}]
