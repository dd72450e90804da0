//! HTTP layer of a listener's S3 cache. Decides which responses are stored and which callers may receive
//! them. Only the [storage] knows where their bytes are.
//!
//! The origin authorizes every read. Cached bytes are served only after it has sent the caller the object's first byte,
//! or after a 304 from a backend that is [known](trust) to check access first. There are two exceptions. Under prefixes
//! that the policy declares public, a fresh response is served without revalidation. With `revalidateAfter`, a
//! [grant](grants) repeats the origin's last decision.

mod answer;
mod body;
mod collapse;
mod compose;
mod control;
mod deletion;
mod form;
mod forward;
mod grant_table;
mod grants;
pub(super) mod group;
mod hit_rate;
mod immutable;
mod key;
mod parts;
mod path;
mod prefetch;
mod public;
mod range_readers;
mod reason;
mod record;
mod request;
mod revocations;
mod signing;
mod small;
mod storage;
mod stripes;
mod trust;
mod uploads;
mod vary;
mod version;
mod volatility;
mod write_scope;
mod xml;

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use crds::{
    config::{self, HttpListener, MAX_IMMUTABLE_REVALIDATE_AFTER},
    diagnosis::{Code, Severity, SidecarProblem},
};
use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_base::problem::Problem;
use sidecar_net::limits::LogThrottle;
use sidecar_s3_cache::CacheKey;
use tokio::sync::Semaphore;

pub(crate) use self::key::is_signed;
pub use self::storage::CacheRegistry;
use self::{
    collapse::PendingMisses,
    grants::Grants,
    group::{AuthorizedReads, ReservedStripes},
    hit_rate::{CacheTotals, HitRateMonitor, MissCounters},
    immutable::ImmutablePaths,
    parts::KnownParts,
    prefetch::Prefetcher,
    public::PublicPrefixes,
    range_readers::RangeReaders,
    request::CacheAction,
    signing::SignedSites,
    storage::{ProblemSource, Storage},
    trust::RevalidationTrust,
    uploads::Uploads,
};
pub(super) use self::{
    forward::{CacheCall, ListenerParts, forward},
    reason::MissReason,
    request::CacheRequest,
};
use sidecar_http_types::message::{Method, RequestHead};

use super::{
    context::RequestContext,
    metrics::{AbortCause, CacheCounters, CacheResult},
    sign::FillKey,
    upstream::read::OriginPace,
};

const MAX_RECENT_WRITES: usize = 4096;
const MAX_OBJECT_SIZES: usize = 1024;
/// Limits the pieces and prefetches in flight, each of which holds a connection and its buffers.
const MAX_ADDED_REQUESTS: usize = 64;

/// A listener's cache.
pub(super) struct HttpCacheLayer {
    settings: config::Cache,
    public_prefixes: PublicPrefixes,
    immutable_paths: ImmutablePaths,
    signed_sites: Option<SignedSites>,
    storage: Arc<Storage>,
    /// When objects were last written through this listener. This and the next two fields outlive a reload,
    /// because requests in flight do.
    recent_writes: Arc<Map<CacheKey, Instant>>,
    grants: Arc<Grants>,
    range_readers: Arc<RangeReaders>,
    trust: RevalidationTrust,
    pending_misses: PendingMisses,
    parts: KnownParts,
    pace: Arc<OriginPace>,
    /// The sizes that recent HEADs have shown.
    object_sizes: Map<CacheKey, u64>,
    added_requests: Arc<Semaphore>,
    prefetcher: Prefetcher,
    uploads: Uploads,
    authorized_reads: AuthorizedReads,
    reserved_stripes: ReservedStripes,
    log_throttle: LogThrottle,
    /// One for each cause, so that a frequent one hides no other.
    abort_log_throttles: [LogThrottle; AbortCause::ALL.len()],
    pub(super) fill_key: Option<Arc<FillKey>>,
    pub(super) counters: Arc<CacheCounters>,
    pub(super) misses: Arc<MissCounters>,
    hit_rate: Mutex<HitRateMonitor>,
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
        let signed_sites = SignedSites::new(listener);
        if let Some(previous) = previous {
            previous.grants.revocations.record_reload();
            if previous.settings == *settings
                && previous.signed_sites == signed_sites
                && previous.storage.origin.backends_digest == storage::hash_backends(listener)
            {
                return Ok(Arc::clone(previous));
            }
        }
        let previous_storage = previous.map(|previous| &*previous.storage);
        let cache = Arc::new(Self {
            settings: settings.clone(),
            public_prefixes: PublicPrefixes::new(&settings.settings.public_prefixes),
            immutable_paths: ImmutablePaths::new(&settings.settings.immutable),
            signed_sites,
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
            trust: RevalidationTrust::new(),
            pending_misses: PendingMisses::new(),
            parts: KnownParts::new(),
            pace: Arc::default(),
            object_sizes: Map::new(MAX_OBJECT_SIZES),
            added_requests: Arc::new(Semaphore::new(MAX_ADDED_REQUESTS)),
            prefetcher: Prefetcher::default(),
            uploads: Uploads::new(),
            authorized_reads: AuthorizedReads::new(),
            reserved_stripes: ReservedStripes::default(),
            abort_log_throttles: Default::default(),
            log_throttle: LogThrottle::default(),
            fill_key,
            counters: previous.map(|previous| Arc::clone(&previous.counters)).unwrap_or_default(),
            misses: previous.map(|previous| Arc::clone(&previous.misses)).unwrap_or_default(),
            hit_rate: Mutex::new(HitRateMonitor::new(CacheTotals::default())),
        });
        // Misses under the previous settings say nothing about these.
        *cache.hit_rate.lock() = HitRateMonitor::new(cache.totals());
        caches.register(&listener.name, Arc::<Self>::downgrade(&cache));
        Ok(cache)
    }

    /// Determines how the cache handles a request, or returns `None` if it bypasses the cache.
    ///
    /// `is_connection_authenticated` means that the user authenticated the connection rather than this
    /// request.
    pub(super) fn classify(
        &self,
        request: &RequestHead,
        is_connection_authenticated: bool,
        context: &RequestContext,
    ) -> Option<CacheRequest> {
        let min_range_len = self.storage.min_range_len();
        let (path, _) = key::split_target(request.path());
        let is_public = self.public_prefixes.matches(request.host(), path);
        let grant_lifetime = self
            .grant_lifetime()
            .filter(|_| self.immutable_paths.is_empty() || self.immutable_paths.matches(path));
        // Unless the cache can answer a HEAD, it needs only signed ones, because only S3 clients usually follow
        // a HEAD with a GET of the same object.
        let is_open = self.storage.check_open() || self.settings.group.is_some();
        let is_relevant = is_open
            && (request.method != Method::Head
                || is_public
                || grant_lifetime.is_some()
                || key::is_signed(request));
        let is_listing = self.signed_sites.is_some()
            && !self.immutable_paths.is_empty()
            && !is_public
            && prefetch::is_listing(request);
        let cache_request = (is_relevant && !is_listing)
            .then(|| CacheRequest::classify(request, &self.storage.origin.id(), min_range_len, is_public))
            .flatten()
            .filter(|cache_request| !is_connection_authenticated || cache_request.is_write());
        if cache_request.is_none() {
            let reason = if is_open { MissReason::UncacheableRequest } else { MissReason::Disabled };
            self.record_result(context, CacheResult::Bypass);
            self.record_reason(context, reason);
            let action = if is_listing { CacheAction::List } else { CacheAction::UploadPart };
            return (is_listing || is_open && request.method() == b"PUT").then(|| {
                CacheRequest::new(
                    key::for_object(request.host(), path, &self.storage.origin.id()),
                    action,
                    false,
                )
            });
        }
        cache_request.map(|cache_request| CacheRequest { grant_lifetime, ..cache_request })
    }

    fn grant_lifetime(&self) -> Option<Duration> {
        match self.leaves_grants_to_members() {
            true => Some(MAX_IMMUTABLE_REVALIDATE_AFTER.as_std()),
            false => self.settings.settings.revalidation_interval(),
        }
    }

    /// Returns `true` for a reader to which the members' `revalidateAfter` and `immutable` apply.
    fn leaves_grants_to_members(&self) -> bool {
        self.signs_as_pod()
            && self.settings.settings.revalidate_after.is_none()
            && self.immutable_paths.is_empty()
            && self.settings.is_group_reader()
    }

    fn signs_as_pod(&self) -> bool {
        self.signed_sites.as_ref().is_some_and(|sites| sites.as_pod)
    }

    fn record_result(&self, context: &RequestContext, result: CacheResult) {
        self.counters.results[result as usize].fetch_add(1, Ordering::Relaxed);
        context.cache_result.set(Some(result.name()));
    }

    fn record_reason(&self, context: &RequestContext, reason: MissReason) {
        self.misses.record(reason);
        context.cache_reason.set(Some(reason.name()));
    }

    /// Counts and logs a response that was cut off after its headers.
    pub(super) fn record_aborted_body(&self, listener: &str, request: &RequestHead, cause: AbortCause) {
        self.counters.aborted_bodies[cause as usize].fetch_add(1, Ordering::Relaxed);
        if self.abort_log_throttles[cause as usize].should_log() {
            tracing::warn!(
                listener,
                path = %key::split_target(request.path()).0.escape_ascii(),
                cause = cause.name(),
                "aborting a response whose remaining bytes are unavailable; the client must repeat its read"
            );
        }
    }

    fn totals(&self) -> CacheTotals {
        let count = |result: CacheResult| self.counters.results[result as usize].load(Ordering::Relaxed);
        CacheTotals {
            hits: count(CacheResult::Hit) + count(CacheResult::Fresh),
            misses: self.misses.load(),
            obstacles: self.storage.obstacle_counts(),
        }
    }

    /// Evicts an object that was written through this listener.
    fn record_write(&self, key: CacheKey) {
        self.recent_writes.insert(key, Instant::now());
        self.uploads.forget(&key);
        self.object_sizes.remove(&key);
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

impl ProblemSource for HttpCacheLayer {
    fn problems(&self, listener: &str) -> Vec<SidecarProblem> {
        let causes = self.storage.outages().into_iter().chain(self.trust.problems());
        let misses = self.hit_rate.lock().update(listener, self.settings.is_group_reader(), self.totals());
        causes.map(|cause| degraded(listener, cause)).chain(misses).collect()
    }
}

/// Returns the problem of a cache that works only in part. Its backends serve the reads that it cannot.
fn degraded(listener: &str, cause: Problem) -> SidecarProblem {
    let problem = cause
        .or_remedy("check the cache's settings")
        .into_status(Code::CacheDegraded, format!("cache {listener}"));
    SidecarProblem { severity: Severity::Warning, ..problem }
}
