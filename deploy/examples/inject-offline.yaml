# Injection without a cluster. This command prints the pod as the webhook would admit it:
#
#   kubectl sidecar inject -f deploy/examples/inject-offline.yaml --policy deploy/examples/inject-offline-policy.yaml \
#     --sidecar-image localhost/sidecar:0.1.0
apiVersion: v1
kind: Pod
metadata:
  name: reporter
  namespace: default
  labels:
    team: data
  annotations:
    sidecar.io/inject: "true"
    sidecar.io/memory-limit: 64Mi
spec:
  containers:
  - name: reporter
    image: reporter:1.0
    env:
    - name: REPORTS_URL
      value: http://127.0.0.1:9000
