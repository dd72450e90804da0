//! HTTP layer of a listener's S3 cache. Decides which responses are stored and which callers may receive
//! them. Only the [storage] knows where their bytes are.
//!
//! The origin authorizes every read: the caller's own request is forwarded as a conditional request, and
//! cached bytes are served only after a 304 from a backend that is [known](trust) to check access first. There
//! are two exceptions. Under prefixes that the policy declares public, a fresh response is served without
//! revalidation. With `revalidateAfter`, a [grant](grants) repeats the origin's last decision.

mod answer;
mod body;
mod collapse;
mod compose;
mod control;
mod deletion;
mod form;
mod forward;
mod grants;
pub(super) mod group;
mod key;
mod path;
mod public;
mod range_readers;
mod record;
mod request;
mod revocations;
mod storage;
mod trust;
mod vary;
mod version;
mod write_scope;

use std::{
    fmt, io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use crds::config::{self, HttpListener};
use quick_cache::sync::Cache as Map;
use sidecar_s3_cache::CacheKey;

pub use self::storage::CacheRegistry;
use self::{
    collapse::PendingMisses, grants::Grants, public::PublicPrefixes, range_readers::RangeReaders,
    storage::Storage, trust::RevalidationTrust, write_scope::WriteScope,
};
pub(super) use self::{forward::forward, request::CacheRequest};
use sidecar_http_types::message::{Method, RequestHead};

use super::{
    metrics::{CacheCounters, CacheResult},
    sign::FillKey,
};

const MAX_RECENT_WRITES: usize = 4096;

/// A listener's cache.
pub(super) struct HttpCacheLayer {
    settings: config::Cache,
    public_prefixes: PublicPrefixes,
    storage: Arc<Storage>,
    /// When objects were last written through this listener. This and the next two fields outlive a reload,
    /// because requests in flight do.
    recent_writes: Arc<Map<CacheKey, Instant>>,
    grants: Arc<Grants>,
    range_readers: Arc<RangeReaders>,
    trust: Arc<RevalidationTrust>,
    pending_misses: PendingMisses,
    pub(super) fill_key: Option<Arc<FillKey>>,
    pub(super) counters: Arc<CacheCounters>,
}

impl HttpCacheLayer {
    /// Opens the listener's cache. Reuses `previous`, with its entries, if the settings and backends are
    /// unchanged.
    pub(super) fn open(
        listener: &HttpListener,
        settings: &config::Cache,
        fill_key: Option<Arc<FillKey>>,
        caches: &CacheRegistry,
        previous: Option<&Arc<Self>>,
    ) -> io::Result<Arc<Self>> {
        if let Some(previous) = previous {
            previous.grants.revocations.record(&WriteScope::Everything);
            if previous.settings == *settings
                && previous.storage.origin.backends_digest == storage::hash_backends(listener)
            {
                return Ok(Arc::clone(previous));
            }
        }
        let previous_storage = previous.map(|previous| &*previous.storage);
        Ok(Arc::new(Self {
            settings: settings.clone(),
            public_prefixes: PublicPrefixes::new(&settings.settings.public_prefixes),
            storage: Arc::new(Storage::open(listener, settings, caches, previous_storage)?),
            recent_writes: previous.map_or_else(
                || Arc::new(Map::new(MAX_RECENT_WRITES)),
                |previous| Arc::clone(&previous.recent_writes),
            ),
            grants: previous.map_or_else(|| Arc::new(Grants::new()), |previous| Arc::clone(&previous.grants)),
            range_readers: previous.map_or_else(
                || Arc::new(RangeReaders::new()),
                |previous| Arc::clone(&previous.range_readers),
            ),
            trust: caches.new_trust(),
            pending_misses: PendingMisses::new(),
            fill_key,
            counters: previous.map(|previous| Arc::clone(&previous.counters)).unwrap_or_default(),
        }))
    }

    /// Determines how the cache handles a request, or returns `None` if it bypasses the cache.
    ///
    /// `is_connection_authenticated` means that the user authenticated the connection rather than this
    /// request.
    pub(super) fn classify(
        &self,
        request: &RequestHead,
        is_connection_authenticated: bool,
    ) -> Option<CacheRequest> {
        let min_range_len = self.storage.min_range_len();
        let is_public = self.public_prefixes.matches(request.host(), key::split_target(request.path()).0);
        // Unless the cache can answer a HEAD, it needs only signed ones, because only S3 clients usually follow
        // a HEAD with a GET of the same object.
        let is_relevant = self.storage.check_open()
            && (request.method != Method::Head
                || is_public
                || self.grant_lifetime().is_some()
                || key::is_signed(request));
        let cache_request = is_relevant
            .then(|| CacheRequest::classify(request, &self.storage.origin.id(), min_range_len, is_public))
            .flatten()
            .filter(|cache_request| !is_connection_authenticated || cache_request.is_write());
        if cache_request.is_none() {
            self.record_result(CacheResult::Bypass);
        }
        cache_request
    }

    fn grant_lifetime(&self) -> Option<Duration> {
        self.settings.settings.revalidation_interval()
    }

    fn record_result(&self, result: CacheResult) {
        self.counters.results[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Evicts an object that was written through this listener.
    fn record_write(&self, key: CacheKey) {
        self.recent_writes.insert(key, Instant::now());
        self.storage.evict(key);
    }

    fn was_written_since(&self, key: &CacheKey, since: Instant) -> bool {
        self.recent_writes.get(key).is_some_and(|written_at| written_at >= since)
    }

    /// Returns the cache keys under which the object at `path` may be served without revalidation. Empty if
    /// it is not public.
    fn cache_keys_for_public_path(&self, host: &[u8], path: &[u8]) -> impl Iterator<Item = CacheKey> {
        let path = path::canonicalize(path).into_owned();
        let variants = path::aliases(&path).into_iter().chain([path]);
        let public = variants.filter(move |path| self.public_prefixes.matches(host, path));
        public.map(move |path| key::for_object(host, &path, &self.storage.origin.id()))
    }
}

impl fmt::Debug for HttpCacheLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpCacheLayer").field("settings", &self.settings).finish_non_exhaustive()
    }
}
