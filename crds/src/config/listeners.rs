//! The listeners of a configuration, whatever they speak.

use super::{BackendSource, ServiceBackend, SidecarConfig, WeightedSource};
use crate::listener::{self, Listener, ListenerKind};

impl SidecarConfig {
    /// Those of HTTP first, then of TCP, then of UDP, each in their order.
    pub fn listeners(&self) -> impl Iterator<Item = Listener<'_, WeightedSource>> {
        listener::all(&self.http, &self.tcp, &self.udp)
    }

    /// The same with only these of its listeners.
    #[must_use]
    pub fn with_listeners(&self, are_wanted: impl Fn(&Listener<'_, WeightedSource>) -> bool) -> Self {
        let mut rest = Self { http: Vec::new(), tcp: Vec::new(), udp: Vec::new(), ..self.clone() };
        self.listeners().filter(are_wanted).for_each(|listener| rest.add(self, &listener));
        rest
    }

    /// Adds the same listener as `other` has.
    pub fn add(&mut self, other: &Self, Listener { kind, index, .. }: &Listener<'_, WeightedSource>) {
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
        let tcp = self.tcp.iter_mut().flat_map(|listener| {
            let routed = listener.routes.iter_mut().flat_map(|route| &mut route.backends);
            listener.backends.iter_mut().chain(routed)
        });
        let udp = self.udp.iter_mut().flat_map(|listener| &mut listener.backends);
        http.chain(tcp).chain(udp).filter_map(WeightedSource::service_mut)
    }

    /// Every Service whose endpoints are used, that of the key-value store's peers among them.
    pub fn services(&self) -> impl Iterator<Item = &ServiceBackend> {
        let peers = self.kv.iter().flat_map(|store| &store.peers).map(|peers| peers.backends.as_slice());
        let sets = self.listeners().flat_map(|listener| listener.backends).chain(peers);
        sets.flatten().filter_map(|backend| match &backend.source {
            BackendSource::Service(service) => Some(service),
            _ => None,
        })
    }
}
