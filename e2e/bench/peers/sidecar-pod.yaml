# The sidecar of a pod that reads through a cache Deployment.
drainTimeout: 1s
http:
- name: bench
  port: @OURS_POD@
  balance: PathHash
  sites: [{name: only, backends: [{addresses: ["127.0.0.1:@OURS_DISK_DISTANT@"]}]}]
