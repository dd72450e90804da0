# Four MinIO servers with a drive each behind Service "minio": one of them may fail, and both reads and writes go on.
# No server starts without the Secret.
apiVersion: v1
kind: Secret
metadata: {name: minio}
stringData: {MINIO_ROOT_USER: spark-tests, MINIO_ROOT_PASSWORD: not-a-secret-at-all}
---
apiVersion: v1
kind: Service
metadata: {name: minio}
spec:
  selector: {app: minio}
  ports: [{name: s3, port: 9000}]
---
apiVersion: v1
kind: Service
metadata: {name: minio-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: minio}
  ports: [{name: s3, port: 9000}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: minio}
spec:
  replicas: 4
  serviceName: minio-peers
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: minio}}
  template:
    metadata: {labels: {app: minio}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: minio
        image: minio:test
        imagePullPolicy: IfNotPresent
        args: [server, --quiet, "http://minio-{0...3}.minio-peers:9000/data"]
        envFrom: [{secretRef: {name: minio}}]
        env:
        - {name: MINIO_BROWSER, value: "off"}
        - {name: MINIO_UPDATE, value: "off"}
        # Else it refuses a drive that is the node's own.
        - {name: MINIO_CI_CD, value: "on"}
        ports: [{name: s3, containerPort: 9000}]
        readinessProbe: {httpGet: {path: /minio/health/ready, port: s3}, periodSeconds: 2}
        resources: {requests: {cpu: 1m, memory: 64Mi}}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, emptyDir: {}}]
