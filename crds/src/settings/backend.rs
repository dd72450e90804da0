//! Backend sources.

use serde_json::json;

use super::DnsBackend;
use crate::{schema, units::AddressPattern};

/// Maximum weight of a backend source.
pub(crate) const MAX_WEIGHT: u32 = 1_000;

// `S` is the Service reference type.
/// A source of backends. Exactly one of `service`, `addresses` and `dns` must be set.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[has(self.service), has(self.addresses), has(self.dns)].exists_one(set, set)",
    "message": "exactly one of service, addresses and dns is required",
    "refusedIf": "not exactly one of `service`, `addresses` and `dns` is set",
})]))]
#[schemars(rename = "BackendSource")]
pub struct BackendSettings<S> {
    /// The endpoints of a Kubernetes Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub service: Option<S>,

    /// Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
    #[schemars(length(min = 1, max = 16), transform = schema::atomic_list)]
    pub addresses: Option<Vec<AddressPattern>>,

    /// The addresses of a DNS name, re-resolved when its TTL expires.
    pub dns: Option<DnsBackend>,

    /// Weight of each backend from this source, relative to the other backends of the site. A backend with
    /// weight 0 gets no new requests, but finishes those in flight.
    #[serde(default = "default_weight", skip_serializing_if = "is_default_weight")]
    #[schemars(!skip_serializing_if, range(max = MAX_WEIGHT))]
    pub weight: u32,
}

pub(crate) fn default_weight() -> u32 {
    1
}

pub(super) fn is_default_weight(weight: &u32) -> bool {
    *weight == default_weight()
}
