//! File descriptor limits: raises the process's limit and divides it between connections and UDP sessions.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Notify;

/// Upper bound on connections, and separately on UDP sessions, regardless of the descriptor limit.
const MAX_SOCKETS: usize = 65_536;

/// The file descriptor limit to request. The sidecar would never use more.
const DESIRED_FD_LIMIT: u64 = MAX_SOCKETS as u64 * 8 / 3 + 1;

/// Raises the soft file descriptor limit toward the hard limit. Container runtimes leave it at 1024 for
/// compatibility with `select()`.
pub fn raise() {
    match raise_to(DESIRED_FD_LIMIT) {
        Ok(limit) => tracing::debug!(limit, "file descriptor limit"),
        Err(error) => tracing::warn!(%error, "failed to raise the file descriptor limit"),
    }
}

/// Returns the maximum number of concurrent connections across all listeners.
///
/// A quarter of the descriptor limit is reserved for UDP sessions, discovery, health checks and logs. The
/// rest is divided by two, because each connection may need a second descriptor for its backend.
pub(super) fn max_connections() -> usize {
    (effective_limit() * 3 / 8).clamp(16, MAX_SOCKETS)
}

/// One worker's share of the file descriptors for UDP sessions.
///
/// All workers of all listeners share an eighth of the process's limit, so that a flood of spoofed sources
/// cannot starve connections. When the budget is exhausted, the worker with the most sessions evicts one to
/// make room, so that a busy listener cannot starve the others.
#[derive(Debug, Clone)]
pub struct FdQuota {
    budget: Arc<FdBudget>,
    usage: Arc<WorkerUsage>,
}

/// Number of descriptors by which the budget may be exceeded while another worker evicts sessions. The value
/// allows for a full batch of datagrams from new clients. A budget smaller than this may be exceeded only by
/// its own size.
const MAX_FD_OVERCOMMIT: usize = 32;

#[derive(Debug)]
struct FdBudget {
    limit: usize,
    in_use: AtomicUsize,
    workers: Mutex<Vec<Weak<WorkerUsage>>>,
}

#[derive(Debug, Default)]
struct WorkerUsage {
    permits_held: AtomicUsize,
    /// Notified when this worker must evict a session.
    session_eviction_requested: Notify,
}

/// Counts one descriptor against the budget until dropped.
#[derive(Debug)]
pub struct FdPermit(FdQuota);

impl FdQuota {
    pub(super) fn new() -> Self {
        Self::with_limit((effective_limit() / 8).clamp(16, MAX_SOCKETS))
    }

    fn with_limit(limit: usize) -> Self {
        let budget = FdBudget { limit, in_use: AtomicUsize::new(0), workers: Mutex::default() };
        Self { budget: Arc::new(budget), usage: Arc::default() }
    }

    /// Returns a quota for another worker. It shares this quota's budget and starts with no permits.
    pub fn for_worker(&self) -> Self {
        let usage = Arc::<WorkerUsage>::default();
        let mut workers = self.budget.workers.lock();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(&usage));
        Self { budget: Arc::clone(&self.budget), usage }
    }

    /// Acquires a permit for one descriptor.
    ///
    /// If the budget is exhausted, the worker with the most UDP sessions must evict one. Returns `None` if
    /// this worker has the most sessions, or if the overcommit limit is reached. The caller must then evict
    /// one of its own sessions and call [`Self::force_acquire`].
    pub fn try_acquire(&self) -> Option<FdPermit> {
        // Take the permit before checking the budget, so that two workers cannot both get the last one. A
        // worker that is then asked to evict a session also sees that the budget is exceeded.
        let permit = self.force_acquire();
        let total_before = self.budget.in_use() - 1;
        let held_before = self.usage.permits_held() - 1;
        if total_before < self.budget.limit {
            return Some(permit);
        }
        let largest = self.budget.worker_with_most_permits(|worker| !Arc::ptr_eq(worker, &self.usage))?;
        if largest.permits_held() <= held_before
            || total_before >= self.budget.limit + self.budget.limit.min(MAX_FD_OVERCOMMIT)
        {
            return None;
        }
        largest.session_eviction_requested.notify_one();
        Some(permit)
    }

    /// Acquires a permit regardless of the budget, to replace one that this worker has just released.
    pub fn force_acquire(&self) -> FdPermit {
        self.budget.in_use.fetch_add(1, Ordering::Relaxed);
        self.usage.permits_held.fetch_add(1, Ordering::Relaxed);
        FdPermit(self.clone())
    }

    /// Returns `true` if this worker must evict a UDP session, because the budget is exceeded and it holds
    /// the most permits. If another worker holds the most, notifies that worker instead.
    pub fn must_evict_session(&self) -> bool {
        if self.budget.in_use() <= self.budget.limit {
            return false;
        }
        let largest = self.budget.worker_with_most_permits(|_| true);
        let is_largest = largest.as_ref().is_some_and(|largest| Arc::ptr_eq(largest, &self.usage));
        largest
            .iter()
            .filter(|_| !is_largest)
            .for_each(|largest| largest.session_eviction_requested.notify_one());
        is_largest
    }

    /// Completes when this worker may have to evict a UDP session. It should then call
    /// [`Self::must_evict_session`].
    pub async fn wait_for_eviction_request(&self) {
        self.usage.session_eviction_requested.notified().await;
    }
}

impl FdBudget {
    fn in_use(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    /// Returns the worker that holds the most permits among those matching `filter`.
    fn worker_with_most_permits(
        &self,
        filter: impl Fn(&Arc<WorkerUsage>) -> bool,
    ) -> Option<Arc<WorkerUsage>> {
        self.workers
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(filter)
            .max_by_key(|worker| worker.permits_held())
    }
}

impl WorkerUsage {
    fn permits_held(&self) -> usize {
        self.permits_held.load(Ordering::Relaxed)
    }
}

impl Drop for FdPermit {
    fn drop(&mut self) {
        self.0.usage.permits_held.fetch_sub(1, Ordering::Relaxed);
        self.0.budget.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Raises the soft limit toward `desired` and returns the resulting limit.
fn raise_to(desired: u64) -> io::Result<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let before = current.unwrap_or(u64::MAX);
    let hard_limit = maximum.unwrap_or(u64::MAX);
    let after = desired.min(hard_limit).max(before);
    if after > before {
        setrlimit(Resource::Nofile, Rlimit { current: Some(after), maximum })?;
    }
    Ok(after)
}

/// Returns the soft limit on open file descriptors, or `None` if unlimited.
pub fn max_descriptors() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

fn effective_limit() -> usize {
    usize::try_from(max_descriptors().unwrap_or(DESIRED_FD_LIMIT).min(DESIRED_FD_LIMIT))
        .unwrap_or(MAX_SOCKETS)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn raises_soft_limit_within_hard_limit() {
        raise();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert!(current >= maximum.map(|hard| hard.min(DESIRED_FD_LIMIT)), "{current:?} of {maximum:?}");
    }

    #[test]
    fn max_connections_is_clamped() {
        assert!((16..=MAX_SOCKETS).contains(&max_connections()));
    }

    #[test]
    fn permits_are_bounded_and_released() {
        let worker = FdQuota::new().for_worker();
        let permits: Vec<_> = std::iter::from_fn(|| worker.try_acquire()).collect();
        assert!((16..=MAX_SOCKETS).contains(&permits.len()));
        drop(permits);
        assert!(worker.try_acquire().is_some());
    }

    #[test]
    fn largest_holder_evicts_session() {
        let quota = FdQuota::with_limit(16);
        let busy = quota.for_worker();
        let quiet = quota.for_worker();
        let mut sessions: Vec<_> = std::iter::from_fn(|| busy.try_acquire()).collect();
        assert_eq!(sessions.len(), 16);
        let mut quiet_sessions = Vec::new();
        for _ in 0..8 {
            quiet_sessions.push(quiet.try_acquire().unwrap());
            assert!(busy.wait_for_eviction_request().now_or_never().is_some());
            while busy.must_evict_session() {
                sessions.pop();
            }
        }
        assert_eq!((sessions.len(), quiet_sessions.len()), (8, 8));
        assert!(quiet.try_acquire().is_none(), "with equal shares, a worker must evict its own session");
        assert!(!quiet.must_evict_session());
        quiet_sessions.pop();
        quiet_sessions.push(quiet.force_acquire());
        assert_eq!(quota.budget.in_use(), 16);

        // Overcommit stays bounded even if the other worker never evicts.
        sessions.extend((0..16).map(|_| busy.force_acquire()));
        assert!(quiet.try_acquire().is_none());
    }
}
