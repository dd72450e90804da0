//! Deduplicates session refreshes. Concurrent requests share one refresh, and later requests with the old
//! cookie get the same outcome, because many issuers accept a refresh token only once. A browser that
//! disconnected during the refresh picks up the new session when it returns.

use std::{collections::HashMap, future::Future, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// How long requests wait for a refresh. After that they use the old session until the outcome arrives.
const REFRESH_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the outcome of a refresh is cached, unless it failed.
const OUTCOME_TTL: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long to keep a refreshed session that no browser has presented yet.
const UNDELIVERED_SESSION_TTL: Duration = Duration::from_secs(24 * 3600);

const MAX_CACHED_REFRESHES: usize = 2048;

/// The result of refreshing a session.
pub(super) enum RefreshOutcome {
    /// The refresh succeeded. Holds the new session, encrypted for a cookie or the session store.
    Refreshed(String),
    Rejected,
    /// The refresh failed, but the issuer did not reject the refresh token. The session continues unchanged.
    Failed,
}

/// An in-flight or completed refresh of one session.
#[derive(Clone)]
pub(super) struct SessionRefresh {
    started_at: Instant,
    /// Whether the previous refresh of this session failed.
    is_retry: bool,
    outcome: Shared<BoxFuture<'static, Arc<RefreshOutcome>>>,
}

/// Session refreshes, keyed by the [`cookie_id`] of the old cookie.
#[derive(Default)]
pub(super) struct RefreshCache(Mutex<HashMap<String, RefreshEntry>>);

struct RefreshEntry {
    refresh: SessionRefresh,
    /// When a browser first presented the new cookie.
    delivered_at: Option<Instant>,
}

/// Derives a short cache key from a cookie's digest.
pub(super) fn cookie_id(cookie_digest: &[u8; 32]) -> String {
    BASE64.encode(&cookie_digest[..16])
}

impl RefreshCache {
    /// Returns the cached refresh of a session, or calls `start` to begin one.
    pub(super) fn get_or_start(
        &self,
        session_id: &str,
        start: impl FnOnce() -> BoxFuture<'static, Arc<RefreshOutcome>>,
    ) -> SessionRefresh {
        let mut cache = self.0.lock();
        let previous = cache.get(session_id);
        if let Some(entry) = previous.filter(|entry| entry.is_fresh()) {
            return entry.refresh.clone();
        }
        let is_retry = previous.is_some_and(|previous| previous.refresh.has_failed());
        if cache.len() >= MAX_CACHED_REFRESHES {
            cache.retain(|_, entry| entry.is_fresh());
            let oldest = cache.iter().min_by_key(|(_, entry)| entry.refresh.started_at);
            let oldest = oldest.map(|(session_id, _)| session_id.clone());
            if let Some(oldest) = oldest.filter(|_| cache.len() >= MAX_CACHED_REFRESHES) {
                cache.remove(&oldest);
            }
        }
        let refresh = SessionRefresh { started_at: Instant::now(), is_retry, outcome: start().shared() };
        cache.insert(session_id.to_owned(), RefreshEntry { refresh: refresh.clone(), delivered_at: None });
        refresh
    }

    /// Records that the browser has the refreshed session, so the entry for the old cookie can expire soon.
    pub(super) fn mark_delivered(&self, session_id: &str) {
        if let Some(entry) = self.0.lock().get_mut(session_id) {
            entry.delivered_at.get_or_insert_with(Instant::now);
        }
    }

    /// Removes a session's cached refresh result unless the refresh is recent. The next request with that
    /// session then starts a new refresh.
    pub(super) fn evict_unless_recent(&self, session_id: &str) {
        let mut cache = self.0.lock();
        if cache.get(session_id).is_some_and(|entry| !entry.refresh.is_recent()) {
            cache.remove(session_id);
        }
    }
}

impl SessionRefresh {
    /// Returns the outcome, or `None` while the refresh is in flight.
    pub(super) fn outcome(&self) -> Option<Arc<RefreshOutcome>> {
        // Poll instead of peeking, because the request that was driving the future may have been dropped.
        self.outcome.clone().now_or_never()
    }

    /// Returns a future that waits for the refresh to finish. Returns `None` if requests should not wait,
    /// because the previous refresh failed or the wait timeout has already passed.
    pub(super) fn wait(&self) -> Option<impl Future<Output = ()> + use<>> {
        let remaining = REFRESH_WAIT_TIMEOUT.saturating_sub(self.started_at.elapsed());
        let outcome = self.outcome.clone();
        (!self.is_retry && !remaining.is_zero()).then(|| timeout(remaining, outcome).map(drop))
    }

    /// Returns `true` if the refresh started less than [`OUTCOME_TTL`] ago. The session from an older refresh
    /// must be validated again before use.
    pub(super) fn is_recent(&self) -> bool {
        self.started_at.elapsed() < OUTCOME_TTL
    }

    fn has_failed(&self) -> bool {
        self.outcome().is_some_and(|outcome| matches!(*outcome, RefreshOutcome::Failed))
    }
}

impl RefreshEntry {
    fn is_fresh(&self) -> bool {
        let started_at = self.refresh.started_at;
        match (self.refresh.outcome().as_deref(), self.delivered_at) {
            (Some(RefreshOutcome::Failed), _) => started_at.elapsed() < RETRY_DELAY,
            // Requests with the old cookie may still be in flight.
            (_, Some(delivered_at)) => delivered_at.elapsed() < OUTCOME_TTL,
            (Some(RefreshOutcome::Refreshed(_)), None) => started_at.elapsed() < UNDELIVERED_SESSION_TTL,
            (Some(RefreshOutcome::Rejected) | None, None) => started_at.elapsed() < OUTCOME_TTL,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending};

    use tokio::time::{advance, sleep};

    use super::*;

    fn ready_outcome(outcome: RefreshOutcome) -> BoxFuture<'static, Arc<RefreshOutcome>> {
        let outcome = Arc::new(outcome);
        Box::pin(async { outcome })
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_once_until_outcome_expires() {
        let cache = RefreshCache::default();
        let started = Cell::new(0);
        let refresh = |session: &str, result: RefreshOutcome| {
            let start = || {
                started.set(started.get() + 1);
                ready_outcome(result)
            };
            cache.get_or_start(session, start);
            started.get()
        };
        assert_eq!([refresh("a", RefreshOutcome::Rejected), refresh("a", RefreshOutcome::Rejected)], [1, 1]);
        assert_eq!(refresh("b", RefreshOutcome::Failed), 2);
        advance(RETRY_DELAY).await;
        assert_eq!([refresh("a", RefreshOutcome::Rejected), refresh("b", RefreshOutcome::Failed)], [2, 3]);
        advance(OUTCOME_TTL).await;
        assert_eq!(refresh("a", RefreshOutcome::Rejected), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_unclaimed_session() {
        let cache = RefreshCache::default();
        cache.get_or_start("a", || ready_outcome(RefreshOutcome::Refreshed("new".to_owned())));
        let is_cached = || {
            let cached = cache.get_or_start("a", || ready_outcome(RefreshOutcome::Rejected)).outcome();
            cached.is_some_and(
                |cached| matches!(&*cached, RefreshOutcome::Refreshed(sealed) if sealed == "new"),
            )
        };
        advance(UNDELIVERED_SESSION_TTL - OUTCOME_TTL).await;
        assert!(is_cached(), "an unclaimed session must last until the next day");
        for _ in 0..2 {
            cache.mark_delivered("a");
            assert!(is_cached(), "delayed requests still carry the old cookie");
            advance(OUTCOME_TTL / 2).await;
        }
        assert!(!is_cached(), "the old cookie must expire, as it may have been stolen");
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_bounded_and_skipped_on_retry() {
        let cache = RefreshCache::default();
        let hanging = || cache.get_or_start("a", || Box::pin(pending()));
        let started_at = Instant::now();
        hanging().wait().unwrap().await;
        assert_eq!(started_at.elapsed(), REFRESH_WAIT_TIMEOUT);
        assert!(hanging().wait().is_none() && hanging().outcome().is_none());

        cache.get_or_start("b", || ready_outcome(RefreshOutcome::Failed));
        advance(RETRY_DELAY).await;
        let slow_refresh = async {
            sleep(Duration::from_secs(20)).await;
            Arc::new(RefreshOutcome::Refreshed("late".to_owned()))
        };
        let retry = cache.get_or_start("b", || tokio::spawn(slow_refresh).map(Result::unwrap).boxed());
        assert!(retry.wait().is_none() && retry.outcome().is_none());
        sleep(Duration::from_secs(21)).await;
        let cached = cache.get_or_start("b", || ready_outcome(RefreshOutcome::Rejected)).outcome();
        assert!(
            cached.is_some_and(
                |cached| matches!(&*cached, RefreshOutcome::Refreshed(sealed) if sealed == "late")
            )
        );
    }

    #[tokio::test(start_paused = true)]
    async fn cache_size_is_bounded() {
        let cache = RefreshCache::default();
        for session in 0..2 * MAX_CACHED_REFRESHES {
            cache.get_or_start(&session.to_string(), || ready_outcome(RefreshOutcome::Rejected));
        }
        assert_eq!(cache.0.lock().len(), MAX_CACHED_REFRESHES);
    }
}
