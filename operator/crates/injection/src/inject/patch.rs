//! Builds add-only JSON patches (RFC 6902).

use crds::{json_pointer::escape, names::annotations::SERVICE_ACCOUNT};
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    placement::SidecarPlacement,
    pod::{self, PodView, name},
};

/// A JSON Patch `add` operation. No other operation is supported.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "op", rename = "add")]
pub struct PatchOperation {
    /// JSON pointer.
    pub path: String,
    pub value: Value,
}

/// Sets annotations, creating the map if the pod has none. An `add` overwrites an existing key, so callers
/// must keep the value of a key that the webhook does not own.
pub(super) fn set_annotations(pod: &PodView<'_>, annotations: Vec<(&str, String)>) -> Vec<PatchOperation> {
    if pod.metadata_map("annotations").is_none() {
        let entries = annotations.into_iter().map(|(key, value)| (key.to_owned(), value.into()));
        return vec![add("/metadata/annotations", Value::Object(entries.collect()))];
    }
    annotations
        .into_iter()
        .map(|(key, value)| add(&format!("/metadata/annotations/{}", escape(key)), value.into()))
        .collect()
}

/// Corrects the annotation from which the controller learns the ServiceAccount of an injected pod.
pub(super) fn record_service_account(pod: &PodView<'_>) -> Vec<PatchOperation> {
    let account = pod.service_account();
    if pod.annotation(SERVICE_ACCOUNT).is_some_and(|recorded| recorded == account) {
        return Vec::new();
    }
    set_annotations(pod, vec![(SERVICE_ACCOUNT, account.to_owned())])
}

/// Returns a variable whose value is a field of the pod.
pub(super) fn field_ref_env(name: &str, path: &str) -> Value {
    json!({"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}})
}

/// Sets a variable of the pod's sidecar. Returns `None` if it has that value, or if there is no sidecar.
pub(super) fn set_sidecar_env(pod: &PodView<'_>, name: &str, value: String) -> Option<PatchOperation> {
    match pod.sidecar_env(name) {
        Some((path, current)) => (current != value).then(|| add(&path, value.into())),
        None => Some(add(&format!("{}/-", pod.sidecar_env_list()?.0), json!({"name": name, "value": value}))),
    }
}

/// Adds a label unless the pod already has one with this key.
pub(super) fn add_label(pod: &PodView<'_>, key: &str, value: &str) -> Option<PatchOperation> {
    match pod.metadata_map("labels") {
        Some(labels) if labels.contains_key(key) => None,
        Some(_) => Some(add(&format!("/metadata/labels/{}", escape(key)), value.into())),
        None => Some(add("/metadata/labels", json!({key: value}))),
    }
}

/// Inserts the container at the front of the list that `placement` selects.
pub(super) fn prepend_container(
    pod: &PodView<'_>,
    placement: SidecarPlacement,
    container: Value,
) -> PatchOperation {
    let list = match placement {
        SidecarPlacement::Native => "initContainers",
        SidecarPlacement::Container => "containers",
    };
    match has_list(pod, list) {
        true => add(&format!("/spec/{list}/0"), container),
        false => add(&format!("/spec/{list}"), Value::Array(vec![container])),
    }
}

/// Appends the needed volumes that the pod does not have yet.
pub(super) fn add_volumes(
    pod: &PodView<'_>,
    volumes: &[(&str, Value)],
    is_needed: impl Fn(&str) -> bool,
) -> Vec<PatchOperation> {
    let is_missing =
        |volume: &str| is_needed(volume) && pod.volumes().iter().all(|other| name(other) != volume);
    let missing = volumes.iter().filter(|(name, _)| is_missing(name));
    let missing: Vec<Value> = missing.map(|(_, volume)| volume.clone()).collect();
    if missing.is_empty() {
        return Vec::new();
    }
    if has_list(pod, "volumes") {
        return missing.into_iter().map(|volume| add("/spec/volumes/-", volume)).collect();
    }
    vec![add("/spec/volumes", missing.into())]
}

/// Mounts the sidecar's shared volumes read-only in each user container that lacks them. The paths use
/// current container indices, so apply this before inserting a container.
pub(super) fn add_shared_mounts(pod: &PodView<'_>, shared: &[(&str, &str)]) -> Vec<PatchOperation> {
    let patch_container = |(path, container): (String, &Value)| {
        let missing = shared.iter().filter(|(volume, _)| !pod::mounts_volume(container, volume));
        let mount = |(volume, mount_path): &(&str, &str)| json!({"name": volume, "mountPath": mount_path, "readOnly": true});
        append_to_container_list(&path, container, "volumeMounts", missing.map(mount).collect())
    };
    pod.user_containers().flat_map(patch_container).collect()
}

/// Appends items to the `list` field of the container at JSON pointer `path`.
pub(super) fn append_to_container_list(
    path: &str,
    container: &Value,
    list: &str,
    items: Vec<Value>,
) -> Vec<PatchOperation> {
    let path = format!("{path}/{list}");
    match container.get(list) {
        Some(Value::Array(_)) => items.into_iter().map(|item| add(&format!("{path}/-"), item)).collect(),
        _ if items.is_empty() => Vec::new(),
        _ => vec![add(&path, Value::Array(items))],
    }
}

/// Returns the patched pod, or an unchanged copy if the patch does not apply.
pub(super) fn apply(pod: &Value, patch: &[PatchOperation]) -> Value {
    try_apply(pod.clone(), patch).unwrap_or_else(|| pod.clone())
}

pub(crate) fn try_apply(mut pod: Value, patch: &[PatchOperation]) -> Option<Value> {
    let patch: json_patch::Patch = serde_json::to_value(patch).and_then(serde_json::from_value).ok()?;
    json_patch::patch(&mut pod, &patch).ok()?;
    Some(pod)
}

fn has_list(pod: &PodView<'_>, key: &str) -> bool {
    pod.spec.and_then(|spec| spec.get(key)).is_some_and(Value::is_array)
}

pub(super) fn add(path: &str, value: Value) -> PatchOperation {
    PatchOperation { path: path.to_owned(), value }
}
