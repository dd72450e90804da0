//! Table-driven, golden and property tests for injection.

mod cache;
mod combination;
mod container_settings;
mod credentials;
mod edge_cases;
mod files;
mod golden;
mod mesh;
mod openshift;
mod opt_in;
mod overrides;
mod pod_copy;
mod pod_profile;
mod properties;
mod protection;
mod proxy;
mod requirements;
mod s3;
mod s3_cases;
mod selection;

use std::{collections::BTreeMap, sync::Arc};

use crds::policy::SidecarPolicy;
use serde_json::{Value, json};

use super::{InjectDecision, InjectRequest, InjectSettings, PlatformInfo, inject, services::NoServices};

const NATIVE: PlatformInfo = PlatformInfo::UNCONSTRAINED;
const NO_NATIVE_SIDECARS: PlatformInfo =
    PlatformInfo { supports_native_sidecars: false, ..PlatformInfo::UNCONSTRAINED };

fn settings() -> InjectSettings {
    InjectSettings::new("sidecar:test", "sidecar-system")
}

pub(super) fn policy(name: &str, spec: Value) -> Arc<SidecarPolicy> {
    let metadata = json!({"name": name, "namespace": "analytics", "generation": 3});
    let policy = json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": metadata, "spec": spec});
    Arc::new(serde_json::from_value(policy).unwrap())
}

/// Returns an opted-in pod with extra annotations.
fn pod(annotations: &[(&str, &str)]) -> Value {
    let mut all: BTreeMap<&str, &str> = annotations.iter().copied().collect();
    all.entry("sidecar.io/inject").or_insert("true");
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "web", "annotations": all},
        "spec": {"containers": [{"name": "app", "image": "app:1"}]},
    })
}

fn decide(pod: &Value, policies: &[Arc<SidecarPolicy>], platform: PlatformInfo) -> InjectDecision {
    inject(
        &InjectRequest {
            pod,
            namespace: "analytics",
            claim_templates: &[],
            namespace_opted_in: false,
            uid: "",
            services: &NoServices,
        },
        policies,
        platform,
        &settings(),
    )
}

/// Injects the pod and returns the patched result.
fn inject_pod(pod: &Value, policies: &[Arc<SidecarPolicy>], platform: PlatformInfo) -> Value {
    match decide(pod, policies, platform) {
        InjectDecision::Inject { patch, .. } => apply_patch(pod, &patch),
        other => panic!("not injected: {other:?}"),
    }
}

pub(super) fn apply_patch(pod: &Value, patch: &[super::PatchOperation]) -> Value {
    let patch: json_patch::Patch = serde_json::from_value(serde_json::to_value(patch).unwrap()).unwrap();
    let mut pod = pod.clone();
    json_patch::patch(&mut pod, &patch).unwrap();
    pod
}

fn denial_message(pod: &Value, policies: &[Arc<SidecarPolicy>], platform: PlatformInfo) -> String {
    match decide(pod, policies, platform) {
        InjectDecision::Deny { error } => error.to_string(),
        other => panic!("not denied: {other:?}"),
    }
}
