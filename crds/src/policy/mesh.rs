//! The `mesh` block of a policy.

use serde::{Deserialize, Deserializer};

use super::form::NAME_PATTERN;
use crate::{
    schema,
    settings::{Hedging, MAX_ITEMS_PER_MESH_RULE, MeshAccess},
    units::IpNetwork,
};

const MAX_NAMESPACES: u32 = 32;
const MAX_EXCLUDED_SERVICES: u32 = 256;
/// `NAME` or `NAMESPACE/NAME`.
const SERVICE_PATTERN: &str = "^([a-z0-9]+(-+[a-z0-9]+)*/)?[a-z0-9]+(-+[a-z0-9]+)*$";

/// Selects the Services of a mesh, and who may call its pods.
#[apply(api_object_with_defaults)]
pub struct MeshSpec {
    #[serde(flatten, deserialize_with = "access_with_implied_mode")]
    pub access: MeshAccess,

    /// Other namespaces whose Services Strict mode never calls in plaintext, and the hosts file captures. Each
    /// must export its Services to this namespace with the `sidecar.io/export-to` annotation.
    #[schemars(
        length(max = MAX_NAMESPACES),
        inner(length(min = 1, max = 63), regex(pattern = NAME_PATTERN)),
        transform = schema::set_list
    )]
    pub namespaces: Vec<String>,

    /// Services that are called directly and in plaintext, as `NAME` or `NAMESPACE/NAME`.
    #[schemars(
        length(max = MAX_EXCLUDED_SERVICES),
        inner(length(min = 1, max = 127), regex(pattern = SERVICE_PATTERN)),
        transform = schema::set_list
    )]
    pub exclude: Vec<String>,

    /// TCP ports that bypass the sidecar in both directions, with no encryption and no access rules. Applies to
    /// new pods, and not with `capture: HostsFile`.
    #[schemars(
        length(max = MAX_ITEMS_PER_MESH_RULE),
        inner(range(min = 1, max = 65535)),
        transform = schema::set_list
    )]
    pub skip_ports: Vec<u16>,

    /// Networks that the application calls without the sidecar. Applies to new pods, and not with
    /// `capture: HostsFile`.
    #[schemars(length(max = MAX_ITEMS_PER_MESH_RULE), transform = schema::set_list)]
    pub skip_networks: Vec<IpNetwork>,

    /// Sends a late request to a second pod too, and uses the first answer. `{}` turns it on for the calls that these
    /// pods make to Services without a listener. Disabled by default.
    pub hedging: Option<Hedging>,
}

fn access_with_implied_mode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MeshAccess, D::Error> {
    let mut access = MeshAccess::deserialize(deserializer)?;
    access.imply_mode();
    Ok(access)
}
