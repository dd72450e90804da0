http:
- name: too-low
  port: 8080
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
  retries:
    codes: [399]
    methods: [get, "*"]
  http2:
    maxConcurrentStreams: 0
    backendMaxConcurrentStreams: 0
    streamWindow: 65535
    connectionWindow: 63Ki
    pingInterval: 999ms
    pingTimeout: 0s
- name: too-high
  port: 8081
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
  routes:
  - name: all
    retry:
      attempts: 11
      codes: [600]
  http2:
    maxConcurrentStreams: 65537
    backendMaxConcurrentStreams: 65537
    streamWindow: 1025Mi
    connectionWindow: 4Gi
- name: not-an-error
  port: 8082
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
  retries:
    grpcCodes: [OK]
- name: at-the-limits
  port: 8083
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
  retries: {attempts: 10, codes: [400, 599], grpcCodes: [UNAVAILABLE], methods: [PUT, M-SEARCH], backoff: 10ms}
  routes: [{name: all, retry: {attempts: 0, codes: []}}]
  http2:
    maxConcurrentStreams: 65536
    backendMaxConcurrentStreams: 1
    streamWindow: 64Ki
    connectionWindow: 1Gi
    pingInterval: 1s
    pingTimeout: 1ms
- name: hedged
  port: 8084
  sites: [{name: a, backends: [{addresses: ["10.0.0.1:80"]}]}]
  hedging: {grpcMethods: [a.B/Get, a.B/*, /a.B/Get, a.B.Get]}
