apiVersion: sidecar.io/v1alpha1
kind: ClusterSidecarPolicy
metadata:
  name: gateway-conformance
spec:
  namespaceSelector:
    matchExpressions:
    - {key: gateway-conformance, operator: Exists}
  capture: Redirect
  mesh:
    mode: Strict
