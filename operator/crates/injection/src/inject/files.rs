//! Builds the volumes for configuration files and checks them against the pod's mounts and security context.

use std::collections::BTreeSet;

use crds::{
    names::{SIDECAR_CONTAINER, relative_file_source_path, volumes},
    policy::{FileSourceKind, FileSpec, FilesSpec, SidecarPolicy},
};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{
    InjectError,
    pod::{PodView, name, volume_mounts},
};

/// Volume types that are always read-only, regardless of the mount.
const READ_ONLY_VOLUME_TYPES: [&str; 4] = ["configMap", "secret", "projected", "downwardAPI"];

/// Returns the volume shared by the sidecar and the application. It is memory-backed so that Secrets never
/// reach disk, and sized for the maximum number of files at the maximum size.
pub(super) fn shared_volume() -> Value {
    json!({"name": volumes::FILES, "emptyDir": {"medium": "Memory", "sizeLimit": volumes::FILES_SIZE}})
}

/// Returns the projected volume of the ConfigMaps and Secrets that files come from. All are optional: a file
/// appears once its source exists, and the sidecar reports missing ones.
pub(super) fn sources_volume(files: &FilesSpec) -> Option<Value> {
    let source = |((kind, object), keys): ((FileSourceKind, &str), BTreeSet<&str>)| {
        let path = |key: &str| relative_file_source_path(kind.name(), object, key);
        let items: Vec<Value> = keys.iter().map(|key| json!({"key": key, "path": path(key)})).collect();
        let projection = json!({"name": object, "items": items, "optional": true});
        match kind {
            FileSourceKind::ConfigMap => json!({"configMap": projection}),
            FileSourceKind::Secret => json!({"secret": projection}),
        }
    };
    let sources: Vec<Value> = files.sources().into_iter().map(source).collect();
    let volume =
        json!({"name": volumes::FILE_SOURCES, "projected": {"defaultMode": 0o444, "sources": sources}});
    (!sources.is_empty()).then_some(volume)
}

/// Fails if the policy's files cannot be mounted.
pub(super) fn check_mounts(pod: &PodView<'_>, policy: &SidecarPolicy) -> Result<(), InjectError> {
    let Some(files) = &policy.spec.files else { return Ok(()) };
    if pod.recorded_policy().is_none()
        && let Some(name) = [volumes::FILES, volumes::FILE_SOURCES]
            .into_iter()
            .find(|reserved| pod.volume(reserved).is_some())
    {
        return Err(InjectError::ReservedName { what: "volume", name });
    }
    if let Some((container, mount_path)) = find_conflicting_mount(pod, &files.mount_path) {
        return Err(InjectError::MountConflict {
            policy: policy.name_any(),
            container: container.to_owned(),
            mounted: mount_path.to_owned(),
        });
    }
    Ok(())
}

/// Returns one error if the application cannot read the policy's files, and one if they cannot be reloaded by
/// the configured signal. `user` is the sidecar's UID.
pub(super) fn file_access_errors(pod: &PodView<'_>, policy: &SidecarPolicy, user: u32) -> Vec<InjectError> {
    let Some(files) = &policy.spec.files else { return Vec::new() };
    let mut errors = Vec::new();
    let is_not_world_readable =
        |file: &&FileSpec| file.settings.mode.is_some_and(|mode| mode.bits() & 0o004 == 0);
    if !pod.has_fs_group()
        && let Some(file) = files.items.iter().find(is_not_world_readable)
    {
        errors.push(InjectError::UnreadableFile {
            policy: policy.name_any(),
            file: file.settings.path.to_string(),
        });
    }
    if !may_signal(pod, user)
        && let Some(file) = files.items.iter().find(|file| file.reloads_by_signal())
    {
        errors.push(InjectError::CannotSignal {
            policy: policy.name_any(),
            file: file.settings.path.to_string(),
            user,
        });
    }
    errors
}

/// Finds an application mount that conflicts with a mount at `path`, and returns its container name and mount
/// path. A mount conflicts if it is at `path`, below `path`, or above `path` and read-only.
fn find_conflicting_mount<'a>(pod: &PodView<'a>, path: &str) -> Option<(&'a str, &'a str)> {
    let mounts = pod.containers_besides_sidecar().flat_map(|container| {
        volume_mounts(container)
            .filter(|mount| name(mount) != volumes::FILES)
            .filter_map(move |mount| Some((container, mount, mount.get("mountPath")?.as_str()?)))
    });
    let is_below =
        |path: &str, other: &str| path.strip_prefix(other).is_some_and(|rest| rest.starts_with('/'));
    let conflict = mounts.into_iter().find(|(_, mount, mount_path)| {
        let mount_path = mount_path.trim_end_matches('/');
        mount_path == path
            || is_below(mount_path, path)
            || is_below(path, mount_path) && is_read_only(pod, mount)
    });
    conflict.map(|(container, _, mount_path)| (name(container), mount_path))
}

fn is_read_only(pod: &PodView<'_>, mount: &Value) -> bool {
    let volume = pod.volume(name(mount));
    mount.get("readOnly").and_then(Value::as_bool) == Some(true)
        || volume.is_some_and(|volume| READ_ONLY_VOLUME_TYPES.iter().any(|kind| volume.get(kind).is_some()))
}

/// Returns `true` if the sidecar might be permitted to signal an application process. A container without
/// `runAsUser` is assumed to run as the sidecar's user, because its image's default user is unknown.
fn may_signal(pod: &PodView<'_>, sidecar_uid: u32) -> bool {
    let user = |owner: Option<&Value>| owner?.get("runAsUser")?.as_i64();
    let pod_uid = user(pod.spec.and_then(|spec| spec.get("securityContext")));
    let mut app_containers = pod.containers().iter().filter(|container| name(container) != SIDECAR_CONTAINER);
    pod.spec_bool_field("shareProcessNamespace")
        && app_containers.any(|container| {
            user(container.get("securityContext"))
                .or(pod_uid)
                .is_none_or(|user| user == i64::from(sidecar_uid))
        })
}
