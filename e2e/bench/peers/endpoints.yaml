apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: web
  labels: {kubernetes.io/service-name: web}
addressType: IPv4
ports: [{name: web, port: 80}]
endpoints: [{addresses: [192.0.2.1]}]
