//! Loads a key set and keeps it up to date. A file is reloaded when it changes. A URL is refetched
//! periodically, and sooner if a token names an unknown key. A key that the set no longer has is revoked.

use std::{
    mem::DropGuard,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use http::{HeaderValue, Method, header};
use parking_lot::Mutex;
use sidecar_base::{
    problem::Problem,
    watched_file::{FileContent, WatchedFile, sha256_digest},
};
use sidecar_net::remote::{RemoteEndpoint, RequestSpec};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    key_set::KeySet,
    stats::{JwksStats, JwksStatsSnapshot},
    unix_time_secs,
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between fetches triggered by tokens with unknown keys.
const REFETCH_COOLDOWN: Duration = Duration::from_secs(10);
/// Delay after a failed fetch. It doubles with each failure, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How long a request whose token names an unknown key waits for the key set to be refetched.
const REFETCH_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests that wait for a refetch. Any client can trigger the wait, so it needs a limit.
const MAX_REFETCH_WAITERS: usize = 64;

/// A key set file or URL, and its key set.
#[derive(derive_more::Debug)]
#[debug("JwksSource")]
pub(super) struct JwksSource {
    location: KeyLocation,
    /// The last key set fetched from the URL. Unused for files.
    fetched_keys: ArcSwapOption<KeySet>,
    refresh_interval: Duration,
    schedule: Mutex<FetchSchedule>,
    stats: JwksStats,
    /// Set when a token names a key that is not in the set.
    refetch_requested: AtomicBool,
    /// Number of requests waiting for a fetch.
    waiters: AtomicUsize,
    /// Notified when a fetch succeeds or fails.
    fetch_finished: Notify,
    /// Wakes the fetch loop when this key set needs to be fetched.
    fetch_needed: Arc<Notify>,
}

pub(super) enum KeyLocation {
    File(WatchedFile<KeySet>),
    Url(RemoteEndpoint),
}

#[derive(Debug, Default)]
struct FetchSchedule {
    /// Digest of the last fetched key set.
    last_digest: Option<[u8; 32]>,
    failures: u32,
    fetching: bool,
    /// When the last fetch triggered by an unknown key started. This starts the refetch cooldown. Periodic
    /// fetches do not start it, because the issuer may rotate its keys right after one.
    last_refetch: Option<Instant>,
    next_fetch: Option<Instant>,
}

impl JwksSource {
    pub(super) fn new(location: KeyLocation, refresh_interval: Duration, fetch_needed: Arc<Notify>) -> Self {
        let stats = JwksStats::default();
        if matches!(location, KeyLocation::File(_)) {
            stats.record_success(unix_time_secs());
        }
        Self {
            location,
            fetched_keys: ArcSwapOption::empty(),
            refresh_interval,
            schedule: Mutex::default(),
            stats,
            refetch_requested: AtomicBool::new(false),
            waiters: AtomicUsize::new(0),
            fetch_finished: Notify::new(),
            fetch_needed,
        }
    }

    /// Returns the current key set, or `None` until the first fetch succeeds.
    pub(super) fn current(&self) -> Option<Arc<KeySet>> {
        match &self.location {
            KeyLocation::File(file) => Some(Arc::clone(&file.current())),
            KeyLocation::Url(_) => self.fetched_keys.load_full(),
        }
    }

    /// Refetches the key set after a token named a key that is not in `stale_keys`. Does not wait for the
    /// fetch during the cooldown. Returns `true` if the key set has changed.
    pub(super) async fn refetch(&self, stale_keys: Option<Arc<KeySet>>) -> bool {
        let has_changed =
            || self.current().map(|keys| Arc::as_ptr(&keys)) != stale_keys.as_ref().map(Arc::as_ptr);
        let mut finished = pin!(self.fetch_finished.notified());
        finished.as_mut().enable();
        self.request_refetch();
        if has_changed() || !self.is_fetch_imminent() {
            return has_changed();
        }
        let _guard = DropGuard::new(&self.waiters, |waiters| _ = waiters.fetch_sub(1, Ordering::Relaxed));
        if self.waiters.fetch_add(1, Ordering::Relaxed) < MAX_REFETCH_WAITERS {
            let _ = timeout(REFETCH_WAIT_TIMEOUT, finished).await;
        }
        has_changed()
    }

    fn is_fetch_imminent(&self) -> bool {
        let schedule = self.schedule.lock();
        let in_cooldown = schedule.last_refetch.is_some_and(|last| Instant::now() < last + REFETCH_COOLDOWN);
        matches!(self.location, KeyLocation::Url(_)) && (schedule.fetching || !in_cooldown)
    }

    fn request_refetch(&self) {
        if matches!(self.location, KeyLocation::Url(_))
            && !self.refetch_requested.swap(true, Ordering::Relaxed)
        {
            self.fetch_needed.notify_one();
        }
    }

    pub(super) fn try_start_fetch(&self, now: Instant) -> bool {
        let mut schedule = self.schedule.lock();
        let due = schedule.next_fetch.is_none_or(|next| next <= now);
        let in_cooldown = schedule.last_refetch.is_some_and(|last| now < last + REFETCH_COOLDOWN);
        let requested = self.refetch_requested.load(Ordering::Relaxed) && !in_cooldown;
        if matches!(self.location, KeyLocation::File(_)) || schedule.fetching || !(due || requested) {
            return false;
        }
        schedule.fetching = true;
        if self.refetch_requested.swap(false, Ordering::Relaxed) {
            schedule.last_refetch = Some(now);
        }
        true
    }

    pub(super) async fn fetch(&self) {
        let KeyLocation::Url(remote) = &self.location else { return };
        let accept = HeaderValue::from_static("application/jwk-set+json, application/json");
        let mut spec = RequestSpec::new(Method::GET, FETCH_TIMEOUT, KeySet::MAX_BYTES as usize);
        spec.headers.insert(header::ACCEPT, accept);
        let response = remote.fetch(spec).await;
        let published = response.as_ref().ok().and_then(|bytes| KeySet::usable_keys(bytes));
        let result = response
            .map_err(|error| {
                Problem::new(format!("failed to fetch key set from {}: {error}", remote.url()), "")
            })
            .and_then(|bytes| Ok((sha256_digest(&bytes), KeySet::parse(remote.url(), &bytes)?)));
        let mut schedule = self.schedule.lock();
        schedule.fetching = false;
        let delay = match result {
            Ok((digest, keys)) => {
                self.stats.record_success(unix_time_secs());
                schedule.failures = 0;
                if schedule.last_digest.replace(digest) != Some(digest) {
                    self.log_change(&keys);
                    self.fetched_keys.store(Some(Arc::new(keys)));
                }
                self.refresh_interval
            }
            Err(error) => {
                self.stats.record_failure();
                // An outage revokes nothing, but an issuer that withdraws its last key does.
                if let Some(keys) = published.filter(|_| self.fetched_keys.load().is_some()) {
                    schedule.last_digest = None;
                    self.fetched_keys.store(Some(Arc::new(keys)));
                }
                tracing::warn!(%error, "failed to refresh key set");
                let delay = INITIAL_BACKOFF.saturating_mul(1 << schedule.failures.min(6)).min(MAX_BACKOFF);
                schedule.failures += 1;
                delay.min(self.refresh_interval)
            }
        };
        schedule.next_fetch = Some(Instant::now() + delay);
        drop(schedule);
        self.fetch_finished.notify_waiters();
    }

    /// Reloads the key set if it comes from a file that has changed.
    pub(super) fn reload_file(&self) {
        let KeyLocation::File(file) = &self.location else { return };
        match file.refresh() {
            None => {}
            Some(Ok(keys)) => {
                self.stats.record_success(unix_time_secs());
                self.log_change(&keys);
            }
            Some(Err(error)) => {
                self.stats.record_failure();
                tracing::error!(%error, "the key set file is broken; only its valid keys count");
            }
        }
    }

    pub(super) fn path(&self) -> Option<&str> {
        let KeyLocation::File(file) = &self.location else { return None };
        Some(file.path())
    }

    fn log_change(&self, keys: &KeySet) {
        tracing::info!(place = %self.name(), keys = keys.len(), "loaded new key set");
    }

    pub(super) fn stats_snapshot(&self) -> JwksStatsSnapshot {
        self.stats.snapshot(self.current().map_or(0, |keys| keys.len()))
    }

    /// Returns the file path, or the URL without its query.
    pub(super) fn name(&self) -> String {
        match &self.location {
            KeyLocation::File(file) => file.path().to_owned(),
            KeyLocation::Url(remote) => remote.url().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crds::config::{Jwks, JwksFile};
    use prometheus_client::{encoding::text::encode, registry::Registry};
    use serde_json::json;

    use super::*;
    use crate::JwksRegistry;

    #[tokio::test(start_paused = true)]
    async fn fetches_on_schedule_or_after_cooldown() {
        let jwks = Jwks {
            source: JwksFile { file: None },
            url: Some("http://127.0.0.1:1/keys".parse().unwrap()),
            tls: None,
            refresh: crds::units::Duration::from_secs(300),
        };
        let key_sets = JwksRegistry::default();
        let source = key_sets.load(&jwks).unwrap();
        let finish = || {
            let mut schedule = source.schedule.lock();
            (schedule.fetching, schedule.next_fetch) =
                (false, Some(Instant::now() + source.refresh_interval));
        };
        assert!(source.try_start_fetch(Instant::now()), "initial fetch");
        assert!(!source.try_start_fetch(Instant::now()), "a fetch is in flight");
        finish();
        let after = |seconds| Instant::now() + Duration::from_secs(seconds);
        assert!(!source.try_start_fetch(after(299)));
        source.request_refetch();
        assert!(source.try_start_fetch(after(0)), "an unknown key triggers a fetch");
        finish();
        source.request_refetch();
        assert!(!source.try_start_fetch(after(9)), "still in cooldown");
        assert!(source.try_start_fetch(after(10)));
        finish();
        assert!(!source.try_start_fetch(after(299)), "one fetch serves all pending requests");
        assert!(source.try_start_fetch(after(300)));
    }

    #[test]
    fn ignores_partially_written_file() {
        let key = json!({"kty": "RSA", "n": "AQAB", "e": "AQAB"});
        let set = |count: usize| json!({ "keys": vec![&key; count] }).to_string();
        let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        fs::write(&file, set(1)).unwrap();
        let key_sets = JwksRegistry::default();
        let settings = json!({"file": file.to_str()});
        let source = key_sets.load(&serde_json::from_value(settings).unwrap()).unwrap();
        let new = set(2);
        for part in [&new[..20], &new] {
            fs::write(&file, part).unwrap();
            key_sets.refresh();
            assert_eq!(source.current().unwrap().len(), 1);
        }
        key_sets.refresh();
        assert_eq!(source.current().unwrap().len(), 2);
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(key_sets));
        encode(&mut text, &registry).unwrap();
        assert!(text.contains("result=\"failed\"} 0"), "a partial write must not count as a failure: {text}");
    }

    #[test]
    fn invalid_file_error_includes_remedy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let settings = serde_json::from_value(json!({"file": path})).unwrap();
        for (text, expected) in [("", "not a JSON Web Key Set"), (&" ".repeat(2 << 20), "bytes")] {
            fs::write(path, text).unwrap();
            let error = JwksRegistry::default().load(&settings).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains(path) && error.contains("; "), "{error}");
        }
    }
}
