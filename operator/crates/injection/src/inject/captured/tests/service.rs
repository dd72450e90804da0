//! Tests for headless target ports, and for captured names that must not bypass the sidecar's TLS.

use std::sync::Arc;

use crds::policy::SidecarPolicy;
use serde_json::{Value, json};

use super::{apply_decision, capture_env, capturing_policy, pod};
use crate::{
    index::{Index, ObjectKey, testing},
    inject::{InjectDecision, InjectRequest, InjectSettings, PlatformInfo, inject},
};

const SERVICE_FQDN: &str = "db.analytics.svc.cluster.local";

fn index_with_headless_service(target: &Value) -> Index {
    let index = Index::default();
    let spec = json!({"clusterIP": "None", "ports": [{"name": "web", "port": 80, "targetPort": target}]});
    testing::add_service_with_spec(&index, "analytics", "db", &spec);
    index
}

fn policy(uses_tls: bool) -> Arc<SidecarPolicy> {
    let mut listener = json!({"name": "db", "service": {"name": "db", "port": 80}});
    if uses_tls {
        listener["backendTls"] = json!({"identity": {}});
    }
    capturing_policy(json!([]), json!([listener]))
}

/// Returns the captured ports and the warnings for a pod whose application listens on `app_port`.
fn capture(index: &Index, uses_tls: bool, app_port: u16) -> (String, Vec<String>) {
    let (pod, decision) = decide(index, uses_tls, app_port);
    let (pod, warnings) = apply_decision(&pod, decision);
    (capture_env(&pod).unwrap_or_default().replace(SERVICE_FQDN, "db"), warnings)
}

fn decide(index: &Index, uses_tls: bool, app_port: u16) -> (Value, InjectDecision) {
    let pod = pod(
        json!({"containers": [{"name": "app", "image": "app:1", "ports": [{"containerPort": app_port}]}]}),
    );
    let request = InjectRequest {
        pod: &pod,
        namespace: "analytics",
        claim_templates: &[],
        namespace_opted_in: false,
        uid: "",
        services: index,
    };
    let settings = InjectSettings::new("sidecar:test", "sidecar-system");
    let decision = inject(&request, &[policy(uses_tls)], PlatformInfo::UNCONSTRAINED, &settings);
    (pod, decision)
}

#[test]
fn captures_headless_target_port() {
    let (ports, warnings) = capture(&index_with_headless_service(&json!(8080)), false, 1234);
    assert_eq!((&*ports, warnings.len()), ("127.80.0.1:8080=db,127.80.0.1:80=db", 0));
}

#[test]
fn named_target_port_needs_slice() {
    let index = index_with_headless_service(&json!("http"));
    let (ports, warnings) = capture(&index, false, 1234);
    assert!(ports.is_empty() && warnings[0].contains("named targetPort"), "{warnings:?}");
    testing::add_slice(
        &index,
        &ObjectKey::new("analytics", "db"),
        "db-1",
        &json!([{"name": "web", "port": 8080}]),
    );
    assert_eq!(capture(&index, false, 1234).0, "127.80.0.1:8080=db,127.80.0.1:80=db");
}

#[test]
fn target_port_conflict_skips_name() {
    let (ports, warnings) = capture(&index_with_headless_service(&json!(8080)), false, 8080);
    assert!(ports.is_empty());
    assert_eq!(
        warnings,
        ["db:8080 is called directly: container app uses port 8080 too, so no port of db is captured"]
    );
}

#[test]
fn conflict_rejects_pod_that_cannot_redirect_tls_name() {
    for port in [80, 8443] {
        // The index knows no namespace, and so none that allows NET_ADMIN.
        let (_, decision) = decide(&index_with_headless_service(&json!(8443)), true, port);
        let InjectDecision::Deny { error } = decision else { panic!("{decision:?}") };
        let message = error.to_string();
        assert!(
            message.contains(&format!("uses port {port} too")) && message.contains("node agent"),
            "{message}"
        );
    }
}

#[test]
fn tls_name_is_captured_before_its_service_exists() {
    assert_eq!(capture(&Index::default(), true, 1234).0, "127.80.0.1:80=db");
}

#[test]
fn sctp_port_skips_name() {
    let index = Index::default();
    let ports = json!([{"name": "web", "port": 80}, {"name": "diameter", "port": 3868, "protocol": "SCTP"}]);
    testing::add_service_with_spec(&index, "analytics", "db", &json!({"ports": ports}));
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
    testing::add_service_with_spec(&index, "analytics", "db", &json!({"clusterIP": "None", "ports": ports}));
    assert_eq!(capture(&index, true, 1234).0.split(',').count(), 80);
}
