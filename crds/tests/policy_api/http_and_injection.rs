//! Validation of HTTP listeners and injection settings.

use testkit::apiserver::ApiServer;

use super::{POLICY_HEADER, SITE, assert_rejected, http_policy, listener_yaml};

fn policy_with_address(text: &str) -> String {
    http_policy(&listener_yaml(
        "a",
        "9000",
        &format!("{{name: s, backends: [{{addresses: ['{text}']}}]}}"),
        "",
    ))
}

#[tokio::test]
async fn rejects_invalid_http_and_injection_settings() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused").await?;
    let two_listeners = |a: &str, b: &str| {
        http_policy(&format!(
            "{}{}",
            listener_yaml("one", "9000", SITE, &format!(", address: {a}")),
            listener_yaml("two", "9000", SITE, &format!(", address: {b}"))
        ))
    };
    let limit = |extra: &str| {
        let limit = format!(", rateLimits: [{{name: a, requests: 1, {extra}}}]")
            .replace("requests: 1, requests", "requests");
        http_policy(&listener_yaml("a", "9000", SITE, &limit))
    };
    let collector = |url: &str| {
        http_policy(&listener_yaml("a", "9000", SITE, &format!(", tracing: {{export: {{url: '{url}'}}}}")))
    };
    let memory = |amount: &str| {
        format!("{POLICY_HEADER}spec: {{injection: {{resources: {{limits: {{memory: {amount}}}}}}}}}")
    };
    let cases = [
        ("unknown field", format!("{POLICY_HEADER}spec: {{htp: []}}"), "spec.htp"),
        (
            "cache endpoint without a bucket",
            http_policy(&listener_yaml("a", "9000", SITE, ", cache: {endpoint: 'http://store'}")),
            "set all three",
        ),
        ("port 0", http_policy(&listener_yaml("a", "0", SITE, "")), "spec.http[0].port"),
        ("port 70000", http_policy(&listener_yaml("a", "70000", SITE, "")), "spec.http[0].port"),
        ("admin port", http_policy(&listener_yaml("a", "15470", SITE, "")), "choose another"),
        ("same address and port", two_listeners("127.0.0.1", "127.0.0.1"), "spec.http"),
        (
            "wildcard over loopback",
            two_listeners("0.0.0.0", "127.0.0.1"),
            "must not have the same address and port",
        ),
        ("no site", http_policy(&listener_yaml("a", "9000", "", "")), "spec.http[0].sites"),
        (
            "empty site",
            http_policy(&listener_yaml("a", "9000", "{name: s, backends: []}", "")),
            "sites[0].backends",
        ),
        (
            "no source",
            http_policy(&listener_yaml("a", "9000", "{name: s, backends: [{}]}", "")),
            "exactly one of",
        ),
        (
            "two sources",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, backends: [{addresses: ['10.0.0.1:80'], dns: {host: a.b, port: 80}}]}",
                "",
            )),
            "exactly one of",
        ),
        (
            "same site twice",
            http_policy(&listener_yaml("a", "9000", &format!("{SITE}, {SITE}"), "")),
            "sites[1]",
        ),
        ("descending range", policy_with_address("10.9.0.{4...1}:9000"), "smaller number first"),
        ("bad range", policy_with_address("10.9.0.{1..4}:9000"), "backends[0].addresses[0]"),
        ("too many", policy_with_address("10.9.{0...255}.{0...299}:9000"), "addresses[0]"),
        ("two ranges", policy_with_address("10.9.{0...1}.{0...1}:9000"), "several addresses"),
        ("too long a range", policy_with_address("10.9.0.1:{1...2000}"), "at most 1024"),
        ("number above 255", policy_with_address("10.9.0.256:9000"), "0 to 255"),
        ("address port", policy_with_address("10.9.0.1:70000"), "1 to 65535"),
        ("port 0 of an IPv6 address", policy_with_address("[fd00::1]:0"), "1 to 65535"),
        ("bad IPv6", policy_with_address("[fd00:::1]:9000"), "must be a valid IPv6 address"),
        ("IPv4 in brackets", policy_with_address("[10.0.0.1]:9000"), "must be a valid IPv6 address"),
        ("host name as address", policy_with_address("minio:9000"), "must be ip:port, as in 10.9.0.1:9000"),
        ("address without a port", policy_with_address("10.9.0.1"), "must be ip:port, as in 10.9.0.1:9000"),
        (
            "bad address",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 127.0.0.300")),
            "spec.http[0].address",
        ),
        (
            "multicast address",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 224.0.0.1")),
            "spec.http[0].address",
        ),
        (
            "broadcast address",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 255.255.255.255")),
            "spec.http[0].address",
        ),
        (
            "address in 0.0.0.0/8",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 0.1.2.3")),
            "spec.http[0].address",
        ),
        ("negative memory", memory("-1"), "spec.injection.resources.limits.memory"),
        ("too much memory", memory("1000000000000000"), "spec.injection.resources.limits.memory"),
        ("URL with port 0", collector("http://a:0"), "tracing.export.url"),
        ("URL with too high a port", collector("http://a:65536"), "tracing.export.url"),
        ("URL with an empty label", collector("http://a..b"), "tracing.export.url"),
        ("URL with a fragment", collector("http://a/#b"), "tracing.export.url"),
        ("URL with an incomplete IPv6 address", collector("http://[fd00:1]"), "tracing.export.url"),
        (
            "bad duration",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {interval: 5 seconds}")),
            "spec.http[0].health.interval",
        ),
        (
            "zero total timeout",
            http_policy(&listener_yaml("a", "9000", SITE, ", timeouts: {total: 0s}")),
            "longer than zero",
        ),
        (
            "zero interval",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {interval: 0s}")),
            "longer than zero",
        ),
        (
            "bad initial state",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {initial: Unknown}")),
            "health.initial",
        ),
        (
            "bad log",
            http_policy(&listener_yaml("a", "9000", SITE, ", accessLog: {format: json}")),
            "accessLog.format",
        ),
        (
            "bad kind",
            http_policy(&listener_yaml("a", "9000", SITE, ", accessLog: {of: Errors}")),
            "accessLog.of",
        ),
        (
            "logged status",
            http_policy(&listener_yaml("a", "9000", SITE, ", accessLog: {statuses: ['599-500']}")),
            "smaller code first",
        ),
        (
            "too many logged statuses",
            http_policy(&listener_yaml(
                "a",
                "9000",
                SITE,
                &format!(", accessLog: {{statuses: [{}]}}", ["500"; 17].join(", ")),
            )),
            "accessLog.statuses",
        ),
        (
            "zero sampleOneIn",
            http_policy(&listener_yaml("a", "9000", SITE, ", tracing: {sampleOneIn: 0}")),
            "tracing.sampleOneIn",
        ),
        (
            "size with milli suffix",
            http_policy(&listener_yaml("a", "9000", SITE, ", maxBodySize: 10m")),
            "maxBodySize",
        ),
        (
            "negative body size",
            http_policy(&listener_yaml("a", "9000", SITE, ", maxBodySize: -1")),
            "maxBodySize",
        ),
        ("header limit without header", limit("scope: Header"), "scope: Header needs header"),
        ("header without Header scope", limit("header: X-Tenant"), "scope: Header needs header"),
        ("invalid header name", limit("scope: Header, header: 'X Tenant'"), "rateLimits[0].header"),
        ("zero period", limit("per: 0s"), "longer than zero, and at most 24h"),
        ("period too long", limit("per: 25h"), "longer than zero, and at most 24h"),
        ("no requests", limit("requests: 0"), "rateLimits[0].requests"),
        ("User scope without authentication", limit("scope: User"), "scope: User needs authentication"),
        (
            "User scope with external auth that returns no user",
            limit("scope: User")
                .replace("rateLimits", "authentication: {external: {url: 'http://a'}}, rateLimits"),
            "scope: User needs authentication that identifies users",
        ),
        (
            "a collector without TLS",
            http_policy(&listener_yaml("a", "9000", SITE, ", tracing: {export: {url: 'http://a', tls: {}}}")),
            "tls needs an https URL",
        ),
        (
            "two health check types",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {path: /, grpc: {}}")),
            "grpc allows host but not path",
        ),
        (
            "invalid CIDR prefix length",
            http_policy(&listener_yaml("a", "9000", SITE, ", trustedProxies: [10.0.0.0/33]")),
            "trustedProxies[0]",
        ),
        (
            "incomplete IPv6 CIDR",
            http_policy(&listener_yaml("a", "9000", SITE, ", trustedProxies: ['fd00:10:244/64']")),
            "trustedProxies[0]",
        ),
        (
            "bad path",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {path: ready}")),
            "health.path",
        ),
        (
            "hash without header",
            http_policy(&listener_yaml("a", "9000", SITE, ", balance: HeaderHash")),
            "balance: HeaderHash needs hashHeader",
        ),
        (
            "header without hash",
            http_policy(&listener_yaml("a", "9000", SITE, ", hashHeader: X-A")),
            "balance: HeaderHash needs hashHeader",
        ),
        (
            "bad header",
            http_policy(&listener_yaml("a", "9000", SITE, ", balance: HeaderHash, hashHeader: 'X: A'")),
            "hashHeader",
        ),
        (
            "bad balance",
            http_policy(&listener_yaml("a", "9000", SITE, ", balance: Least")),
            "spec.http[0].balance",
        ),
        (
            "bad zones",
            http_policy(&listener_yaml("a", "9000", SITE, ", trafficDistribution: Zone")),
            "trafficDistribution",
        ),
        (
            "base above max",
            http_policy(&listener_yaml("a", "9000", SITE, ", outlierDetection: {baseEjectionTime: 10m}")),
            "at most maxEjectionTime",
        ),
        (
            "no ejection time",
            http_policy(&listener_yaml("a", "9000", SITE, ", outlierDetection: {baseEjectionTime: 0s}")),
            "longer than zero",
        ),
        (
            "percentage above 100",
            http_policy(&listener_yaml("a", "9000", SITE, ", outlierDetection: {maxEjectedPercent: 101}")),
            "maxEjectedPercent",
        ),
        (
            "no requests",
            http_policy(&listener_yaml("a", "9000", SITE, ", backendLimits: {maxRequests: 0}")),
            "backendLimits.maxRequests",
        ),
        (
            "weight too high",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, backends: [{addresses: ['10.0.0.1:80'], weight: 1001}]}",
                "",
            )),
            "backends[0].weight",
        ),
        (
            "descending status range",
            http_policy(&listener_yaml(
                "a",
                "9000",
                SITE,
                ", health: {path: /, expectedStatuses: ['299-200']}",
            )),
            "smaller code first",
        ),
        (
            "bad status",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {path: /, expectedStatuses: [99]}")),
            "expectedStatuses[0]",
        ),
        (
            "bad status text",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {path: /, expectedStatuses: [2xx]}")),
            "expectedStatuses[0]",
        ),
        (
            "no status",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {expectedStatuses: []}")),
            "expectedStatuses",
        ),
        (
            "host without path",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {host: example.com}")),
            "lastSitePath and host need path",
        ),
        (
            "bad host header",
            http_policy(&listener_yaml("a", "9000", SITE, ", health: {path: /, host: a b}")),
            "health.host",
        ),
        ("bad name", http_policy(&listener_yaml("A_b", "9000", SITE, "")), "spec.http[0].name"),
        (
            "bad host",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, backends: [{dns: {host: 'http://x', port: 80}}]}",
                "",
            )),
            "dns.host",
        ),
        ("bad mode", format!("{POLICY_HEADER}spec: {{injection: {{mode: native}}}}"), "spec.injection.mode"),
        (
            "no certificate",
            http_policy(&listener_yaml("a", "9000", SITE, ", tls: {}")),
            "exactly one of certificateSecret, selfSigned and identity is",
        ),
        (
            "two certificates",
            http_policy(&listener_yaml(
                "a",
                "9000",
                SITE,
                ", tls: {certificateSecret: {name: web}, selfSigned: {hosts: [localhost]}}",
            )),
            "exactly one of certificateSecret, selfSigned and identity is",
        ),
        (
            "no hosts",
            http_policy(&listener_yaml("a", "9000", SITE, ", tls: {selfSigned: {hosts: []}}")),
            "spec.http[0].tls.selfSigned.hosts",
        ),
        (
            "bad Secret",
            http_policy(&listener_yaml("a", "9000", SITE, ", tls: {certificateSecret: {name: 'a/b'}}")),
            "tls.certificateSecret.name",
        ),
        (
            "bad key",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, tls: {caSecret: {name: a, key: ../b}}, backends: [{dns: {host: a.b, port: 80}}]}",
                "",
            )),
            "tls.caSecret.key",
        ),
        (
            "CA with insecureSkipVerify",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, tls: {caSecret: {name: a}, insecureSkipVerify: true}, backends: [{dns: {host: a.b, port: 80}}]}",
                "",
            )),
            "caSecret cannot be used with insecureSkipVerify",
        ),
        (
            "minimum TLS version above maximum",
            http_policy(&listener_yaml(
                "a",
                "9000",
                "{name: s, tls: {minVersion: TLSv1.3, maxVersion: TLSv1.2}, backends: [{dns: {host: a.b, port: 80}}]}",
                "",
            )),
            "minVersion must not be newer than maxVersion",
        ),
        (
            "socket and port",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 'unix:/run/app/http.sock'")),
            "port is required, unless address is a Unix socket",
        ),
        (
            "no port",
            http_policy(&listener_yaml("a", "9000", SITE, "")).replace(", port: 9000", ""),
            "port is required, unless address is a Unix socket",
        ),
        (
            "socket outside any volume",
            http_policy(&listener_yaml("a", "9000", SITE, ", address: 'unix:/run/app/http.sock'"))
                .replace(", port: 9000", ""),
            "injection.volumeMounts",
        ),
        ("bad socket", policy_with_address("unix:run/app.sock"), "addresses[0]"),
        (
            "reserved volume name",
            format!(
                "{POLICY_HEADER}spec: {{injection: {{volumeMounts: [{{name: sidecar-token, mountPath: /run/app}}]}}}}"
            ),
            "name must not begin with sidecar-",
        ),
        (
            "reserved mount path",
            format!(
                "{POLICY_HEADER}spec: {{injection: {{volumeMounts: [{{name: a, mountPath: /var/run}}]}}}}"
            ),
            "mountPath must not be /etc/sidecar, /var/run/sidecar,",
        ),
        (
            "bad quantity",
            format!("{POLICY_HEADER}spec: {{injection: {{resources: {{limits: {{memory: 1mi}}}}}}}}"),
            "spec.injection.resources.limits.memory",
        ),
        (
            "request above limit",
            format!(
                "{POLICY_HEADER}spec: {{injection: {{resources: {{requests: {{cpu: 2}}, limits: {{cpu: 500m}}}}}}}}"
            ),
            "requests.cpu must not be more than limits.cpu",
        ),
        (
            "storage request above limit",
            format!(
                "{POLICY_HEADER}spec: {{injection: {{resources: \
                 {{requests: {{ephemeral-storage: 2Gi}}, limits: {{ephemeral-storage: 1Gi}}}}}}}}"
            ),
            "requests.ephemeral-storage must not be more than limits.ephemeral-storage",
        ),
        (
            "unknown pull policy",
            format!("{POLICY_HEADER}spec: {{injection: {{imagePullPolicy: Sometimes}}}}"),
            "spec.injection.imagePullPolicy",
        ),
        (
            "zero probe period",
            format!("{POLICY_HEADER}spec: {{injection: {{livenessProbe: {{periodSeconds: 0}}}}}}"),
            "spec.injection.livenessProbe.periodSeconds",
        ),
        (
            "long name",
            format!("{POLICY_HEADER}spec: {{}}").replace("name: data", &format!("name: {}", "a".repeat(64))),
            "63",
        ),
    ];
    for (case, text, expected) in cases {
        assert_rejected(&namespace, case, &text, expected).await?;
    }
    Ok(())
}
