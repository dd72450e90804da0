# A shop with three faults: payments fails some calls, crawler is denied, and reports never reads an object twice.
apiVersion: v1
kind: Service
metadata: {name: checkout}
spec: {selector: {app: checkout}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: payments}
spec: {selector: {app: payments}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: storage}
spec: {selector: {app: storage}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{name: sql, port: 5432}, {name: stats, port: 8125, protocol: UDP}]}
---
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: shop}
spec:
  capture: Redirect
  injection: {resources: {requests: {cpu: 10m}}}
  http:
  - {name: s3, service: {name: storage, port: 80}, cache: {local: {capacity: 64Mi}}}
  - name: checkout
    service: {name: checkout, port: 80}
    routes: [{name: basket, matches: [{path: {value: /basket}}]}, {name: other}]
  tcp: [{name: db, service: {name: db, port: 5432}}]
  udp: [{name: stats, service: {name: db, port: 8125}}]
  kv: {}
  mesh:
    mode: Strict
    allow: [{to: [payments], from: [./checkout]}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: checkout}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: payments}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: crawler}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: viewer}
rules:
- {apiGroups: [""], resources: [pods, services], verbs: [get, list]}
- {apiGroups: [""], resources: [pods/proxy], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: viewer}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: viewer}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend}
spec:
  selector: {matchLabels: {app: frontend}}
  template:
    metadata: {labels: {app: frontend}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          while sleep 1; do
            wget -qO /dev/null http://checkout/basket/$RANDOM
            wget -qO /dev/null http://storage/object
            wget -qO /dev/null 'http://checkout/<img/src=x/onerror=alert(1)>?token=hunter2'
          done
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout}
spec:
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      serviceAccountName: checkout
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          workload serve &
          while sleep 1; do nc db 5432 -e wc; done &
          while sleep 1; do
            wget -qO /dev/null http://payments/rates http://payments/rates
            wget -qO /dev/null --post-data 1 http://payments/charge
          done
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: payments}
spec:
  selector: {matchLabels: {app: payments}}
  template:
    metadata: {labels: {app: payments}}
    spec:
      serviceAccountName: payments
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          # httpd answers every POST with 501.
          echo 1 | tee /tmp/rates >/tmp/charge
          httpd -f -p 8080 -h /tmp
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: crawler}
spec:
  selector: {matchLabels: {app: crawler}}
  template:
    metadata: {labels: {app: crawler}}
    spec:
      serviceAccountName: crawler
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          while sleep 1; do wget -qO /dev/null http://payments/rates; done
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reports}
spec:
  selector: {matchLabels: {app: reports}}
  template:
    metadata: {labels: {app: reports}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          while sleep 1; do wget -qO /dev/null http://storage/object?$((number += 1)); done
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: storage}
spec:
  selector: {matchLabels: {app: storage}}
  template:
    metadata: {labels: {app: storage}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          seq 20000 >/tmp/object
          touch -d '2020-01-01 00:00:00' /tmp/object
          httpd -f -p 8080 -h /tmp
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/sidecar-workload:0.1.0
        command: [sh, -c]
        args:
        - |
          nc -ll -p 5432 -e sh -c 'echo ready; cat'
