//! The stream on which a sidecar asks the operator about the addresses that it calls.
//!
//! The sidecar sends one HTTP/2 POST to the issuer of its identity, with that identity as its client
//! certificate. Both bodies are lines of JSON. The operator answers each subscription at once, and again
//! whenever the answer changes.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};

use crate::{
    config::{MeshProtocol, MeshService},
    settings::is_default,
    units::IpNetwork,
};

pub const LOOKUP_PATH: &str = "/mesh/v1/lookup";
/// Maximum number of subscriptions of one stream.
pub const MAX_SUBSCRIPTIONS: usize = 16_384;
/// Maximum length of [`LookupAnswer::EmptyServices`].
pub const MAX_EMPTY_SERVICE_PORTS: usize = 1024;
const HOST_PORT_PREFIX: &str = "hostPort/";

/// A line of the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LookupRequest {
    Subscribe(LookupKey),
    Unsubscribe(LookupKey),
}

/// A line of the response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LookupResponse {
    Answer(LookupKey, LookupAnswer),
    /// Why the operator ends the stream.
    Error(String),
}

/// The subject of a subscription. Services are named as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LookupKey {
    /// Answered with `Pod`, `UnmeshedPod`, `Service`, `Node` or `Unknown`.
    Address(IpAddr),
    /// Answered with `ServiceAddress` or `Unknown`.
    NodePort(u16),
    /// Answered with `Endpoints`, or `Unknown` if the sidecar may not see them. See also [`Self::for_host_port`].
    Endpoints(String),
    EmptyServices,
    Cluster,
}

impl LookupKey {
    /// Returns the key of a node's address and port, which is answered with `ServiceAddress` if it is a meshed pod's
    /// `hostPort`. It is sent as a name that no Service has.
    pub fn for_host_port(address: SocketAddr) -> Self {
        Self::Endpoints(format!("{HOST_PORT_PREFIX}{address}"))
    }

    /// Returns the address of a key from [`Self::for_host_port`].
    pub fn host_port(&self) -> Option<SocketAddr> {
        let Self::Endpoints(name) = self else { return None };
        name.strip_prefix(HOST_PORT_PREFIX)?.parse().ok()
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LookupAnswer {
    /// Nothing that the mesh handles for this sidecar.
    Unknown,
    Pod(PodRecord),
    /// An endpoint without a meshed sidecar, of this headless Service in the sidecar's directory.
    UnmeshedPod(String),
    /// A cluster IP, an external IP, or a load balancer's IP that kube-proxy would handle.
    Service(ServiceRecord),
    Node,
    /// The cluster IP and port behind a node port, or the pod's IP and port behind a host port.
    ServiceAddress(SocketAddr),
    /// All EndpointSlices by name. `None` stands for one that is unchanged since the subscription's last answer.
    Endpoints(BTreeMap<String, Option<EndpointSlice>>),
    /// The Service addresses at which kube-proxy would refuse a connection, and which no route or listener
    /// serves. Those of the sidecar's namespace come first.
    EmptyServices(Vec<SocketAddr>),
    Cluster(ClusterRecord),
}

/// A meshed pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodRecord {
    pub uid: String,
    pub namespace: String,
    /// Name of the ServiceAccount.
    pub account: String,
    pub ips: Vec<IpAddr>,
    /// Whether the pod accepts tunnels on the application's ports, and not only on the tunnel port.
    pub same_port: bool,
    /// The Service under which calls to the pod's address are counted. A headless one is preferred.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The container ports whose protocol the pod's Services declare.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protocols: Vec<(u16, MeshProtocol)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_ports: Vec<u16>,
    /// Whether the sidecar's `exclude` covers calls to the pod's own address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_excluded: bool,
}

impl PodRecord {
    pub fn protocol(&self, port: u16) -> MeshProtocol {
        self.protocols
            .iter()
            .find(|(number, _)| *number == port)
            .map(|(_, protocol)| *protocol)
            .unwrap_or_default()
    }
}

/// A Service that is in the sidecar's directory, or has a meshed pod.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceRecord {
    pub service: MeshService,
    /// The Service ports at which a tunnel can be opened through the cluster IP, because all pods are in the
    /// Service's namespace and accept one on the target port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tunnel_ports: Vec<u16>,
    /// Whether Strict mode refuses plaintext to the Service: it belongs in the sidecar's directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_member: bool,
}

/// The facts that a sidecar needs in order to handle new addresses during an outage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterRecord {
    /// Addresses outside these networks are never looked up.
    pub networks: Vec<IpNetwork>,
    /// The ranges of cluster IPs.
    pub service_networks: Vec<IpNetwork>,
    /// The cluster IPs that are always called directly: those of the API server, DNS and excluded Services.
    pub direct: Vec<IpAddr>,
    /// The Services in the sidecar's `exclude`, as `NAMESPACE/NAME`.
    pub excluded: Vec<String>,
    /// The [`ServiceRecord::tunnel_ports`] of the sidecar's own namespace, with their cluster IPs.
    pub tunnel_addresses: Vec<SocketAddr>,
    /// Whether the operator has lost the API server, so that all answers may be out of date.
    pub is_stale: bool,
}
