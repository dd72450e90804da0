//! Ports of captured Services that differ from their `port` fields, and names that must not be called directly.

use std::sync::Arc;

use crds::policy::SidecarPolicy;
use serde_json::{Value, json};

use super::{
    names::service_ports,
    tests::{applied, capturing, pod, variable},
};
use crate::{
    index::{Index, Key, testing},
    inject::{Platform, Request, Settings, inject},
};

const NAME: &str = "db.analytics.svc.cluster.local";

fn headless(target: &Value) -> Index {
    let index = Index::default();
    let spec = json!({"clusterIP": "None", "ports": [{"name": "web", "port": 80, "targetPort": target}]});
    testing::service_with_spec(&index, "analytics", "db", &spec);
    index
}

fn policy(uses_tls: bool) -> Arc<SidecarPolicy> {
    let mut listener = json!({"name": "db", "service": {"name": "db", "port": 80}});
    if uses_tls {
        listener["backendTls"] = json!({"identity": {}});
    }
    capturing(json!([]), json!([listener]))
}

/// Returns the captured ports and the warnings for a pod whose application listens on `own_port`.
fn capture(index: &Index, uses_tls: bool, own_port: u16) -> (String, Vec<String>) {
    let pod = pod(
        json!({"containers": [{"name": "app", "image": "app:1", "ports": [{"containerPort": own_port}]}]}),
    );
    let request = Request {
        pod: &pod,
        namespace: "analytics",
        claims: &[],
        by_namespace: false,
        uid: "",
        services: index,
    };
    let settings = Settings::new("sidecar:test", "sidecar-system");
    let (pod, warnings) = applied(&pod, inject(&request, &[policy(uses_tls)], Platform::NEW, &settings));
    (variable(&pod).unwrap_or_default().replace(NAME, "db"), warnings)
}

#[test]
fn captures_headless_target_port() {
    let (ports, warnings) = capture(&headless(&json!(8080)), false, 1234);
    assert_eq!((&*ports, warnings.len()), ("127.80.0.1:8080=db,127.80.0.1:80=db", 0));
}

#[test]
fn named_target_port_needs_slice() {
    let index = headless(&json!("http"));
    let (ports, warnings) = capture(&index, false, 1234);
    assert!(ports.is_empty() && warnings[0].contains("named targetPort"), "{warnings:?}");
    testing::slice(&index, &Key::new("analytics", "db"), "db-1", &json!([{"name": "web", "port": 8080}]));
    assert_eq!(capture(&index, false, 1234).0, "127.80.0.1:8080=db,127.80.0.1:80=db");
}

#[test]
fn target_port_clash_leaves_name_out() {
    let (ports, warnings) = capture(&headless(&json!(8080)), false, 8080);
    assert!(ports.is_empty());
    assert_eq!(warnings, ["db:8080 is called directly: container app uses port 8080 too"]);
}

#[test]
fn target_port_clash_keeps_tls_name() {
    let index = headless(&json!(8443));
    let (ports, warnings) = capture(&index, true, 8443);
    assert_eq!(ports, "127.80.0.1:80=db");
    assert!(warnings[0].starts_with("db:8443 reaches this pod itself"), "{warnings:?}");
    let required = service_ports(&policy(true).spec, "analytics", &index, "cluster.local");
    assert_eq!(Vec::from_iter(required.iter().map(|port| port.port)), [80], "the pod is not outdated");
}

#[test]
fn left_out_tls_name_warns() {
    let (_, warnings) = capture(&headless(&json!(8443)), true, 80);
    assert!(
        warnings[0].ends_with("uses port 80 too; its calls bypass the TLS of the policy"),
        "{warnings:?}"
    );
}

#[test]
fn sctp_port_leaves_name_out() {
    let index = Index::default();
    let ports = json!([{"name": "web", "port": 80}, {"name": "diameter", "port": 3868, "protocol": "SCTP"}]);
    testing::service_with_spec(&index, "analytics", "db", &json!({"ports": ports}));
    let (ports, warnings) = capture(&index, false, 1234);
    assert!(ports.is_empty() && warnings[0].contains("SCTP"), "{warnings:?}");
    assert_eq!(capture(&index, true, 1234).0, "127.80.0.1:80=db", "a direct call would lose TLS");
}

#[test]
fn target_ports_do_not_count_against_port_limit() {
    let index = Index::default();
    let ports: Vec<_> = (80..120)
        .map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": port + 8000}))
        .collect();
    testing::service_with_spec(&index, "analytics", "db", &json!({"clusterIP": "None", "ports": ports}));
    assert_eq!(capture(&index, true, 1234).0.split(',').count(), 80);
}
