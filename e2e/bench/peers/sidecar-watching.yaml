# As in a pod, with the backends of endpoints.yaml. It gets no requests, and checks no backend.
drainTimeout: 1s
http:
- name: bench
  address: 127.0.0.1
  port: @OURS@
  sites:
  - name: only
    backends: [{service: {namespace: default, name: web, portName: web}}]
  health: {enabled: false}
