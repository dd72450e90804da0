//! A cache of all TLS configurations in use. Each is loaded once, however many listeners and sites share it.
//! The store polls their files every second and exports their metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use crds::{
    config::{BackendTls, KvCertificate, ListenerTls},
    diagnosis::SidecarProblem,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    registry::Registry,
};
use sidecar_base::{
    problem::Problem,
    watched_file,
    weak_map::{WeakList, WeakMap},
};

use super::{
    AlpnChallenge, ReloadablePeerTls, TlsClient, TlsServer, TlsStartMode, WorkloadIdentity, loopback,
    reloadable::Reloadable,
};

const FILE_LABEL: &[&str] = &["file"];

crds::metrics! {
    /// The TLS metrics.
    pub const DESCRIPTORS;

    EXPIRY: Gauge = "sidecar_tls_certificate_expiry_timestamp_seconds", FILE_LABEL,
        "Unix time at which the certificate in the file expires, or the earliest expiry in its chain",
        "Always: alert a week ahead to have time to find out why it was not renewed";

    RELOAD_FAILURES: Counter = "sidecar_tls_reload_failures", FILE_LABEL,
        "Failed reloads of a changed file, after which the previous key pair and the CAs that are still listed stay in use",
        "When it increases: the sidecar's log explains what is wrong with the file";

    HANDSHAKE_FAILURES: Counter = "sidecar_tls_handshake_failures", FILE_LABEL,
        "Failed TLS handshakes with clients, by the listener's certificate file",
        "When clients cannot connect: they do not trust the certificate, or do not present one that the listener trusts";
}

/// Caches TLS servers and clients by their settings. Clones share the same state.
#[derive(derive_more::Debug, Clone, Default, getset::Getters)]
#[debug("TlsStore")]
pub struct TlsStore {
    cache: Arc<ConfigCache>,
    /// The sidecar's workload identity. The store does not reload it.
    #[getset(get = "pub")]
    identity: WorkloadIdentity,
    /// The ACME TLS-ALPN-01 challenge state shared by all servers.
    pub acme_challenge: AlpnChallenge,
    pub loopback_server: Option<Arc<TlsServer>>,
}

#[derive(Default)]
struct ConfigCache {
    /// Keyed by settings and ALPN protocols.
    servers: WeakMap<(ListenerTls, Vec<Vec<u8>>), TlsServer>,
    clients: WeakMap<(BackendTls, TlsStartMode), TlsClient>,
    /// The TLS configurations for connections between key-value store peers.
    peers: WeakList<ReloadablePeerTls>,
}

/// Strong references to the configurations that are still in use.
struct LiveConfigs {
    servers: Vec<Arc<TlsServer>>,
    clients: Vec<Arc<TlsClient>>,
    peers: Vec<Arc<ReloadablePeerTls>>,
}

impl TlsStore {
    pub fn register(registry: &mut Registry) -> Self {
        let store = Self::default();
        registry.register_collector(Box::new(store.clone()));
        store
    }

    /// Adds a server for 127.0.0.1 that also accepts plaintext. Its clients trust `certificate_dir`.
    pub fn with_loopback_server(self, key_dir: &Path, certificate_dir: &Path) -> Result<Self, Problem> {
        let server = loopback::load_or_create(key_dir, certificate_dir)?;
        Ok(Self { loopback_server: Some(Arc::new(server)), ..self })
    }

    /// Returns the shared server for these settings. See [`TlsServer::load`].
    pub fn server(&self, settings: &ListenerTls, alpn: &[&[u8]]) -> Result<Arc<TlsServer>, Problem> {
        let key = (settings.clone(), alpn.iter().map(|name| name.to_vec()).collect());
        self.cache.servers.get_or_try_insert_with(key, || {
            TlsServer::load_with_identity(&self.identity, self.acme_challenge.clone(), settings, alpn)
        })
    }

    /// Returns the shared client for these settings. See [`TlsClient::load`].
    pub fn client(&self, settings: &BackendTls) -> Result<Arc<TlsClient>, Problem> {
        self.client_with_mode(settings, TlsStartMode::Immediate)
    }

    /// Like [`Self::client`], with a custom start mode.
    pub fn client_with_mode(
        &self,
        settings: &BackendTls,
        start_mode: TlsStartMode,
    ) -> Result<Arc<TlsClient>, Problem> {
        let load = || TlsClient::load_with_identity(&self.identity, settings, start_mode);
        self.cache.clients.get_or_try_insert_with((settings.clone(), start_mode), load)
    }

    /// Loads the configuration for mutual TLS between peers. See [`ReloadablePeerTls::load`].
    pub fn load_peer_tls(&self, files: &KvCertificate) -> Result<Arc<ReloadablePeerTls>, Problem> {
        let loaded = Arc::new(ReloadablePeerTls::load(files)?);
        self.cache.peers.push(&loaded);
        Ok(loaded)
    }

    /// Reloads files as they change, until the future is dropped.
    pub async fn watch_files(self) {
        let store = self.clone();
        watched_file::poll_on_change(|| self.paths(), move || store.refresh()).await;
    }

    fn paths(&self) -> Vec<PathBuf> {
        let LiveConfigs { servers, clients, peers } = self.live_configs();
        let mut paths = BTreeSet::new();
        paths.extend(servers.iter().filter_map(|server| server.reloadable()).flat_map(Reloadable::paths));
        paths.extend(servers.iter().flat_map(|server| &*server.sni_certificates).flat_map(Reloadable::paths));
        paths.extend(clients.iter().filter_map(|client| client.reloadable()).flat_map(Reloadable::paths));
        paths.extend(peers.iter().flat_map(|peers| peers.0.paths()));
        paths.into_iter().map(PathBuf::from).collect()
    }

    /// Checks all files for changes once.
    pub fn refresh(&self) {
        let LiveConfigs { servers, clients, peers } = self.live_configs();
        servers.iter().filter_map(|server| server.reloadable()).for_each(Reloadable::refresh);
        servers.iter().flat_map(|server| &*server.sni_certificates).for_each(Reloadable::refresh);
        clients.iter().filter_map(|client| client.reloadable()).for_each(Reloadable::refresh);
        peers.iter().for_each(|peers| peers.0.refresh());
    }

    /// Returns a problem for each certificate file that has expired or soon will.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let LiveConfigs { servers, clients, peers } = self.live_configs();
        let named = servers.iter().flat_map(|server| &*server.sni_certificates);
        let mut problems: Vec<_> = named.filter_map(Reloadable::expiry_problem).collect();
        problems.extend(servers.iter().filter_map(|server| server.reloadable()?.expiry_problem()));
        problems.extend(clients.iter().filter_map(|client| client.reloadable()?.expiry_problem()));
        problems.extend(peers.iter().filter_map(|peers| peers.0.expiry_problem()));
        problems.sort_by(|left, right| left.subject.cmp(&right.subject));
        problems.dedup();
        problems
    }

    fn live_configs(&self) -> LiveConfigs {
        LiveConfigs {
            servers: self.cache.servers.live_values(),
            clients: self.cache.clients.live_values(),
            peers: self.cache.peers.live_values(),
        }
    }
}

/// The metric values of the files, by label. Different settings may reference the same file, and share its series.
#[derive(Default)]
struct FileMetrics {
    expiries: BTreeMap<String, i64>,
    reload_failures: BTreeMap<String, u64>,
    handshake_failures: BTreeMap<String, u64>,
}

impl FileMetrics {
    fn add<T>(&mut self, file: &str, files: Option<&Reloadable<T>>) {
        *self.reload_failures.entry(file.to_owned()).or_default() +=
            files.map_or(0, Reloadable::reload_failures);
        if let Some(expires_at) = files.and_then(Reloadable::expires_at) {
            let earliest = self.expiries.entry(file.to_owned()).or_insert(expires_at);
            *earliest = expires_at.min(*earliest);
        }
    }

    fn add_files<T>(&mut self, files: &Reloadable<T>) {
        self.add(files.primary_path(), Some(files));
    }
}

impl Collector for TlsStore {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let LiveConfigs { servers, clients, peers } = self.live_configs();
        let mut metrics = FileMetrics::default();
        for server in &servers {
            let file = server.metric_label();
            metrics.add(file, server.reloadable());
            *metrics.handshake_failures.entry(file.to_owned()).or_default() += server.handshake_failures();
            server.sni_certificates.iter().for_each(|files| metrics.add_files(files));
        }
        clients.iter().filter_map(|client| client.reloadable()).for_each(|files| metrics.add_files(files));
        peers.iter().for_each(|peers| metrics.add_files(&peers.0));
        let mut family = EXPIRY.encode(&mut encoder)?;
        for (file, expires_at) in metrics.expiries.iter().filter(|(file, _)| !file.is_empty()) {
            family.encode_family(&[("file", file.as_str())])?.encode_gauge(expires_at)?;
        }
        for (metric, counts) in
            [(&RELOAD_FAILURES, metrics.reload_failures), (&HANDSHAKE_FAILURES, metrics.handshake_failures)]
        {
            let mut family = metric.encode(&mut encoder)?;
            for (file, count) in counts.iter().filter(|(file, _)| !file.is_empty()) {
                let labels = [("file", file.as_str())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
            }
        }
        Ok(())
    }
}
