//! `SidecarConfig`, the only type that the operator sends to a sidecar. It is also the configuration file
//! format of a standalone sidecar.
//!
//! The operator writes one document, and only ever adds fields to it, which it omits at their defaults. A sidecar
//! leaves a part as it was if it does not know one of its fields, so a setting belongs in the part that it restricts.

mod acme;
mod authentication;
mod aws;
mod backend;
mod cache;
mod captured;
mod files;
mod form;
mod identity;
mod jwt;
mod kv;
mod mesh;
mod oauth2_proxy;
mod server_check;
mod tls;
mod trace;

pub use acme::*;
pub use authentication::*;
pub use aws::*;
pub use backend::*;
pub use cache::*;
pub use captured::*;
pub use files::*;
pub use form::{HttpListener, L4Site, ResolvedTypes, Site, TcpListener, TcpRoute, UdpListener};
pub use identity::*;
pub use jwt::*;
pub use kv::*;
pub use mesh::*;
pub use oauth2_proxy::*;
pub use server_check::*;
pub use tls::*;
pub use trace::*;

/// Re-exports the settings types that configurations share with policies.
pub use crate::settings::*;
use crate::{
    listener::{ListenerKind, ListenerView},
    units::Duration,
};

/// The complete configuration of one sidecar.
#[apply(api_object)]
#[derive(educe::Educe)]
#[educe(Default)]
pub struct SidecarConfig {
    /// Set by the operator. Identifies the policy that this configuration was generated from.
    pub policy: Option<PolicyReference>,

    /// Time allowed for in-flight requests to finish after SIGTERM, or after their listener or backend is
    /// removed.
    #[serde(default = "default_drain_timeout")]
    #[educe(Default = default_drain_timeout())]
    pub drain_timeout: Duration,

    /// Set by the operator. Specifies how the sidecar obtains the certificate that identifies its
    /// ServiceAccount.
    pub identity: Option<Identity>,

    /// HTTP listeners. Each balances requests across the first site that has a healthy backend.
    #[serde(default)]
    #[serde_with(skip_apply)]
    pub http: Vec<HttpListener>,

    /// TCP listeners. Each proxies every connection to one of its backends.
    pub tcp: Vec<TcpListener>,

    /// UDP listeners. Each forwards a client's datagrams to one of its backends and returns the replies.
    pub udp: Vec<UdpListener>,

    /// Set by the operator. The Services that are reached over mutual TLS without a listener of their own.
    /// Used only by a sidecar that was started with `--mesh`.
    pub mesh: Option<Mesh>,

    /// A key-value store for the application, replicated among the sidecars in its group.
    pub kv: Option<KvStore>,

    /// Configuration files that the sidecar keeps up to date for the application.
    pub files: Option<Files>,

    /// Temporary AWS credentials for the application.
    pub aws_credentials: Option<AwsCredentials>,
}

/// Identifies the policy and generation that a configuration was generated from.
#[apply(api_object)]
#[derive(Eq)]
pub struct PolicyReference {
    /// Namespace of the policy.
    pub namespace: String,
    /// Name of the policy.
    pub name: String,
    /// `metadata.generation` of the policy.
    pub generation: i64,
}

/// Returns 30 s, the default termination grace period of a Kubernetes pod.
pub(crate) fn default_drain_timeout() -> Duration {
    Duration::from_secs(30)
}

impl SidecarConfig {
    /// Returns all listeners in configuration order: HTTP first, then TCP, then UDP.
    pub fn listeners(&self) -> impl Iterator<Item = ListenerView<'_, WeightedSource>> {
        all_listeners(&self.http, &self.tcp, &self.udp)
    }

    /// Returns a copy with only the listeners that match `predicate`.
    #[must_use]
    pub fn filter_listeners(&self, predicate: impl Fn(&ListenerView<'_, WeightedSource>) -> bool) -> Self {
        let mut filtered = Self { http: Vec::new(), tcp: Vec::new(), udp: Vec::new(), ..self.clone() };
        self.listeners().filter(predicate).for_each(|listener| filtered.copy_listener_from(self, &listener));
        filtered
    }

    /// Appends a copy of one listener of `other` to this configuration. The `ListenerView` identifies that
    /// listener by its kind and index.
    pub fn copy_listener_from(
        &mut self,
        other: &Self,
        ListenerView { kind, index, .. }: &ListenerView<'_, WeightedSource>,
    ) {
        match kind {
            ListenerKind::Http => self.http.extend(other.http.get(*index).cloned()),
            ListenerKind::Tcp => self.tcp.extend(other.tcp.get(*index).cloned()),
            ListenerKind::Udp => self.udp.extend(other.udp.get(*index).cloned()),
        }
    }

    /// Returns the Services that listeners use as backends.
    pub fn listener_services_mut(&mut self) -> impl Iterator<Item = &mut ServiceBackend> {
        let sites = self.http.iter_mut().flat_map(|listener| &mut listener.sites);
        let http = sites.flat_map(|site| &mut site.backends);
        let tcp = self.tcp.iter_mut().flat_map(TcpListener::backend_sets_mut).flatten();
        let udp = self.udp.iter_mut().flat_map(UdpListener::backend_sets_mut).flatten();
        http.chain(tcp).chain(udp).filter_map(WeightedSource::service_mut)
    }

    /// Returns every Service whose endpoints the sidecar may need: as backends, in the mesh, as key-value
    /// store peers or as members of a cache group.
    pub fn services(&self) -> impl Iterator<Item = &ServiceBackend> {
        let peers = self.kv.iter().flat_map(|store| &store.peers).map(|peers| peers.backends.as_slice());
        let sets = self.listeners().flat_map(|listener| listener.backends).chain(peers);
        let sets = sets.chain(self.cache_groups().map(|group| group.members.as_slice()));
        let mesh = self.mesh.iter().flat_map(Mesh::backend_sources);
        sets.flatten().chain(mesh).filter_map(|backend| match &backend.source {
            BackendSource::Service(service) => Some(service),
            _ => None,
        })
    }

    /// Returns `true` if any part of this configuration requires an identity.
    pub fn needs_identity(&self) -> bool {
        let peers = self.kv.as_ref().and_then(|kv| kv.peers.as_ref());
        self.has_listeners_with_identity()
            || peers.is_some_and(|peers| peers.identity.is_some())
            || self.cache_groups().any(|group| group.certificate.is_none())
    }

    pub fn cache_groups(&self) -> impl Iterator<Item = &CacheGroup> {
        self.http.iter().filter_map(HttpListener::cache_group)
    }

    fn has_listeners_with_identity(&self) -> bool {
        self.http.iter().any(identity::http_needs_identity)
            || self.tcp.iter().any(identity::tcp_needs_identity)
    }
}
