# Which names of the suite lead to sidecars. A listener without `sites` and `routes` goes by the routes of its Service.
apiVersion: sidecar.io/v1alpha1
kind: ClusterSidecarPolicy
metadata:
  name: gateway-conformance
spec:
  namespaceSelector:
    matchExpressions:
    - {key: gateway-conformance, operator: Exists}
  http:
  - {name: echo, service: {name: echo, namespace: gateway-conformance-mesh, port: 80}}
  - {name: echo-grpc, service: {name: echo, namespace: gateway-conformance-mesh, port: 7070}}
  - {name: echo-v1, service: {name: echo-v1, namespace: gateway-conformance-mesh, port: 80}}
  - {name: echo-v2, service: {name: echo-v2, namespace: gateway-conformance-mesh, port: 80}}
  - {name: echo-v2-alt, service: {name: echo-v2, namespace: gateway-conformance-mesh, port: 8080}}
