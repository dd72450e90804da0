//! Merges the settings of an added policy other than its listeners, capture and mesh. The first policy that sets
//! a value provides it. Does no I/O.

use std::collections::BTreeMap;

use crds::policy::{FileSpec, Injection, InjectionMode, KvSpec, Resources, SidecarPolicy, SidecarPolicySpec};
use kube::ResourceExt;

use super::resources::has_memory_for_store;

pub(crate) const KV_SETTING: &str = "kv";
pub(crate) const FILES_SETTING: &str = "files";
pub(crate) const AWS_CREDENTIALS_SETTING: &str = "awsCredentials";
pub(crate) const WATCH_OWN_POD_SETTING: &str = "injection.watchOwnPod";

/// A setting that was skipped because it conflicts with another policy of the same sidecar.
#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub struct PolicyConflict {
    /// Name of the policy that has the setting.
    pub policy: String,
    /// The setting, such as `listener web` or `mesh.open`.
    #[ctor(into)]
    pub setting: String,
    #[ctor(into)]
    pub reason: String,
    pub remedy: &'static str,
}

/// The reason why a setting cannot be added, and the remedy.
type Obstacle = (&'static str, &'static str);

const ALREADY_SET: Obstacle = ("a policy with higher precedence sets it too", "Keep it in only one policy");
const MAIN_POLICY_ONLY: Obstacle =
    ("only the main policy rolls out and replaces pods", "Set it in the main policy");
const TOO_LITTLE_MEMORY: Obstacle = (
    "the memory limit does not allow for another policy's store or cache",
    "Set injection.resources in the main policy, with enough memory for all policies",
);

/// Merges the settings of one added policy.
pub(super) struct SettingsMerger<'a> {
    pub addition: &'a SidecarPolicy,
    /// Whether any policy of the sidecar has a mesh.
    pub has_mesh: bool,
    /// The added policy that provides each setting.
    pub owners: &'a mut BTreeMap<String, String>,
    pub conflicts: &'a mut Vec<PolicyConflict>,
}

impl SettingsMerger<'_> {
    pub(super) fn merge_into(mut self, spec: &mut SidecarPolicySpec) {
        let added = &self.addition.spec;
        self.merge_injection(spec);
        // Even equal `kv` blocks conflict, because each policy has its own store.
        let store_obstacle = added.kv.as_ref().and_then(|store| find_store_obstacle(store, added, spec));
        match store_obstacle {
            Some(obstacle) => self.skip(KV_SETTING, obstacle),
            None => self.merge(KV_SETTING, &mut spec.kv, &added.kv, &None, None),
        }
        let lacks_store =
            store_obstacle.is_some() && added.files.iter().flat_map(|files| &files.items).any(reads_store);
        let obstacle =
            lacks_store.then_some(("its files need its kv, which is skipped", "Resolve that conflict"));
        self.merge(FILES_SETTING, &mut spec.files, &added.files, &None, obstacle);
        self.merge(AWS_CREDENTIALS_SETTING, &mut spec.aws_credentials, &added.aws_credentials, &None, None);
    }

    fn merge_injection(&mut self, spec: &mut SidecarPolicySpec) {
        // Name every field, so that a new one does not compile until it is merged.
        let Injection {
            mode,
            image,
            image_pull_policy,
            image_pull_secrets,
            rollout,
            resources,
            startup_probe,
            liveness_probe,
            run_as_user,
            drain_timeout,
            log_level,
            on_change,
            on_missed,
            watch_own_pod,
            local_metrics,
            proxy,
            volume_mounts,
        } = &self.addition.spec.injection;
        let memory = would_starve(resources, spec).then_some(TOO_LITTLE_MEMORY);
        let into = &mut spec.injection;
        let unset = Injection::default();
        let needs_native = (self.has_mesh && *mode == InjectionMode::Container)
            .then_some(("the mesh needs a native sidecar", "Remove it"));
        let main_only = Some(MAIN_POLICY_ONLY);
        let rolled_out = main_only.filter(|_| rollout.is_some() || into.rollout.is_some());
        self.merge("injection.mode", &mut into.mode, mode, &unset.mode, needs_native);
        self.merge("injection.image", &mut into.image, image, &None, rolled_out);
        self.merge("injection.imagePullPolicy", &mut into.image_pull_policy, image_pull_policy, &None, None);
        self.merge("injection.rollout", &mut into.rollout, rollout, &None, main_only);
        self.merge("injection.resources", &mut into.resources, resources, &unset.resources, memory);
        self.merge("injection.startupProbe", &mut into.startup_probe, startup_probe, &None, None);
        self.merge("injection.livenessProbe", &mut into.liveness_probe, liveness_probe, &None, None);
        self.merge("injection.runAsUser", &mut into.run_as_user, run_as_user, &None, None);
        self.merge(
            "injection.drainTimeout",
            &mut into.drain_timeout,
            drain_timeout,
            &unset.drain_timeout,
            None,
        );
        self.merge("injection.logLevel", &mut into.log_level, log_level, &unset.log_level, None);
        self.merge("injection.onChange", &mut into.on_change, on_change, &unset.on_change, main_only);
        self.merge("injection.onMissed", &mut into.on_missed, on_missed, &unset.on_missed, main_only);
        self.merge(WATCH_OWN_POD_SETTING, &mut into.watch_own_pod, watch_own_pod, &false, None);
        self.merge("injection.localMetrics", &mut into.local_metrics, local_metrics, &false, None);
        self.merge("injection.proxy", &mut into.proxy, proxy, &None, None);
        for secret in image_pull_secrets {
            if !into.image_pull_secrets.contains(secret) {
                into.image_pull_secrets.push(secret.clone());
            }
        }
        for mount in volume_mounts {
            match into.volume_mounts.iter().find(|other| other.mount_path == mount.mount_path) {
                None => into.volume_mounts.push(mount.clone()),
                Some(other) if other.name == mount.name => {}
                Some(_) => self.skip(
                    &format!("volume mount {}", mount.mount_path),
                    ("another policy mounts a different volume there", "Give it a different mountPath"),
                ),
            }
        }
    }

    fn merge<T: Clone + PartialEq>(
        &mut self,
        setting: &str,
        current: &mut T,
        added: &T,
        unset: &T,
        obstacle: Option<Obstacle>,
    ) {
        if added == unset || added == current {
            return;
        }
        match (current != unset).then_some(ALREADY_SET).or(obstacle) {
            Some(obstacle) => self.skip(setting, obstacle),
            None => {
                current.clone_from(added);
                self.owners.insert(setting.to_owned(), self.addition.name_any());
            }
        }
    }

    fn skip(&mut self, setting: &str, (reason, remedy): Obstacle) {
        self.conflicts.push(PolicyConflict::new(self.addition.name_any(), setting, reason, remedy));
    }
}

/// Returns `true` if the added memory limit may be too low for the store or the caches that `spec` has.
fn would_starve(resources: &Resources, spec: &SidecarPolicySpec) -> bool {
    resources.limits.memory.is_some() && spec.http.iter().any(|listener| listener.cache.is_some())
        || spec.kv.as_ref().is_some_and(|store| !has_memory_for_store(resources, &store.max_size))
}

fn find_store_obstacle(
    store: &KvSpec,
    added: &SidecarPolicySpec,
    spec: &SidecarPolicySpec,
) -> Option<Obstacle> {
    if spec.kv.is_some() {
        return Some(ALREADY_SET);
    }
    let mut listeners = spec.listeners().filter(|listener| !listener.is_udp() && !listener.is_captured);
    if listeners.any(|listener| store.uses_port(listener.port)) {
        return Some(("a listener uses its port", "Change kv.port, kv.redis.port or the listener's port"));
    }
    let mut lost =
        added.injection.volume_mounts.iter().filter(|mount| !spec.injection.volume_mounts.contains(mount));
    if let Some(snapshot) = &store.snapshot
        && lost
            .any(|mount| std::path::Path::new(&snapshot.location.mount_path).starts_with(&mount.mount_path))
    {
        return Some(("another policy has a mount at its snapshot's path", "Give it a different mountPath"));
    }
    (!has_memory_for_store(&spec.injection.resources, &store.max_size)).then_some(TOO_LITTLE_MEMORY)
}

fn reads_store(file: &FileSpec) -> bool {
    let mut values = file.template.iter().flat_map(|template| &template.values);
    file.settings.key.is_some() || values.any(|value| value.key.is_some() || value.prefix.is_some())
}
