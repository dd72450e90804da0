//! Validation and defaults of TCP and UDP listeners.

use crds::{policy::SidecarPolicy, settings::L4BalanceAlgorithm};
use kube::{
    Api,
    api::{ApiResource, DynamicObject},
};
use serde_json::json;
use testkit::apiserver::ApiServer;

use super::{POLICY_HEADER, apply, assert_rejected};

const BACKENDS: &str = "backends: [{service: {name: db, port: 5432}}]";

/// Returns a policy whose spec consists of the given listener lists.
fn policy(lists: &str) -> String {
    format!("{POLICY_HEADER}spec:\n{lists}")
}

fn tcp_policy(fields: &str) -> String {
    policy(&format!("  tcp: [{{name: db, port: 5432, {fields}}}]\n"))
}

fn udp_policy(fields: &str) -> String {
    policy(&format!("  udp: [{{name: names, port: 53, {fields}}}]\n"))
}

#[tokio::test]
async fn rejects_invalid_l4_listeners() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused-l4").await?;
    let two_listeners = |kinds: [&str; 2], names: [&str; 2], ports: [u16; 2]| {
        let listener = |index: usize| {
            let backends = match kinds[index] {
                "http" => "sites: [{name: s, backends: [{addresses: ['10.0.0.1:80']}]}]",
                _ => "backends: [{addresses: ['10.0.0.1:80']}]",
            };
            format!("{{name: {}, port: {}, {backends}}}", names[index], ports[index])
        };
        if kinds[0] == kinds[1] {
            policy(&format!("  {}: [{}, {}]\n", kinds[0], listener(0), listener(1)))
        } else {
            policy(&format!("  {}: [{}]\n  {}: [{}]\n", kinds[0], listener(0), kinds[1], listener(1)))
        }
    };
    let dns = |fields: &str| tcp_policy(&format!("backends: [{{dns: {{host: db.example.com, {fields}}}}}]"));
    let route = |names: &str, fields: &str| {
        tcp_policy(&format!("routes: [{{name: r, serverNames: [{names}], {BACKENDS}}}], {fields}"))
    };
    let cases = [
        ("no backends", tcp_policy("backends: []"), "backends or routes are required"),
        (
            "sites and backends",
            udp_policy(&format!("sites: [{{name: a, {BACKENDS}}}], {BACKENDS}")),
            "backends cannot be used with sites",
        ),
        (
            "reserved site name",
            tcp_policy(&format!("sites: [{{name: all, {BACKENDS}}}]")),
            "is reserved for listeners",
        ),
        (
            "identity for addresses in a site",
            tcp_policy(
                "sites: [{name: a, backends: [{addresses: ['10.0.0.1:80']}]}], backendTls: {identity: {}}",
            ),
            "backendTls.identity.accounts is required",
        ),
        ("no backends and no routes", tcp_policy("routes: []"), "spec.tcp[0].routes"),
        (
            "routes with TLS termination",
            route("'*.a'", "tls: {selfSigned: {hosts: [a]}}"),
            "routes cannot be used with tls, backendTls, protocol or",
        ),
        (
            "routes with the Postgres protocol",
            route("a", "protocol: Postgres"),
            "routes cannot be used with tls, backendTls, protocol or",
        ),
        (
            "a server name in two routes",
            tcp_policy(&format!(
                "routes: [{{name: r, serverNames: [a, b], {BACKENDS}}}, {{name: s, serverNames: [b], {BACKENDS}}}], backends: []"
            )),
            "a server name must not be in two routes",
        ),
        ("route without server names", route("", "backends: []"), "routes[0].serverNames"),
        ("wildcard inside a server name", route("'a.*.b'", "backends: []"), "routes[0].serverNames[0]"),
        ("an unknown protocol", tcp_policy(&format!("protocol: MySQL, {BACKENDS}")), "spec.tcp[0].protocol"),
        (
            "unknown STARTTLS protocol",
            tcp_policy(&format!("backendTls: {{startTls: Ldap}}, {BACKENDS}")),
            "spec.tcp[0].backendTls.startTls",
        ),
        (
            "plainText without STARTTLS",
            tcp_policy(&format!("tls: {{selfSigned: {{hosts: [a]}}, plainText: Allow}}, {BACKENDS}")),
            "plainText needs startTls",
        ),
        (
            "STARTTLS without a certificate",
            tcp_policy(&format!("tls: {{startTls: Postgres}}, {BACKENDS}")),
            "exactly one of certificateSecret, selfSigned and identity is",
        ),
        ("admin port", tcp_policy(BACKENDS).replace("5432, b", "15470, b"), "choose another"),
        ("port 0", udp_policy(BACKENDS).replace("port: 53,", "port: 0,"), "spec.udp[0].port"),
        (
            "no port",
            tcp_policy(BACKENDS).replace("port: 5432, b", "b"),
            "port is required, unless address is a Unix socket",
        ),
        (
            "duplicate TCP port",
            two_listeners(["tcp", "tcp"], ["a", "b"], [9000, 9000]),
            "must not have the same address and port",
        ),
        (
            "duplicate UDP port",
            two_listeners(["udp", "udp"], ["a", "b"], [9000, 9000]),
            "must not have the same address and port",
        ),
        (
            "same port for HTTP and TCP",
            two_listeners(["http", "tcp"], ["a", "b"], [9000, 9000]),
            "must not have the same address and port",
        ),
        (
            "same name for HTTP and TCP",
            two_listeners(["http", "tcp"], ["a", "a"], [9000, 9001]),
            "listener names must be unique across http, tcp and udp",
        ),
        (
            "same name for TCP and UDP",
            two_listeners(["tcp", "udp"], ["a", "a"], [9000, 9001]),
            "listener names must be unique across http, tcp and udp",
        ),
        (
            "same name for HTTP and UDP",
            two_listeners(["http", "udp"], ["a", "a"], [9000, 9001]),
            "listener names must be unique across http, tcp and udp",
        ),
        ("unknown balance", tcp_policy(&format!("balance: LeastRequest, {BACKENDS}")), "spec.tcp[0].balance"),
        (
            "zero connect timeout",
            tcp_policy(&format!("timeouts: {{connect: 0s}}, {BACKENDS}")),
            "longer than zero",
        ),
        ("zero user timeout", tcp_policy(&format!("timeouts: {{user: 0s}}, {BACKENDS}")), "longer than zero"),
        (
            "zero keep-alive time",
            tcp_policy(&format!("keepAlive: {{after: 0s}}, {BACKENDS}")),
            "after and interval must be longer than zero",
        ),
        (
            "no probes",
            tcp_policy(&format!("keepAlive: {{probes: 0}}, {BACKENDS}")),
            "spec.tcp[0].keepAlive.probes",
        ),
        (
            "zero rebalance rate",
            tcp_policy(&format!("rebalance: {{connectionsPerSecond: 0}}, {BACKENDS}")),
            "connectionsPerSecond",
        ),
        (
            "zero rebalance quiet period",
            tcp_policy(&format!("rebalance: {{quiet: 0s}}, {BACKENDS}")),
            "quiet must be longer than zero",
        ),
        (
            "rebalance with source hashing",
            tcp_policy(&format!("balance: SourceHash, rebalance: {{}}, {BACKENDS}")),
            "rebalance cannot be used with balance",
        ),
        (
            "unknown format",
            tcp_policy(&format!("accessLog: {{format: Xml}}, {BACKENDS}")),
            "spec.tcp[0].accessLog.format",
        ),
        (
            "zero sampleOneIn",
            udp_policy(&format!("accessLog: {{sampleOneIn: 0}}, {BACKENDS}")),
            "spec.udp[0].accessLog.sampleOneIn",
        ),
        (
            "zero session timeout",
            udp_policy(&format!("sessionTimeout: 0s, {BACKENDS}")),
            "sessionTimeout must be longer than zero",
        ),
        ("port out of range", udp_policy(BACKENDS).replace("port: 53,", "port: 65536,"), "spec.udp[0].port"),
        (
            "host name as address",
            tcp_policy(&format!("address: localhost, {BACKENDS}")),
            "spec.tcp[0].address",
        ),
        (
            "backend address without a port",
            tcp_policy("backends: [{addresses: ['10.0.0.1']}]"),
            "spec.tcp[0].backends[0].addresses[0]",
        ),
        (
            "zero connect attempts",
            tcp_policy(&format!("connectTries: 0, {BACKENDS}")),
            "spec.tcp[0].connectTries",
        ),
        (
            "a check without a path",
            tcp_policy(&format!("health: {{http: {{}}}}, {BACKENDS}")),
            "health.http.path",
        ),
        (
            "two health check types",
            tcp_policy(&format!("health: {{postgres: {{}}, redis: {{}}}}, {BACKENDS}")),
            "only one of http, postgres, mysql, redis and udp is allowed",
        ),
        (
            "UDP check on a TCP listener",
            tcp_policy(&format!("health: {{udp: {{send: a}}}}, {BACKENDS}")),
            "health.udp is only for udp listeners",
        ),
        (
            "Postgres check on a UDP listener",
            udp_policy(&format!("health: {{postgres: {{}}}}, {BACKENDS}")),
            "health.postgres, health.mysql and health.redis are only for tcp",
        ),
        (
            "UDP check with TLS",
            udp_policy(&format!("health: {{udp: {{send: a}}, tls: {{}}}}, {BACKENDS}")),
            "a udp check cannot use TLS",
        ),
        (
            "nothing to send",
            udp_policy(&format!("health: {{udp: {{}}}}, {BACKENDS}")),
            "exactly one of send and sendHex is required",
        ),
        (
            "both expect and expectHex",
            udp_policy(&format!("health: {{udp: {{send: a, expect: b, expectHex: '00'}}}}, {BACKENDS}")),
            "expect and expectHex cannot both be set",
        ),
        (
            "odd number of hex digits",
            udp_policy(&format!("health: {{udp: {{sendHex: '0'}}}}, {BACKENDS}")),
            "health.udp.sendHex",
        ),
        (
            "Redis role in a Postgres check",
            tcp_policy(&format!("health: {{postgres: {{role: Master}}}}, {BACKENDS}")),
            "health.postgres.role",
        ),
        (
            "Postgres role in a Redis check",
            tcp_policy(&format!("health: {{redis: {{role: Primary}}}}, {BACKENDS}")),
            "health.redis.role",
        ),
        (
            "a user without a password",
            tcp_policy(&format!("health: {{redis: {{user: a}}}}, {BACKENDS}")),
            "user needs passwordSecret",
        ),
        (
            "a name with a line break",
            tcp_policy(&format!("health: {{postgres: {{user: \"a\\nb\"}}}}, {BACKENDS}")),
            "health.postgres.user",
        ),
        (
            "inline password",
            tcp_policy(&format!("health: {{redis: {{password: a}}}}, {BACKENDS}")),
            "health.redis.password",
        ),
        (
            "unknown version",
            tcp_policy(&format!("proxyProtocol: {{send: V3}}, {BACKENDS}")),
            "proxyProtocol.send",
        ),
        ("a name without a port", dns("groupBy: ReverseName"), "port is required for address records"),
        ("SRV with a port", dns("record: Srv, port: 5432"), "port is required for address records"),
        (
            "UDP on a Unix socket",
            udp_policy(&format!("address: 'unix:/run/a', {BACKENDS}")),
            "spec.udp[0].address",
        ),
        (
            "socket outside any volume",
            tcp_policy(&format!("address: 'unix:/run/a', {BACKENDS}")).replace("port: 5432, a", "a"),
            "volume",
        ),
    ];
    for (case, text, expected) in cases {
        assert_rejected(&namespace, case, &text, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn accepts_shared_port_without_storing_defaults() -> anyhow::Result<()> {
    let server = ApiServer::shared().await;
    let namespace = server.create_namespace("accepted-l4").await?;
    let text = policy(
        "  tcp: [{name: names-tcp, port: 53, health: {postgres: {passwordSecret: {name: a}}}, backends: [{dns: {host: _dns._tcp.example.com, record: Srv}}]}]\n  udp: [{name: names, port: 53, \
         health: {udp: {send: a}}, backends: [{addresses: ['10.0.0.{1...2}:53']}]}]\n",
    );
    let output = apply(&namespace, &text).await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success() && errors.is_empty(), "{errors}");
    // Read the raw object, because the typed policy fills in defaults.
    let kind = ApiResource::erase::<SidecarPolicy>(&());
    let policies: Api<DynamicObject> = Api::namespaced_with(server.client().await?, &namespace, &kind);
    let stored = policies.get("data").await?;
    assert_eq!(
        stored.data.pointer("/spec/tcp/0/health"),
        Some(&json!({"postgres": {"passwordSecret": {"name": "a"}}}))
    );
    let spec = stored.try_parse::<SidecarPolicy>()?.spec;
    let tcp = serde_json::to_value(&spec.tcp[0])?;
    let udp = &spec.udp[0];
    assert_eq!(spec.tcp[0].address.to_string(), "127.0.0.1");
    for (field, expected) in [
        ("/health/interval", "5s"),
        ("/health/postgres/user", "sidecar"),
        ("/health/postgres/passwordSecret/key", "password"),
    ] {
        assert_eq!(tcp.pointer(field), Some(&json!(expected)), "{field}");
    }
    assert_eq!(
        (udp.settings.session_timeout.to_string(), udp.settings.balance),
        ("1m".to_owned(), L4BalanceAlgorithm::LeastConnections)
    );
    Ok(())
}
