//! Finds and removes everything that injection added to a pod. Used by `operator uninject`. `operator inject`
//! also uses it before reinjecting, so that its output never depends on an older policy.

use crds::{
    json_pointer,
    names::{SIDECAR_CONTAINER, labels, volumes},
};
use serde_json::Value;

use super::{
    DEFAULT_CONTAINER_ANNOTATION, PatchOperation, cache, captured, credentials,
    mesh::probes,
    overrides::WEBHOOK_ANNOTATIONS,
    patch,
    pod::{PodView, is_injected_container, mounts_config, name},
    pull_secrets::{self, PULL_SECRETS_PATH},
    s3,
};

/// Volumes that an injection may add.
pub const INJECTED_VOLUMES: [&str; 10] = [
    volumes::CONFIG,
    volumes::TOKEN,
    volumes::STATE,
    volumes::SECRETS,
    volumes::FILES,
    volumes::FILE_SOURCES,
    volumes::CREDENTIALS,
    volumes::S3_CERTIFICATE,
    volumes::CACHE,
    volumes::STORE,
];

/// Returns the pod as it was before injection.
pub fn without_sidecar(pod: &Value) -> Value {
    let mut stripped = patch::apply(pod, &restoring_patch(pod));
    for path in injected_paths(pod) {
        remove(&mut stripped, &path);
    }
    stripped
}

/// Returns the patch that restores the values that injection replaced. Apply it before removing the
/// [`injected_paths`].
pub fn restoring_patch(pod: &Value) -> Vec<PatchOperation> {
    let pod = PodView::new(pod);
    if !is_injected(&pod) {
        return Vec::new();
    }
    let mut operations = probes::restoring_patch(&pod);
    if let Some(own) = cache::remove_safe_to_evict(&pod).filter(|own| !own.is_empty()) {
        let path = format!("/metadata/annotations/{}", json_pointer::escape(cache::SAFE_TO_EVICT_ANNOTATION));
        operations.push(PatchOperation { path, value: own.into() });
    }
    operations
}

fn is_injected(pod: &PodView<'_>) -> bool {
    pod.recorded_policy().is_some() && pod.sidecar().is_none_or(mounts_config)
}

/// Removes the value at a JSON pointer.
fn remove(value: &mut Value, path: &str) {
    let Some((parent, key)) = path.rsplit_once('/') else { return };
    match value.pointer_mut(parent) {
        Some(Value::Object(fields)) => _ = fields.remove(&json_pointer::unescape(key)),
        Some(Value::Array(items)) => {
            if let Some(index) = key.parse::<usize>().ok().filter(|index| *index < items.len()) {
                items.remove(index);
            }
        }
        _ => {}
    }
}

/// Returns JSON pointers to everything that injection added, ordered so that they can be removed
/// sequentially. Empty if the pod was not injected.
pub fn injected_paths(pod: &Value) -> Vec<String> {
    let pod = PodView::new(pod);
    if !is_injected(&pod) {
        return Vec::new();
    }
    let is_injected_volume = |item: &Value| INJECTED_VOLUMES.contains(&name(item));
    let mut paths = Vec::new();
    for (list, containers) in [("initContainers", pod.init_containers()), ("containers", pod.containers())] {
        for (index, container) in
            containers.iter().enumerate().filter(|(_, container)| !is_injected_container(container))
        {
            let mounts =
                container.get("volumeMounts").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
            paths.extend(injected_item_paths(
                &format!("/spec/{list}/{index}/volumeMounts"),
                mounts,
                is_injected_volume,
            ));
            let variables = container.get("env").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
            let mut injected = credentials::injected_env_indices(variables);
            injected.extend(s3::injected_env_indices(variables));
            injected.sort_unstable();
            injected.dedup();
            paths.extend(removal_paths_for_indices(
                &format!("/spec/{list}/{index}/env"),
                variables.len(),
                &injected,
            ));
        }
        paths.extend(injected_item_paths(&format!("/spec/{list}"), containers, is_injected_container));
    }
    paths.extend(injected_item_paths("/spec/volumes", pod.volumes(), is_injected_volume));
    paths.extend(injected_item_paths(
        "/spec/hostAliases",
        captured::host_aliases(&pod),
        captured::injected_alias_matcher(&pod),
    ));
    paths.extend(captured::injected_sysctl_path(&pod));
    let is_added_secret = |secret: &Value| pull_secrets::added_names(&pod).any(|added| added == name(secret));
    paths.extend(injected_item_paths(PULL_SECRETS_PATH, pod.image_pull_secrets(), is_added_secret));

    let first = pod.containers().iter().map(name).find(|name| *name != SIDECAR_CONTAINER);
    let is_default = |key: &str| {
        key == DEFAULT_CONTAINER_ANNOTATION && pod.annotation(key).and_then(Value::as_str) == first
            || key == cache::SAFE_TO_EVICT_ANNOTATION
                && cache::remove_safe_to_evict(&pod).as_deref() == Some("")
    };
    let annotations = pod.metadata_map("annotations").into_iter().flat_map(|map| map.keys());
    let annotations =
        annotations.filter(|key| WEBHOOK_ANNOTATIONS.contains(&key.as_str()) || is_default(key));
    paths.extend(annotations.map(|key| format!("/metadata/annotations/{}", json_pointer::escape(key))));
    let is_injected_label =
        |key: &&String| [labels::MAIN_POLICY_NAME, labels::ADDED_KV_GROUP].contains(&key.as_str());
    let keys = pod.metadata_map("labels").into_iter().flat_map(|map| map.keys());
    let (injected, own): (Vec<_>, Vec<_>) = keys.partition(is_injected_label);
    if own.is_empty() && !injected.is_empty() {
        paths.push("/metadata/labels".to_owned());
    } else {
        paths.extend(injected.iter().map(|key| format!("/metadata/labels/{}", json_pointer::escape(key))));
    }
    paths
}

/// Returns JSON pointers to the injected items of a list, in reverse order. Returns a pointer to the list
/// itself if all of its items were injected.
fn injected_item_paths(list: &str, items: &[Value], is_injected: impl Fn(&Value) -> bool) -> Vec<String> {
    let indices: Vec<usize> = (0..items.len()).filter(|index| is_injected(&items[*index])).collect();
    removal_paths_for_indices(list, items.len(), &indices)
}

/// Returns JSON pointers to the items at `indices`, in reverse order so that they can be removed one by one.
/// Returns a pointer to the list itself if all `len` items are included. `indices` must be ascending.
fn removal_paths_for_indices(list: &str, len: usize, indices: &[usize]) -> Vec<String> {
    if len > 0 && indices.len() == len {
        return vec![list.to_owned()];
    }
    indices.iter().rev().map(|index| format!("{list}/{index}")).collect()
}
