//! Determines the mesh of a policy's sidecars, and the Services that a policy depends on.
//!
//! Meshed pods need their directory for as long as they run, even if the policy no longer has a mesh. Each
//! policy's share of the mesh is therefore recorded on the ConfigMap, where it survives operator restarts.

use std::{cmp::Reverse, collections::BTreeSet};

use crds::{
    admin::configuration_hash,
    mesh::MeshCapture,
    names::{self, annotations},
    policy::{MeshSpec, SidecarPolicySpec},
    settings::{MAX_ITEMS_PER_MESH_RULE, MeshAccess, MeshAllowRule, MeshDefault, MeshMode},
    units::IpNetwork,
};
use itertools::Itertools;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::{Index, ObjectKey, OwnedKind, PolicyInfo, owned::stored_config};
use crate::inject::{
    mesh::{PodMesh, Strictness, merge_meshes},
    select::is_unreadable,
};

/// The policies that defined a ConfigMap's mesh, and its selection of Services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshSelection {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<String>,
    sources: Vec<MeshSource>,
}

/// One policy's share of a configuration's mesh. Rules may not fit in an annotation, so they are only counted.
/// The configuration lists them in the order of their sources.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct MeshSource {
    policy: String,
    hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<MeshMode>,
    implied_mode: MeshMode,
    default: MeshDefault,
    allow_rules: usize,
    open_rules: usize,
    namespaces: Vec<String>,
    exclude: Vec<String>,
    skip_ports: Vec<u16>,
    skip_networks: Vec<IpNetwork>,
}

impl MeshSelection {
    /// Splits the configuration's `access` into the blocks that it was merged from.
    fn into_blocks(self, access: MeshAccess) -> Vec<MeshBlock> {
        let mut allow = access.allow.into_iter();
        let mut open = access.open.into_iter();
        let to_block = |source: MeshSource| {
            let access = MeshAccess {
                default: source.default,
                written_mode: source.mode,
                implied_mode: source.implied_mode,
                allow: allow.by_ref().take(source.allow_rules).collect(),
                open: open.by_ref().take(source.open_rules).collect(),
            };
            let spec = MeshSpec {
                access,
                namespaces: source.namespaces,
                exclude: source.exclude,
                skip_ports: source.skip_ports,
                skip_networks: source.skip_networks,
                hedging: None,
            };
            MeshBlock { policy: source.policy, spec, state: MeshState::Retained }
        };
        self.sources.into_iter().map(to_block).collect()
    }
}

/// Returns the blocks of a ConfigMap's mesh, even if this release cannot parse the rest of its configuration.
pub fn applied_mesh_blocks(config_map: &ConfigMap) -> Vec<MeshBlock> {
    #[derive(Deserialize)]
    struct Config {
        mesh: MeshAccess,
    }
    let read = || {
        let record = config_map.annotations().get(annotations::MESH_SELECTION)?;
        let config: Config = serde_yaml::from_str(stored_config(config_map)?).ok()?;
        Some(serde_json::from_str::<MeshSelection>(record).ok()?.into_blocks(config.mesh))
    };
    read().unwrap_or_default()
}

/// The `mesh` block of one policy, as it applies to one namespace.
#[derive(Debug, Clone, PartialEq)]
pub struct MeshBlock {
    pub policy: String,
    pub spec: MeshSpec,
    state: MeshState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MeshState {
    Active,
    /// No policy has a mesh any more, but meshed pods still run. The block is Permissive and has no rules.
    Removed,
    /// The policy was deleted, its mesh cannot be parsed, or its mesh was removed while the sidecars rejected
    /// plaintext. Its pods keep the last applied block.
    Retained,
}

/// The mesh that a configuration must contain.
#[derive(Debug, Clone, PartialEq)]
pub struct EffectiveMesh {
    pub blocks: Vec<MeshBlock>,
    /// The merged blocks. It lacks the rules of retained ones until [`Self::restore_retained_rules`] is called.
    pub spec: MeshSpec,
}

impl EffectiveMesh {
    /// Returns the blocks that are still in a policy.
    pub fn active_blocks(&self) -> impl Iterator<Item = &MeshBlock> + Clone {
        self.blocks.iter().filter(|block| block.state == MeshState::Active)
    }

    pub fn has_retained_blocks(&self) -> bool {
        self.blocks.iter().any(|block| block.state == MeshState::Retained)
    }

    /// Takes the rules of retained blocks from `applied`. Nobody can revoke what those rules grant, so they
    /// stay only for the accounts that no active rule names, which would otherwise admit everyone.
    pub fn restore_retained_rules(&mut self, applied: &[MeshBlock], key: &ObjectKey, index: &Index) {
        if !self.has_retained_blocks() {
            return;
        }
        let active = merge_meshes(self.active_blocks().map(|block| &block.spec)).access;
        let named = named_accounts(&active);
        let restricts_all = active.default == MeshDefault::Deny || named.contains("*");
        let by_policy = index.pods_by_policy(&key.namespace);
        let running: BTreeSet<&str> = by_policy
            .injected_pods(&key.name)
            .map(|pod| pod.service_account().unwrap_or("default"))
            .collect();
        for block in self.blocks.iter_mut().filter(|block| block.state == MeshState::Retained) {
            let Some(previous) = applied.iter().find(|previous| previous.policy == block.policy) else {
                continue;
            };
            let access = &mut block.spec.access;
            access.clone_from(&previous.spec.access);
            if active.mode() == MeshMode::Strict {
                access.open.clear();
                access.allow.iter_mut().for_each(|rule| rule.networks.clear());
            }
            access.allow.retain_mut(|rule| {
                if !named.is_empty() && rule.to.iter().any(|account| account == "*") {
                    // The webhook admits no further pods with this combination.
                    let valid = running.iter().filter(|account| names::is_valid_object_name(account));
                    rule.to = valid.map(|account| (*account).to_owned()).collect();
                }
                rule.to.retain(|account| !named.contains(account) && !restricts_all);
                !rule.to.is_empty()
            });
        }
        self.spec = merge_blocks(&self.blocks);
    }

    /// Returns the policies of the active blocks, starting with the one whose block is largest.
    pub fn policies_by_descending_size(&self) -> Vec<String> {
        let blocks = self.active_blocks().sorted_by_cached_key(|block| Reverse(to_json(&block.spec).len()));
        blocks.map(|block| block.policy.clone()).collect()
    }

    /// Shrinks the block of `policy` to the rules that are already applied. Its accounts stay restricted.
    pub fn withhold_new_grants(&mut self, policy: &str, applied: &[MeshBlock]) {
        let Some(block) = self.blocks.iter_mut().find(|block| block.policy == policy) else { return };
        let desired = &block.spec.access;
        let previous = applied.iter().find(|previous| previous.policy == policy);
        let mut kept = previous.map(|previous| previous.spec.access.clone()).unwrap_or_default();
        kept.written_mode = desired.written_mode;
        kept.implied_mode = desired.implied_mode;
        kept.default = desired.default;
        kept.open.retain(|rule| desired.open.contains(rule));
        kept.allow.retain(|rule| {
            !(rule.from.is_empty() && rule.networks.is_empty()) && desired.allow.contains(rule)
        });
        let mut to = Vec::from_iter(named_accounts(desired));
        if to.len() > MAX_ITEMS_PER_MESH_RULE as usize {
            to = vec!["*".to_owned()];
        }
        if !to.is_empty() {
            kept.allow.push(MeshAllowRule { to, ..MeshAllowRule::default() });
        }
        block.spec.access = kept;
        self.spec = merge_blocks(&self.blocks);
    }

    pub fn selection(&self) -> MeshSelection {
        let strictest = self.blocks.iter().map(|block| Strictness::for_mesh(&block.spec)).max();
        let to_source = |MeshBlock { policy, spec, .. }: &MeshBlock| MeshSource {
            policy: policy.clone(),
            hash: configuration_hash(&to_json(spec)),
            mode: spec.access.written_mode,
            implied_mode: spec.access.implied_mode,
            default: spec.access.default,
            allow_rules: spec.access.allow.len(),
            open_rules: if Some(Strictness::for_mesh(spec)) == strictest {
                spec.access.open.len()
            } else {
                0
            },
            namespaces: spec.namespaces.clone(),
            exclude: spec.exclude.clone(),
            skip_ports: spec.skip_ports.clone(),
            skip_networks: spec.skip_networks.clone(),
        };
        MeshSelection {
            namespaces: self.spec.namespaces.clone(),
            sources: self.blocks.iter().map(to_source).collect(),
        }
    }
}

/// Resolves the namespaces in the rules.
fn mesh_for_namespace(mesh: &MeshSpec, namespace: &str) -> MeshSpec {
    MeshSpec { access: mesh.access.for_namespace(namespace), ..mesh.clone() }
}

fn merge_blocks(blocks: &[MeshBlock]) -> MeshSpec {
    merge_meshes(blocks.iter().map(|block| &block.spec))
}

fn named_accounts(access: &MeshAccess) -> BTreeSet<String> {
    access.allow.iter().flat_map(|rule| &rule.to).cloned().collect()
}

fn to_json(mesh: &MeshSpec) -> String {
    serde_json::to_string(mesh).unwrap_or_default()
}

impl Index {
    /// Returns the mesh for the configuration of `key`, whose effective policy is `spec`.
    pub fn effective_mesh(&self, key: &ObjectKey, spec: &SidecarPolicySpec) -> Option<EffectiveMesh> {
        let blocks = match &spec.mesh {
            Some(mesh) if names::first_policy_name(&key.name) == key.name => {
                vec![MeshBlock {
                    policy: key.name.clone(),
                    spec: mesh_for_namespace(mesh, &key.namespace),
                    state: MeshState::Active,
                }]
            }
            _ => self.mesh_blocks(key),
        };
        (!blocks.is_empty()).then(|| EffectiveMesh { spec: merge_blocks(&blocks), blocks })
    }

    fn mesh_blocks(&self, key: &ObjectKey) -> Vec<MeshBlock> {
        let mut policies = self.source_policies(key);
        policies.retain(|policy| policy.spec.mesh.is_some() || !is_unreadable(policy));
        let active = policies.iter().filter_map(|policy| {
            Some(MeshBlock {
                spec: mesh_for_namespace(policy.spec.mesh.as_ref()?, &key.namespace),
                policy: policy.name_any(),
                state: MeshState::Active,
            })
        });
        let mut blocks: Vec<MeshBlock> = active.collect();
        let by_policy = self.pods_by_policy(&key.namespace);
        let captures = || {
            by_policy
                .injected_pods(&key.name)
                .filter_map(|pod| PodMesh::from_annotations(&pod.annotations).capture)
        };
        if captures().next().is_none() {
            return blocks;
        }
        let main = names::first_policy_name(&key.name);
        let mut recorded = self.recorded_mesh(key).unwrap_or_default().into_blocks(MeshAccess::default());
        if recorded.is_empty() {
            let (policy, spec) = (main.to_owned(), MeshSpec::default());
            recorded.push(MeshBlock { policy, spec, state: MeshState::Retained });
        }
        blocks.extend(
            recorded.extract_if(.., |block| policies.iter().all(|policy| policy.name_any() != block.policy)),
        );
        if !blocks.is_empty() {
            return blocks;
        }
        // Nothing but the configuration keeps the ports of these pods closed.
        if recorded.iter().any(|block| block.spec.access.mode() == MeshMode::Strict)
            && captures().any(|capture| capture == MeshCapture::Transparent)
        {
            return recorded;
        }
        for block in &mut recorded {
            block.spec.access =
                MeshAccess { written_mode: Some(MeshMode::Permissive), ..MeshAccess::default() };
            block.state = MeshState::Removed;
        }
        recorded
    }

    fn recorded_mesh(&self, policy: &ObjectKey) -> Option<MeshSelection> {
        let key = ObjectKey::new(&policy.namespace, names::policy_object_name(&policy.name));
        let config_map = self.owned_objects(OwnedKind::ConfigMap).get(&key)?;
        config_map.mesh.clone().filter(|_| config_map.policy == *policy)
    }

    /// Returns `true` if the ConfigMap of `key` has the rules of this version of `policy`'s mesh.
    pub fn is_mesh_written(&self, key: &ObjectKey, policy: &str, mesh: &MeshSpec) -> bool {
        let hash = configuration_hash(&to_json(&mesh_for_namespace(mesh, &key.namespace)));
        let sources = self.recorded_mesh(key).unwrap_or_default().sources;
        sources.iter().any(|source| source.policy == policy && source.hash == hash)
    }

    /// Returns the namespaces whose Services may be in the policy's directory. Empty if it has no mesh.
    pub(super) fn mesh_namespaces(&self, info: &PolicyInfo) -> Vec<String> {
        let mesh = info.policy.as_ref().ok().and_then(|policy| policy.spec.mesh.as_ref());
        let desired = mesh.map(|mesh| mesh.namespaces.clone());
        let recorded = self.recorded_mesh(&info.key).map(|recorded| recorded.namespaces);
        let own = (desired.is_some() || recorded.is_some()).then(|| info.key.namespace.clone());
        desired.into_iter().chain(recorded).flatten().chain(own).collect()
    }

    /// Returns `true` if the policy references one of `services`, or its mesh covers the namespace of one.
    pub(super) fn uses_any_service(&self, info: &PolicyInfo, services: &BTreeSet<ObjectKey>) -> bool {
        let has_service_in = |namespace: &String| {
            let first = services.range(ObjectKey::new(namespace, "")..).next();
            first.is_some_and(|service| service.namespace == *namespace)
        };
        !info.referenced_services.is_disjoint(services)
            || self.mesh_namespaces(info).iter().any(has_service_in)
    }

    /// Returns `true` if the policy uses `service`, directly or as the backend of a route.
    pub fn uses_service(&self, info: &PolicyInfo, service: &ObjectKey) -> bool {
        self.uses_any_service(info, &BTreeSet::from([service.clone()]))
            || self.uses_any_service(info, &self.services_routing_to(|backend| backend == service))
    }
}
