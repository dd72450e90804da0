# A server with address rules, which the test starts once the Job waits for it. The Service `standby` has no pods.
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Service
metadata: {name: standby}
spec:
  selector: {app: standby}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  replicas: 0
  serviceName: postgres
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          initdb -D data --username=postgres --no-locale --no-sync
          echo 'create role app login' | postgres --single -D data postgres
          cat >data/pg_hba.conf <<END
          host all postgres samehost trust
          host all postgres all      reject
          host all app      all      trust
          END
          exec postgres -D data -h '*' -k /tmp
        readinessProbe:
          exec: {command: [psql, -h, 127.0.0.1, -U, postgres, -c, select]}
          periodSeconds: 3
          timeoutSeconds: 20
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - name: wait
        image: applications:test
        args: ["until (: </dev/tcp/postgres/5432); do sleep 1; done; echo connected"]
      containers:
      - name: app
        image: applications:test
        args: [psql -h postgres -U app -d postgres -c select]
