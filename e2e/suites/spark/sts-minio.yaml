# One MinIO server that exchanges the cluster's ServiceAccount tokens for sessions, as AWS STS does.
apiVersion: v1
kind: Service
metadata: {name: minio}
spec:
  selector: {app: minio}
  ports: [{name: s3, port: 9000}, {name: sts, port: 8081}]
---
# MinIO's sessions last at least 15 minutes. This relay reports a shorter time, and logs the name of each session.
apiVersion: v1
kind: ConfigMap
metadata: {name: relay}
data:
  sts: |
    #!/bin/sh
    form=$(head -c "$CONTENT_LENGTH")
    answer=$(wget -qO- --post-data "$form" http://127.0.0.1:9000/) || exit
    echo "$form" | grep -o 'RoleSessionName=[^&]*' >&2
    expiry=$(date -u -d "@$(($(date +%s) + @SESSION_SECONDS@))" +%FT%TZ)
    printf 'Content-Type: text/xml\r\n\r\n'
    echo "$answer" | sed "s/<Expiration>[^<]*/<Expiration>$expiry/"
---
apiVersion: v1
kind: Pod
metadata: {name: minio, labels: {app: minio}}
spec:
  terminationGracePeriodSeconds: 1
  initContainers:
  # The test cluster has no provisioner, so this creates the directories of the members' volumes.
  - name: disks
    image: "@WORKLOAD_IMAGE@"
    command: [/bin/sh, -c, mkdir -p /disks/0 /disks/1]
    securityContext: {runAsUser: 0}
    volumeMounts: [{name: disks, mountPath: /disks}]
  - name: issuer
    image: "@WORKLOAD_IMAGE@"
    restartPolicy: Always
    command: [/bin/sh, -c, exec httpd -f -p 8081 -h /issuer]
    startupProbe: {tcpSocket: {port: 8081}, periodSeconds: 1, failureThreshold: 120}
    volumeMounts: [{name: issuer, mountPath: /issuer}]
  containers:
  - name: minio
    image: minio:test
    args: [server, --quiet, /data]
    env:
    - {name: MINIO_ROOT_USER, valueFrom: {secretKeyRef: {name: s3, key: accessKey}}}
    - {name: MINIO_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: s3, key: secretKey}}}
    - {name: MINIO_BROWSER, value: "off"}
    - {name: MINIO_UPDATE, value: "off"}
    - {name: MINIO_PROMETHEUS_AUTH_TYPE, value: public}
    - {name: MINIO_IDENTITY_OPENID_CONFIG_URL, value: "http://127.0.0.1:8081/discovery"}
    - {name: MINIO_IDENTITY_OPENID_CLIENT_ID, value: sts.amazonaws.com}
    - {name: MINIO_IDENTITY_OPENID_ROLE_POLICY, value: readwrite}
    readinessProbe: {httpGet: {path: /minio/health/cluster, port: 9000}, periodSeconds: 2, timeoutSeconds: 10}
    resources: {requests: {cpu: 100m}}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes:
  - {name: data, emptyDir: {}}
  - name: issuer
    projected:
      sources:
      - configMap: {name: issuer}
      - configMap: {name: relay, items: [{key: sts, path: cgi-bin/index.cgi, mode: 0555}]}
  - {name: disks, hostPath: {path: /var/tmp/@NAMESPACE@, type: DirectoryOrCreate}}
