# A cache on disk with default settings, in front of a distant backend.
drainTimeout: 1s
http:
- name: bench
  port: @OURS_DISK_DISTANT@
  cache:
    local: {directory: "@WORK@/disk/distant"}
  sites: [{name: only, backends: [{addresses: ["127.0.0.1:@DISTANT@"]}]}]
