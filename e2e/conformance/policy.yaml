# The mesh is Permissive, because one test calls a pod IP directly.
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
    namespaces: [gateway-conformance-mesh]
