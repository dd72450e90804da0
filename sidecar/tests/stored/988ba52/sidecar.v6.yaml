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
- name: captured
  captured: api.shop.svc.cluster.local
  address: 127.0.0.1
  port: 80
  sites:
  - name: main
    backends:
    - service:
        namespace: shop
        name: api
        portName: http
        family: IPv4
        clusterAddress: 10.96.18.187:80
  health:
    grpc:
      service: shop.Cart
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
  - name: main
    backends:
    - service:
        namespace: shop
        name: api
        portName: http
        family: IPv4
        clusterAddress: 10.96.18.187:80
  - name: api:80
    backends:
    - service:
        namespace: shop
        name: api
        portName: http
        family: IPv4
        clusterAddress: 10.96.18.187:80
    onlyByRoute: true
  - name: api-next:80
    backends:
    - service:
        namespace: shop
        name: api-next
        portName: http
        family: IPv4
        clusterAddress: 10.96.14.167:80
    onlyByRoute: true
  routes:
  - name: canary
    matches:
    - path:
        value: /cart
      method: GET
      headers:
      - name: X-Beta
        value: '1'
      queryParams:
      - type: RegularExpression
        name: v
        value: '[0-9]+'
    filters:
    - type: RequestHeaderModifier
      requestHeaderModifier:
        set:
        - name: X-Route
          value: cart
        remove:
        - X-Debug
    - type: URLRewrite
      urlRewrite:
        path:
          type: ReplacePrefixMatch
          replacePrefixMatch: /v2
    - type: RequestMirror
      requestMirror:
        backendRef:
          name: api-next:80
        percent: 5
    backendRefs:
    - name: api:80
      weight: 9
    - name: api-next:80
    splitBy:
      cookie: session
    timeouts:
      request: 9s
      backendRequest: 3s
    retry:
      attempts: 2
      codes:
      - 502
  - name: browsers
    matches:
    - path:
        type: Exact
        value: /search
    filters:
    - type: CORS
      cors:
        allowOrigins:
        - https://shop.example.com
        allowMethods:
        - GET
        maxAge: 60
    backendRefs:
    - name: api:80
    sessionPersistence:
      sessionName: backend
      absoluteTimeout: 1h
  - name: moved
    matches:
    - path:
        type: Exact
        value: /old
    filters:
    - type: RequestRedirect
      requestRedirect:
        scheme: https
        statusCode: 308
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
  trustedProxies:
  - 10.0.0.0/8
  proxyProtocol:
    accept: true
  rateLimits:
  - name: user
    scope: User
    requests: 10
    per: 1s
  authentication:
    basic:
      file: /var/run/sidecar-secrets/keys/htpasswd
    oidc:
      issuer: https://login.example.com
      clientIdFile: /var/run/sidecar-secrets/login/client-id
      clientSecretFile: /var/run/sidecar-secrets/login/client-secret
      cookieSecretFile: /var/run/sidecar-secrets/login/cookie-secret
      scopes:
      - openid
      - email
      sessionLifetime: 12h
      refresh: 5m
      forwardAccessToken: true
    clientCertificates: false
    allow:
    - claims:
      - claim: groups
        values:
        - staff
    public:
    - path:
        type: Exact
        value: /health
      method: GET
- name: portal
  address: 127.0.0.1
  port: 8005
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
  authentication:
    oidc:
      issuer: https://login.example.com
      clientIdFile: /var/run/sidecar-secrets/login/client-id
      clientSecretFile: /var/run/sidecar-secrets/login/client-secret
      cookieSecretFile: /var/run/sidecar-secrets/login/cookie-secret
      endpoints:
        token: https://login.example.com/token
      authorizationParameters:
      - name: prompt
        value: login
      pathPrefix: /auth
      groupsClaim: roles
      emailClaim: upn
      bearerTokens:
        audiences:
        - portal
      apiRoutes:
      - /api/
      sessionLifetime: 168h
    clientCertificates: false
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
  balance: PathHash
  cache:
    local:
      capacity: 1Gi
      directory: /data/cache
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
    group:
      port: 15480
      members:
      - service:
          namespace: shop
          name: sidecar-kv-objects
          portName: kv
          family: IPv4
    fill:
      awsSigv4:
        region: eu-west-1
        accessKeyFile: /var/run/sidecar-secrets/bucket/accessKey
        secretKeyFile: /var/run/sidecar-secrets/bucket/secretKey
    name: sidecar.shop.objects
    accessKeyFile: /var/run/sidecar-secrets/bucket/accessKey
    secretKeyFile: /var/run/sidecar-secrets/bucket/secretKey
    sealKeyFile: /var/run/sidecar-secrets/bucket/sealKey
- name: signed
  address: 127.0.0.1
  port: 8007
  sites:
  - name: aws
    backends:
    - dns:
        host: s3.example.com
        port: 443
    tls:
      insecureSkipVerify: false
    awsSigv4:
      region: eu-west-1
      accessKeyFile: /var/run/sidecar-secrets/bucket/accessKey
      secretKeyFile: /var/run/sidecar-secrets/bucket/secretKey
      clientEndpoints:
      - data.example.com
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
  authentication:
    external:
      url: http://authorizer.example.com/check
      timeout: 2s
      responseHeaders:
      - X-Role
    clientCertificates: false
tcp:
- name: postgres
  address: 127.0.0.1
  port: 5432
  sites:
  - name: main
    backends:
    - addresses:
      - 10.0.1.1:5432
  - name: recovery
    backends:
    - addresses:
      - 10.0.2.1:5432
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
mesh:
  mode: Strict
  default: Deny
  allow:
  - to:
    - shop
    from:
    - shop/web
    - '*/*'
    ports:
    - 8080
    - http
  - to:
    - shop
    from: []
    networks:
    - 10.8.0.0/16
    ports:
    - 8081
  - to:
    - shop
    from:
    - shop/admin
    requests:
    - path:
        value: /admin
      method: GET
    - grpcMethod:
        service: shop.Cart
        method: Add
  open:
  - ports:
    - 9090
  services:
  - namespace: shop
    name: api
    clusterIPs:
    - 10.96.18.187
    ports:
    - port: 80
      backends:
      - service:
          namespace: shop
          name: api
          portName: http
          family: IPv4
          clusterAddress: 10.96.18.187:80
  - namespace: shop
    name: api-next
    clusterIPs:
    - 10.96.14.167
    ports:
    - port: 80
      backends:
      - service:
          namespace: shop
          name: api-next
          portName: http
          family: IPv4
          clusterAddress: 10.96.14.167:80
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
  - template:
      text: limit={{ limit }} password={{ password }}{% for key in tenants %} {{ key }}{% endfor %}
      values:
      - name: limit
        key: limit
        default: '10'
      - name: password
        file: /var/run/sidecar-sources/secret/keys/password
      - name: tenants
        prefix: tenants/
      quietPeriod: 2s
    path: limits.conf
    mode: '0644'
    maxSize: 1Mi
awsCredentials:
  roleArn: arn:aws:iam::123456789012:role/shop
  region: eu-west-1
  duration: 30m
  tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/aws-token
  authorizationFile: /var/run/sidecar-credentials/authorization
