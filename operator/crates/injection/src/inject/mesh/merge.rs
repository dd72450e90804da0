//! Merges the `mesh` blocks of the policies that share a sidecar. The order of the blocks never decides who
//! may call a pod.

use crds::{
    policy::MeshSpec,
    settings::{MeshDefault, MeshMode},
};

/// The rank of a `mesh` block among those of one pod. Only the highest may permit plaintext, so that a policy
/// cannot weaken another merely by having rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Strictness {
    Permissive,
    Rules,
    DenyByDefault,
    WrittenStrict,
}

impl Strictness {
    pub(crate) fn for_mesh(mesh: &MeshSpec) -> Self {
        let access = &mesh.access;
        match (access.mode(), access.written_mode, access.default) {
            (MeshMode::Permissive, ..) => Self::Permissive,
            (MeshMode::Strict, None, MeshDefault::Allow) => Self::Rules,
            (MeshMode::Strict, None, MeshDefault::Deny) => Self::DenyByDefault,
            (MeshMode::Strict, Some(_), _) => Self::WrittenStrict,
        }
    }
}

/// Returns the mesh with the strictest mode and default, and with the `allow` rules and namespaces of all
/// blocks. The fields that permit plaintext come only from the blocks with the highest [`Strictness`].
pub(crate) fn merge_meshes<'a>(blocks: impl Iterator<Item = &'a MeshSpec> + Clone) -> MeshSpec {
    let mut merged = MeshSpec::default();
    let Some(strictest) = blocks.clone().map(Strictness::for_mesh).max() else { return merged };
    merged.access.written_mode = match strictest {
        Strictness::Permissive => {
            blocks.clone().all(|block| block.access.allows_downgrade()).then_some(MeshMode::Permissive)
        }
        _ => Some(MeshMode::Strict),
    };
    for block in blocks {
        if block.access.default == MeshDefault::Deny {
            merged.access.default = MeshDefault::Deny;
        }
        let first_rule = merged.access.allow.len();
        merged.access.allow.extend_from_slice(&block.access.allow);
        add_missing(&mut merged.namespaces, &block.namespaces);
        if let Some(hedging) = &block.hedging {
            let merged = merged.hedging.get_or_insert_default();
            merged.enabled &= hedging.enabled;
            add_missing(&mut merged.grpc_methods, &hedging.grpc_methods);
        }
        if Strictness::for_mesh(block) == strictest {
            merged.access.open.extend_from_slice(&block.access.open);
            add_missing(&mut merged.exclude, &block.exclude);
            add_missing(&mut merged.skip_ports, &block.skip_ports);
            add_missing(&mut merged.skip_networks, &block.skip_networks);
        } else {
            merged.access.allow[first_rule..].iter_mut().for_each(|rule| rule.networks.clear());
        }
    }
    merged
}

fn add_missing<T: Clone + PartialEq>(items: &mut Vec<T>, more: &[T]) {
    for item in more {
        if !items.contains(item) {
            items.push(item.clone());
        }
    }
}

/// Returns the fields in which `mesh` permits plaintext that `base` does not.
pub fn extra_plaintext_fields(mesh: &MeshSpec, base: &MeshSpec) -> Vec<&'static str> {
    let named = mesh.access.open.iter().flat_map(|rule| &rule.to).map(String::as_str);
    let opens_more = named.chain(["*"]).any(|entry| {
        let (namespace, account) = entry.split_once('/').unwrap_or(("", entry));
        has_more(&mesh.access.open_ports(namespace, account), &base.access.open_ports(namespace, account))
    });
    let mut by_network = mesh.access.allow.iter().filter(|rule| !rule.networks.is_empty());
    let fields = [
        ("mesh.open", opens_more),
        ("mesh.exclude", has_more(&mesh.exclude, &base.exclude)),
        ("mesh.skipPorts", has_more(&mesh.skip_ports, &base.skip_ports)),
        ("mesh.skipNetworks", has_more(&mesh.skip_networks, &base.skip_networks)),
        ("mesh.allow.networks", by_network.any(|rule| !base.access.allow.contains(rule))),
    ];
    fields.into_iter().filter_map(|(field, is_extra)| is_extra.then_some(field)).collect()
}

fn has_more<T: PartialEq>(items: &[T], base: &[T]) -> bool {
    items.iter().any(|item| !base.contains(item))
}
