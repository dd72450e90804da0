//! Tests for resolving captured names.

use crds::policy::SidecarPolicy;
use serde_json::json;

use crate::{
    index::{Index, ObjectKey, testing},
    resolve::{ResolvedPolicy, resolve},
};

/// Resolves a policy in namespace `shop` with these TCP listeners.
fn resolve_tcp_listeners(index: &Index, tcp: serde_json::Value) -> ResolvedPolicy {
    let policy = SidecarPolicy::new("data", serde_json::from_value(json!({"tcp": tcp})).unwrap());
    resolve(&ObjectKey::new("shop", "data"), &policy, index, "cluster.local")
}

#[test]
fn captured_name_is_default_backend() {
    let index = Index::default();
    testing::add_service(&index, "shop", "db", &[("sql", 5432)]);
    let ResolvedPolicy { config, problems, endpoint_slice_namespaces: slice_namespaces, .. } =
        resolve_tcp_listeners(
            &index,
            json!([
                {"name": "a", "service": {"name": "db", "port": "sql"}},
                {"name": "b", "hostnames": ["db.example.com"], "port": 5432},
                {"name": "c", "service": {"name": "later", "port": 80}, "backends": [{"addresses": ["10.0.0.1:80"]}]},
            ]),
        );
    assert_eq!(problems, []);
    assert_eq!(slice_namespaces, ["shop".to_owned()].into());
    let listeners = serde_json::to_value(&config.tcp).unwrap();
    let summary = |index: usize| {
        json!([listeners[index]["captured"], listeners[index]["port"], listeners[index]["backends"][0]])
    };
    let service =
        json!({"service": {"namespace": "shop", "name": "db", "portName": "sql", "family": "IPv4"}});
    assert_eq!(summary(0), json!(["db.shop.svc.cluster.local", 5432, service]));
    assert_eq!(
        summary(1),
        json!(["db.example.com", 5432, {"dns": {"host": "db.example.com", "port": 5432}}])
    );
    assert_eq!(summary(2), json!(["later.shop.svc.cluster.local", 80, {"addresses": ["10.0.0.1:80"]}]));
}

#[test]
fn sites_replace_default_backend() {
    let index = Index::default();
    testing::add_service(&index, "shop", "db", &[("sql", 5432)]);
    let service = json!({"name": "db", "port": "sql"});
    let standby = json!({"name": "standby", "backends": [{"addresses": ["10.0.0.1:5432"]}]});
    let sites = json!([{"name": "main", "backends": [{"service": service}]}, standby]);
    let resolved = resolve_tcp_listeners(&index, json!([{"name": "a", "service": service, "sites": sites}]));
    let listener = serde_json::to_value(&resolved.config.tcp[0]).unwrap();
    assert_eq!((listener.get("backends"), &listener["sites"][1]), (None, &standby));
    assert_eq!(listener["sites"][0]["backends"][0]["service"]["portName"], "sql");
    assert_eq!(resolved.endpoint_slice_namespaces, ["shop".to_owned()].into());
}

/// Returns the port and the target ports of a listener that captures this port of the Service `db`.
fn captured_ports(index: &Index, port: u16) -> (u16, Vec<u16>) {
    let resolution =
        resolve_tcp_listeners(index, json!([{"name": "a", "service": {"name": "db", "port": port}}]));
    assert_eq!(resolution.problems, []);
    let listener = &resolution.config.tcp[0];
    (listener.port.unwrap(), listener.names.target_ports.clone())
}

#[test]
fn headless_listener_serves_target_port() {
    let index = Index::default();
    let ports = json!([
        {"name": "a", "port": 80, "targetPort": 8080},
        {"name": "b", "port": 81, "targetPort": 8081},
        {"name": "c", "port": 8081, "targetPort": 9000},
        {"name": "d", "port": 82},
    ]);
    testing::add_service_with_spec(&index, "shop", "db", &json!({"clusterIP": "None", "ports": ports}));
    assert_eq!(captured_ports(&index, 80), (80, vec![8080]));
    assert_eq!(captured_ports(&index, 8080), (80, vec![8080]));
    assert_eq!(captured_ports(&index, 8081), (9000, vec![]), "8081 is the target of another port");
    assert_eq!(captured_ports(&index, 82), (82, vec![]));
    testing::add_service_with_spec(&index, "shop", "db", &json!({"ports": ports}));
    assert_eq!(captured_ports(&index, 80), (80, vec![]));
}

#[test]
fn headless_listener_follows_named_target_port() {
    let index = Index::default();
    let spec = json!({"clusterIP": "None", "ports": [{"name": "sql", "port": 80, "targetPort": "pg"}]});
    testing::add_service_with_spec(&index, "shop", "db", &spec);
    testing::add_policy(&index, "shop", "data", "backends: [{service: {name: db, port: 80}}]");
    assert_eq!(captured_ports(&index, 80), (80, vec![]));
    for (slice, port) in [("old", 5433), ("new", 5432)] {
        testing::add_slice(
            &index,
            &ObjectKey::new("shop", "db"),
            slice,
            &json!([{"name": "sql", "port": port}]),
        );
    }
    assert_eq!(captured_ports(&index, 80), (80, vec![5432, 5433]));
    assert_eq!(Vec::from_iter(index.work_queue.take_now().policies), [ObjectKey::new("shop", "data")]);
}

#[test]
fn hostname_conflicts_with_captured_service() {
    let index = Index::default();
    testing::add_service(&index, "shop", "db", &[("sql", 5432)]);
    for (hostname, is_omitted) in [
        ("db", true),
        ("db.shop", true),
        ("db.shop.svc", true),
        ("db.shop.svc.cluster.local", true),
        ("db.other", false),
        ("shop", false),
    ] {
        let listeners = json!([
            {"name": "a", "hostnames": [hostname], "port": 80},
            {"name": "b", "service": {"name": "db", "port": 5432}},
        ]);
        let ResolvedPolicy { config, problems, .. } = resolve_tcp_listeners(&index, listeners);
        assert_eq!(config.tcp.len(), if is_omitted { 1 } else { 2 }, "{hostname}");
        assert_eq!(
            problems.iter().any(|problem| problem.reason == "CapturedTwice"),
            is_omitted,
            "{hostname}"
        );
    }
}

#[test]
fn omits_listener_with_duplicate_or_unknown_capture() {
    let index = Index::default();
    testing::add_service(&index, "shop", "db", &[("sql", 5432)]);
    let ResolvedPolicy { config, problems, .. } = resolve_tcp_listeners(
        &index,
        json!([
            {"name": "a", "service": {"name": "db", "port": 5432}},
            {"name": "b", "service": {"name": "db", "namespace": "shop", "port": "sql"}},
            {"name": "c", "service": {"name": "db", "port": 80}},
            {"name": "d", "service": {"name": "gone", "port": "http"}},
            {"name": "e", "service": {"name": "db", "namespace": "private", "port": 80}},
        ]),
    );
    assert_eq!(config.tcp.len(), 1);
    let reasons: Vec<&str> = problems.iter().map(|problem| problem.reason).collect();
    assert_eq!(reasons, ["CapturedTwice", "PortNotFound", "ServiceNotFound", "NamespaceNotFound"]);
    assert!(
        problems[0]
            .message
            .starts_with("listener b is omitted, because another listener already captures db.shop.svc")
    );
}

#[test]
fn unresolved_listener_with_tls_keeps_its_ports() {
    let index = Index::default();
    testing::add_service(&index, "shop", "db", &[("sql", 5432), ("admin", 81), ("metrics", 9090)]);
    let metrics = json!({"name": "b", "service": {"name": "db", "port": "metrics"}});
    let listener = json!({"name": "a", "service": {"name": "db"}, "backendTls": {}});
    let ResolvedPolicy { config, problems, .. } = resolve_tcp_listeners(&index, json!([listener, metrics]));
    assert!(
        problems.iter().all(|problem| problem.reason == "PortNotFound") && !problems.is_empty(),
        "{problems:?}"
    );
    let ports: Vec<_> =
        config.tcp.iter().map(|listener| (listener.port, listener.names.target_ports.clone())).collect();
    assert_eq!(ports, [(Some(5432), vec![81]), (Some(9090), Vec::new())]);
}
