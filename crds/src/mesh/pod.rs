//! The environment variables through which the webhook enables the mesh in a sidecar. They cannot be part of
//! the configuration, because they describe hosts file entries and kernel rules that last as long as the pod.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::units::ValueError;

/// Holds the pod's [`MeshCapture`]. A sidecar without this variable ignores the mesh in its configuration.
pub const MESH_ENV_VAR: &str = "SIDECAR_MESH";
/// Holds the pod's [`ServedPort`]s, separated by commas.
pub const SERVED_PORTS_ENV_VAR: &str = "SIDECAR_MESH_PORTS";
/// Holds the named TCP ports of the pod's containers, as in `http=8080,grpc=9000`.
pub const PORT_NAMES_ENV_VAR: &str = "SIDECAR_PORT_NAMES";
/// Holds the name of the pod's ServiceAccount, so that rules apply even before the sidecar has an identity.
pub const ACCOUNT_ENV_VAR: &str = "SIDECAR_SERVICE_ACCOUNT";
/// Holds the policy's generation if the pod was admitted in Strict mode. No older configuration may open the pod.
pub const STRICT_GENERATION_ENV_VAR: &str = "SIDECAR_STRICT_GENERATION";
/// Holds the pod's UID, by which callers notice that its IP address has been reused.
pub const POD_UID_ENV_VAR: &str = "SIDECAR_POD_UID";

/// How traffic reaches the sidecar of a meshed pod.
#[apply(crate::named_enum!)]
#[derive(Default, Serialize, Deserialize)]
pub enum MeshCapture {
    /// Kernel rules redirect TCP connections in both directions, and keep the caller's address.
    Transparent,
    /// The hosts file maps Service names to loopback addresses. This is also assumed of a running pod whose capture
    /// is unknown, because every meshed pod accepts tunnels on the sidecar's own port.
    #[default]
    #[serde(other)]
    HostsFile,
}

/// A container port of the pod and a Service port that leads to it, written as `8080=web:80`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{container_port}={service}:{service_port}")]
pub struct ServedPort {
    pub container_port: u16,
    /// Name of a Service in the pod's namespace.
    pub service: String,
    pub service_port: u16,
}

impl MeshCapture {
    /// Returns `true` if kernel rules send outbound TCP connections to the sidecar.
    pub fn redirects(self) -> bool {
        self != Self::HostsFile
    }
}

impl FromStr for MeshCapture {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mode = Self::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(text));
        mode.ok_or_else(|| ValueError::not(text, "a capture mode", "use HostsFile or Transparent"))
    }
}

impl ServedPort {
    /// Parses the value of [`SERVED_PORTS_ENV_VAR`], skipping entries that this release cannot parse.
    pub fn parse_list(text: &str) -> Vec<Self> {
        let parse = |entry: &str| {
            let (container_port, service) = entry.split_once('=')?;
            let (service, service_port) = service.split_once(':')?;
            Some(Self {
                container_port: container_port.parse().ok()?,
                service: service.to_owned(),
                service_port: service_port.parse().ok()?,
            })
        };
        text.split(',').filter_map(parse).collect()
    }
}
