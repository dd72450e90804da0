# As sidecar.yaml, with frequent health checks that the backend logs.
drainTimeout: 1s
http:
- name: bench
  address: 127.0.0.1
  port: @OURS@
  sites:
  - name: only
    backends:
    - addresses: ["127.0.0.1:@DIRECT@"]
  health: {path: /counted, interval: 100ms, timeout: 10s}
