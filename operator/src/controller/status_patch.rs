//! Server-side apply of the policy status fields that one field manager owns.

use crds::{
    names,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::{
    Client, Resource,
    api::{Patch, PatchParams},
    core::Request,
};
use operator_injection::index::PolicyInfo;
use serde::Serialize;
use serde_json::json;

/// Server-side applies `status` as field manager `manager`. Fields that the manager owns but `status` omits
/// are removed. Returns `false` if the policy no longer exists.
pub(super) async fn apply_status(
    client: &Client,
    info: &PolicyInfo,
    manager: &str,
    status: &impl Serialize,
) -> kube::Result<bool> {
    let policy = object_reference(info);
    let body = json!({
        "apiVersion": policy.api_version,
        "kind": policy.kind,
        // The UID prevents writing the status to a newer policy with the same name.
        "metadata": {"name": policy.name, "namespace": policy.namespace, "uid": info.uid},
        "status": status,
    });
    let path = match &policy.namespace {
        Some(namespace) => SidecarPolicy::url_path(&(), Some(namespace)),
        None => ClusterSidecarPolicy::url_path(&(), None),
    };
    let params = PatchParams::apply(manager).force();
    let request = Request::new(path)
        .patch_subresource("status", &policy.name.unwrap_or_default(), &params, &Patch::Apply(body))
        .map_err(kube::Error::BuildRequest)?;
    // The watch delivers the updated policy, so the response is not parsed.
    match client.request_text(request).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(false),
        patched => patched.map(|_| true),
    }
}

/// Returns a reference to the policy object. For a cluster policy applied in a namespace, this is the
/// ClusterSidecarPolicy.
pub(super) fn object_reference(info: &PolicyInfo) -> ObjectReference {
    let (kind, name, namespace) = match names::strip_cluster_prefix(&info.key.name) {
        Some(name) => (ClusterSidecarPolicy::kind(&()), name, None),
        None => (SidecarPolicy::kind(&()), info.key.name.as_str(), Some(info.key.namespace.clone())),
    };
    ObjectReference {
        api_version: Some(SidecarPolicy::api_version(&()).into_owned()),
        kind: Some(kind.into_owned()),
        name: Some(name.to_owned()),
        namespace,
        uid: Some(info.uid.clone()),
        ..ObjectReference::default()
    }
}
