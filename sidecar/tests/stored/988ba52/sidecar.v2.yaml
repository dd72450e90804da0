policy:
  namespace: shop
  name: shop
  generation: 2
drainTimeout: 17s
identity:
  issuer: https://sidecar-operator-identity.sidecar-system.svc:8443
  trustDomain: cluster.local
  relay: https://sidecar-operator-identity.sidecar-system.svc:8444
http:
- name: api
  address: 127.0.0.1
  port: 8001
  tls:
    certificateFile: /var/run/sidecar-secrets/tls/tls.crt
    keyFile: /var/run/sidecar-secrets/tls/tls.key
    clientCa:
      file: /var/run/sidecar-secrets/tls/ca.crt
      mode: Optional
    minVersion: TLSv1.3
  sites:
  - name: main
    backends:
    - service:
        namespace: shop
        name: api
        portName: http
        family: IPv4
        clusterAddress: 10.96.18.187:80
      weight: 3
    - addresses:
      - 10.0.0.{1...4}:80
    protocol: Http2
  - name: recovery
    backends:
    - dns:
        host: api.example.com
        port: 443
        refresh: 7s
    tls:
      caFile: /var/run/sidecar-secrets/tls/ca.crt
      clientCertificate:
        certificateFile: /var/run/sidecar-secrets/tls/tls.crt
        keyFile: /var/run/sidecar-secrets/tls/tls.key
      serverName: api.example.com
      insecureSkipVerify: false
    host: api.example.com
  health:
    path: /ready
    initial: Down
    expectedStatuses:
    - 200
    - 300-399
    interval: 7s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 2
    unhealthyThreshold: 3
    optimistic: false
    panic: true
  balance: HeaderHash
  hashHeader: X-Tenant
  slowStart: 30s
  trafficDistribution: PreferSameZone
  outlierDetection:
    consecutiveErrors: 7
    baseEjectionTime: 1m
    maxEjectionTime: 10m
    maxEjectedPercent: 30
  backendLimits:
    maxRequests: 100
    maxConnections: 200
    maxPending: 10
  timeouts:
    connect: 2s
    firstByte: 7s
    idle: 1m10s
    total: 5m
    keepAlive: 40s
  retries:
    slow: true
    attempts: 3
    codes:
    - 503
    grpcCodes:
    - UNAVAILABLE
    methods:
    - GET
    backoff: 50ms
  http2:
    maxConcurrentStreams: 50
    streamWindow: 128Ki
    pingInterval: 20s
  onClientClose: Cancel
  forwardedHeaders: true
  downAnswer: BackendDown
  sidekick:
    health: true
    certificates: false
    metrics: true
  accessLog:
    format: Text
    of: All
    sampleOneIn: 8
    redact:
    - token
  maxBodySize: 3Mi
  rateLimits:
  - name: tenant
    scope: Header
    header: X-Tenant
    requests: 80
    per: 7s
    burst: 8
  tracing:
    sampleOneIn: 8
    export:
      url: https://traces.example.com/v1/traces
      headersFile: /var/run/sidecar-secrets/keys/headers
      serviceName: shop
  authentication:
    apiKeys:
      file: /var/run/sidecar-secrets/keys/api
      header: X-Key
    jwt:
      issuer: https://login.example.com
      audiences:
      - shop
      jwks:
        url: https://login.example.com/keys
        refresh: 10m
      leeway: 30s
      header: Authorization
      forward: true
      claimHeaders:
      - claim: sub
        header: X-User
    clientCertificates: false
    allow:
    - claims:
      - claim: groups
        values:
        - staff
- name: inbound
  address: 0.0.0.0
  port: 8002
  tls:
    identity:
      accounts:
      - shop/web
  sites:
  - name: main
    backends:
    - addresses:
      - 127.0.0.1:8080
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
- name: routed
  address: 127.0.0.1
  port: 8003
  sites:
  - name: too-old
    backends:
    - unresolved:
        what: routes
        message: 'this pod''s sidecar is too old to support routes: recreate the pod to get a newer sidecar'
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
- name: login
  address: 0.0.0.0
  port: 8004
  sites:
  - name: too-old
    backends:
    - unresolved:
        what: this authentication configuration
        message: 'this pod''s sidecar is too old to support this authentication configuration: recreate the pod to get a newer sidecar'
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
- name: portal
  address: 127.0.0.1
  port: 8005
  sites:
  - name: too-old
    backends:
    - unresolved:
        what: this authentication configuration
        message: 'this pod''s sidecar is too old to support this authentication configuration: recreate the pod to get a newer sidecar'
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
- name: objects
  address: 127.0.0.1
  port: 8006
  sites:
  - name: main
    backends:
    - dns:
        host: minio.example.com
        port: 9000
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
  cache:
    endpoint: https://cache.example.com
    bucket: cache
    region: eu-west-1
    minSize: 64Ki
    maxSize: 4Gi
    capacity: 10Gi
    fillMemory: 32Mi
    timeout: 250ms
    publicPrefixes:
    - /public/
    name: sidecar.shop.objects
    accessKeyFile: /var/run/sidecar-secrets/bucket/accessKey
    secretKeyFile: /var/run/sidecar-secrets/bucket/secretKey
    sealKeyFile: /var/run/sidecar-secrets/bucket/sealKey
- name: signed
  address: 127.0.0.1
  port: 8007
  sites:
  - name: too-old
    backends:
    - unresolved:
        what: this authentication configuration
        message: 'this pod''s sidecar is too old to support this authentication configuration: recreate the pod to get a newer sidecar'
  health:
    expectedStatuses:
    - 200
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 3
    optimistic: false
    panic: true
tcp:
- name: postgres
  address: 127.0.0.1
  port: 5432
  backends:
  - addresses:
    - 10.0.1.1:5432
  health:
    postgres:
      user: shop
      database: shop
      passwordFile: /var/run/sidecar-secrets/keys/password
      role: Primary
    enabled: true
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 1
    panic: true
  protocol: Postgres
  balance: RoundRobin
  backendLimits:
    maxConnections: 80
    maxQueued: 8
    queueTimeout: 7s
  timeouts:
    connect: 2s
    idle: 1h
  keepAlive:
    after: 1m10s
    interval: 7s
    probes: 4
  connectTries: 4
  onBackendDown: Close
  rebalance:
    connectionsPerSecond: 8
    quiet: 7s
- name: names
  address: 127.0.0.1
  port: 8443
  routes:
  - name: shop
    serverNames:
    - '*.example.com'
    backends:
    - addresses:
      - 10.0.3.2:443
  backends:
  - addresses:
    - 10.0.3.1:443
  proxyProtocol:
    accept: false
    send: V2
  accessLog:
    format: Json
    errorsOnly: true
    sampleOneIn: 1
udp:
- name: dns
  address: 127.0.0.1
  port: 5353
  backends:
  - dns:
      host: _dns._udp.example.com
      record: Srv
  health:
    udp:
      sendHex: 0a1b
      expectHex: 0c
    enabled: true
    interval: 5s
    jitterPercent: 10
    timeout: 2s
    healthyThreshold: 1
    unhealthyThreshold: 1
    panic: true
  sessionTimeout: 7s
  maxSessions: 80
kv:
  address: 127.0.0.1
  port: 7071
  maxSize: 32Mi
  snapshot:
    directory: /data
    interval: 1m
  group: shop/objects
  digestKey: a26dfc41-6320-4a81-b530-a4e42b65167b
  peers:
    port: 15471
    backends:
    - service:
        namespace: shop
        name: sidecar-kv-objects
        portName: kv
        family: IPv4
    identity: {}
files:
  directory: /var/run/sidecar-files
  startTimeout: 20s
  items:
  - key: flags
    path: flags.json
    mode: '0640'
    check: Json
    maxSize: 64Ki
    reload:
      url: http://127.0.0.1:8080/reload
      method: PUT
  - file: /var/run/sidecar-sources/configmap/settings/shop.toml
    path: shop.toml
    mode: '0644'
    maxSize: 1Mi
    reload:
      signal: HUP
      process: shop
