# One listener with default settings, and one that hedges.
drainTimeout: 1s
http:
- name: default
  port: @OURS@
  sites: &sites
  - name: only
    backends:
    - addresses: ["127.0.0.1:@UNEVEN@", "127.0.0.2:@UNEVEN@", "127.0.0.3:@UNEVEN@", "127.0.0.4:@UNEVEN@", "127.0.0.5:@UNEVEN@"]
- name: hedging
  port: @OURS_HEDGING@
  sites: *sites
  hedging: {}
