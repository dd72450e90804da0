//! Tracks the newest mode and access rules of the mesh, apart from the rest of the configuration.
//!
//! The policy's generation cannot order all versions, because the rules may come from a combined policy. The
//! tracker therefore remembers which versions it has replaced, and never returns to one for the mounted file.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
};

use crds::config::{MeshAccess, MeshAllowRule, MeshDefault, MeshMode, PolicyReference};
use serde::{Deserialize, Serialize};
use validation::Validator;

use super::source::ConfigOrigin;

/// Far more versions than are written while the kubelet updates a mount.
const MAX_REPLACED_VERSIONS: usize = 1024;

/// The mode and the access rules in one version of the configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AccessVersion {
    /// `None` if the configuration has no mesh.
    pub access: Option<MeshAccess>,
    policy: Option<PolicyReference>,
    fingerprint: u64,
    /// Whether a newer operator has written a field that may restrict the rules.
    #[serde(skip)]
    has_unknown_field: bool,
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
        let parsed = sidecar_base::on_new_thread(|| {
            let validator = Validator::new(admin).with_template_errors_as_warnings();
            validator.validate_mesh_access(bytes).or_else(|| validator.validate(bytes).ok())
        })?;
        // The values are copied so that the parser's memory pages can be released.
        let is_in_rules = |path: &str| path.starts_with("mesh.") && !path.starts_with("mesh.services[");
        Some(Self {
            has_unknown_field: parsed.unknown_fields.iter().any(|field| is_in_rules(&field.path)),
            access: parsed.config.mesh.as_ref().map(|mesh| mesh.access.clone()),
            policy: parsed.config.policy.clone(),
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
        let is_confirmed = access.mode() == MeshMode::Strict || self.is_api_connected && !may_be_unwritten;
        self.has_caught_up |=
            generation > strict_generation || generation == strict_generation && is_confirmed;
        if strict_generation.is_some() && !self.has_caught_up && access.mode() != MeshMode::Strict {
            tracing::warn!(
                "enforcing Strict mode, because the configuration may be older than the pod: if the policy is \
                 Permissive and this lasts, recreate the pod"
            );
            access.written_mode = Some(MeshMode::Strict);
        }
        Some(access)
    }

    /// Records that a source has this version.
    pub fn observe(&mut self, origin: ConfigOrigin, mut version: AccessVersion) {
        self.unconfirmed = None;
        if let Some(access) = version.access.as_mut().filter(|_| version.has_unknown_field) {
            let nobody = MeshAccess { default: MeshDefault::Deny, ..MeshAccess::default() };
            let previous = self.current.as_ref().and_then(|current| current.access.as_ref());
            remove_new_grants(access, previous.unwrap_or(&nobody));
        }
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

/// Limits `access` to the calls that `previous` admits too, so that only its revocations take effect.
fn remove_new_grants(access: &mut MeshAccess, previous: &MeshAccess) {
    let restricted: BTreeSet<&String> = previous.allow.iter().flat_map(|rule| &rule.to).collect();
    let overlaps =
        |account: &String| restricted.iter().any(|old| account == "*" || *old == "*" || *old == account);
    for MeshAllowRule { to, from, networks, ports, requests } in &mut access.allow {
        let same =
            previous.allow.iter().filter(|old| (&old.to, &old.ports, &old.requests) == (to, ports, requests));
        if previous.default == MeshDefault::Deny || to.iter().any(overlaps) {
            from.retain(|caller| same.clone().any(|old| old.from.contains(caller)));
        }
        networks.retain(|network| same.clone().any(|old| old.networks.contains(network)));
    }
    // A rule without callers keeps its accounts restricted.
    let is_named = |account: &&String| access.allow.iter().any(|rule| rule.to.contains(account));
    let to: Vec<String> = restricted.iter().copied().filter(|account| !is_named(account)).cloned().collect();
    access.allow.extend((!to.is_empty()).then(|| MeshAllowRule { to, ..MeshAllowRule::default() }));
    access.open.retain(|rule| previous.open.contains(rule));
    if previous.default == MeshDefault::Deny {
        access.default = MeshDefault::Deny;
    }
    if previous.mode() == MeshMode::Strict || access.allows_downgrade() {
        access.written_mode = previous.written_mode;
    }
}

#[cfg(test)]
mod tests {
    use crds::config::{MeshCall, MeshDecision};
    use serde_json::{Value, json};

    use super::{ConfigOrigin::*, MeshMode::*, *};

    fn enforce(tracker: &mut AccessTracker, mesh: &Value) -> MeshAccess {
        let text = json!({"policy": {"namespace": "shop", "name": "b", "generation": 1}, "mesh": mesh});
        tracker.observe(
            Api,
            AccessVersion::read(text.to_string().as_bytes(), ([127, 0, 0, 1], 1).into()).unwrap(),
        );
        tracker.enforced_access(None, false).unwrap()
    }

    fn admitted_calls(access: &MeshAccess) -> BTreeSet<String> {
        let mut admitted = BTreeSet::new();
        for caller in [None, Some(("shop", "x")), Some(("shop", "y"))] {
            for (callee, port) in [("a", 1), ("a", 2), ("b", 1), ("b", 2), ("c", 1)] {
                let source = Some([10, 0, 0, 1].into());
                let call = MeshCall { caller, source, callee: ("shop", callee), port, port_names: &[] };
                admitted.extend((access.decide(&call) != MeshDecision::Deny).then(|| format!("{call:?}")));
            }
        }
        admitted
    }

    fn random_mesh(rng: &mut fastrand::Rng) -> Value {
        let mut pick = |choices: Value| rng.choice(choices.as_array().unwrap()).unwrap().clone();
        let mut rule = || {
            json!({
                "to": pick(json!([["a"], ["a"], ["b"], ["a", "b"], ["*"]])),
                "from": pick(json!([[], ["shop/x"], ["shop/x", "shop/y"]])),
                "networks": pick(json!([[], [], ["10.0.0.0/8"]])),
                "ports": pick(json!([[], [], [1]])),
            })
        };
        let (one, other) = (rule(), rule());
        json!({
            "allow": pick(json!([[], [one], [one, other]])),
            "default": pick(json!(["Allow", "Deny"])),
            "open": pick(json!([[], [], [{"ports": [2]}]])),
        })
    }

    #[test]
    fn rules_with_unknown_field_revoke_but_never_grant() {
        for seed in 0..2000 {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let [old, new]: [MeshAccess; 2] =
                [(); 2].map(|()| serde_json::from_value(random_mesh(rng)).unwrap());
            let (mut limited, mut unchanged) = (new.clone(), old.clone());
            remove_new_grants(&mut limited, &old);
            remove_new_grants(&mut unchanged, &old);
            assert!(
                admitted_calls(&limited).is_subset(&(&admitted_calls(&old) & &admitted_calls(&new))),
                "{seed}"
            );
            assert_eq!(unchanged, old, "{seed}");
        }
    }

    #[test]
    fn unknown_field_keeps_remaining_callers_and_strict_mode() {
        let mesh = |mode, from| json!({"mode": mode, "allow": [{"to": ["a"], "from": from, "requests": [{"method": "GET"}]}]});
        for pointer in ["", "/allow/0", "/allow/0/requests/0"] {
            let mut tracker = AccessTracker::default();
            enforce(&mut tracker, &mesh(Strict, ["shop/x", "shop/y"].as_slice()));
            let mut newer = mesh(Permissive, &["shop/x", "shop/z"]);
            newer.pointer_mut(pointer).unwrap()["newer"] = true.into();
            assert_eq!(json!(enforce(&mut tracker, &newer)), mesh(Strict, &["shop/x"]), "{pointer}");
            assert_eq!(admitted_calls(&enforce(&mut AccessTracker::default(), &newer)), BTreeSet::new());
        }
    }

    #[test]
    fn new_pod_waits_for_strict_mode_of_combined_policy() {
        let text = b"policy: {namespace: a, name: b, generation: 3}\nmesh: {mode: Permissive}";
        let mut tracker = AccessTracker::default();
        tracker.observe(Api, AccessVersion::read(text, ([127, 0, 0, 1], 15470).into()).unwrap());
        assert_eq!(tracker.enforced_access(Some(3), true).unwrap().mode(), Strict);
        assert_eq!(tracker.enforced_access(Some(3), false).unwrap().mode(), Permissive);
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
            assert_eq!(enforced.unwrap().mode(), expected, "{history:?}");
        }
    }
}
