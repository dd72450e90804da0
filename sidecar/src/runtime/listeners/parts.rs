//! Prepares the resources that a listener needs: loads files and subscribes to backend sources, but binds
//! nothing. `sidecar check` does the same and discards the result.

use std::{sync::Arc, time::Duration};

use crds::{
    config::{
        BackendTls, ConnectionLog, HttpListener, L4Site, ListenerTls, ServerCheck, TcpListener, TcpProtocol,
        UdpListener, WeightedSource,
    },
    names::S3_LISTENER,
};
use futures::future::join_all;
use sidecar_base::problem::ok_or_record;
use sidecar_core::{
    balance::{HealthChecks, SiteInput},
    config::{DEFAULT_ROUTE_NAME as ALL_BACKENDS, KvSocket, MeshEntry, Problem, ValidatedListener},
    discovery::BackendSetReceiver,
    probe::Password,
};
use sidecar_http_balancer as http;
use sidecar_http_balancer::{ALPN, Filters};
use sidecar_l4_proxy as l4;
use sidecar_mesh::ListenerSpec;
use sidecar_net::{
    ListenerEndpoint, postgres,
    tls::{TlsClient, TlsServer, TlsStartMode, TlsStore},
};
use tokio::time::timeout;

/// Everything needed to open a listener.
#[derive(Clone)]
pub(crate) struct PreparedListener {
    pub(super) config: ValidatedListener,
    pub(super) parts: ListenerParts,
    /// The backend sets, in the order of [`ValidatedListener::sources`].
    pub(super) backend_sets: Vec<BackendSetReceiver>,
}

/// A listener's configuration and its protocol-specific resources.
#[derive(Clone)]
pub(super) enum ListenerParts {
    Http(Arc<HttpListener>, http::ListenerResources),
    Tcp(Arc<TcpListener>, l4::TcpListenerParts),
    Udp(Arc<UdpListener>, l4::UdpListenerParts),
    Kv(KvSocket),
    MeshEntry(MeshEntry),
}

/// Builds a [`PreparedListener`] from a configuration and the shared services.
pub(crate) struct ListenerBuilder<'a> {
    pub(crate) tls: &'a TlsStore,
    pub(crate) services: &'a http::SharedServices,
    pub(crate) health_checks: &'a HealthChecks,
    /// Subscribes a listener to backend sources and returns the resulting backend set.
    pub(crate) subscribe_to_sources:
        &'a mut dyn FnMut(&ListenerEndpoint, &[WeightedSource]) -> BackendSetReceiver,
    /// This sidecar's zone, for a cache group.
    pub(crate) zone: Option<&'a str>,
    /// Set if the listener belongs to the mesh.
    pub(crate) mesh_spec: Option<&'a ListenerSpec>,
    /// The backend sets collected for the listener being prepared.
    pub(crate) backend_sets: Vec<BackendSetReceiver>,
}

impl PreparedListener {
    /// Waits up to `max_wait` for the first discovery results of every backend set.
    pub(super) async fn wait_for_discovery(&self, max_wait: Duration) {
        let discovered = self.backend_sets.iter().cloned().map(|mut set| async move {
            // Waiting fails for a static backend set, because its channel has no sender. Such a set needs no
            // discovery, so ignore the error.
            let _ = set.wait_for(|set| set.synced).await;
        });
        let _ = timeout(max_wait, join_all(discovered)).await;
    }
}

impl ListenerBuilder<'_> {
    /// Prepares `listener`. `previous` is the running listener with the same name, if any. On failure,
    /// returns all problems, with paths relative to the listener.
    pub(crate) fn prepare(
        &mut self,
        listener: &ValidatedListener,
        previous: Option<&PreparedListener>,
    ) -> Result<PreparedListener, Vec<Problem>> {
        let endpoint = ListenerEndpoint::from(listener);
        let mut problems = Vec::new();
        let parts = match listener {
            ValidatedListener::Http(http) => {
                let filters = match previous.map(|previous| &previous.parts) {
                    Some(ListenerParts::Http(_, parts)) => Some(&*parts.filters),
                    _ => None,
                };
                let parts = self.http_parts(http, &endpoint, filters, &mut problems);
                parts.map(|parts| ListenerParts::Http(Arc::clone(http), parts))
            }
            ValidatedListener::Tcp(tcp) => {
                Some(ListenerParts::Tcp(Arc::clone(tcp), self.tcp_parts(tcp, &endpoint, &mut problems)))
            }
            ValidatedListener::Udp(udp) => {
                Some(ListenerParts::Udp(Arc::clone(udp), self.udp_parts(udp, &endpoint, &mut problems)))
            }
            ValidatedListener::Kv(socket) => Some(ListenerParts::Kv(socket.clone())),
            ValidatedListener::MeshEntry(entry) => Some(ListenerParts::MeshEntry(entry.clone())),
        };
        let backends = std::mem::take(&mut self.backend_sets);
        match parts.filter(|_| problems.is_empty()) {
            Some(parts) => Ok(PreparedListener { config: listener.clone(), parts, backend_sets: backends }),
            None => Err(problems),
        }
    }

    fn subscribe_backends(
        &mut self,
        endpoint: &ListenerEndpoint,
        sources: &[WeightedSource],
    ) -> BackendSetReceiver {
        let backends = (self.subscribe_to_sources)(endpoint, sources);
        self.backend_sets.push(backends.clone());
        backends
    }

    /// Builds the resources of an HTTP listener. Returns `None` if its filters cannot be built.
    fn http_parts(
        &mut self,
        listener: &HttpListener,
        endpoint: &ListenerEndpoint,
        previous: Option<&Filters>,
        problems: &mut Vec<Problem>,
    ) -> Option<http::ListenerResources> {
        let tls = match &listener.tls {
            None if listener.name == S3_LISTENER => self.tls.loopback_server.clone(),
            settings => self.tls_server(settings.as_ref(), ALPN, problems),
        };
        let mut sites = Vec::new();
        for (index, site) in listener.sites.iter().enumerate() {
            let tls = site.tls.as_ref();
            sites.push(SiteInput {
                name: site.name.clone(),
                tls: self.tls_client(&format!("sites[{index}].tls"), tls, TlsStartMode::Immediate, problems),
                // Without a protocol, a site of the mesh follows the client.
                protocol: site.settings.protocol.or(self.mesh_spec.is_none().then(Default::default)),
                backends: self.subscribe_backends(endpoint, &site.backends),
            });
        }
        let filters = Filters::new(listener, self.services, previous);
        let mut filters = filters.map_err(|errors| problems.extend(errors)).ok()?;
        if let Some(edge) = self.mesh_spec.and_then(|spec| spec.unsent_edge.clone()) {
            filters = filters.with_unsent_mesh_edge(edge);
        }
        if let Some(group) = listener.cache_group() {
            let members = (self.subscribe_to_sources)(endpoint, &group.members);
            let joined = filters.join_cache_group(listener, members, self.zone, self.tls, previous);
            ok_or_record(problems, "cache.group.certificate", joined);
        }
        Some(http::ListenerResources {
            tls,
            filters: Arc::new(filters),
            sites,
            health_checks: self.health_checks.clone(),
        })
    }

    fn tcp_parts(
        &mut self,
        listener: &TcpListener,
        endpoint: &ListenerEndpoint,
        problems: &mut Vec<Problem>,
    ) -> l4::TcpListenerParts {
        let postgres = listener.effective_protocol() == Some(TcpProtocol::Postgres);
        let settings = listener.tls.as_ref().map(|tls| &tls.settings);
        let tls = self.tls_server(settings, if postgres { postgres::ALPN } else { &[] }, problems);
        let settings = listener.backend_tls.as_ref().map(|tls| &tls.settings);
        let backend_tls =
            self.tls_client("backendTls", settings, TlsStartMode::for_listener(listener), problems);
        let sites = self.l4_sites(endpoint, &listener.sites, &listener.backends, backend_tls.as_ref());
        let routes = listener.routes.iter().map(|route| SiteInput {
            name: route.name.clone(),
            tls: None,
            protocol: None,
            backends: self.subscribe_backends(endpoint, &route.backends),
        });
        let routes = routes.collect();
        let access_log = self.access_logger(listener.settings.access_log.as_ref());
        let health_check_tls = self.prepare_health_check(&listener.health, problems);
        l4::TcpListenerParts {
            tls,
            access_log,
            sites,
            route_backends: routes,
            health_check_tls,
            health_checks: self.health_checks.clone(),
        }
    }

    fn udp_parts(
        &mut self,
        listener: &UdpListener,
        endpoint: &ListenerEndpoint,
        problems: &mut Vec<Problem>,
    ) -> l4::UdpListenerParts {
        let access_log = self.access_logger(listener.settings.access_log.as_ref());
        let health_check_tls =
            listener.health.as_ref().and_then(|check| self.prepare_health_check(check, problems));
        let sites = self.l4_sites(endpoint, &listener.sites, &listener.backends, None);
        l4::UdpListenerParts {
            access_log,
            sites,
            health_check_tls,
            health_checks: self.health_checks.clone(),
        }
    }

    /// Subscribes to the sites of a TCP or UDP listener. Without sites, `backends` forms the only one.
    fn l4_sites(
        &mut self,
        endpoint: &ListenerEndpoint,
        sites: &[L4Site],
        backends: &[WeightedSource],
        tls: Option<&Arc<TlsClient>>,
    ) -> Vec<SiteInput> {
        let named = sites.iter().map(|site| (site.name.as_str(), site.backends.as_slice()));
        let groups = sites.is_empty().then_some((ALL_BACKENDS, backends)).into_iter().chain(named);
        let subscribe = |(name, sources): (&str, &[WeightedSource])| SiteInput {
            name: name.to_owned(),
            tls: tls.cloned(),
            protocol: None,
            backends: self.subscribe_backends(endpoint, sources),
        };
        groups.map(subscribe).collect()
    }

    fn access_logger(&self, settings: Option<&ConnectionLog>) -> Option<Arc<l4::ConnectionLogger>> {
        settings.map(|settings| Arc::new(l4::ConnectionLogger::new(settings, &self.services.log_writer)))
    }

    fn tls_server(
        &self,
        settings: Option<&ListenerTls>,
        alpn: &[&[u8]],
        problems: &mut Vec<Problem>,
    ) -> Option<Arc<TlsServer>> {
        ok_or_record(problems, "tls", self.tls.server(settings?, alpn))
    }

    fn tls_client(
        &self,
        field: &str,
        settings: Option<&BackendTls>,
        start: TlsStartMode,
        problems: &mut Vec<Problem>,
    ) -> Option<Arc<TlsClient>> {
        ok_or_record(problems, field, self.tls.client_with_mode(settings?, start))
    }

    /// Returns the TLS client for a health check. Also verifies that the check's password file is readable
    /// now, although the check rereads it on every run.
    fn prepare_health_check(
        &self,
        check: &ServerCheck,
        problems: &mut Vec<Problem>,
    ) -> Option<Arc<TlsClient>> {
        if let Some((field, path)) = check.password_file() {
            ok_or_record(problems, &format!("health.{field}"), Password::from_file(path));
        }
        self.tls_client("health.tls", check.tls.as_ref(), TlsStartMode::for_health_check(check), problems)
    }
}
