//! Enforces the session limit across the workers of one listener. Each worker publishes when its least
//! recently used (LRU) session was last used. At the limit, the worker with the oldest session evicts it,
//! even if a different worker needs the slot.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

/// How far the session count may briefly exceed the limit while another worker evicts.
const MAX_SESSIONS_OVER_LIMIT: usize = 32;

/// The last-use timestamp that a worker publishes when it has no sessions.
const NO_SESSIONS_SENTINEL: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct SessionLimit {
    session_count: AtomicUsize,
    workers: Vec<WorkerState>,
    /// Number of workers that have stopped accepting new sessions.
    draining_workers: AtomicUsize,
    created_at: Instant,
}

/// The state that a worker publishes to the other workers.
#[derive(Debug, educe::Educe)]
#[educe(Default)]
struct WorkerState {
    /// When the worker's least recently used session was last used, in microseconds since the `SessionLimit`
    /// was created.
    #[educe(Default = AtomicU64::new(NO_SESSIONS_SENTINEL))]
    lru_session_last_used: AtomicU64,
    /// When the worker last handled a datagram.
    last_active: AtomicU64,
    /// Notified when the worker should evict a session.
    eviction_notify: Notify,
}

/// Counts one session against the limit until dropped.
#[derive(Debug)]
pub(super) struct SessionSlot(Arc<SessionLimit>);

/// The result of requesting a session slot.
#[derive(Debug)]
pub(super) enum SessionAdmission {
    /// The new session may open. If the limit was reached, another worker has been asked to evict its oldest
    /// session.
    Granted(SessionSlot),
    /// The new session may open, but the calling worker must evict its own least recently used session.
    GrantedButMustEvict(SessionSlot),
    /// The limit is reached and no session can be evicted.
    Full,
}

impl SessionLimit {
    pub(super) fn new(workers: usize) -> Arc<Self> {
        Arc::new(Self {
            session_count: AtomicUsize::new(0),
            workers: (0..workers).map(|_| WorkerState::default()).collect(),
            draining_workers: AtomicUsize::new(0),
            created_at: Instant::now(),
        })
    }

    pub(super) fn session_count(&self) -> usize {
        self.session_count.load(Ordering::Relaxed)
    }

    /// Requests a session slot for the given worker, with `max_sessions` as the limit.
    pub(super) fn acquire(self: &Arc<Self>, worker_index: usize, max_sessions: usize) -> SessionAdmission {
        // Increment before comparing, so that two workers cannot both take the last slot.
        let existing = self.session_count.fetch_add(1, Ordering::Relaxed);
        let slot = SessionSlot(Arc::clone(self));
        if existing < max_sessions {
            return SessionAdmission::Granted(slot);
        }
        match self.worker_with_lru_session() {
            Some(worker) if worker != worker_index && existing < max_sessions + MAX_SESSIONS_OVER_LIMIT => {
                self.workers[worker].eviction_notify.notify_one();
                SessionAdmission::Granted(slot)
            }
            Some(_) if self.lru_session_last_used(worker_index) != NO_SESSIONS_SENTINEL => {
                SessionAdmission::GrantedButMustEvict(slot)
            }
            _ => SessionAdmission::Full,
        }
    }

    /// Returns `true` if the session limit is exceeded and this worker owns the least recently used session
    /// of the whole listener. If another worker owns that session, asks that worker to evict it.
    pub(super) fn must_evict(&self, worker_index: usize, max_sessions: usize) -> bool {
        if self.session_count() <= max_sessions {
            return false;
        }
        let worker = self.worker_with_lru_session();
        if let Some(other) = worker.filter(|worker| *worker != worker_index) {
            self.workers[other].eviction_notify.notify_one();
        }
        worker == Some(worker_index)
    }

    /// Marks one more worker as draining. The last one to do so wakes all workers.
    pub(super) fn begin_drain(&self) {
        self.draining_workers.fetch_add(1, Ordering::AcqRel);
        if self.are_all_workers_draining() {
            self.wake_all();
        }
    }

    /// Returns `true` if every worker has stopped accepting new sessions.
    pub(super) fn are_all_workers_draining(&self) -> bool {
        self.draining_workers.load(Ordering::Acquire) >= self.workers.len()
    }

    /// Wakes all workers so that they recheck the limit and the drain state.
    pub(super) fn wake_all(&self) {
        self.workers.iter().for_each(|worker| worker.eviction_notify.notify_one());
    }

    /// Completes when the worker should check whether it must evict a session.
    pub(super) async fn eviction_requested(&self, worker_index: usize) {
        self.workers[worker_index].eviction_notify.notified().await;
    }

    /// Returns the index of the worker that owns the listener's least recently used session.
    fn worker_with_lru_session(&self) -> Option<usize> {
        let workers = (0..self.workers.len())
            .filter(|worker| self.lru_session_last_used(*worker) != NO_SESSIONS_SENTINEL);
        workers.min_by_key(|worker| self.lru_session_last_used(*worker))
    }

    fn lru_session_last_used(&self, worker: usize) -> u64 {
        self.workers[worker].lru_session_last_used.load(Ordering::Relaxed)
    }

    /// Publishes when the worker's LRU session was last used and, if given, when the worker last handled a
    /// datagram.
    pub(super) fn publish_worker_activity(
        &self,
        worker_index: usize,
        idle_since: Option<Instant>,
        last_active: Option<Instant>,
    ) {
        let worker = &self.workers[worker_index];
        worker.lru_session_last_used.store(
            idle_since.map_or(NO_SESSIONS_SENTINEL, |idle_since| self.micros_since_start(idle_since)),
            Ordering::Relaxed,
        );
        if let Some(last_active) = last_active {
            worker.last_active.store(self.micros_since_start(last_active), Ordering::Relaxed);
        }
    }

    /// Returns `true` if there are sessions and any worker handled a datagram within `window`.
    pub(super) fn has_recent_traffic(&self, window: Duration) -> bool {
        let since = self.micros_since_start(Instant::now()).saturating_sub(window.as_micros() as u64);
        let last_active = self.workers.iter().map(|worker| worker.last_active.load(Ordering::Relaxed)).max();
        self.session_count() > 0 && last_active.is_some_and(|last_active| last_active >= since)
    }

    fn micros_since_start(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.created_at).as_micros() as u64
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        self.0.session_count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn expect_granted(admission: SessionAdmission) -> SessionSlot {
        match admission {
            SessionAdmission::Granted(slot) => slot,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn grants_slots_up_to_limit() {
        let limit = SessionLimit::new(2);
        let first = expect_granted(limit.acquire(0, 2));
        let _second = expect_granted(limit.acquire(1, 2));
        assert!(matches!(limit.acquire(0, 2), SessionAdmission::Full), "no worker has published a session");
        drop(first);
        assert_eq!(limit.session_count(), 1);
        expect_granted(limit.acquire(0, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn owner_of_lru_session_evicts() {
        let limit = SessionLimit::new(2);
        let now = Instant::now();
        let _held = [expect_granted(limit.acquire(0, 2)), expect_granted(limit.acquire(1, 2))];
        limit.publish_worker_activity(0, Some(now + Duration::from_secs(1)), None);
        limit.publish_worker_activity(1, Some(now + Duration::from_secs(2)), None);
        assert!(matches!(limit.acquire(0, 2), SessionAdmission::GrantedButMustEvict(_)));
        assert!(limit.eviction_requested(0).now_or_never().is_none());
        assert!(!limit.must_evict(0, 2), "the count is within the limit again");
        let _more = expect_granted(limit.acquire(1, 2));
        assert!(limit.eviction_requested(0).now_or_never().is_some());
        assert!(limit.eviction_requested(0).now_or_never().is_none(), "the worker is notified only once");
        assert!(limit.must_evict(0, 2));
        assert!(!limit.must_evict(1, 2));
        assert!(
            limit.eviction_requested(0).now_or_never().is_some(),
            "the worker that owns the LRU session is notified"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn overshoot_is_bounded() {
        let limit = SessionLimit::new(2);
        limit.publish_worker_activity(0, Some(Instant::now()), None);
        let mut held: Vec<_> =
            (0..=MAX_SESSIONS_OVER_LIMIT).map(|_| expect_granted(limit.acquire(1, 1))).collect();
        assert!(matches!(limit.acquire(1, 1), SessionAdmission::Full));
        limit.publish_worker_activity(1, Some(Instant::now() + Duration::from_secs(1)), None);
        match limit.acquire(1, 1) {
            SessionAdmission::GrantedButMustEvict(slot) => held.push(slot),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn last_worker_to_drain_wakes_others() {
        let limit = SessionLimit::new(2);
        limit.begin_drain();
        assert!(!limit.are_all_workers_draining() && limit.eviction_requested(0).now_or_never().is_none());
        limit.begin_drain();
        assert!(limit.are_all_workers_draining() && limit.eviction_requested(0).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn listener_stays_active_briefly_after_datagram() {
        let limit = SessionLimit::new(2);
        let _held = expect_granted(limit.acquire(0, 2));
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(!limit.has_recent_traffic(Duration::from_secs(1)));
        limit.publish_worker_activity(1, None, Some(Instant::now()));
        assert!(limit.has_recent_traffic(Duration::from_secs(1)));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!limit.has_recent_traffic(Duration::from_secs(1)));
    }
}
