//! Test helpers that build pods, Services and reports in the namespace `shop`.
//!
//! The functions are `#[inline]`, so that their parsers are compiled only into the tests that call them.

#![allow(clippy::unwrap_used, reason = "invalid test data should panic")]

use std::sync::Arc;

use crds::{mesh::MeshReport, policy::SidecarPolicy};
use operator_injection::inject::services::ServiceInfo;
use serde_json::{Value, json};

use super::{MeshSurvey, SurveyedPod};

/// Returns pod `APP-HOST` of the Deployment `app`, at 10.0.0.HOST. It runs as the account `app`, and serves
/// the Service `app` on port 8080. An empty `capture` means that it has no sidecar.
#[inline]
pub fn pod(app: &str, host: u8, capture: &str) -> Value {
    let mesh = json!({"sidecar.io/injected-policy": "mesh", "sidecar.io/mesh": json!({"capture": capture}).to_string()});
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-5d"), "uid": "u", "controller": true});
    json!({
        "metadata": {
            "namespace": "shop", "name": format!("{app}-{host}"), "labels": {"app": app, "pod-template-hash": "5d"},
            "annotations": if capture.is_empty() { json!({}) } else { mesh }, "ownerReferences": [owner],
        },
        "spec": {"serviceAccountName": app, "nodeName": "one", "containers": [
            {"name": "app", "ports": [{"name": "health", "containerPort": 8081}], "readinessProbe": {"httpGet": {"port": "health"}}},
            {"name": "sidecar", "env": [{"name": "SIDECAR_MESH_PORTS", "value": format!("8080={app}:80")}]},
        ]},
        "status": {"hostIP": "192.168.0.1", "podIPs": [{"ip": format!("10.0.0.{host}")}]},
    })
}

#[inline]
pub fn service(app: &str) -> Value {
    json!({
        "metadata": {"namespace": "shop", "name": app},
        "spec": {"selector": {"app": app}, "ports": [{"port": 80, "targetPort": "http"}]},
    })
}

#[inline]
pub fn policy(mesh: &Value) -> Value {
    json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy",
        "metadata": {"namespace": "shop", "name": "mesh"}, "spec": {"mesh": mesh},
    })
}

/// Returns an outbound HTTP edge over mutual TLS to port 8080 of `app`, with `fields` added or replaced.
#[inline]
pub fn outbound(app: &str, fields: Value) -> Value {
    let name = format!("shop/{app}");
    let mut edge = json!({"direction": "Outbound", "peer": name, "service": name, "port": 8080, "protocol": "Http", "transport": "Tls"});
    json_patch::merge(&mut edge, &fields);
    edge
}

/// Like [`outbound`], as `app` reports it. `peer` is the caller's account or address.
#[inline]
pub fn inbound(peer: &str, app: &str, fields: Value) -> Value {
    let mut edge = outbound(app, fields);
    json_patch::merge(&mut edge, &json!({"direction": "Inbound", "peer": peer}));
    edge
}

/// Returns an inbound connection that bypasses the sidecar.
#[inline]
pub fn bypassing(address: &str, port: u16) -> Value {
    let fields = json!({"service": "", "port": port, "protocol": "Tcp", "transport": "Bypassed", "openConnections": 1});
    inbound(address, "", fields)
}

/// Returns ten HTTP requests without an identity, which the sidecar counted with this `transport`.
#[inline]
pub fn anonymous(address: &str, port: u16, transport: &str) -> Value {
    let outcomes = if transport == "Rejected" { json!({"denied": 10}) } else { json!({"success": 10}) };
    inbound(
        address,
        "",
        json!({"service": "", "port": port, "transport": transport, "requests": 10, "outcomes": outcomes}),
    )
}

#[inline]
pub fn report(edges: &[Value]) -> MeshReport {
    serde_json::from_value(json!({"seconds": 60.0, "edges": edges})).unwrap()
}

impl MeshSurvey {
    /// Adds a pod and its Service. `edges` is `None` if the pod has no report.
    #[inline]
    pub fn add_pod(&mut self, pod: Value, edges: Option<&[Value]>) {
        let app = pod["metadata"]["labels"]["app"].as_str().unwrap();
        let info = ServiceInfo::parse(serde_json::from_value(service(app)).unwrap()).unwrap();
        self.services.insert(format!("shop/{app}"), Arc::new(info));
        let pod = SurveyedPod::new(serde_json::from_value(pod).unwrap());
        self.pods.push(SurveyedPod { report: edges.map(report), ..pod });
    }

    #[inline]
    pub fn set_mesh(&mut self, mesh: &Value) {
        let policy: SidecarPolicy = serde_json::from_value(policy(mesh)).unwrap();
        self.set_policies("shop", &[Arc::new(policy)]);
    }
}
