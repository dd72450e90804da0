//! Backend sets as published by discovery. Each is a complete, immutable snapshot.

use std::{fmt, sync::Arc, time::Duration};

use crds::units::Address;
use sidecar_net::mesh::{TunnelClient, TunnelTarget};
use tokio::sync::watch;

/// A snapshot of the discovered endpoints of one site.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackendSet {
    /// The endpoints, sorted and deduplicated by address.
    pub endpoints: Vec<Endpoint>,
    /// The sources that currently yield no backends, with the reasons shown in the 503 response.
    pub unavailable_sources: Vec<UnavailableSource>,
    /// Whether initial discovery has completed: every source has been queried once or restored from saved
    /// state.
    pub synced: bool,
    /// Handles to the DNS and Service sources of this set. They can be asked to refresh when their backends
    /// are unreachable.
    pub sources: Vec<SourceHandle>,
    /// The session affinity timeout. If set, all traffic goes to the same backend until the session has been
    /// idle for this long.
    pub affinity_timeout: Option<Duration>,
    /// Set in a meshed pod, where endpoints may need a tunnel.
    pub tunnels: Option<Arc<TunnelClient>>,
    /// The first Service among the sources, as `NAMESPACE/NAME`, and its port or 0 if that is unknown.
    pub service: Option<(Arc<str>, u16)>,
}

/// A handle for asking a discovery source to refresh because none of its backends can be reached.
#[derive(Debug, Clone, derive_ctor::ctor)]
pub struct SourceHandle {
    /// The [host name](Endpoint::host) of the source's endpoints.
    pub host: Arc<str>,
    /// The number of [`UnreachableGuard`]s.
    #[ctor(expr(watch::Sender::new(0)))]
    unreachable_report_count: watch::Sender<usize>,
}

/// Reports all backends of a discovery source as unreachable until the guard is dropped. The source may then
/// refresh its addresses early.
pub(crate) struct UnreachableGuard(watch::Sender<usize>);

/// A discovered address that can receive traffic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_ctor::ctor)]
pub struct Endpoint {
    #[ctor(into)]
    pub address: Address,
    /// Other addresses of the same server, to try if the primary one does not respond.
    #[ctor(default)]
    pub alternate_addresses: Option<Arc<[Address]>>,
    /// Terminating but still serving. Receives traffic only while the set has no other live backend.
    #[ctor(default)]
    pub terminating: bool,
    /// The source's host name, which TLS verifies against the backend's certificate. `None` for static
    /// addresses.
    #[ctor(default)]
    pub host: Option<Arc<str>>,
    /// The weight relative to the other endpoints in the set. An endpoint with weight 0 gets no new requests.
    #[ctor(expr(1))]
    pub weight: u32,
    /// Whether the endpoint's node is in this sidecar's zone.
    #[ctor(expr(Proximity::Unknown))]
    pub zone_proximity: Proximity,
    /// The name of the endpoint's zone, for the key-value store's API.
    #[ctor(default)]
    pub zone_name: Option<Arc<str>>,
    /// Whether the Service's zone hints assign the endpoint to this sidecar's zone.
    #[ctor(expr(Proximity::Unknown))]
    pub zone_hint: Proximity,
    /// Whether the Service's node hints assign the endpoint to this sidecar's node.
    #[ctor(expr(Proximity::Unknown))]
    pub node_hint: Proximity,
    /// Whether the address is a Service's cluster IP. A cluster IP exposes only the Service's ports, not the
    /// pods' other ports.
    #[ctor(default)]
    pub is_cluster_ip: bool,
    /// The name of the pod that has this address, for display.
    #[ctor(default)]
    pub pod_name: Option<Arc<str>>,
    /// The UID of that pod, which tells it from an earlier pod with the same address.
    #[ctor(default)]
    pub pod_uid: Option<Arc<str>>,
    /// The pod's own conditions, which differ from the endpoint's in a Service that publishes unready addresses.
    #[ctor(default)]
    pub is_pod_ready: bool,
    #[ctor(default)]
    pub is_pod_terminating: bool,
    /// The Service that the endpoint belongs to, as `NAMESPACE/NAME`.
    #[ctor(default)]
    pub service: Option<Arc<str>>,
}

/// A location relative to this sidecar's zone or node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Proximity {
    #[default]
    Unknown,
    Local,
    Remote,
}

impl BackendSet {
    /// Returns `true` if some source has reported neither its backends nor an error.
    pub(super) fn awaits_first_lookup(&self) -> bool {
        !self.synced && self.unavailable_sources.len() < self.sources.len().max(1)
    }
}

impl SourceHandle {
    /// Waits until some listener cannot reach any of the source's backends.
    pub(crate) async fn wait_until_backends_unreachable(&self) {
        // This cannot fail, because `self` holds a sender.
        let _ = self.unreachable_report_count.subscribe().wait_for(|count| *count > 0).await;
    }

    pub(crate) fn report_unreachable(&self) -> UnreachableGuard {
        self.unreachable_report_count.send_modify(|count| *count += 1);
        UnreachableGuard(self.unreachable_report_count.clone())
    }
}

impl Drop for UnreachableGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl PartialEq for SourceHandle {
    fn eq(&self, other: &Self) -> bool {
        self.unreachable_report_count.same_channel(&other.unreachable_report_count)
    }
}

impl Eq for SourceHandle {}

impl Endpoint {
    /// Returns the endpoint as the target of a mesh tunnel, or `None` for a Unix socket, or a loopback address
    /// that belongs to no Service.
    pub(super) fn tunnel_target(&self) -> Option<TunnelTarget> {
        Some(TunnelTarget {
            service: self.service.clone().unwrap_or_default(),
            address: self
                .address
                .ip()
                .filter(|address| self.service.is_some() || !address.ip().is_loopback())?,
            pod_uid: self.pod_uid.clone(),
            is_cluster_ip: self.is_cluster_ip,
        })
    }

    /// Returns all addresses of the server, in the order in which they are tried.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        std::iter::once(&self.address)
            .chain(self.alternate_addresses.iter().flat_map(|alternates| alternates.iter()))
    }
}

/// A discovery source that yields no backends, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnavailableSource {
    /// Names the source, such as `Service storage/minio` or `DNS name s3.example.com`.
    pub name: String,
    pub message: String,
    /// The remedy, if one is known and `message` does not include it.
    pub fix: Option<&'static str>,
}

impl fmt::Display for UnavailableSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.message)?;
        self.fix.map_or(Ok(()), |fix| write!(f, "; {fix}"))
    }
}
