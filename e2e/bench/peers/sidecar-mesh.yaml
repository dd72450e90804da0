# Both sidecars of the mesh hop, with the defaults of a Strict mesh: protocol detection, an access rule and metrics.
drainTimeout: 1s
identity: {issuer: "https://10.0.0.1:8443"}
mesh:
  mode: Strict
  allow: [{to: [web], from: [shop/web]}]
  services:
  - namespace: shop
    name: app
    clusterIPs: [10.96.0.10]
    ports:
    - port: 8080
      backends:
      - addresses: ["@SERVER_IP@:8080"]
    - {port: 8081, backends: [{addresses: ["10.0.1.1:8081"]}]}
    - {port: 8082, backends: [{addresses: ["10.0.1.1:8082"]}]}
