# One policy that uses all four parts of the sidecar and the mesh, with an application to try it on. `make demo` and
# docs/start/getting-started.md run this example. It also needs the image localhost/sidecar-demo:1.
#
#   kubectl create namespace all-in-one
#   kubectl -n all-in-one apply -f deploy/examples/all-in-one.yaml
#   kubectl -n all-in-one rollout status deployment,statefulset --timeout 5m
#   kubectl -n all-in-one exec app-0 -c app -- curl -fsS -w '\n' 'http://backend/?[1-12]'
#   for read in 1 2 3; do
#     kubectl -n all-in-one exec app-0 -c app -- \
#       curl -fsS -K /etc/s3/curlrc -o /dev/null -w '%header{cache-status}\n' http://minio:9000/data/report
#   done
#   kubectl -n all-in-one exec app-0 -c app -- valkey-cli -h db get server
#   kubectl -n all-in-one exec app-0 -c app -- curl -fsS -X PUT -d hello 'http://127.0.0.1:7070/map?k=greeting'
#   kubectl -n all-in-one exec app-1 -c app -- curl -fsS -w '\n' 'http://127.0.0.1:7070/value?k=greeting&timeout=1m'
#   kubectl sidecar edges -n all-in-one
#
# The Services come first, because the policy refers to them and a pod captures them when it is created.
apiVersion: v1
kind: Service
metadata: {name: backend}
spec: {selector: {app: backend}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: minio}
spec: {selector: {app: minio}, ports: [{port: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: db-standby}
spec: {selector: {app: db-standby}, ports: [{port: 6379}]}
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: all-in-one
spec:
  # Only these pods get the policy, and share the store's keys.
  podSelector: {matchLabels: {app.kubernetes.io/part-of: all-in-one}}
  http:
  # Balances each request to http://backend/.
  - name: backend
    service: {name: backend, port: 80}
    health: {path: /healthz}
  # Caches the objects that are read from http://minio:9000/.
  - name: s3
    service: {name: minio, port: 9000}
    cache: {}
  tcp:
  # Sends connections for db:6379 to the standby while the primary is down.
  - name: db
    service: {name: db, port: 6379}
    sites:
    - {name: primary, backends: [{service: {name: db, port: 6379}}]}
    - {name: standby, backends: [{service: {name: db-standby, port: 6379}}]}
  # Shares keys between the pods, at http://127.0.0.1:7070/.
  kv: {}
  # Encrypts the calls between the pods with mutual TLS.
  mesh: {}
---
apiVersion: v1
kind: Secret
metadata:
  name: s3
stringData:
  user: demo
  password: demo-password
  # Makes curl sign its requests, like any S3 client.
  curlrc: |
    aws-sigv4 = "aws:amz:us-east-1:s3"
    user = "demo:demo-password"
---
# Two idle pods, app-0 and app-1, in which you can run curl and valkey-cli.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
spec:
  replicas: 2
  serviceName: app
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app, app.kubernetes.io/part-of: all-in-one}
      # This annotation is the only change that a workload needs.
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
      - name: app
        image: localhost/sidecar-demo:1
        command: [sh, -c, "trap exit TERM; sleep 365d & wait"]
        volumeMounts:
        - {name: s3, mountPath: /etc/s3}
      volumes:
      - {name: s3, secret: {secretName: s3}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: backend
spec:
  replicas: 3
  selector:
    matchLabels: {app: backend}
  template:
    metadata:
      labels: {app: backend, app.kubernetes.io/part-of: all-in-one}
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
      - name: backend
        image: localhost/sidecar-workload:0.1.0
        # Responds with the name of its pod. On SIGTERM, it exits without finishing its requests, as in a crash.
        args: [serve, --port, "8080", --drain, 0s]
        readinessProbe:
          httpGet: {path: /healthz, port: 8080}
          periodSeconds: 2
          timeoutSeconds: 5
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: minio
spec:
  # The sidecar does not cache an object that is less than two seconds old.
  minReadySeconds: 3
  selector:
    matchLabels: {app: minio}
  template:
    metadata:
      labels: {app: minio, app.kubernetes.io/part-of: all-in-one}
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
      - name: minio
        image: localhost/sidecar-demo:1
        command: [minio, server, /tmp/data]
        env:
        - {name: MINIO_ROOT_USER, valueFrom: {secretKeyRef: {name: s3, key: user}}}
        - {name: MINIO_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: s3, key: password}}}
        lifecycle:
          # Creates the 4 MiB object data/report before the pod becomes ready.
          postStart:
            exec:
              command:
              - sh
              - -ec
              - |
                s3() { curl -fsS -K /etc/s3/curlrc --retry 120 --retry-delay 1 --retry-connrefused "$@"; }
                head -c 4194304 /dev/urandom >/tmp/report
                s3 -X PUT http://127.0.0.1:9000/data
                s3 -T /tmp/report http://127.0.0.1:9000/data/report
        volumeMounts:
        - {name: s3, mountPath: /etc/s3}
      volumes:
      - {name: s3, secret: {secretName: s3}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db
spec:
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db, app.kubernetes.io/part-of: all-in-one}
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
      - name: db
        image: localhost/sidecar-demo:1
        command: [valkey-server, --save, "", --protected-mode, "no"]
        # The key `server` tells a client which database it has reached.
        startupProbe:
          exec: {command: [valkey-cli, set, server, primary]}
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 60
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db-standby
spec:
  selector:
    matchLabels: {app: db-standby}
  template:
    metadata:
      labels: {app: db-standby, app.kubernetes.io/part-of: all-in-one}
      annotations: {sidecar.io/inject: "true"}
    spec:
      containers:
      - name: db
        image: localhost/sidecar-demo:1
        command: [valkey-server, --save, "", --protected-mode, "no"]
        # The key `server` tells a client which database it has reached.
        startupProbe:
          exec: {command: [valkey-cli, set, server, standby]}
          periodSeconds: 1
          timeoutSeconds: 5
          failureThreshold: 60
