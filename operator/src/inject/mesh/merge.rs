//! Merges the `mesh` blocks of the policies that share a sidecar. The order of the blocks never decides who
//! may call a pod.

use crds::{policy::MeshSpec, settings::MeshMode};

/// Returns the mesh with the strictest mode, and with the `allow` rules and namespaces of all blocks. `open`
/// and `exclude` permit plaintext, so a Permissive block cannot add them to a Strict mesh.
pub(crate) fn merge_meshes<'a>(blocks: impl Iterator<Item = &'a MeshSpec> + Clone) -> MeshSpec {
    let mut merged = MeshSpec::default();
    if blocks.clone().any(|block| block.access.mode == MeshMode::Strict) {
        merged.access.mode = MeshMode::Strict;
    }
    for block in blocks {
        merged.access.allow.extend_from_slice(&block.access.allow);
        add_missing(&mut merged.namespaces, &block.namespaces);
        if block.access.mode == merged.access.mode {
            merged.access.open.extend_from_slice(&block.access.open);
            add_missing(&mut merged.exclude, &block.exclude);
        }
    }
    merged
}

fn add_missing(names: &mut Vec<String>, more: &[String]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

/// Returns the fields in which `mesh` permits plaintext that `base` does not.
pub(crate) fn extra_plaintext_fields(mesh: &MeshSpec, base: &MeshSpec) -> Vec<&'static str> {
    let named = mesh.access.open.iter().flat_map(|rule| &rule.to).map(String::as_str);
    let opens_more = named.chain(["*"]).any(|account| {
        let open = base.access.open_ports("", account);
        mesh.access.open_ports("", account).iter().any(|port| !open.contains(port))
    });
    let excludes_more = mesh.exclude.iter().any(|service| !base.exclude.contains(service));
    opens_more.then_some("mesh.open").into_iter().chain(excludes_more.then_some("mesh.exclude")).collect()
}
