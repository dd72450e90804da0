# The listeners of `flow`, with default settings. Their backend is in another pod.
drainTimeout: 1s
http:
- name: http
  port: @HTTP@
  sites: [{name: only, backends: [{addresses: ["10.0.1.1:8080"]}]}]
- name: h2
  port: @H2@
  sites: [{name: only, protocol: Http2, backends: [{addresses: ["10.0.1.1:8083"]}]}]
- name: tls
  port: @TLS@
  sites:
  - name: only
    tls: {caFile: "@WORK@/ca.pem", serverName: localhost}
    backends: [{addresses: ["10.0.1.1:8443"]}]
tcp:
- name: tcp
  port: @TCP@
  backends: [{addresses: ["10.0.1.1:8080"]}]
