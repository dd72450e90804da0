//! Backend sources, after the operator has resolved their references.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackendSettings, DnsBackend, default_weight, is_default};
use crate::units::{AddressPattern, Duration};

/// A source of backends, and the weight of each backend. Exactly one of `service`, `addresses` and `dns` must
/// be set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "RawWeightedSource", into = "RawWeightedSource")]
#[schemars(rename = "BackendSource")]
pub struct WeightedSource {
    pub source: BackendSource,
    pub weight: u32,
}

/// How backends are discovered.
#[derive(Debug, Clone, PartialEq)]
pub enum BackendSource {
    Service(ServiceBackend),
    Addresses(Vec<AddressPattern>),
    Dns(DnsBackend),
    Unresolved(UnresolvedBackend),
}

/// A backend source in serialized form. Exactly one source field must be set.
#[apply(api_object)]
struct RawWeightedSource {
    #[serde(flatten)]
    settings: BackendSettings<ServiceBackend>,

    /// Set by the operator in place of a backend reference that it could not resolve. It provides no
    /// backends, only the reason why requests get 503.
    unresolved: Option<UnresolvedBackend>,
}

/// Gives the source the default weight.
impl From<BackendSource> for WeightedSource {
    fn from(source: BackendSource) -> Self {
        Self { source, weight: default_weight() }
    }
}

impl TryFrom<RawWeightedSource> for WeightedSource {
    type Error = &'static str;

    fn try_from(raw: RawWeightedSource) -> Result<Self, Self::Error> {
        let RawWeightedSource { settings, unresolved } = raw;
        let BackendSettings { service, addresses, dns, weight } = settings;
        let source = match (service, addresses, dns, unresolved) {
            (Some(service), None, None, None) => BackendSource::Service(service),
            (None, Some(addresses), None, None) => BackendSource::Addresses(addresses),
            (None, None, Some(dns), None) => BackendSource::Dns(dns),
            (None, None, None, Some(unresolved)) => BackendSource::Unresolved(unresolved),
            _ => return Err("exactly one of service, addresses and dns is required"),
        };
        Ok(Self { source, weight })
    }
}

impl From<WeightedSource> for RawWeightedSource {
    fn from(WeightedSource { source, weight }: WeightedSource) -> Self {
        let empty = BackendSettings { service: None, addresses: None, dns: None, weight };
        let resolved = |settings| Self { settings, unresolved: None };
        match source {
            BackendSource::Service(service) => resolved(BackendSettings { service: Some(service), ..empty }),
            BackendSource::Addresses(addresses) => {
                resolved(BackendSettings { addresses: Some(addresses), ..empty })
            }
            BackendSource::Dns(dns) => resolved(BackendSettings { dns: Some(dns), ..empty }),
            BackendSource::Unresolved(unresolved) => Self { settings: empty, unresolved: Some(unresolved) },
        }
    }
}

/// A Service port, identified by its name in the EndpointSlices rather than by the number that clients use.
#[apply(api_object)]
#[derive(Default, Eq, Hash)]
pub struct ServiceBackend {
    /// Namespace of the Service.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,
    /// Name of the Service.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The `name` of the port in the EndpointSlices. Empty for a Service with a single unnamed port.
    #[serde(default)]
    #[schemars(length(max = 63))]
    pub port_name: String,
    /// IP family of the EndpointSlices to use, so that pods of a dual-stack Service are not counted twice.
    #[serde(default)]
    pub family: AddressFamily,
    /// Protocol of the port. A TCP port and a UDP port may share a name. Defaults to `TCP`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub transport: Transport,
    /// Uses only endpoints on the sidecar's node. Set for Services with `internalTrafficPolicy: Local`.
    pub node_local: bool,
    /// Timeout of the Service's `sessionAffinity: ClientIP`. All traffic from this pod counts as one client.
    /// Applies only if the Service is the sole backend source.
    pub session_affinity_timeout: Option<Duration>,
    /// Cluster IP and port of the Service, used while its EndpointSlices are unavailable.
    pub cluster_address: Option<SocketAddr>,
    /// DNS records of a headless Service, used while its EndpointSlices are unavailable.
    pub headless_dns: Option<DnsBackend>,
    /// Set if the pod may lack permission to read the EndpointSlices. The sidecar then uses `clusterAddress`
    /// or `headlessDns` without reporting a problem.
    pub endpoints_optional: bool,
}

impl WeightedSource {
    /// Returns the Service backend, or `None` for other kinds of source.
    pub fn service_mut(&mut self) -> Option<&mut ServiceBackend> {
        match &mut self.source {
            BackendSource::Service(service) => Some(service),
            _ => None,
        }
    }
}

/// A transport protocol, named as in Kubernetes ports.
#[apply(crate::named_enum!)]
#[derive(Default, Hash, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[schemars(inline)]
pub enum Transport {
    #[default]
    #[serde(rename = "TCP")]
    Tcp = "TCP",
    #[serde(rename = "UDP")]
    Udp = "UDP",
}

impl Transport {
    /// Parses the `protocol` of a Kubernetes port, which defaults to TCP. Returns `None` for unsupported
    /// protocols.
    pub fn from_protocol(protocol: Option<&str>) -> Option<Self> {
        Self::ALL.into_iter().find(|transport| transport.name() == protocol.unwrap_or("TCP"))
    }
}

/// The address family of EndpointSlices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum AddressFamily {
    #[default]
    IPv4,
    IPv6,
}

/// A backend that the operator could not resolve.
#[apply(api_object)]
#[derive(Default, Eq, Hash)]
pub struct UnresolvedBackend {
    /// The unresolved object, such as `Service storage/minio`.
    pub what: String,
    /// The reason and a suggested fix.
    pub message: String,
    /// Whether the reference is invalid, as opposed to not ready yet. Requests routed to an invalid reference
    /// get 500 instead of 503.
    pub invalid: bool,
}
