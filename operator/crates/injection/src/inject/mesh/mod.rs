//! The Services of a mesh, a pod's record of its part in it, and the [`probes`] that its sidecar runs.

pub(super) mod members;
mod merge;
pub(super) mod probes;

use std::{collections::BTreeMap, net::IpAddr};

use crds::{
    mesh::MeshCapture,
    names::annotations,
    policy::{MeshSpec, SidecarPolicySpec},
    units::IpNetwork,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    members::MeshMember,
    merge::{Strictness, merge_meshes},
};
pub use self::{
    members::{can_be_meshed, has_tunneled_port, select_services},
    merge::extra_plaintext_fields,
};
use super::networks::{ClusterNetworks, is_covered, simplify};

/// A pod's part in the mesh, as stored in the annotation [`annotations::MESH`].
#[serde_with::skip_serializing_none]
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodMesh {
    /// How traffic reaches the sidecar, or `None` if the pod is not meshed.
    pub capture: Option<MeshCapture>,
    /// The sorted ports that bypass the sidecar in both directions.
    pub skip_ports: Vec<u16>,
    pub skip_networks: Vec<IpNetwork>,
    /// The redirected networks. Empty for the default ones.
    pub networks: Vec<IpNetwork>,
    /// The containers that run with the sidecar's group, whose calls are not redirected.
    pub exempt: Vec<String>,
    /// The containers that can change the pod's redirect rules.
    pub network_admins: Vec<String>,
    /// Why the pod does not have the capture that its policy asks for.
    pub why: Option<String>,
    /// Whether more Services bypass the sidecar than [`annotations::NOT_INTERCEPTED_HOSTS`] lists.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl PodMesh {
    /// Returns the record of a new pod with redirect rules.
    pub(super) fn transparent(mesh: &MeshSpec, networks: &ClusterNetworks) -> Self {
        let mut skip_ports = mesh.skip_ports.clone();
        skip_ports.sort_unstable();
        let is_default = networks.all == ClusterNetworks::default().all;
        Self {
            capture: Some(MeshCapture::Transparent),
            skip_ports,
            skip_networks: simplify(mesh.skip_networks.iter().copied()),
            networks: if is_default { Vec::new() } else { networks.all.clone() },
            ..Self::default()
        }
    }

    /// Returns `true` if the pod's rules do all that those of `new` do. Redirecting more networks is harmless.
    pub(super) fn has_rules_of(&self, new: &Self) -> bool {
        let networks = self.redirected_networks();
        self.skip_ports == new.skip_ports
            && self.skip_networks == new.skip_networks
            && new.redirected_networks().iter().all(|network| is_covered(network, &networks))
    }

    /// Returns `true` if kernel rules send the pod's connections to `address` through its sidecar.
    pub fn redirects_to(&self, address: IpAddr) -> bool {
        let is_in = |networks: &[IpNetwork]| networks.iter().any(|network| network.contains(address));
        self.capture == Some(MeshCapture::Transparent)
            && is_in(&self.redirected_networks())
            && !is_in(&self.skip_networks)
    }

    fn redirected_networks(&self) -> Vec<IpNetwork> {
        if self.networks.is_empty() { ClusterNetworks::default().all } else { self.networks.clone() }
    }

    /// Reads the webhook's record. A pod without a valid one is not meshed.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        annotations
            .get(annotations::MESH)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

/// Returns the capture that a policy requests for its pods, or `None` if it has no mesh.
pub fn desired_capture(spec: &SidecarPolicySpec) -> Option<MeshCapture> {
    spec.mesh
        .as_ref()
        .map(|_| if spec.redirects() { MeshCapture::Transparent } else { MeshCapture::HostsFile })
}

/// Returns `true` if a pod that cannot join the policy's mesh is rejected.
pub(super) fn requires_mesh(spec: &SidecarPolicySpec) -> bool {
    spec.mesh.as_ref().is_some_and(|mesh| !mesh.access.allows_downgrade())
}
