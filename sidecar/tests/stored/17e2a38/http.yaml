policy: {namespace: analytics, name: data, generation: 3}
drainTimeout: 10s
http:
- name: minio
  port: 9000
  sites:
  - name: primary
    backends:
    - service: {namespace: storage, name: minio, portName: http}
    - addresses: ["10.9.0.{1...4}:9000"]
      weight: 3
  - name: recovery
    backends: [{dns: {host: s3.dr.example.com, port: 9000}}]
  health:
    path: /minio/health/ready
    lastSitePath: /minio/health/cluster/read
    host: s3.example.com:9000
    port: 9001
    interval: 5s
    jitterPercent: 20
    expectedStatuses: [200, "300-399", "404"]
    initial: Down
    optimistic: true
    panic: false
  balance: HeaderHash
  hashHeader: X-Tenant
  slowStart: 30s
  trafficDistribution: PreferSameZone
  outlierDetection: {consecutiveErrors: 7, baseEjectionTime: 1m, maxEjectionTime: 10m, maxEjectedPercent: 30}
  backendLimits: {maxRequests: 100, maxConnections: 200, maxPending: 10}
  timeouts: {connect: 1s, firstByte: 10s, idle: 10m, total: 24h, keepAlive: 0s}
- name: secure
  address: 0.0.0.0
  port: 9443
  tls:
    certificateFile: /tls/tls.crt
    keyFile: /tls/tls.key
    clientCa: {file: /tls/ca.crt, mode: Optional}
  sites:
  - name: only
    protocol: Http2
    tls: {caFile: /ca/ca.crt, serverName: s3.example.com, clientCertificate: {certificateFile: /tls/tls.crt, keyFile: /tls/tls.key}, minVersion: TLSv1.3}
    backends: [{addresses: ["10.9.0.1:9000"]}]
- name: socket
  address: unix:/run/app/http.sock
  tls: {selfSigned: {hosts: [localhost, 127.0.0.1]}}
  sites:
  - name: only
    tls: {insecureSkipVerify: true}
    backends: [{addresses: ["unix:/run/app/{1...2}.sock"]}]
- name: watched
  port: 9010
  sites: [{name: only, backends: [{addresses: ["10.9.0.1:9000"]}]}]
  maxBodySize: 1.5Gi
  accessLog: {format: Text, of: All, statuses: [404, "500-599"], errorsOnly: true, sampleOneIn: 100, redact: [ticket]}
  tracing: {sampleOneIn: 10, export: {url: "https://collector:4318/v1/traces", tls: {serverName: collector}, serviceName: a}}
  rateLimits:
  - {name: all, requests: 1000}
  - {name: per-tenant, scope: Header, header: X-Tenant, requests: 100, per: 1m, burst: 20}
- name: guarded
  port: 9011
  tls: {certificateFile: /tls/tls.crt, keyFile: /tls/tls.key, clientCa: {file: /tls/ca.crt, mode: Optional}}
  sites: [{name: only, backends: [{addresses: ["127.0.0.1:8080"]}]}]
  authentication:
    apiKeys: {file: /keys/keys}
    clientCertificates: true
    allow: [{names: [spark, "spiffe://example.org/ns/analytics/*"]}]
- name: tokens
  port: 9012
  sites: [{name: only, backends: [{addresses: ["127.0.0.1:8080"]}]}]
  authentication:
    jwt:
      issuer: https://login.example.com
      audiences: [app]
      jwks: {url: "https://login.example.com/keys", tls: {serverName: login.example.com}, refresh: 10m}
      algorithms: [RS256, EdDSA]
      leeway: 10s
      forward: false
      claimHeaders: [{claim: sub, header: X-User}]
    allow: [{claims: [{claim: scope, values: [write]}]}]
