//! Tracks the newest mode and access rules of the mesh, apart from the rest of the configuration.
//!
//! The policy's generation cannot order all versions, because the rules may come from a combined policy. The
//! tracker therefore remembers which versions it has replaced, and never returns to one for the mounted file.

use std::{collections::VecDeque, net::SocketAddr};

use crds::config::{MeshAccess, MeshMode, PolicyReference};
use serde::{Deserialize, Serialize};
use validation::Validator;

use super::{on_new_thread, source::ConfigOrigin};

/// Far more versions than are written while the kubelet updates a mount.
const MAX_REPLACED_VERSIONS: usize = 1024;

/// The mode and the access rules in one version of the configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AccessVersion {
    /// `None` if the configuration has no mesh.
    pub access: Option<MeshAccess>,
    policy: Option<PolicyReference>,
    fingerprint: u64,
}

/// Chooses among the versions from all sources. Its serialized form carries that choice across a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AccessTracker {
    current: Option<AccessVersion>,
    /// Fingerprints of older versions that the mounted file may still show.
    replaced: VecDeque<u64>,
    /// Whether a version has been seen that is at least as new as the pod.
    #[serde(default)]
    has_caught_up: bool,
    /// Whether `current` came from the file, whose next version is then certainly newer.
    #[serde(skip)]
    follows_file: bool,
    #[serde(skip)]
    has_read_file: bool,
    #[serde(skip)]
    is_api_connected: bool,
    /// A version that only the file has shown. It applies if the watch turns out to be broken.
    #[serde(skip)]
    unconfirmed: Option<AccessVersion>,
}

impl AccessVersion {
    /// Reads the rules, even if the rest of the configuration is invalid. Only a valid one can remove the mesh.
    pub fn read(bytes: &[u8], admin: SocketAddr) -> Option<Self> {
        let parsed = on_new_thread(|| {
            let validator = Validator::new(admin).with_template_errors_as_warnings();
            validator.validate_mesh_access(bytes).or_else(|| Some(validator.validate(bytes).ok()?.config))
        })?;
        // The values are copied so that the parser's memory pages can be released.
        sidecar_base::release_free_memory();
        Some(Self {
            access: parsed.mesh.as_ref().map(|mesh| mesh.access.clone()),
            policy: parsed.policy.clone(),
            fingerprint: crds::admin::config_fingerprint(bytes),
        })
    }
}

impl AccessTracker {
    pub fn current(&self) -> Option<&AccessVersion> {
        self.current.as_ref()
    }

    /// Returns the rules to enforce. A pod that was admitted in Strict mode, at `strict_generation` of its policy,
    /// stays Strict for as long as its configuration may be older than that. `may_be_unwritten` tells that the
    /// operator may not have written the configuration with which it admitted the pod.
    pub fn enforced_access(
        &mut self,
        strict_generation: Option<i64>,
        may_be_unwritten: bool,
    ) -> Option<MeshAccess> {
        let current = self.current.as_ref()?;
        let mut access = current.access.clone().unwrap_or_default();
        let generation = current.policy.as_ref().map(|policy| policy.generation);
        // A combined policy can change the mode without changing the generation.
        let is_confirmed = access.mode == MeshMode::Strict || self.is_api_connected && !may_be_unwritten;
        self.has_caught_up |=
            generation > strict_generation || generation == strict_generation && is_confirmed;
        if strict_generation.is_some() && !self.has_caught_up && access.mode != MeshMode::Strict {
            tracing::warn!(
                "enforcing Strict mode, because the configuration may be older than the pod: if the policy is \
                 Permissive and this lasts, recreate the pod"
            );
            access.mode = MeshMode::Strict;
        }
        Some(access)
    }

    /// Records that a source has this version.
    pub fn observe(&mut self, origin: ConfigOrigin, version: AccessVersion) {
        self.unconfirmed = None;
        if origin == ConfigOrigin::File {
            self.observe_file(version);
            self.has_read_file = true;
            return;
        }
        self.is_api_connected = origin == ConfigOrigin::Api;
        self.follows_file = false;
        if let Some(previous) = self.current.replace(version) {
            self.record_replaced(previous.fingerprint);
        }
    }

    /// Records that the API server no longer reports changes.
    pub fn observe_api_failure(&mut self) {
        self.is_api_connected = false;
        if let Some(version) = self.unconfirmed.take() {
            self.follow_file(version);
        }
    }

    fn observe_file(&mut self, version: AccessVersion) {
        let Some(current) = self.current.as_ref().filter(|_| !self.follows_file) else {
            return self.follow_file(version);
        };
        if current.fingerprint == version.fingerprint {
            return self.follow_file(version);
        }
        let policies = version.policy.as_ref().zip(current.policy.as_ref());
        let order = policies
            .filter(|(new, old)| new.namespace == old.namespace && new.name == old.name)
            .map(|(new, old)| new.generation.cmp(&old.generation));
        if self.replaced.contains(&version.fingerprint) || order.is_some_and(|order| order.is_lt()) {
            return;
        }
        if !self.is_api_connected || order.is_some_and(|order| order.is_gt()) {
            self.follow_file(version);
        } else if self.has_read_file {
            self.unconfirmed = Some(version);
        } else {
            self.record_replaced(version.fingerprint);
        }
    }

    fn follow_file(&mut self, version: AccessVersion) {
        self.current = Some(version);
        self.replaced.clear();
        self.follows_file = !self.is_api_connected;
    }

    fn record_replaced(&mut self, fingerprint: u64) {
        if !self.replaced.contains(&fingerprint) {
            self.replaced.push_front(fingerprint);
            self.replaced.truncate(MAX_REPLACED_VERSIONS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ConfigOrigin::*, MeshMode::*, *};

    #[test]
    fn new_pod_waits_for_strict_mode_of_combined_policy() {
        let text = b"policy: {namespace: a, name: b, generation: 3}\nmesh: {mode: Permissive}";
        let mut tracker = AccessTracker::default();
        tracker.observe(Api, AccessVersion::read(text, ([127, 0, 0, 1], 15470).into()).unwrap());
        assert_eq!(tracker.enforced_access(Some(3), true).unwrap().mode, Strict);
        assert_eq!(tracker.enforced_access(Some(3), false).unwrap().mode, Permissive);
    }

    #[test]
    fn older_configuration_never_opens_strict_pod() {
        for (history, expected) in [
            (&[(File, 2, Permissive), (Api, 2, Permissive)][..], Strict),
            (&[(File, 1, Strict), (File, 2, Permissive)], Strict),
            (&[(File, 3, Permissive)], Strict),
            (&[(File, 4, Permissive)], Permissive),
            // A combined policy has changed the mode.
            (&[(File, 3, Permissive), (Api, 3, Permissive)], Permissive),
            (&[(File, 3, Strict), (File, 3, Permissive)], Permissive),
            // The policy was recreated.
            (&[(Api, 3, Strict), (Api, 1, Permissive)], Permissive),
        ] {
            let mut tracker = AccessTracker::default();
            let mut enforced = None;
            for (origin, generation, mode) in history {
                let text = format!(
                    "policy: {{namespace: a, name: b, generation: {generation}}}\nmesh: {{mode: {mode:?}}}"
                );
                let version = AccessVersion::read(text.as_bytes(), ([127, 0, 0, 1], 15470).into());
                tracker.observe(*origin, version.unwrap());
                enforced = tracker.enforced_access(Some(3), false);
            }
            assert_eq!(enforced.unwrap().mode, expected, "{history:?}");
        }
    }
}
