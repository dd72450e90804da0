//! The mesh's directory of Services. A sidecar watches a Service's endpoints only once it has been called.

use std::net::IpAddr;

use super::{Hedging, HttpRoute, MeshAccess, Site, WeightedSource, is_default};

/// The Services that a sidecar reaches through the mesh, and who may call its pod.
#[apply(api_object_with_defaults)]
pub struct Mesh {
    #[serde(flatten)]
    pub access: MeshAccess,

    /// Hedging of the pod's requests to Services that have no listener of their own. Disabled by default.
    pub hedging: Option<Hedging>,

    /// The Services of the mesh.
    pub services: Vec<MeshService>,
}

/// A Service of the mesh.
#[apply(api_object)]
pub struct MeshService {
    /// Namespace of the Service. Its pods must have an identity in this namespace.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,

    /// Name of the Service.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Cluster IPs of the Service.
    #[serde(rename = "clusterIPs")]
    #[schemars(with = "Vec<String>")]
    pub cluster_ips: Vec<IpAddr>,

    /// Whether the Service is headless. Calls to the address of one of its pods go to that pod.
    pub headless: bool,

    /// TCP ports of the Service.
    pub ports: Vec<MeshPort>,
}

/// A TCP port of a Service in the mesh.
#[apply(api_object)]
pub struct MeshPort {
    /// The port that clients connect to.
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,

    /// Protocol of the port. Defaults to `Detect`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: MeshProtocol,

    /// Sources of the port's backends.
    pub backends: Vec<WeightedSource>,

    /// Sites for HTTP requests, as in an HTTP listener. Defaults to one site with `backends`.
    pub sites: Vec<Site>,

    /// Routes for HTTP requests, as in an HTTP listener.
    pub routes: Vec<HttpRoute>,
}

/// How the mesh treats the connections to a port.
#[apply(api_enum_with_default)]
pub enum MeshProtocol {
    /// The first bytes of each connection decide.
    #[default]
    Detect,
    /// HTTP/1.1 or HTTP/2, balanced per request.
    Http,
    /// Any other protocol, balanced per connection.
    Opaque,
}

impl Mesh {
    /// Returns the backend sources of all ports, including those of their sites.
    pub fn backend_sources(&self) -> impl Iterator<Item = &WeightedSource> {
        let ports = self.services.iter().flat_map(|service| &service.ports);
        ports.flat_map(|port| port.backends.iter().chain(port.sites.iter().flat_map(|site| &site.backends)))
    }
}

impl MeshService {
    pub fn port(&self, number: u16) -> Option<&MeshPort> {
        self.ports.iter().find(|port| port.port == number)
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl MeshPort {
    /// Returns the sites that serve the port's HTTP requests.
    pub fn http_sites(&self) -> Vec<Site> {
        match self.sites.is_empty() {
            true => vec![Site::new("main", self.backends.clone())],
            false => self.sites.clone(),
        }
    }
}

impl MeshProtocol {
    /// Returns the protocol that a port's `appProtocol` declares.
    pub fn from_app_protocol(app_protocol: Option<&str>) -> Self {
        const HTTP: [&str; 7] =
            ["http", "http2", "h2c", "grpc", "ws", "kubernetes.io/h2c", "kubernetes.io/ws"];
        match app_protocol {
            None => Self::Detect,
            Some(name) if HTTP.iter().any(|http| name.eq_ignore_ascii_case(http)) => Self::Http,
            Some(_) => Self::Opaque,
        }
    }
}
