//! Test harness: a sidecar with one listener, scripted backends and a raw HTTP client. Every wait has a
//! deadline.

mod backend;
mod client;
pub(crate) mod frames;
pub(crate) mod grpc;
pub(crate) mod h2;
pub(crate) mod issuer;
pub(crate) mod provider;
mod recorder;
mod reference;
pub(crate) mod tls;
mod wire;

use std::{net::SocketAddr, sync::Arc};

pub(crate) use backend::{BackendConnection, MockBackend};
pub(crate) use client::RawClient;
use crds::{
    config::{BackendProtocol, HttpListener},
    units::{Address, ListenAddress},
};
use prometheus_client::registry::Registry;
pub(crate) use recorder::RecordingBackend;
pub(crate) use reference::ReferenceProxy;
use serde_json::{Value, json};
use sidecar_auth::{CredentialStores, JwksRegistry};
use sidecar_core::{
    balance::{BackendSet, Endpoint, HealthChecks, SiteInput},
    telemetry::{log_writer::AccessLogWriter, spans::SpanExporters},
};
use sidecar_http_balancer::{
    CacheRegistry, Filters, HttpChallenge, HttpMetrics, Listener, ListenerResources, SharedServices,
    SigningServices,
};
use sidecar_net::{ListenSocket, Workers, dns::SystemDns};
use testkit::free_port;
pub(crate) use testkit::output::CapturedOutput;
pub(crate) use testkit::{wait_until, with_step_timeout};
use tokio::sync::watch;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
pub(crate) use wire::{HttpMessage, ReadMessageError};

/// An HTTP listener on a free port, with two worker threads.
pub(crate) struct TestSidecar {
    pub(crate) listener: Listener,
    pub(crate) registry: Registry,
    pub(crate) sites: Vec<TestSite>,
    /// Captured access log.
    pub(crate) output: CapturedOutput,
    config: HttpListener,
    parts: ListenerResources,
    pub(crate) services: SharedServices,
    pub(crate) keyring: CredentialStores,
    _keyring_task: AbortOnDropHandle<()>,
    workers: Workers,
}

/// A site whose backend set the test can update.
pub(crate) struct TestSite {
    name: String,
    backends_tx: watch::Sender<Arc<BackendSet>>,
    tls: Option<Arc<tls::TlsClient>>,
    protocol: BackendProtocol,
}

impl TestSite {
    pub(crate) fn new(name: &str, backends: &[SocketAddr]) -> Self {
        Self {
            name: name.to_owned(),
            backends_tx: watch::Sender::new(backend_set(backends)),
            tls: None,
            protocol: BackendProtocol::Http1,
        }
    }

    /// Creates a site named `primary` whose backends are reached over TLS.
    pub(crate) fn with_tls(tls: Arc<tls::TlsClient>, backends: &[SocketAddr]) -> Self {
        Self { tls: Some(tls), ..Self::new("primary", backends) }
    }

    /// Sets the upstream protocol.
    pub(crate) fn with_protocol(self, protocol: BackendProtocol) -> Self {
        Self { protocol, ..self }
    }

    pub(crate) fn set_backends(&self, backends: &[SocketAddr]) {
        self.backends_tx.send_replace(backend_set(backends));
    }

    /// Sets the addresses to which `host` resolves.
    pub(crate) fn set_named_backends(&self, host: &str, backends: &[SocketAddr]) {
        let named = |&address| Endpoint { host: Some(host.into()), ..Endpoint::new(address) };
        let mut endpoints: Vec<_> = backends.iter().map(named).collect();
        endpoints.sort();
        self.send_backend_set(BackendSet { endpoints, synced: true, ..BackendSet::default() });
    }

    pub(crate) fn send_backend_set(&self, set: BackendSet) {
        self.backends_tx.send_replace(Arc::new(set));
    }

    pub(crate) fn to_input(&self) -> SiteInput {
        SiteInput {
            name: self.name.clone(),
            backends: self.backends_tx.subscribe(),
            tls: self.tls.clone(),
            protocol: Some(self.protocol),
        }
    }
}

/// Builds a loopback listener config with `overrides` applied. Health checks run at startup and then only
/// hourly. A cache does not hedge, so that a busy machine adds no requests to those that a test counts.
pub(crate) fn listener_config(name: &str, port: u16, overrides: Value) -> HttpListener {
    let mut config = json!({"name": name, "port": port, "sites": [], "health": {"interval": "1h"}});
    config["hedging"] = json!({"enabled": false});
    config.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    serde_json::from_value(config).unwrap()
}

fn backend_set(backends: &[SocketAddr]) -> Arc<BackendSet> {
    let mut endpoints: Vec<_> = backends.iter().map(|&address| Endpoint::new(address)).collect();
    endpoints.sort();
    Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })
}

impl TestSidecar {
    /// Starts a sidecar with one site and waits for the initial health checks.
    pub(crate) async fn start(backends: &[SocketAddr]) -> Self {
        let sidecar = Self::with_sites(vec![TestSite::new("primary", backends)]);
        sidecar.wait_ready().await;
        sidecar
    }

    /// Like [`Self::start`], with listener config overrides and an upstream protocol.
    pub(crate) async fn start_configured(
        overrides: Value,
        protocol: BackendProtocol,
        backends: &[SocketAddr],
    ) -> Self {
        let sidecar =
            Self::with_config(overrides, vec![TestSite::new("primary", backends).with_protocol(protocol)]);
        sidecar.wait_ready().await;
        sidecar
    }

    /// Starts a sidecar with `sites`. Health checks run only at startup, so tests observe only the effects of
    /// requests.
    pub(crate) fn with_sites(sites: Vec<TestSite>) -> Self {
        Self::with_config(json!({}), sites)
    }

    /// Like [`Self::with_sites`], with listener config overrides.
    pub(crate) fn with_config(overrides: Value, sites: Vec<TestSite>) -> Self {
        Self::start_with(listener_config("test", 0, overrides), None, sites)
    }

    /// Like [`Self::with_sites`], listening on `address` and optionally terminating TLS.
    pub(crate) fn listen_on(
        address: ListenAddress,
        tls_server: Option<Arc<tls::TlsServer>>,
        sites: Vec<TestSite>,
    ) -> Self {
        let config = HttpListener { address, ..listener_config("test", 0, json!({})) };
        Self::start_with(config, tls_server, sites)
    }

    pub(crate) fn start_with(
        config: HttpListener,
        tls_server: Option<Arc<tls::TlsServer>>,
        sites: Vec<TestSite>,
    ) -> Self {
        let workers = Workers::start(2).unwrap();
        let mut registry = Registry::default();
        let metrics = HttpMetrics::register(&mut registry);
        let output = CapturedOutput::default();
        let access_log = AccessLogWriter::start(output.clone(), &mut registry).unwrap();
        let tls = sidecar_net::tls::TlsStore::default();
        let dns = Arc::new(SystemDns::default());
        let sets = JwksRegistry::register(&mut registry, tls.clone(), dns.clone());
        let oidc_clients = sidecar_auth::OidcClients::register(&mut registry);
        let keyring = CredentialStores { key_sets: sets, oidc_clients, ..CredentialStores::default() };
        let keyring_task = AbortOnDropHandle::new(tokio::spawn(keyring.clone().watch()));
        let exporters = SpanExporters::register(&mut registry, tls, dns, TaskTracker::new());
        let services = SharedServices {
            log_writer: access_log,
            credential_stores: keyring.clone(),
            exporters,
            caches: CacheRegistry::default(),
            acme_challenge: HttpChallenge::default(),
            signing: SigningServices::default(),
        };
        let parts = ListenerResources {
            tls: tls_server,
            filters: Arc::new(Filters::new(&config, &services, None).unwrap()),
            sites: sites.iter().map(TestSite::to_input).collect(),
            health_checks: HealthChecks::default(),
        };
        let socket = ListenSocket::open(&config.name, &config.socket_address(), &workers).unwrap();
        let listener = Listener::start(socket, &config, parts.clone(), &workers, &metrics);
        Self {
            listener,
            registry,
            sites,
            output,
            config,
            parts,
            services,
            keyring,
            _keyring_task: keyring_task,
            workers,
        }
    }

    /// Waits until every backend has had its first health check. Requests on new connections see the results.
    pub(crate) async fn wait_ready(&self) {
        let addresses: Vec<_> = self
            .sites
            .iter()
            .flat_map(|site| site.backends_tx.borrow().endpoints.clone())
            .map(|endpoint| endpoint.address)
            .collect();
        wait_until("the initial health checks", || {
            let text = self.encode_metrics();
            let is_checked = |address: &Address| {
                let backend = format!("backend=\"{address}\"");
                text.lines()
                    .any(|line| line.starts_with("sidecar_http_backend_up{") && line.contains(&backend))
            };
            addresses.iter().all(is_checked)
        })
        .await;
    }

    /// Modifies the listener config and keeps the sites.
    pub(crate) fn reconfigure(&mut self, change: impl FnOnce(&mut HttpListener)) {
        change(&mut self.config);
        let filters = Filters::new(&self.config, &self.services, Some(&self.parts.filters)).unwrap();
        self.parts.filters = Arc::new(filters);
        self.listener.update(&self.config, self.parts.clone());
    }

    /// Replaces the sites and modifies the listener config in a single update.
    pub(crate) fn reconfigure_with_sites(
        &mut self,
        sites: Vec<TestSite>,
        change: impl FnOnce(&mut HttpListener),
    ) {
        self.parts.sites = sites.iter().map(TestSite::to_input).collect();
        self.sites = sites;
        self.reconfigure(change);
    }

    /// Replaces the listener config with the defaults plus `overrides`, and keeps the sites.
    pub(crate) fn replace_config(&mut self, overrides: Value) {
        self.reconfigure(|config| *config = listener_config("test", 0, overrides));
    }

    /// Returns the listener and the worker threads, which must outlive it.
    pub(crate) fn into_parts(self) -> (Listener, Workers) {
        (self.listener, self.workers)
    }

    /// Like [`Self::into_parts`], but also returns the access log, which is complete once the listener has
    /// drained.
    pub(crate) fn into_parts_with_log(self) -> (Listener, CapturedOutput, Workers) {
        (self.listener, self.output, self.workers)
    }

    /// Replaces the TLS config for new connections.
    pub(crate) fn update_tls(&mut self, tls_server: Option<Arc<tls::TlsServer>>) {
        self.parts.tls = tls_server;
        self.listener.update(&self.config, self.parts.clone());
    }

    pub(crate) fn replace_sites(&mut self, sites: Vec<TestSite>) {
        self.parts.sites = sites.iter().map(TestSite::to_input).collect();
        self.listener.update(&self.config, self.parts.clone());
        self.sites = sites;
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.address().ip().unwrap()
    }

    pub(crate) async fn client(&self) -> RawClient {
        RawClient::connect(self.address()).await
    }

    /// Sends a GET on a new connection.
    pub(crate) async fn get(&self, path: &str) -> HttpMessage {
        self.client().await.get(path).await
    }

    /// Returns the value of the first metric series that starts with `series`.
    pub(crate) fn metric(&self, series: &str) -> Option<f64> {
        testkit::metric_values(&self.encode_metrics(), series).first().copied()
    }

    /// Returns the sum of the series of metric `name` that contain `label`. Panics if there are none.
    pub(crate) fn metric_sum(&self, name: &str, label: &str) -> f64 {
        let text = self.encode_metrics();
        let series =
            text.lines().filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
        values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no {name} with {label}:\n{text}"))
    }

    /// Returns the value of `sidecar_http_guards_total` for `cause`.
    pub(crate) fn guard_count(&self, cause: &str) -> f64 {
        self.metric_sum("sidecar_http_guards_total", &format!("cause=\"{cause}\""))
    }

    fn encode_metrics(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        text
    }
}

/// Returns an address that refuses connections and that no other test will bind.
pub(crate) fn refusing_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

/// Stops a backend and waits until its address refuses connections.
pub(crate) async fn stop_backend(backend: MockBackend) {
    let address = backend.address;
    drop(backend);
    wait_until("the address refuses connections", || std::net::TcpStream::connect(address).is_err()).await;
}
