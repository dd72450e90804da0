# Local listeners for a database, Redis and DNS. The application connects to 127.0.0.1, and the sidecar finds a healthy
# server. This is a template: replace the backends with your own.
#
#   kubectl apply -f deploy/examples/databases.yaml
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata:
  name: databases
  namespace: default
spec:
  podSelector:
    matchLabels:
      team: shop
  tcp:
  # Each connection to 127.0.0.1:5432 goes to a healthy pod of the Service.
  - name: orders
    port: 5432
    backends:
    - service:
        name: orders
        port: 5432
    # A draining CockroachDB node still accepts connections, so check its HTTP port.
    health:
      port: 8080
      http:
        path: /health?ready=1
  # Redis servers from DNS. When one goes down, its connections are closed, so that clients reconnect to another.
  - name: cache
    port: 6379
    backends:
    - dns:
        host: cache.example.com
        port: 6379
        groupBy: ReverseName
    # Redis accepts connections while it is still loading its data, so check it with PING.
    health:
      redis: {}
    onBackendDown: Close
    timeouts:
      connect: 1s
  udp:
  - name: names
    port: 5353
    backends:
    - addresses:
      - 10.9.0.{1...2}:53
    balance: RoundRobin
    sessionTimeout: 5s
