# A server that sends a line, and then neither reads nor closes.
apiVersion: v1
kind: Service
metadata: {name: greeter}
spec:
  selector: {app: greeter}
  ports: [{port: 9002}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: greeter}
spec:
  replicas: 1
  serviceName: greeter
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: greeter}}
  template:
    metadata: {labels: {app: greeter}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          exec nc -ll -p 9002 -e sh -c 'echo hello; exec sleep 600'
