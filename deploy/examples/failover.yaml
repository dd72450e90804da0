# Failover between two sites. Requests go to the first site that has a healthy backend, and return to the primary when it
# recovers. This is a template: replace the backends with your own.
#
#   kubectl apply -f deploy/examples/failover.yaml
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: failover
  namespace: default
spec:
  podSelector:
    matchLabels:
      team: data
  http:
  - name: reports
    port: 9000
    sites:
    # A Service in this cluster.
    - name: primary
      backends:
      - service:
          name: reports
          port: http
    # Another data center: four fixed addresses, plus those of a DNS name.
    - name: recovery
      backends:
      - addresses:
        - 10.9.0.{1...4}:8080
      - dns:
          host: reports.recovery.example.com
          port: 8080
    health:
      path: /healthz
      interval: 5s
      timeout: 2s
      # Three failed checks in a row mark a backend down, and one successful check restores it.
      healthyThreshold: 1
      unhealthyThreshold: 3
