# Both sidecars of a mesh hop, as link-order records them.
drainTimeout: 1s
mesh:
  mode: Strict
  allow: [{to: [web], from: [shop/web]}]
  services:
  - namespace: shop
    name: app
    ports:
    - {port: @OURS@, backends: [{addresses: ["127.0.0.1:@DIRECT@"]}]}
    - {port: @OURS_H2@, backends: [{addresses: ["127.0.0.1:@DIRECT_H2@"]}]}
