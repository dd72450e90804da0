# Each case is [the fields with a warning, the settings]. `http`, `tcp` and `udp` hold the fields of a listener, `site`,
# `route` and `auth` those of a part of an HTTP listener, and `spec` top-level fields. Required fields are filled in.
anchors:
- &ip [{addresses: ['10.0.0.1:80']}]
- &two [{name: main, backends: *ip}, {name: other, backends: *ip}]
- &redirect {type: RequestRedirect, requestRedirect: {scheme: https}}
- &cors [{name: r, filters: [{type: CORS, cors: {allowOrigins: ['*']}}]}]
- &insecure {insecureSkipVerify: true, caFile: /ca}
- &bucket {endpoint: 'http://store', bucket: cache, sealKeyFile: /key}
- &oidc {issuer: 'https://id', clientIdFile: /a, clientSecretFile: /b, cookieSecretFile: /c}
- &secret {name: s}

both:
  http:
  - ['', {cache: {}, accessLog: {}, tracing: {}, health: {enabled: false}, retries: {attempts: 0}, timeouts: {total: 1s}}]
  - ['', {cache: {local: {capacity: 50Gi}, timeout: 1s}, health: {path: /, expectedStatuses: [204]}}]
  - [accessLog cache tracing health.grpc, {accessLog: null, cache: null, tracing: null, health: {grpc: null}}]
  - [cache.capacity, {cache: {capacity: 50Gi}}]
  - [cache.capacity cache.timeout, {cache: {capacity: 100Gi, timeout: 0s}}]
  - [cache.region cache.addressing cache.minSize cache.maxSize, {cache: {region: a, addressing: VirtualHost, minSize: 1Ki, maxSize: 1Gi}}]
  - [cache, {cache: {}, routes: [{name: r, backendRefs: [{name: main}]}]}]
  - ['', {cache: {}, routes: [{name: r}]}]
  - [health.path health.interval accessLog.of, {health: {enabled: false, path: /, interval: 1s}, accessLog: {of: All}}]
  - [health.expectedStatuses health.followRedirects, {health: {expectedStatuses: [204], followRedirects: true}}]
  - [health.hostByName, {health: {grpc: {}, hostByName: true}}]
  - [health.hostByName health.lastSitePath, {health: {path: /, lastSitePath: /a, host: a, hostByName: true}}]
  - ['', {health: {path: /, lastSitePath: /a}, sites: *two, outlierDetection: {consecutiveErrors: 0}}]
  - [outlierDetection.baseEjectionTime, {outlierDetection: {consecutiveErrors: 0, baseEjectionTime: 1s}}]
  - [timeouts.connect timeouts.firstByte, {timeouts: {total: 1s, connect: 3s, firstByte: 2s}}]
  - [retries.slow retries.backoff, {timeouts: {total: 1s}, retries: {slow: true, backoff: 1s}}]
  - [timeouts.firstByte, {timeouts: {firstByte: 10m}}]
  - [timeouts.firstByte, {timeouts: {firstByte: 6s}}]
  - ['', {timeouts: {firstByte: 6s}, retries: {slow: true}}]
  - ['', {timeouts: {firstByte: 6s}, retries: {attempts: 0}}]
  - [retries.codes retries.methods retries.slow, {retries: {attempts: 0, codes: [500], methods: [PUT], slow: true}}]
  - ['', {retries: {attempts: 0, codes: [500]}, routes: [{name: r, retry: {attempts: 1}}]}]
  - [retries.codes, {retries: {methods: [], codes: [500]}}]
  - [http2.pingTimeout http2.streamWindow, {http2: {pingTimeout: 1s, streamWindow: 16Mi}}]
  - [trustedProxies trafficDistribution, {trustedProxies: [10.0.0.0/8], trafficDistribution: PreferSameZone}]
  - ['', {address: 0.0.0.0, trustedProxies: [10.0.0.0/8], sidekick: {health: true, certificates: true, metrics: true}}]
  - [sidekick.certificates accessLog.sampleOneIn, {sidekick: {certificates: true}, accessLog: {of: Checks, sampleOneIn: 2}}]
  - [accessLog.sampleOneIn, {accessLog: {statuses: [500-599], sampleOneIn: 2}}]
  - [accessLog.statuses, {accessLog: {statuses: [200], errorsOnly: true}}]
  - ['sites[1].onlyByRoute', {sites: [{name: a, backends: *ip}, {name: b, backends: *ip, onlyByRoute: true}]}]
  - ['sites[1]', {sites: *two, routes: [{name: r, backendRefs: [{name: main}]}]}]
  - ['', {sites: *two, routes: [{name: r, splitBy: {header: a}, backendRefs: [{name: main}, {name: other, canary: true}]}]}]
  - ['routes[1]', {routes: [{name: a}, {name: b}]}]
  site:
  - ['onlyByRoute backends[0].weight', {onlyByRoute: true, backends: [{addresses: ['10.0.0.1:80'], weight: 0}]}]
  - ['backends[0].weight backends[0].dns.refresh', {backends: [{dns: {host: a, port: 80, refresh: 1ms}, weight: 9}]}]
  - [awsSigv4.unsignedPayload awsSigv4.clientEndpoints, {awsSigv4: {region: a, service: es, unsignedPayload: true, clientEndpoints: [a]}}]
  - [awsSigv4.unsignedPayload, {tls: {}, awsSigv4: {region: a, unsignedPayload: true}}]
  route:
  - ['', {filters: [*redirect]}]
  - [splitBy onSiteDown, {splitBy: {header: a}, onSiteDown: Fail}]
  - ['backendRefs backendRefs[0].canary', {backendRefs: [{name: main, weight: 0, canary: true}]}]
  - [timeouts retry sessionPersistence, {filters: [*redirect], timeouts: {request: 1s}, retry: {attempts: 1}, sessionPersistence: {}}]
  - ['filters[1]', {filters: [*redirect, {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [a]}}]}]
  - ['filters[0].requestRedirect', {filters: [{type: RequestRedirect, requestRedirect: {statusCode: 301}}]}]
  - ['filters[0] filters[1].cors', {filters: [{type: URLRewrite, urlRewrite: {}}, {type: CORS, cors: {}}]}]
  - ['filters[0].requestMirror.backendRef.namespace', {filters: [{type: RequestMirror, requestMirror: {backendRef: {name: main, namespace: a}}}]}]
  - [timeouts.backendRequest retry.backoff, {timeouts: {request: 1s, backendRequest: 2s}, retry: {backoff: 1s}}]
  - ['retry.grpcCodes matches[0].method', {retry: {attempts: 0, grpcCodes: [UNAVAILABLE]}, matches: [{method: GET, grpcMethod: A}]}]
  - [sessionPersistence.cookieConfig, {sessionPersistence: {type: Header, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}}]
  auth:
  - ['', {external: {url: 'http://a'}}]
  tcp:
  - ['', {protocol: Postgres, health: {postgres: {}}, rebalance: {}, onBackendDown: Close, backendLimits: {maxConnections: 1, maxQueued: 1}}]
  - [rebalance health.postgres, {rebalance: null, health: {postgres: null}}]
  - [health.redis onBackendDown, {health: {enabled: false, redis: {role: Master}}, onBackendDown: Close}]
  - [health trafficDistribution, {protocol: Postgres, health: {mysql: {}}, trafficDistribution: PreferSameZone}]
  - [backendLimits.maxQueued backendLimits.queueTimeout, {backendLimits: {maxQueued: 1, queueTimeout: 1s}}]
  - [backendLimits.queueTimeout, {backendLimits: {maxConnections: 1, maxQueued: 0, queueTimeout: 1s}}]
  - [keepAlive keepAlive.probes rebalance, {timeouts: {idle: 1s, user: 1s}, keepAlive: {probes: 9}, rebalance: {}}]
  - [outlierDetection.consecutiveErrors, {outlierDetection: {maxEjectedPercent: 0, consecutiveErrors: 1}}]
  - [tls.plainText, {address: 0.0.0.0, tls: {identity: {accounts: [a/b]}, startTls: Postgres, plainText: Allow}}]
  - ['sites[1].backends[0].weight', {sites: [{name: a, backends: *ip}, {name: b, backends: [{addresses: ['10.0.0.2:80'], weight: 2}]}]}]
  udp:
  - ['', {sites: *two, health: {udp: {send: a}}}]
  - [sites accessLog.sampleOneIn, {sites: *two, accessLog: {errorsOnly: true, sampleOneIn: 2}}]
  - [health.port trafficDistribution, {health: {enabled: false, port: 1}, trafficDistribution: PreferSameZone}]
  spec:
  - ['', {mesh: {}, kv: {}}]
  - [kv files awsCredentials, {mesh: {}, kv: null, files: null, awsCredentials: null}]
  - ['mesh.allow[0].ports', {mesh: {allow: [{to: ['*'], from: [], ports: [80]}], open: [{ports: [80]}]}}]
  - ['mesh.allow[0].requests', {mesh: {allow: [{to: [a], from: [], requests: [{method: GET}]}]}}]
  - ['mesh.allow[0].requests[0].method', {mesh: {allow: [{to: [a], from: [./*], requests: [{method: CONNECT}]}]}}]
  - ['mesh.allow[0].requests[0].method', {mesh: {allow: [{to: [a], from: [./*], requests: [{method: GET, grpcMethod: {service: a}}]}]}}]
  - ['mesh.allow[0].requests[0].path.value', {mesh: {allow: [{to: [a], from: [./*], requests: [{path: {value: '/a?b'}}]}]}}]
  - ['mesh.allow[0].requests[0].path.value', {mesh: {allow: [{to: [a], from: [./*], requests: [{path: {value: /a/*}}]}]}}]
  - ['', {mesh: {mode: Permissive, default: Deny}}]
  - ['mesh.allow[1]', {mesh: {allow: [{to: [a], from: [./*]}, {to: [a], from: [b], ports: [80]}]}}]

file:
  http:
  - ['', {cache: {<<: *bucket, capacity: 50Gi, minSize: 1Ki}}]
  - [cache.caFile cache.addressing, {cache: {<<: *bucket, endpoint: 'http://10.0.0.1', caFile: /ca, addressing: VirtualHost}}]
  - [cache.maxSize cache.capacity cache.local.directory, {cache: {<<: *bucket, maxSize: 1Ki, capacity: 1Ki, local: {capacity: 0, directory: /a}}}]
  - [health.path tracing.export.tls.caFile, {health: {grpc: {}, path: /}, tracing: {export: {url: 'https://a', tls: *insecure}}}]
  - ['rateLimits[0].scope', {rateLimits: [{name: a, scope: User, requests: 1}]}]
  - ['routes[0].filters[0].cors', {routes: *cors, authentication: {basic: {file: /a}}}]
  - ['', {routes: *cors, authentication: {basic: {file: /a}, public: [{method: OPTIONS}]}}]
  - ['trustedProxies rateLimits[0].scope', {address: 'unix:/a', port: null, trustedProxies: [10.0.0.0/8], rateLimits: [{name: a, scope: Client, requests: 1}]}]
  site:
  - [tls.caFile, {tls: *insecure}]
  route:
  - ['matches[0].path.value backendRefs[0].namespace', {matches: [{path: {value: '/a?b'}}], backendRefs: [{name: main, namespace: a}]}]
  auth:
  - ['', {oidc: {<<: *oidc, refresh: 1h, cookieDomain: a.test, redirectUrl: 'https://www.a.test/b', oauth2Proxy: {}}, allow: [{names: [a]}]}]
  - [allow, {basic: {file: /a, alwaysAllowed: true}, allow: [{names: [a]}]}]
  - [basic.alwaysAllowed jwt.jwks.refresh, {basic: {file: /a, alwaysAllowed: true}, jwt: {issuer: a, jwks: {file: /a, refresh: 1m}}}]
  - [oidc.refresh oidc.cookieDomain oidc.tls.caFile, {oidc: {<<: *oidc, refresh: 200h, cookieDomain: a.test, redirectUrl: 'https://ba.test/', tls: *insecure}}]
  - [oidc.cookieDomain oidc.oauth2Proxy.passwordGroups, {oidc: {<<: *oidc, cookieDomain: a.test, oauth2Proxy: {passwordGroups: [a], cookies: {domains: [b.test]}}}}]
  - [oidc.oauth2Proxy.provider.adminEmail, {oidc: {<<: *oidc, oauth2Proxy: {provider: {kind: Google, adminEmail: a@b.test}}}}]
  tcp:
  - [backendTls.caFile health.tls.caFile, {backendTls: *insecure, health: {tls: *insecure}}]
  - [balance, {address: 'unix:/a', port: null, balance: SourceHash}]
  spec:
  - [kv.digestKey, {kv: {digestKey: '0123456789abcdef0123456789abcdef'}}]
  - [awsCredentials.roleArn, {awsCredentials: {tokenFile: /a, authorizationFile: /b}}]
  - ['files.items[0].key files.items[0].reload.timeout', {files: {directory: /a, items: [{path: a, key: /a, reload: {url: 'http://a', timeout: 1ms}}]}}]
  - - files.items[0].template.values[0] files.items[0].template.values[1]
    - files: {directory: /a, items: [{path: a, template: {text: '{{ ab }}', values: [{name: ab, key: /a}, {name: b, file: /b}]}}]}

policy:
  http:
  - [cache.caSecret cache.local.directory, {cache: {caSecret: *secret, local: {directory: /a}}}]
  - [cache.immutable, {cache: {immutable: ['*.parquet']}}]
  - [cache.zones, {cache: {zones: Separate}}]
  - [cache.publicPrefixes, {hostnames: [a.test], cache: {publicPrefixes: [/a]}}]
  - [tls.identity, {tls: {identity: {accounts: [a/b]}}}]
  - ['', {trafficDistribution: PreferSameZone, routes: [{name: r, backendRefs: [{name: web, port: 80}]}]}]
  tcp:
  - [balance backends, {balance: SourceHash, backends: [{addresses: ['unix:/run/a']}]}]
  spec:
  - ['', {capture: Redirect, tcp: [{name: a, service: {name: web, port: 80}, trafficDistribution: PreferSameZone}]}]
  - [capture injection.proxy, {kv: {}, capture: Redirect, injection: {proxy: {url: 'http://a'}}}]
  - ['', {kv: {}, capture: Redirect, combine: true}]
  - [injection.mode, {injection: {mode: Container}, tcp: [{name: a, hostnames: [a.test], port: 80}]}]
  - [injection.watchOwnPod injection.rollout, {injection: {mode: Native, watchOwnPod: true, rollout: null}}]
  - [awsCredentials.caSecret, {awsCredentials: {sts: 'http://a', caSecret: *secret}}]
  - - http[0].address http[0].cache.fillMemory
    - injection: {volumeMounts: [{name: a, mountPath: /a, readOnly: true}], resources: {limits: {memory: 128Mi}}}
      http: [{name: a, address: 'unix:/a/b', sites: *two, cache: {fillMemory: 1Gi}}]
  - - files.startTimeout files.items[0].reload.method
    - injection: {startupProbe: {failureThreshold: 10}}
      files: {mountPath: /a, items: [{path: a, configMap: {name: a, key: a}, reload: {signal: HUP, process: a, method: PUT}}]}
  - [mesh.skipPorts mesh.skipNetworks, {capture: HostsFile, mesh: {skipPorts: [25], skipNetworks: [10.0.0.0/8]}}]
  - ['mesh.allow[0].networks', {capture: HostsFile, mesh: {mode: Permissive, allow: [{to: [a], networks: [10.0.0.0/8]}]}}]
  - ['mesh.allow[0].ports', {capture: Redirect, mesh: {skipPorts: [25], allow: [{to: [a], networks: [10.0.0.0/8], ports: [25]}]}}]
  - [capture, {capture: HostsFile, mesh: {mode: Strict, default: Deny}}]
  - ['', {capture: Redirect, mesh: {mode: Strict, default: Deny, allow: [{to: [a], from: [b]}, {to: [a], networks: [10.0.0.0/8]}]}}]
  - ['mesh.allow[0]', {capture: Redirect, mesh: {mode: Strict, allow: [{to: [a], from: [b], networks: [10.0.0.0/8]}]}}]
  - ['mesh.allow[0].networks', {capture: Redirect, mesh: {mode: Strict, allow: [{to: [a], networks: [0.0.0.0/0]}]}}]
