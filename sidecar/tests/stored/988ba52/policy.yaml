apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: shop, namespace: shop}
spec:
  podSelector:
    matchExpressions: [{key: app, operator: In, values: [shop]}]
  capture: Redirect
  injection:
    drainTimeout: 17s
    volumeMounts: [{name: data, mountPath: /data}]
  awsCredentials: {roleArn: "arn:aws:iam::123456789012:role/shop", region: eu-west-1, duration: 30m}
  mesh:
    mode: Strict
    default: Deny
    allow:
    - {to: [shop], from: [shop/web, "*/*"], ports: [8080, http]}
    - to: [shop]
      networks: [10.8.0.0/16]
      ports: [8081]
    - to: [shop]
      from: [shop/admin]
      requests: [{method: GET, path: {value: /admin}}, {grpcMethod: {service: shop.Cart, method: Add}}]
    open: [{ports: [9090]}]
    skipPorts: [25]
    skipNetworks: [192.0.2.0/24]
  kv:
    name: objects
    port: 7071
    maxSize: 32Mi
    snapshot: {mountPath: /data, interval: 1m}
    redis: {port: 6380, cacheDatabases: [2], waitForPeers: false}
  files:
    mountPath: /etc/shop
    startTimeout: 20s
    items:
    - {path: flags.json, key: flags, check: Json, mode: "0640", maxSize: 64Ki, reload: {port: 8080, path: /reload, method: PUT}}
    - {path: shop.toml, configMap: {name: settings, key: shop.toml}, reload: {process: shop, signal: HUP}}
    - path: limits.conf
      template:
        text: "limit={{ limit }} password={{ password }}{% for key in tenants %} {{ key }}{% endfor %}"
        quietPeriod: 2s
        values:
        - {name: limit, key: limit, default: "10"}
        - {name: password, secret: {name: keys, key: password}}
        - {name: tenants, prefix: tenants/}
  s3:
    region: eu-west-1
    endpoint: https://s3.example.com
    cache: {local: {capacity: 1Gi}}
  http:
  - name: api
    port: 8001
    balance: HeaderHash
    hashHeader: X-Tenant
    slowStart: 30s
    trafficDistribution: PreferSameZone
    forwardedHeaders: true
    maxBodySize: 3Mi
    downAnswer: BackendDown
    onClientClose: Cancel
    sidekick: {health: true, metrics: true}
    accessLog: {format: Text, of: All, sampleOneIn: 8, redact: [token]}
    backendLimits: {maxConnections: 200, maxPending: 10, maxRequests: 100}
    outlierDetection: {consecutiveErrors: 7, baseEjectionTime: 1m, maxEjectionTime: 10m, maxEjectedPercent: 30}
    timeouts: {connect: 2s, firstByte: 7s, idle: 1m10s, keepAlive: 40s, total: 5m}
    retries: {slow: true, attempts: 3, backoff: 50ms, codes: [503], grpcCodes: [UNAVAILABLE], methods: [GET]}
    http2: {maxConcurrentStreams: 50, streamWindow: 128Ki, pingInterval: 20s}
    health: {path: /ready, interval: 7s, expectedStatuses: [200, 300-399], healthyThreshold: 2, initial: Down}
    rateLimits: [{name: tenant, requests: 80, per: 7s, burst: 8, scope: Header, header: X-Tenant}]
    tracing: {sampleOneIn: 8, export: {url: "https://traces.example.com/v1/traces", serviceName: shop, headersSecret: {name: keys, key: headers}}}
    tls: {certificateSecret: {name: tls}, minVersion: TLSv1.3, clientCa: {mode: Optional, secret: {name: tls, key: ca.crt}}}
    authentication:
      apiKeys: {header: X-Key, secret: {name: keys, key: api}}
      jwt:
        issuer: https://login.example.com
        audiences: [shop]
        jwks: {url: "https://login.example.com/keys", refresh: 10m}
        claimHeaders: [{claim: sub, header: X-User}]
      allow: [{claims: [{claim: groups, values: [staff]}]}]
    sites:
    - name: main
      protocol: Http2
      backends: [{service: {name: api, port: http}, weight: 3}, {addresses: ["10.0.0.{1...4}:80"]}]
    - name: recovery
      host: api.example.com
      backends: [{dns: {host: api.example.com, port: 443, refresh: 7s}}]
      tls: {serverName: api.example.com, caSecret: {name: tls, key: ca.crt}, clientCertificateSecret: {name: tls}}
  - name: inbound
    port: 8002
    address: 0.0.0.0
    tls: {identity: {accounts: [shop/web]}}
    backends: [{addresses: ["127.0.0.1:8080"]}]
  - name: captured
    service: {name: api, port: 80}
    health: {grpc: {service: shop.Cart}}
  - name: routed
    port: 8003
    backends: [{service: {name: api, port: 80}}]
    routes:
    - name: canary
      matches: [{path: {value: /cart}, method: GET, headers: [{name: X-Beta, value: "1"}], queryParams: [{name: v, type: RegularExpression, value: "[0-9]+"}]}]
      filters:
      - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Route, value: cart}], remove: [X-Debug]}}
      - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /v2}}}
      - {type: RequestMirror, requestMirror: {backendRef: {name: api-next, port: 80}, percent: 5}}
      backendRefs: [{name: api, port: 80, weight: 9}, {name: api-next, port: 80}]
      splitBy: {cookie: session}
      timeouts: {request: 9s, backendRequest: 3s}
      retry: {attempts: 2, codes: [502]}
    - name: browsers
      matches: [{path: {type: Exact, value: /search}}]
      filters: [{type: CORS, cors: {allowOrigins: ["https://shop.example.com"], allowMethods: [GET], maxAge: 60}}]
      backendRefs: [{name: api, port: 80}]
      sessionPersistence: {sessionName: backend, absoluteTimeout: 1h}
    - name: moved
      matches: [{path: {type: Exact, value: /old}}]
      filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 308}}]
  - name: login
    port: 8004
    address: 0.0.0.0
    trustedProxies: [10.0.0.0/8]
    proxyProtocol: {accept: true}
    rateLimits: [{name: user, requests: 10, scope: User}]
    authentication:
      oidc: {issuer: "https://login.example.com", clientSecret: {name: login}, scopes: [openid, email], sessionLifetime: 12h, refresh: 5m, forwardAccessToken: true}
      basic: {secret: {name: keys, key: htpasswd}}
      public: [{method: GET, path: {type: Exact, value: /health}}]
      allow: [{claims: [{claim: groups, values: [staff]}]}]
    backends: [{addresses: ["127.0.0.1:8080"]}]
  - name: portal
    port: 8005
    authentication:
      oidc:
        issuer: https://login.example.com
        clientSecret: {name: login}
        pathPrefix: /auth
        emailClaim: upn
        groupsClaim: roles
        apiRoutes: [/api/]
        authorizationParameters: [{name: prompt, value: login}]
        bearerTokens: {audiences: [portal]}
        endpoints: {token: "https://login.example.com/token"}
    backends: [{addresses: ["127.0.0.1:8080"]}]
  - name: objects
    port: 8006
    balance: PathHash
    cache:
      name: objects
      endpoint: https://cache.example.com
      bucket: cache
      region: eu-west-1
      credentialsSecret: {name: bucket}
      capacity: 10Gi
      minSize: 64Ki
      publicPrefixes: [/public/]
      local: {directory: /data/cache, capacity: 1Gi}
      revalidateAfter: 1h
      immutable: ["*/part-*.parquet"]
      group: {port: 15480, readers: [shop/reader]}
      fill: {awsSigv4: {region: eu-west-1, credentialsSecret: {name: bucket}}}
    backends: [{dns: {host: minio.example.com, port: 9000}}]
  - name: signed
    port: 8007
    authentication:
      external: {url: "http://authorizer.example.com/check", timeout: 2s, responseHeaders: [X-Role]}
    sites:
    - name: aws
      backends: [{dns: {host: s3.example.com, port: 443}}]
      tls: {}
      awsSigv4: {region: eu-west-1, credentialsSecret: {name: bucket}, clientEndpoints: [data.example.com]}
  tcp:
  - name: postgres
    port: 5432
    protocol: Postgres
    balance: RoundRobin
    connectTries: 4
    onBackendDown: Close
    backendLimits: {maxConnections: 80, maxQueued: 8, queueTimeout: 7s}
    keepAlive: {after: 1m10s, interval: 7s, probes: 4}
    rebalance: {connectionsPerSecond: 8, quiet: 7s}
    timeouts: {connect: 2s, idle: 1h}
    health: {postgres: {user: shop, database: shop, role: Primary, passwordSecret: {name: keys, key: password}}}
    sites:
    - {name: main, backends: [{addresses: ["10.0.1.1:5432"]}]}
    - {name: recovery, backends: [{addresses: ["10.0.2.1:5432"]}]}
  - name: names
    port: 8443
    proxyProtocol: {send: V2}
    accessLog: {errorsOnly: true}
    backends: [{addresses: ["10.0.3.1:443"]}]
    routes: [{name: shop, serverNames: ["*.example.com"], backends: [{addresses: ["10.0.3.2:443"]}]}]
  udp:
  - name: dns
    port: 5353
    maxSessions: 80
    sessionTimeout: 7s
    health: {udp: {sendHex: 0a1b, expectHex: 0c}}
    backends: [{dns: {host: _dns._udp.example.com, record: Srv}}]
