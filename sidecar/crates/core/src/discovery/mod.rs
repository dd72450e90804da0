//! Service discovery. One task watches each source, however many sites use it, and the sources of each site
//! are merged into one backend set.
//!
//! A set is kept until its source provides a new one, so errors never empty it. After a restart, the last
//! good set is used until the source has been read. While the Kubernetes API is unavailable, a Service
//! without usable endpoints is reached through its cluster IP or DNS name.

mod addresses;
mod dns;
mod loop_filter;
mod loops;
mod merge;
mod servers;
pub mod service;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crds::{
    config::{
        BackendSource, DnsBackend, DnsGrouping, DnsRecordType, ServiceBackend, Transport, WeightedSource,
    },
    diagnosis::SidecarProblem,
};
use sidecar_base::weak_map::WeakMap;
use sidecar_net::{ListenerEndpoint, dns::DnsResolver, mesh::TunnelClient};
use tokio::sync::watch;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

pub use self::loops::ListenerGraph;
use self::{loop_filter::LoopFilter, service::ApiOutage};
use crate::{
    balance::{BackendSet, Endpoint, SourceHandle, UnavailableSource},
    kubernetes::Cluster,
    state::StateDir,
};

/// A watch channel with the current backend set of a site.
pub type BackendSetReceiver = watch::Receiver<Arc<BackendSet>>;

/// Watches discovery sources on behalf of the sites that use them.
#[derive(getset::WithSetters, derive_ctor::ctor, getset::Getters)]
pub struct Discovery {
    cluster: Arc<Cluster>,
    resolver: Arc<dyn DnsResolver>,
    state: Arc<StateDir>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    /// The local node and zone, for topology-aware routing.
    #[getset(set_with = "pub")]
    #[ctor(default)]
    #[getset(get = "pub")]
    locality: Locality,
    #[ctor(default)]
    subscriptions: WeakMap<(SourceKey, SourceUser), SourceSubscription>,
    #[ctor(default)]
    loop_filter: LoopFilter,
    /// Carries the listeners' TCP connections to the Services of the mesh.
    #[getset(set_with = "pub")]
    #[ctor(default)]
    tunnels: Option<Arc<TunnelClient>>,
}

/// The node and zone of this process, if known.
#[derive(Debug, Clone, Default)]
pub struct Locality {
    pub node: Option<String>,
    pub zone: Option<String>,
}

/// Identifies a source. Sources with equal keys share one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum SourceKey {
    Service(ServiceBackend),
    Dns(DnsBackend),
}

/// The mesh's listeners get a Service's endpoints from the operator, so they share no watch with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum SourceUser {
    Configuration,
    Mesh,
}

/// A subscription to one discovery source. Its task runs for as long as any site uses the source.
struct SourceSubscription {
    backends: BackendSetReceiver,
    source: SourceHandle,
    /// The Service as `NAMESPACE/NAME`, or `None` for a DNS name.
    service: Option<Arc<str>>,
    outage: watch::Receiver<Option<ApiOutage>>,
    _task: DropGuard,
}

impl Discovery {
    /// Like [`subscribe`](Self::subscribe), but omits backends that would loop back to `listener`.
    pub fn subscribe_for_listener(
        &mut self,
        listener: &ListenerEndpoint,
        sources: &[WeightedSource],
    ) -> BackendSetReceiver {
        let discovered = self.subscribe_with_tunnels(sources, self.tunnels.clone(), None);
        self.loop_filter.filter(listener, discovered, &self.tasks)
    }

    /// Like [`subscribe`](Self::subscribe), for a port of the mesh's Service `service` (`NAMESPACE/NAME`).
    /// Static addresses count as pods of that Service. Saved backends are not restored, because the Service
    /// may have been unused, and therefore unwatched, for hours.
    pub fn subscribe_for_mesh(
        &mut self,
        service: &Arc<str>,
        sources: &[WeightedSource],
    ) -> BackendSetReceiver {
        self.subscribe_with_tunnels(sources, self.tunnels.clone(), Some(service))
    }

    /// Describes the listeners whose backends all loop back to them, and the Services whose endpoints cannot
    /// be read.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let mut outages: Vec<_> = self.api_outages().map(|outage| outage.problem).collect();
        outages.sort_unstable_by(|one, other| one.message.cmp(&other.message));
        outages.dedup();
        [self.loop_filter.problems(), outages].concat()
    }

    /// Returns the number of Service ports that are reached by cluster IP or DNS name because their endpoints
    /// cannot be read.
    pub fn service_fallback_count(&self) -> usize {
        self.api_outages().filter(|outage| outage.has_fallback).count()
    }

    fn api_outages(&self) -> impl Iterator<Item = ApiOutage> {
        self.subscriptions
            .live_values()
            .into_iter()
            .filter_map(|subscription| subscription.outage.borrow().clone())
    }

    /// Returns a receiver for the merged set of a site's sources. Its initial value contains everything
    /// discovered so far. The sources are watched until the receiver and all its clones are dropped.
    pub fn subscribe(&mut self, sources: &[WeightedSource]) -> BackendSetReceiver {
        self.subscribe_with_tunnels(sources, None, None)
    }

    fn subscribe_with_tunnels(
        &mut self,
        sources: &[WeightedSource],
        tunnels: Option<Arc<TunnelClient>>,
        mesh_service: Option<&Arc<str>>,
    ) -> BackendSetReceiver {
        let mut static_sets = Vec::new();
        let mut subscriptions = Vec::new();
        let mut first_service = None;
        let user = if mesh_service.is_some() { SourceUser::Mesh } else { SourceUser::Configuration };
        let watch = |key: SourceKey| {
            self.subscriptions.get_or_insert_with((key.clone(), user), || self.start_watch(&key, user))
        };
        for WeightedSource { source, weight } in sources {
            match source {
                BackendSource::Addresses(patterns) => {
                    let addresses = patterns.iter().flat_map(|pattern| pattern.addresses());
                    let endpoints = addresses.map(|address| Endpoint {
                        weight: *weight,
                        service: mesh_service.cloned(),
                        ..Endpoint::new(address.clone())
                    });
                    static_sets.push(BackendSet {
                        endpoints: endpoints.collect(),
                        synced: true,
                        ..BackendSet::default()
                    });
                }
                BackendSource::Unresolved(unresolved) => {
                    static_sets.push(unavailable_set(UnavailableSource {
                        name: unresolved.what.clone(),
                        message: unresolved.message.clone(),
                        fix: None,
                    }))
                }
                BackendSource::Service(service) => {
                    first_service.get_or_insert_with(|| {
                        let port = service.cluster_address.map(|address| address.port());
                        let port =
                            port.or(service.headless_dns.as_ref().map(|dns| dns.port)).unwrap_or_default();
                        (format!("{}/{}", service.namespace, service.name).into(), port)
                    });
                    // Remove the affinity timeout from the key, so that sites that differ only in session
                    // affinity share one watch.
                    let service = ServiceBackend { session_affinity_timeout: None, ..service.clone() };
                    subscriptions.push((watch(SourceKey::Service(service)), *weight))
                }
                BackendSource::Dns(dns) => subscriptions.push((watch(SourceKey::Dns(dns.clone())), *weight)),
            }
        }
        let affinity_timeout = match sources {
            [WeightedSource { source: BackendSource::Service(service), .. }] => {
                service.session_affinity_timeout
            }
            _ => None,
        };
        let affinity_timeout = affinity_timeout.map(crds::units::Duration::as_std);
        let base = BackendSet { affinity_timeout, tunnels, service: first_service, ..BackendSet::default() };
        merge::spawn_merger(static_sets, subscriptions, base, &self.tasks)
    }

    fn start_watch(&self, source_key: &SourceKey, user: SourceUser) -> SourceSubscription {
        let key = source_key.persisted_set_key();
        let initial =
            match (user == SourceUser::Configuration).then(|| self.state.load_backend_set(&key)).flatten() {
                Some(endpoints) => BackendSet { endpoints, synced: true, ..BackendSet::default() },
                None => BackendSet::default(),
            };
        let (publisher, backends) = watch::channel(Arc::new(initial));
        let source = SourceHandle::new(source_key.dns_name().into());
        let publisher = BackendSetPublisher {
            sender: publisher,
            state: self.state.clone(),
            persisted_set_key: key,
            source: source.clone(),
        };
        let stop = self.shutdown.child_token();
        let (outage_sender, outage) = watch::channel(None);
        let resolver = self.resolver.clone();
        match source_key.clone() {
            SourceKey::Service(service) => {
                let cluster = self.cluster.clone();
                let locality = self.locality.clone();
                let tunnels = self.tunnels.clone().filter(|_| user == SourceUser::Mesh);
                self.tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
                    let fallback =
                        service::ServiceFallback::new(&service, resolver.as_ref(), &publisher, outage_sender);
                    let watch = service::ServiceWatch {
                        cluster: &cluster,
                        service: &service,
                        locality: &locality,
                        publisher: &publisher,
                        fallback: &fallback,
                    };
                    match &tunnels {
                        Some(tunnels) => service::ServiceLookup { tunnels, watch }.run().await,
                        None => service::watch_service(watch).await,
                    }
                }))
            }
            SourceKey::Dns(dns) => self.tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
                dns::watch_dns_name(resolver.as_ref(), &dns, &publisher).await;
            })),
        };
        let service = match source_key {
            SourceKey::Service(ServiceBackend { namespace, name, .. }) => {
                Some(format!("{namespace}/{name}").into())
            }
            SourceKey::Dns(_) => None,
        };
        SourceSubscription { backends, source, service, outage, _task: stop.drop_guard() }
    }
}

/// Returns the keys under which the backend sets of `sources` are saved in the state directory.
pub fn persisted_set_keys<'a>(sources: impl Iterator<Item = &'a BackendSource>) -> Vec<String> {
    sources
        .filter_map(|source| match source {
            BackendSource::Service(service) => Some(SourceKey::Service(service.clone()).persisted_set_key()),
            BackendSource::Dns(dns) => Some(SourceKey::Dns(dns.clone()).persisted_set_key()),
            BackendSource::Addresses(_) | BackendSource::Unresolved(_) => None,
        })
        .collect()
}

impl SourceKey {
    fn persisted_set_key(&self) -> String {
        match self {
            Self::Service(ServiceBackend {
                namespace,
                name,
                port_name,
                family,
                transport,
                node_local,
                ..
            }) => {
                // Only non-default settings add a suffix to the key, so that state saved by earlier releases
                // is still found.
                let transport = if *transport == Transport::Udp { "/udp" } else { "" };
                let local = if *node_local { "/local" } else { "" };
                format!("service/{namespace}/{name}/{port_name}/{family:?}{transport}{local}")
            }
            Self::Dns(DnsBackend { host, port, record, group_by, .. }) => {
                // Only non-default settings add a suffix to the key, so that state saved by earlier releases
                // is still found.
                let record = if *record == DnsRecordType::Srv { "/srv" } else { "" };
                let grouped = if *group_by == DnsGrouping::ReverseName { "/grouped" } else { "" };
                format!("dns/{host}/{port}{record}{grouped}")
            }
        }
    }

    /// Returns the DNS name that a client would use for this source.
    fn dns_name(&self) -> String {
        match self {
            Self::Service(ServiceBackend { namespace, name, .. }) => format!("{name}.{namespace}.svc"),
            Self::Dns(DnsBackend { host, .. }) => host.as_str().trim_end_matches('.').to_owned(),
        }
    }
}

/// The single writer of a source's backend set.
pub(crate) struct BackendSetPublisher {
    sender: watch::Sender<Arc<BackendSet>>,
    state: Arc<StateDir>,
    persisted_set_key: String,
    source: SourceHandle,
}

impl BackendSetPublisher {
    /// Publishes the source's endpoints and saves them for the next restart. `reason` explains an empty list.
    fn publish(&self, mut endpoints: Vec<Endpoint>, reason: impl FnOnce() -> UnavailableSource) {
        merge::sort_and_dedup(&mut endpoints);
        let unavailable = if endpoints.is_empty() { vec![reason()] } else { Vec::new() };
        let set =
            BackendSet { endpoints, unavailable_sources: unavailable, synced: true, ..BackendSet::default() };
        if send_if_changed(&self.sender, Arc::new(set)) {
            let set = self.sender.borrow().clone();
            tracing::info!(
                source = self.persisted_set_key,
                backends = set.endpoints.len(),
                terminating = set.endpoints.iter().filter(|endpoint| endpoint.terminating).count(),
                reason = set.unavailable_sources.first().map(|unavailable| unavailable.message.as_str()),
                "backends changed"
            );
            self.state.save_backend_set(&self.persisted_set_key, &set.endpoints);
        }
    }

    /// Returns a publisher for the same backend set that does not persist it to disk.
    fn without_persistence(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            state: Arc::default(),
            persisted_set_key: self.persisted_set_key.clone(),
            source: self.source.clone(),
        }
    }

    /// Publishes the reason why there are no backends. Does nothing if earlier endpoints are still in use.
    fn publish_error(&self, reason: UnavailableSource) {
        self.sender.send_if_modified(|current| {
            let modified =
                current.endpoints.is_empty() && current.unavailable_sources.first() != Some(&reason);
            if modified {
                *current = Arc::new(BackendSet { synced: current.synced, ..unavailable_set(reason) });
            }
            modified
        });
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.sender.borrow().endpoints.clone()
    }
}

/// Publishes `set` unless it equals the current one. Returns `true` if it did.
fn send_if_changed(sender: &watch::Sender<Arc<BackendSet>>, set: Arc<BackendSet>) -> bool {
    sender.send_if_modified(|current| {
        let modified = !Arc::ptr_eq(current, &set) && **current != *set;
        if modified {
            *current = set;
        }
        modified
    })
}

fn unavailable_set(reason: UnavailableSource) -> BackendSet {
    BackendSet { unavailable_sources: vec![reason], synced: true, ..BackendSet::default() }
}
