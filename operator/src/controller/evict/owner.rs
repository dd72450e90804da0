//! Looks up a pod's controller and its desired replica count.

use crds::policy::{ControllerReference, PodReplacement};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};
use serde_json::Value;

/// JSON pointers to the desired pod count in the supported controller kinds.
const DESIRED_REPLICAS_JSON_POINTERS: [&str; 2] = ["/spec/replicas", "/status/desiredNumberScheduled"];

/// Returns the controller that would recreate this pod.
pub(super) fn controller_of(pod: &Pod) -> Option<ControllerReference> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    Some(ControllerReference {
        api_version: owner.api_version.clone(),
        kind: owner.kind.clone(),
        name: owner.name.clone(),
    })
}

/// Returns the desired pod count of an evicted pod's controller, or 0 if the controller was deleted. Returns
/// `None` if the count is unknown, for example because reading it is forbidden.
pub(super) async fn desired_replicas(client: &Client, evicted: &PodReplacement) -> kube::Result<Option<u64>> {
    let Some(ControllerReference { api_version, kind, name }) = &evicted.controller else { return Ok(None) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
    let controllers = Api::<DynamicObject>::namespaced_with(client.clone(), &evicted.namespace, &kind);
    let object = match controllers.get_opt(name).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() => return Ok(None),
        object => object?,
    };
    // Treat a controller with a different UID as deleted, because it is a new object with the same name.
    match object.filter(|object| object.uid().is_none_or(|uid| uid == evicted.owner)) {
        Some(object) => Ok(DESIRED_REPLICAS_JSON_POINTERS
            .into_iter()
            .find_map(|field| object.data.pointer(field).and_then(Value::as_u64))),
        None => Ok(Some(0)),
    }
}
