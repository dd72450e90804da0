//! Merges the policies of one sidecar into its main policy, which wins conflicts outside the mesh. Does no I/O.

use std::{collections::BTreeMap, iter, sync::Arc};

use crds::{
    listener::ListenerView,
    names::{self, MESH_REDIRECT_PORT, MESH_TUNNEL_PORT},
    policy::{BackendReference, CaptureMode, SidecarPolicy, SidecarPolicySpec},
    units::ListenAddress,
};
use kube::ResourceExt;

use super::{
    cache,
    combine_settings::{KV_SETTING, PolicyConflict, SettingsMerger},
    kv_group,
    mesh::{Strictness, extra_plaintext_fields, merge_meshes},
};

/// Several policies merged into one. Its name lists all of them.
#[derive(Debug, Clone)]
pub(crate) struct CombinedPolicy {
    pub policy: SidecarPolicy,
    /// Names of the listeners added, by contributing policy.
    pub added_listeners: BTreeMap<String, Vec<String>>,
    /// The added policy that provides each other setting, such as `kv`.
    pub setting_owners: BTreeMap<String, String>,
    pub conflicts: Vec<PolicyConflict>,
}

/// Returns `true` if the pods that have another main policy get this one's `mesh` and `capture`, and nothing else.
pub fn adds_only_mesh(policy: &SidecarPolicy) -> bool {
    policy.spec.mesh.is_some() && !policy.spec.combine
}

/// Merges `additions` into the main policy, in order.
pub(crate) fn combine(main: &SidecarPolicy, additions: &[Arc<SidecarPolicy>]) -> CombinedPolicy {
    let mut policy = main.clone();
    kv_group::record_main_group(&mut policy, kv_group::main_group(main));
    let mut added = BTreeMap::new();
    let mut conflicts = Vec::new();
    let mut setting_owners = BTreeMap::new();
    let all: Vec<&SidecarPolicy> = iter::once(main).chain(additions.iter().map(Arc::as_ref)).collect();
    let has_mesh = all.iter().any(|policy| policy.spec.mesh.is_some());
    for addition in additions.iter().filter(|addition| !adds_only_mesh(addition)) {
        SettingsMerger { addition, has_mesh, owners: &mut setting_owners, conflicts: &mut conflicts }
            .merge_into(&mut policy.spec);
        if setting_owners.get(KV_SETTING) == Some(&addition.name_any()) {
            kv_group::record_owner(&mut policy, addition);
        }
        added.insert(addition.name_any(), merge_listeners(&mut policy.spec, addition, &mut conflicts));
        conflicts.extend(find_renamed_cache_groups(main, addition));
    }
    policy.spec.capture = merge_captures(&all);
    merge_mesh(&mut policy.spec, &all, &mut conflicts);
    let added_names = additions.iter().map(|addition| addition.name_any());
    policy.metadata.name = Some(names::combined_policy_name(&main.name_any(), added_names));
    CombinedPolicy { policy, added_listeners: added, setting_owners, conflicts }
}

/// Reports the cache groups of `addition` that cannot have their name, because a pod is in one main group.
fn find_renamed_cache_groups(main: &SidecarPolicy, addition: &SidecarPolicy) -> Vec<PolicyConflict> {
    let conflicts = addition.spec.http.iter().filter_map(|listener| {
        let name = listener.cache.as_ref().filter(|cache| cache.group.is_some())?.name.as_ref()?;
        let group = kv_group::main_group(main);
        (kv_group::qualify(&addition.name_any(), name) != group).then(|| PolicyConflict {
            policy: addition.name_any(),
            setting: format!("cache.name of listener {}", listener.name),
            reason: format!("their cache groups have the name {group}"),
            remedy: "Set the name in the main policy",
        })
    });
    conflicts.collect()
}

/// Returns the capture that gives each policy at least what it would have alone.
fn merge_captures(policies: &[&SidecarPolicy]) -> Option<CaptureMode> {
    let mut specs = policies.iter().map(|policy| &policy.spec);
    if specs.clone().any(|spec| spec.capture == Some(CaptureMode::Redirect)) {
        return Some(CaptureMode::Redirect);
    }
    if specs.clone().any(SidecarPolicySpec::redirects) {
        return None;
    }
    specs.find_map(|spec| spec.capture)
}

/// Merges the meshes of `policies` into `spec`.
fn merge_mesh(
    spec: &mut SidecarPolicySpec,
    policies: &[&SidecarPolicy],
    conflicts: &mut Vec<PolicyConflict>,
) {
    let blocks = policies.iter().filter_map(|policy| Some((policy, policy.spec.mesh.as_ref()?)));
    let merged = merge_meshes(blocks.clone().map(|(_, mesh)| mesh));
    let Some((strictest, strictest_mesh)) =
        blocks.clone().rev().max_by_key(|(_, mesh)| Strictness::for_mesh(mesh))
    else {
        return;
    };
    for (policy, mesh) in blocks {
        if Strictness::for_mesh(mesh) < Strictness::for_mesh(strictest_mesh) {
            let reason = format!("it would weaken the Strict mode of policy {}", strictest.name_any());
            let remedy = "Move it to a policy that sets mesh.mode to Strict";
            let conflict = |field| PolicyConflict::new(policy.name_any(), field, &reason, remedy);
            conflicts.extend(extra_plaintext_fields(mesh, &merged).into_iter().map(conflict));
        }
    }
    spec.mesh = Some(merged);
    free_mesh_ports(spec, policies, conflicts);
}

/// Removes whatever listens on the mesh's ports. The schema rejects that only within one policy.
fn free_mesh_ports(
    spec: &mut SidecarPolicySpec,
    policies: &[&SidecarPolicy],
    conflicts: &mut Vec<PolicyConflict>,
) {
    let is_reserved = |port: u16| [MESH_TUNNEL_PORT, MESH_REDIRECT_PORT].contains(&port);
    spec.http.retain(|listener| !listener.port.is_some_and(is_reserved));
    spec.tcp.retain(|listener| !listener.port.is_some_and(is_reserved));
    spec.kv.take_if(|store| is_reserved(store.port));
    for policy in policies {
        let listeners =
            policy.spec.listeners().filter(|listener| !listener.is_udp() && is_reserved(listener.port));
        let store = policy.spec.kv.iter().filter(|store| is_reserved(store.port)).map(|_| "kv".to_owned());
        let settings = listeners.map(|listener| format!("listener {}", listener.name)).chain(store);
        let (reason, remedy) = ("the mesh uses the same port", "Give it a different port");
        conflicts
            .extend(settings.map(|setting| PolicyConflict::new(policy.name_any(), setting, reason, remedy)));
    }
}

/// Adds the non-conflicting listeners of `addition` to `spec` and returns their names.
fn merge_listeners(
    spec: &mut SidecarPolicySpec,
    addition: &SidecarPolicy,
    conflicts: &mut Vec<PolicyConflict>,
) -> Vec<String> {
    let mut added = Vec::new();
    for listener in addition.spec.listeners() {
        let name = listener.name.to_owned();
        match find_listener_conflict(spec, addition, &listener) {
            None => {
                spec.copy_listener_from(&addition.spec, &listener);
                added.push(name);
            }
            Some((reason, remedy)) => conflicts.push(PolicyConflict::new(
                addition.name_any(),
                format!("listener {name}"),
                reason,
                remedy,
            )),
        }
    }
    added
}

/// Returns the reason and the remedy if the listener `new` cannot be added to `spec`.
fn find_listener_conflict(
    spec: &SidecarPolicySpec,
    addition: &SidecarPolicy,
    new: &ListenerView<'_, BackendReference>,
) -> Option<(String, &'static str)> {
    if let Some(other) = spec.listeners().find(|other| other.name == new.name) {
        let remedy = match addition.spec.s3.is_some() && new.name == names::S3_LISTENER {
            true => "Keep s3 in only one policy, and give no other listener that name",
            false => "Give it a different name",
        };
        return Some((format!("listener {} already exists", other.name), remedy));
    }
    if let Some(other) = spec.listeners().find(|other| new.conflicts_with(other)) {
        return Some((format!("listener {} uses the same port", other.name), "Give it a different port"));
    }
    if let Some(candidate) =
        addition.spec.capturing_listeners().find(|candidate| candidate.listener == new.name)
        && let Some(other) = spec
            .capturing_listeners()
            .find(|other| (&other.name, other.transport) == (&candidate.name, candidate.transport))
    {
        return Some((
            format!("listener {} captures the same name", other.listener),
            "Keep one listener for that Service or hostname",
        ));
    }
    let store = spec.kv.as_ref().filter(|_| !new.is_udp() && !new.is_captured);
    if store.is_some_and(|store| store.uses_port(new.port)) {
        return Some(("the key-value store uses the same port".to_owned(), "Give it a different port"));
    }
    let socket_mount = addition.spec.injection.volume_mounts.iter().find(
        |mount| matches!(new.address, ListenAddress::Unix(socket) if socket.starts_with(&mount.mount_path)),
    );
    let http = addition.spec.http.iter().find(|listener| listener.name == new.name);
    let cache_mount = http.and_then(|listener| cache::mount_for(&addition.spec, listener));
    [(socket_mount, false), (cache_mount, true)].into_iter().find_map(|(needed, is_for_cache)| {
        let needed = needed?;
        let mount =
            spec.injection.volume_mounts.iter().find(|mount| mount.mount_path == needed.mount_path)?;
        let is_unusable = mount.name != needed.name || is_for_cache && mount.read_only;
        is_unusable.then(|| {
            (
                format!("volume {} is mounted at {}", mount.name, mount.mount_path),
                "Mount its volume at a different path",
            )
        })
    })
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
    fn mesh_keeps_its_ports() {
        let team =
            policy("team", json!({"http": [http("web", "0.0.0.0", Some(15472))], "kv": {"port": 15473}}));
        let CombinedPolicy { policy, conflicts, .. } = combine(&team, &[policy("mesh", json!({"mesh": {}}))]);
        assert_eq!((policy.spec.http.len(), policy.spec.kv, conflicts.len()), (0, None, 2));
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
        assert_eq!(combined.conflicts[0].remedy, "Keep one listener for that Service or hostname");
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
            .map(|conflict| format!("{}/{}: {}", conflict.policy, conflict.setting, conflict.reason))
            .collect();
        let expected = [
            "platform/listener web: listener web already exists",
            "platform/listener any: listener web uses the same port",
            "platform/listener store: the key-value store uses the same port",
            "team/listener again: listener s3 uses the same port",
        ];
        assert_eq!(conflicts, expected);
    }
}
