# TCP and UDP listeners with every field.
tcp:
- name: db
  port: 5432
  backends:
  - {service: {namespace: data, name: postgres, portName: sql}, weight: 3}
  - dns: {host: db.example.com, port: 5432, groupBy: ReverseName, refresh: 30s}
  - dns: {host: _postgresql._tcp.db.example.com, record: Srv}
  balance: SourceHash
  slowStart: 30s
  trafficDistribution: PreferSameZone
  health: {http: {path: "/health?ready=1", host: db, expectedStatuses: [200]}, port: 8080, interval: 2s, timeout: 1s, panic: false}
  outlierDetection: {consecutiveErrors: 3}
  backendLimits: {maxConnections: 100, maxQueued: 10, queueTimeout: 1s}
  timeouts: {connect: 1s, idle: 24h, user: 1m}
  keepAlive: {after: 5m, interval: 10s, probes: 9}
  connectTries: 5
  onBackendDown: Close
  proxyProtocol: {accept: true, send: V2}
  accessLog: {format: Text, errorsOnly: true, sampleOneIn: 10}
- name: socket
  address: unix:/run/app/db.sock
  backends: [{addresses: ["unix:/run/postgresql/.s.PGSQL.5432"]}]
  rebalance: {connectionsPerSecond: 10, quiet: 1m}
- name: secure
  port: 5433
  tls: {certificateFile: /tls/tls.crt, keyFile: /tls/tls.key}
  backendTls: {caFile: /tls/ca.crt}
  backends: [{addresses: ["10.0.0.{1...3}:5432"]}]
- name: postgres
  port: 5434
  protocol: Postgres
  tls: {certificateFile: /tls/tls.crt, keyFile: /tls/tls.key, startTls: Postgres, plainText: Allow}
  backendTls: {caFile: /tls/ca.crt, startTls: Postgres}
  backends: [{addresses: ["10.0.0.{1...3}:5432"]}]
- name: primary
  port: 5436
  backends: [{addresses: ["10.0.0.{1...3}:5432"]}]
  health:
    postgres: {user: monitor, database: app, passwordFile: /secrets/password, role: Primary}
    tls: {caFile: /tls/ca.crt, serverName: db.example.com}
- name: redis
  port: 6379
  backends: [{addresses: ["10.0.0.{1...3}:6379"]}]
  health: {redis: {user: monitor, passwordFile: /secrets/password, role: Master}}
- name: encrypted
  port: 5435
  backends: [{addresses: ["10.0.0.{1...3}:5432"]}]
  health: {tls: {}}
- name: by-name
  port: 5437
  routes:
  - {name: orders, serverNames: [orders.example.com, "*.orders.example.com"], backends: [{addresses: ["10.0.0.1:5432"]}]}
  - {name: others, serverNames: ["*.example.com"], backends: [{addresses: ["10.0.0.2:5432"]}]}
udp:
- name: syslog
  port: 514
  backends: [{addresses: ["10.0.0.{1...3}:514"]}]
  health: {udp: {sendHex: 0a1B, expect: ok}, interval: 2s}
- name: names
  address: "::1"
  port: 5432
  backends: [{addresses: ["10.0.0.{1...3}:53"]}]
  balance: TwoChoices
  trafficDistribution: None
  health: {port: 8080}
  sessionTimeout: 10s
  maxSessions: 100
  accessLog: {}
