//! One pod's part in the mesh, as `status` and `explain` report it.

use std::fmt;

use crds::{
    mesh::MeshCapture,
    settings::{MeshAccess, MeshMode},
};
use serde::Serialize;

use super::pod_proxy::PodProxy;
use crate::{
    inject::mesh::PodMesh,
    sidecars::{MeshSummary, OLD_SIDECAR_PROBLEM, sanitize},
};

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodMeshState {
    /// `None` if the pod is not meshed.
    capture: Option<MeshCapture>,
    /// The mode that the sidecar enforces, if it reported one.
    mode: Option<MeshMode>,
    open_ports: Vec<u16>,
    /// Why the pod is not meshed, or not as its policy requests, or why the mode is unknown.
    problem: Option<String>,
    /// The recent plaintext traffic, if the sidecar reported it.
    pub(crate) plaintext: Option<Vec<String>>,
}

impl PodMeshState {
    /// Queries the sidecar of a meshed pod. `access` is from the applied configuration. Returns `None` if
    /// neither the pod nor that configuration has a mesh.
    pub(crate) async fn query(sidecar: &PodProxy, pod: PodMesh, access: Option<&MeshAccess>) -> Option<Self> {
        let why = pod.why.as_deref().map(sanitize);
        if pod.capture.is_none() {
            let predates_mesh = || access.map(|_| "the pod was created without it".to_owned());
            return Some(Self { problem: Some(why.or_else(predates_mesh)?), ..Self::default() });
        }
        let state = Self { capture: pod.capture, open_ports: pod.open, ..Self::default() };
        Some(match sidecar.query_mesh().await {
            Ok(Some(report)) => {
                let summary = MeshSummary::new(&report, access.unwrap_or(&MeshAccess::default()));
                Self { mode: Some(summary.mode), plaintext: Some(summary.plaintext), problem: why, ..state }
            }
            Ok(None) => Self { problem: Some(OLD_SIDECAR_PROBLEM.to_owned()), ..state },
            Err(reason) => Self { problem: Some(format!("mode unknown: {reason}")), ..state },
        })
    }
}

impl fmt::Display for PodMeshState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(mode) = self.mode {
            write!(f, "{mode:?}, ")?;
        }
        f.write_str(match self.capture {
            None => "not meshed",
            Some(MeshCapture::HostsFile) => "HostsFile",
            Some(MeshCapture::Transparent | MeshCapture::Redirect) => "Redirect",
            Some(MeshCapture::Filtered) => "Redirect, plaintext ports closed",
        })?;
        if !self.open_ports.is_empty() {
            let ports: Vec<String> = self.open_ports.iter().map(u16::to_string).collect();
            write!(f, " except {}", ports.join(", "))?;
        }
        if self.plaintext.as_ref().is_some_and(|calls| !calls.is_empty()) {
            f.write_str(", plaintext seen")?;
        }
        self.problem.iter().try_for_each(|problem| write!(f, " ({problem})"))
    }
}
