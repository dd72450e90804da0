# A cache on disk in front of a nearby backend. It serves fresh objects without the backend, as nginx does.
drainTimeout: 1s
http:
- name: bench
  port: @OURS_DISK@
  cache:
    local: {directory: "@WORK@/disk/near"}
    publicPrefixes: [/fresh/]
  sites: [{name: only, backends: [{addresses: ["127.0.0.1:@DIRECT@"]}]}]
