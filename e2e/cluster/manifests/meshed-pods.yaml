# The workload that deploy/test-publish runs with a published release.
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: mesh}
spec: {capture: Redirect, mesh: {mode: Strict}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {sidecar.io/inject: "true"}}
spec:
  containers: [{name: app, image: "cluster-busybox:1", command: [httpd, -f, -p, "8080", -h, /etc]}]
---
apiVersion: v1
kind: Pod
metadata: {name: client, annotations: {sidecar.io/inject: "true"}}
spec:
  containers: [{name: app, image: "cluster-busybox:1", command: [sleep, "3600"]}]
