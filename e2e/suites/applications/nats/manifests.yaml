# Three servers with one seed, which tells the others the addresses from which they connected.
apiVersion: v1
kind: Service
metadata: {name: nats}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: nats}
  ports: [{port: 4222}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nats}
spec:
  replicas: 3
  serviceName: nats
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: nats}}
  template:
    metadata: {labels: {app: nats}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          exec nats-server --cluster_name main --cluster nats://0.0.0.0:6222 --routes nats://nats-0.nats:6222
        readinessProbe: {tcpSocket: {port: 4222}, periodSeconds: 2, timeoutSeconds: 10}
