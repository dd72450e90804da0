//! The disk space of a policy's caches and store: an emptyDir that the sidecar gets, or one of the pod's own volumes.

use std::path::{Component, Path};

use crds::{
    names::volumes,
    policy::{HttpListenerSpec, SidecarPolicySpec, VolumeMount},
};
use serde_json::{Value, json};

use super::{InjectError, pod::PodView};

/// Cluster Autoscaler keeps a node if one of its pods has an emptyDir on disk that this annotation does not list.
pub(super) const SAFE_TO_EVICT_ANNOTATION: &str =
    "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

const DISK_VOLUMES: [&str; 2] = [volumes::CACHE, volumes::STORE];

/// The size of the volume as a percentage of the caches' capacity. The kubelet evicts a pod that exceeds the
/// size, so the volume has room for file system overhead.
const VOLUME_SIZE_PERCENT: u64 = 110;

/// The emptyDir for all caches that name no directory.
pub(super) struct CacheVolume<'a> {
    /// The name and cache capacity, in bytes, of each listener that uses the volume.
    shares: Vec<(&'a str, u64)>,
}

impl<'a> CacheVolume<'a> {
    /// Returns `None` if no cache needs the volume.
    pub(super) fn for_policy(policy: &'a SidecarPolicySpec) -> Option<Self> {
        let shares = policy.http.iter().filter_map(|listener| {
            let disk = listener.cache.as_ref()?.settings.disk_tier()?;
            disk.directory.is_none().then(|| (listener.name.as_str(), disk.capacity.bytes()))
        });
        let mut shares: Vec<_> = shares.collect();
        // The order of the listeners must not affect the template hash.
        shares.sort_unstable();
        (!shares.is_empty()).then_some(Self { shares })
    }

    pub(super) fn size_mib(&self) -> u64 {
        let mebibytes: u64 = self.shares.iter().map(|(_, bytes)| bytes.div_ceil(1 << 20)).sum();
        (mebibytes * VOLUME_SIZE_PERCENT).div_ceil(100)
    }

    pub(super) fn volume(&self) -> Value {
        json!({"name": volumes::CACHE, "emptyDir": {"sizeLimit": format!("{}Mi", self.size_mib())}})
    }

    pub(super) fn env_var(&self) -> Value {
        let shares: Vec<_> = self.shares.iter().map(|(name, bytes)| format!("{name}={bytes}")).collect();
        json!({"name": volumes::CACHE_SHARES_VARIABLE, "value": shares.join(",")})
    }
}

/// Returns the most that the store's emptyDir holds, or `None` if it needs none: two snapshots and a journal, each with
/// the store's values and tombstones.
pub(super) fn store_volume_mib(policy: &SidecarPolicySpec) -> Option<u64> {
    let store = policy.kv.as_ref().filter(|store| store.snapshot.is_none())?;
    Some(3 * (store.max_size.bytes().div_ceil(1 << 20) + 16))
}

/// Returns the pod's [`SAFE_TO_EVICT_ANNOTATION`] with the sidecar's volumes on disk added, if it gets any.
pub(super) fn add_safe_to_evict(pod: &PodView<'_>, policy: &SidecarPolicySpec) -> Option<String> {
    let cache = CacheVolume::for_policy(policy).map(|_| volumes::CACHE);
    let store = store_volume_mib(policy).map(|_| volumes::STORE);
    let own = safe_to_evict(pod).filter(|name| !DISK_VOLUMES.contains(name));
    cache.or(store).map(|_| own.chain(cache).chain(store).collect::<Vec<_>>().join(","))
}

/// Returns the pod's [`SAFE_TO_EVICT_ANNOTATION`] without the sidecar's volumes, or `None` if none is listed.
pub(super) fn remove_safe_to_evict(pod: &PodView<'_>) -> Option<String> {
    let (added, own): (Vec<_>, Vec<_>) = safe_to_evict(pod).partition(|name| DISK_VOLUMES.contains(name));
    (!added.is_empty()).then(|| own.join(","))
}

fn safe_to_evict<'a>(pod: &PodView<'a>) -> std::str::SplitTerminator<'a, char> {
    pod.annotation(SAFE_TO_EVICT_ANNOTATION).and_then(Value::as_str).unwrap_or_default().split_terminator(',')
}

/// Fails if a cache names a directory in which the sidecar cannot write.
pub(super) fn check_directories(policy: &SidecarPolicySpec) -> Result<(), InjectError> {
    for listener in &policy.http {
        if let Some(directory) = unwritable_directory(policy, listener) {
            return Err(InjectError::CacheDirectoryNotMounted { listener: listener.name.clone(), directory });
        }
    }
    Ok(())
}

/// Returns the cache directory of `listener` if it is not in a writable volume.
pub(crate) fn unwritable_directory(
    policy: &SidecarPolicySpec,
    listener: &HttpListenerSpec,
) -> Option<String> {
    custom_directory(listener).filter(|_| mount_for(policy, listener).is_none_or(|mount| mount.read_only))
}

/// Returns the mount that contains the cache directory of `listener`, if it names one.
pub(super) fn mount_for<'a>(
    policy: &'a SidecarPolicySpec,
    listener: &HttpListenerSpec,
) -> Option<&'a VolumeMount> {
    let directory = custom_directory(listener)?;
    let directory = Path::new(&directory);
    if directory.components().any(|component| component == Component::ParentDir) {
        return None;
    }
    let mounts = policy.injection.volume_mounts.iter();
    mounts.filter(|mount| directory.starts_with(&mount.mount_path)).max_by_key(|mount| mount.mount_path.len())
}

fn custom_directory(listener: &HttpListenerSpec) -> Option<String> {
    listener.cache.as_ref()?.settings.disk_tier()?.directory
}
