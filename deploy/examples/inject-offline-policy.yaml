# The policy for inject-offline.yaml.
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: reports
  namespace: default
spec:
  podSelector:
    matchLabels:
      team: data
  http:
  - name: reports
    port: 9000
    sites:
    - name: primary
      backends:
      - service:
          name: reports
          port: 80
