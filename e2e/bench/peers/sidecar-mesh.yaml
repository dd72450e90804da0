# Both sidecars of the mesh hop, with the defaults of a Strict mesh: protocol detection, an access rule and metrics.
drainTimeout: 1s
mesh:
  mode: Strict
  allow: [{to: [web], from: [shop/web]}]
  services:
  - namespace: shop
    name: app
    ports:
    - {port: @OURS_MESH@, backends: [{addresses: ["127.0.0.1:@DIRECT@"]}]}
    - {port: @OURS_MESH_GRPC@, backends: [{addresses: ["127.0.0.1:@DIRECT_GRPC@"]}]}
