# What a newer operator may write: reported, not fatal.
policy: {namespace: analytics, name: data, generation: 4}
fabric: {}
http:
- name: minio
  port: 9000
  copies: 3
  sites:
  - name: primary
    backends: [{addresses: ["10.9.0.1:9000"]}]
tcp: []
