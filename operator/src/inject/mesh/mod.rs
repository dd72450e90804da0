//! The Services of a mesh, a pod's record of its part in it, and the [`probes`] of a filtered pod.

pub(super) mod members;
mod merge;
pub(super) mod probes;

use std::collections::BTreeMap;

use crds::{
    mesh::MeshCapture,
    names::annotations,
    policy::{CaptureMode, SidecarPolicySpec},
    settings::MeshMode,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    members::{MeshMember, select_services},
    merge::{extra_plaintext_fields, merge_meshes},
};

/// A pod's part in the mesh, as stored in the annotation [`annotations::MESH`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PodMesh {
    /// How traffic reaches the sidecar, or `None` if the pod is not meshed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<MeshCapture>,
    /// The sorted ports that the inbound filter leaves open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<u16>,
    /// Why the pod is not meshed, or uses the hosts file although its policy sets `capture: Redirect`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Whether more Services bypass the sidecar than [`annotations::NOT_INTERCEPTED_HOSTS`] lists.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl PodMesh {
    /// Reads the webhook's record. A pod without a valid one is not meshed.
    pub(crate) fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        annotations
            .get(annotations::MESH)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

/// Returns the capture that a policy requests for its pods, or `None` if it has no mesh.
pub(crate) fn desired_capture(spec: &SidecarPolicySpec) -> Option<MeshCapture> {
    Some(match (spec.capture, spec.mesh.as_ref()?.access.mode) {
        (CaptureMode::HostsFile, _) => MeshCapture::HostsFile,
        (CaptureMode::Redirect, MeshMode::Permissive) => MeshCapture::Redirect,
        (CaptureMode::Redirect, MeshMode::Strict) => MeshCapture::Filtered,
    })
}
