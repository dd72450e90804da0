# Written by an operator that knows more: every listener with an unknown field is left as it was.
policy: {namespace: analytics, name: data, generation: 4}
http:
- name: web
  port: 8080
  colour: blue
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
- name: guarded
  port: 8081
  tls: {selfSigned: {hosts: [localhost]}, clientNames: [a]}
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
tcp:
- name: database
  port: 5432
  backendLimits: {maxConnections: 10, maxBytes: 1Mi}
  backends: [{addresses: ["10.0.0.1:5432"]}]
