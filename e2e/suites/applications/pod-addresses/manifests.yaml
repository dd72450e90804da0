# Two web servers that listen only on IPv4. No Service selects web-0, and only web-0 listens on port 8081.
apiVersion: v1
kind: Service
metadata: {name: dual-stack}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  selector: {statefulset.kubernetes.io/pod-name: web-1}
  ports: [{port: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec:
  selector: {app: empty}
  ports: [{port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  replicas: 2
  serviceName: web
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          [[ $HOSTNAME != web-0 ]] || extra='listen 8081;'
          cat >nginx.conf <<END
          events {}
          http {
            server {
              listen 8080; ${extra:-}
              location / { return 200 '$HOSTNAME \$remote_addr\n'; }
              location /metrics { return 200 'orders 21\n'; }
            }
          }
          END
          exec nginx -c /tmp/nginx.conf -g 'daemon off;'
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
