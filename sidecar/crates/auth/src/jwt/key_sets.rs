//! The key sets of all listeners, kept up to date by a single task.

use std::{collections::BTreeMap, fmt, sync::Arc};

use crds::{
    config::{BackendTls, Jwks},
    units::HttpUrl,
};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use sidecar_base::{
    housekeeping::HousekeepingTimer,
    problem::Problem,
    watched_file::{self, WatchedFile},
    weak_map::WeakMap,
};
use sidecar_net::{
    dns::{DnsResolver, SystemDns},
    remote::RemoteEndpoint,
    tls::TlsStore,
};
use tokio::{sync::Notify, task::JoinSet, time::Instant};

use super::{
    source::{JwksSource, KeyLocation},
    stats::{self, JwksStatsSnapshot},
};

/// All key set sources in use. Listeners with the same settings share a source, and clones share the same
/// state.
#[derive(derive_more::Debug, Clone, educe::Educe)]
#[debug("JwksRegistry")]
#[educe(Default(expression = Self::new(TlsStore::default(), Arc::new(SystemDns::default()))))]
pub struct JwksRegistry(Arc<RegistryInner>);

struct RegistryInner {
    sources: WeakMap<Jwks, JwksSource>,
    tls: TlsStore,
    dns: Arc<dyn DnsResolver>,
    /// Wakes the fetch loop when a key set needs to be fetched.
    fetch_needed: Arc<Notify>,
}

impl JwksRegistry {
    fn new(tls: TlsStore, dns: Arc<dyn DnsResolver>) -> Self {
        let inner = RegistryInner { sources: WeakMap::default(), tls, dns, fetch_needed: Arc::default() };
        Self(Arc::new(inner))
    }

    /// Creates an empty registry and registers the key set metrics.
    pub fn register(registry: &mut Registry, tls: TlsStore, dns: Arc<dyn DnsResolver>) -> Self {
        let key_sets = Self::new(tls, dns);
        registry.register_collector(Box::new(key_sets.clone()));
        key_sets
    }

    /// Returns the key set source for these settings, creating it if needed. A file is read immediately and
    /// must be valid. A URL is fetched in the background.
    pub(super) fn load(&self, settings: &Jwks) -> Result<Arc<JwksSource>, Problem> {
        self.0.sources.get_or_try_insert_with(settings.clone(), || self.open(settings))
    }

    fn open(&self, settings: &Jwks) -> Result<JwksSource, Problem> {
        let location = match (&settings.source.file, &settings.url) {
            (Some(path), _) => KeyLocation::File(
                WatchedFile::load(path).map_err(|problem| problem.with_path_prefix("file"))?,
            ),
            (None, Some(url)) => {
                KeyLocation::Url(self.http_client(url.clone(), settings.tls.as_ref())?.with_proxy())
            }
            (None, None) => return Err(Problem::new("no key source is configured", "set file or url")),
        };
        self.0.fetch_needed.notify_one();
        Ok(JwksSource::new(location, settings.refresh.as_std(), Arc::clone(&self.0.fetch_needed)))
    }

    /// Creates an HTTP client for `url` that shares this registry's DNS resolver and TLS store.
    pub(crate) fn http_client(
        &self,
        url: HttpUrl,
        tls: Option<&BackendTls>,
    ) -> Result<RemoteEndpoint, Problem> {
        let tls = tls.cloned().unwrap_or_default();
        let tls = url.is_secure().then(|| self.0.tls.client(&tls)).transpose();
        let tls = tls.map_err(|problem| problem.with_path_prefix("tls"))?;
        Ok(RemoteEndpoint::new(url, tls, Arc::clone(&self.0.dns)))
    }

    pub(crate) fn dns(&self) -> Arc<dyn DnsResolver> {
        Arc::clone(&self.0.dns)
    }

    /// Keeps all key sets up to date until the future is dropped.
    pub(crate) async fn watch(self) {
        let files = self.clone();
        let paths = || {
            self.0.sources.live_values().iter().filter_map(|source| source.path().map(Into::into)).collect()
        };
        tokio::join!(watched_file::poll_on_change(paths, move || files.refresh()), self.run_fetch_loop());
    }

    async fn run_fetch_loop(&self) {
        let mut fetches = JoinSet::new();
        let mut ticks = HousekeepingTimer::default();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.0.fetch_needed.notified() => {}
                Some(_) = fetches.join_next() => continue,
            }
            let sources = self.0.sources.live_values();
            if sources.iter().any(|source| source.path().is_none()) {
                ticks.stay_active();
            }
            for source in sources.into_iter().filter(|source| source.try_start_fetch(Instant::now())) {
                fetches.spawn(async move { source.fetch().await });
            }
        }
    }

    /// Checks all key set files for changes now.
    pub fn refresh(&self) {
        self.0.sources.live_values().iter().for_each(|source| source.reload_file());
    }
}

impl Collector for JwksRegistry {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut snapshots = BTreeMap::<String, JwksStatsSnapshot>::new();
        for source in self.0.sources.live_values() {
            let snapshot = source.stats_snapshot();
            match snapshots.get_mut(&source.name()) {
                Some(existing) => existing.merge(snapshot),
                None => drop(snapshots.insert(source.name(), snapshot)),
            }
        }
        stats::encode(&mut encoder, &snapshots)
    }
}
