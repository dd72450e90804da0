//! Merges policies into one sidecar: the main policy plus the listeners of policies that set `combine`. The
//! main policy wins conflicts. Does no I/O.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    listener::ListenerView,
    names::{self, KV_PEERS_PORT},
    policy::{BackendReference, CaptureMode, SidecarPolicy, SidecarPolicySpec},
    units::ListenAddress,
};
use kube::ResourceExt;

use super::cache;

/// A listener that was skipped because it conflicts with the policies merged before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConflict {
    /// Name of the policy that defines the listener.
    pub added_policy: String,
    pub listener: String,
    pub reason: String,
}

/// Several policies merged into one. Its name lists all of them. Everything except the listeners and the
/// mesh comes from the main policy.
#[derive(Debug, Clone)]
pub struct CombinedPolicy {
    pub policy: SidecarPolicy,
    /// Names of the listeners added, by contributing policy.
    pub added_listeners: BTreeMap<String, Vec<String>>,
    pub conflicts: Vec<ListenerConflict>,
}

/// Merges the listeners of `additions` into the main policy, in order.
pub fn combine(main: &SidecarPolicy, additions: &[Arc<SidecarPolicy>]) -> CombinedPolicy {
    let mut policy = main.clone();
    let mut added = BTreeMap::new();
    let mut conflicts = Vec::new();
    for addition in additions {
        added.insert(addition.name_any(), merge_listeners(&mut policy.spec, addition, &mut conflicts));
        conflicts.extend(merge_mesh(&mut policy.spec, addition));
    }
    let added_names = additions.iter().map(|addition| addition.name_any());
    policy.metadata.name = Some(names::combined_policy_name(&main.name_any(), added_names));
    CombinedPolicy { policy, added_listeners: added, conflicts }
}

/// Adopts the mesh of `addition` if `spec` has none. Its `capture: Redirect` comes with it, or a Strict mesh
/// would lose its inbound filter.
fn merge_mesh(spec: &mut SidecarPolicySpec, addition: &SidecarPolicy) -> Option<ListenerConflict> {
    let mesh = addition.spec.mesh.as_ref()?;
    if let Some(existing) = &spec.mesh {
        return (existing != mesh).then(|| ListenerConflict {
            added_policy: addition.name_any(),
            listener: "mesh".to_owned(),
            reason: "a policy with higher precedence sets mesh too".to_owned(),
        });
    }
    spec.mesh = Some(mesh.clone());
    if addition.spec.capture == CaptureMode::Redirect {
        spec.capture = CaptureMode::Redirect;
    }
    None
}

/// Adds the non-conflicting listeners of `addition` to `spec` and returns their names.
fn merge_listeners(
    spec: &mut SidecarPolicySpec,
    addition: &SidecarPolicy,
    conflicts: &mut Vec<ListenerConflict>,
) -> Vec<String> {
    let mut added = Vec::new();
    for listener in addition.spec.listeners() {
        let name = listener.name.to_owned();
        match prepare_listener(spec, addition, &listener) {
            None => {
                spec.copy_listener_from(&addition.spec, &listener);
                added.push(name);
            }
            Some(reason) => {
                conflicts.push(ListenerConflict { added_policy: addition.name_any(), listener: name, reason })
            }
        }
    }
    added
}

/// Checks whether the listener `new` can be added to `spec`, and returns the reason if it conflicts. If there
/// is no conflict, adds the volume mounts for its Unix socket and its cache to `spec`.
fn prepare_listener(
    spec: &mut SidecarPolicySpec,
    addition: &SidecarPolicy,
    new: &ListenerView<'_, BackendReference>,
) -> Option<String> {
    if let Some(other) = spec.listeners().find(|other| other.name == new.name) {
        return Some(format!("listener {} already exists", other.name));
    }
    if let Some(other) = spec.listeners().find(|other| new.conflicts_with(other)) {
        return Some(format!("listener {} uses the same port", other.name));
    }
    if let Some(candidate) =
        addition.spec.capturing_listeners().find(|candidate| candidate.listener == new.name)
        && let Some(other) = spec
            .capturing_listeners()
            .find(|other| (&other.name, other.transport) == (&candidate.name, candidate.transport))
    {
        return Some(format!("listener {} captures the same name", other.listener));
    }
    let store = spec.kv.as_ref().filter(|_| !new.is_udp() && !new.is_captured);
    if store.is_some_and(|store| [store.port, KV_PEERS_PORT].contains(&new.port)) {
        return Some("the key-value store uses the same port".to_owned());
    }
    let socket_mount = addition.spec.injection.volume_mounts.iter().find(
        |mount| matches!(new.address, ListenAddress::Unix(socket) if socket.starts_with(&mount.mount_path)),
    );
    let http = addition.spec.http.iter().find(|listener| listener.name == new.name);
    let cache_mount = http.and_then(|listener| cache::mount_for(&addition.spec, listener));
    let mut mounts = spec.injection.volume_mounts.clone();
    for (needed, is_for_cache) in [(socket_mount, false), (cache_mount, true)] {
        let Some(needed) = needed else { continue };
        match mounts.iter().find(|mount| mount.mount_path == needed.mount_path) {
            Some(mount) if mount.name != needed.name || is_for_cache && mount.read_only => {
                return Some(format!("volume {} is mounted at {}", mount.name, mount.mount_path));
            }
            Some(_) => {}
            None => mounts.push(needed.clone()),
        }
    }
    spec.injection.volume_mounts = mounts;
    None
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::inject::tests::policy;

    fn http(name: &str, address: &str, port: Option<u16>) -> Value {
        json!({"name": name, "address": address, "port": port, "sites": [{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}]})
    }

    #[test]
    fn combined_listeners_exceed_per_policy_limit() {
        let full = |name: &str, first: u16| {
            let listeners =
                (first..first + 16).map(|port| http(&format!("to-{port}"), "127.0.0.1", Some(port)));
            policy(name, json!({"combine": true, "http": listeners.collect::<Vec<_>>()}))
        };
        let combined = combine(&full("a", 8000), &[full("b", 8100), full("c", 8200)]);
        assert_eq!((combined.policy.spec.http.len(), combined.conflicts), (48, Vec::new()));
    }

    #[test]
    fn first_policy_to_capture_name_wins() {
        let capturing =
            |name: &str, port: u16| json!({"name": name, "service": {"name": "web", "port": port}});
        let main = policy("main", json!({"http": [capturing("a", 80)], "kv": {"port": 7070}}));
        let listeners = json!([capturing("b", 80), capturing("c", 81)]);
        let database = json!([{"name": "d", "hostnames": ["db.example.com"], "port": 7070}]);
        let more = policy("more", json!({"combine": true, "http": listeners, "tcp": database}));
        let combined = combine(&main, &[more]);
        assert_eq!(combined.added_listeners["more"], ["c", "d"]);
        assert_eq!(combined.conflicts[0].reason, "listener a captures the same name");
    }

    #[test]
    fn merges_only_non_conflicting_listeners() {
        let main =
            policy("main", json!({"http": [http("web", "127.0.0.1", Some(8000))], "kv": {"port": 7070}}));
        let mounts = json!({"volumeMounts": [{"name": "sockets", "mountPath": "/sockets"}]});
        let first = json!({"combine": true, "injection": mounts, "http": [
            http("web", "127.0.0.1", Some(9000)),
            http("s3", "127.0.0.1", Some(9001)),
            http("any", "0.0.0.0", Some(8000)),
            http("store", "127.0.0.1", Some(7070)),
            http("socket", "unix:/sockets/a", None),
        ]});
        let second = json!({"combine": true, "http": [http("again", "127.0.0.1", Some(9001)), http("other", "::1", Some(9001))]});
        let combined = combine(&main, &[policy("platform", first), policy("team", second)]);
        assert_eq!(combined.policy.name_any(), "main+platform+team");
        let names: Vec<&str> = combined.policy.spec.http.iter().map(|http| http.name.as_str()).collect();
        assert_eq!(names, ["web", "s3", "socket", "other"]);
        assert_eq!(combined.policy.spec.injection.volume_mounts.len(), 1);
        let conflicts: Vec<String> = combined
            .conflicts
            .iter()
            .map(|conflict| format!("{}/{}: {}", conflict.added_policy, conflict.listener, conflict.reason))
            .collect();
        let expected = [
            "platform/web: listener web already exists",
            "platform/any: listener web uses the same port",
            "platform/store: the key-value store uses the same port",
            "team/again: listener s3 uses the same port",
        ];
        assert_eq!(conflicts, expected);
    }
}
