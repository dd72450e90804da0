apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
        - name: app
          image: redis-clients:test
          command: [python3, -m, gunicorn, "--bind=:8000", --threads=2, --keep-alive=60, --graceful-timeout=1, django_site]
          readinessProbe: {httpGet: {path: /pod, port: 8000}, periodSeconds: 2, timeoutSeconds: 10}
          lifecycle: {preStop: {exec: {command: [sleep, "15"]}}}
        - name: express
          image: redis-clients:test
          command: [node, express_site.mjs]
          readinessProbe: {httpGet: {path: /pod, port: 3000}, periodSeconds: 2, timeoutSeconds: 10}
          lifecycle: {preStop: {exec: {command: [sleep, "15"]}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: django, port: 8000}, {name: express, port: 3000}]
---
apiVersion: v1
kind: Pod
metadata: {name: users}
spec:
  restartPolicy: Never
  containers: [{name: app, image: "redis-clients:test", command: [python3, -u, users.py]}]
