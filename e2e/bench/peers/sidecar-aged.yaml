# The listeners of `aged`, with default settings. They are added to sidecar-mesh.yaml, and calls/age.go has their ports.
kv: {}
http:
- {name: http, port: 9000, sites: [{name: only, backends: [{addresses: ["192.0.2.1:8080"]}]}]}
- {name: grpc, port: 9001, sites: [{name: only, backends: [{addresses: ["192.0.2.1:8081"]}]}]}
- {name: near, port: 9003, sites: [{name: only, backends: [{addresses: ["192.0.2.2:8080"]}]}]}
- {name: inbound, address: 0.0.0.0, port: 9004, sites: [{name: only, backends: [{addresses: ["127.0.0.1:8080"]}]}]}
- {name: h2, port: 9005, sites: [{name: only, protocol: Http2, backends: [{addresses: ["192.0.2.1:8083"]}]}]}
- name: cache
  port: 9006
  cache: {local: {directory: "@STATE@/cache"}}
  sites: [{name: only, backends: [{addresses: ["192.0.2.1:8080"]}]}]
tcp:
- {name: tcp, port: 9002, backends: [{addresses: ["192.0.2.1:8080"]}]}
udp:
- {name: udp, port: 9007, backends: [{addresses: ["192.0.2.1:8084"]}]}
