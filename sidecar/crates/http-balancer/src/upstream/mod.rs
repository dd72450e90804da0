//! The upstream side of a listener. It picks a backend, gets a connection, sends the request, and retries if
//! that is safe, until it has a response head. It is independent of the client's protocol and of the filters.
//!
//! All state is per worker and needs no locks. Workers share only the atomics of the backends and the retry
//! budget.

mod attempt;
mod attempt_history;
mod exchange;
mod forward;
mod grpc_call;
mod hang_probe;
mod http2_pool;
mod pinned;
mod planner;
mod pool;
pub(super) mod read;
pub(super) mod response_class;
mod slow_response;
mod unanswered;

use std::{
    cell::RefCell,
    collections::HashMap,
    fmt::Display,
    pin::pin,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use sidecar_core::balance::{BackendPicker, PickHint, RecoveryWaiters, RetryBudget};
use sidecar_net::{HopChain, Stream};

pub(super) use self::{
    attempt::{Attempt, AttemptError, ProgressTracker},
    exchange::{RemoteCache, UpstreamExchange},
    forward::{ForwardError, Result, ResumeContext, UpstreamRequest, forward},
    pinned::{PinnedConnection, PinnedHttp2},
    slow_response::SlowResponseAction,
};
use self::{
    pool::{ConnectionPool, PoolContext},
    unanswered::ScheduledProbes,
};
use super::{
    metrics::{BackendCounters, LimitViolationReporter, ProtectiveLimit},
    settings::ListenerSettings,
    stream::MirrorBufferUsage,
};

/// One worker's view of a listener's backends and their connection pools.
pub(super) struct Upstream {
    pub(super) listener: Arc<str>,
    retry_budget: Arc<RetryBudget>,
    pool_context: Rc<PoolContext>,
    /// Marks outgoing connections as coming from this listener, for loop detection.
    hop_chain: Arc<HopChain>,
    backends: RefCell<Rc<BackendSnapshot>>,
    rng: RefCell<fastrand::Rng>,
    /// Queue of requests waiting for a live backend.
    recovery_waiters: RecoveryWaiters,
    scheduled_probes: ScheduledProbes,
    /// Limits the copies of request bodies that are kept for hedges.
    hedge_buffer_usage: MirrorBufferUsage,
}

/// A backend picker, and a connection pool for each of its backends in the same order.
pub(super) struct BackendSnapshot {
    pub(super) picker: Arc<BackendPicker<BackendCounters>>,
    pools: Vec<Rc<ConnectionPool>>,
}

impl Upstream {
    pub(super) fn new(
        listener: Arc<str>,
        hops: &Arc<HopChain>,
        retry_budget: Arc<RetryBudget>,
        limit_violations: Arc<LimitViolationReporter>,
        settings: Arc<ArcSwap<ListenerSettings>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            listener,
            retry_budget,
            pool_context: Rc::new(PoolContext { limit_violations, settings }),
            hop_chain: Arc::clone(hops),
            backends: RefCell::new(Rc::new(BackendSnapshot { picker: Arc::default(), pools: Vec::new() })),
            rng: RefCell::new(fastrand::Rng::new()),
            recovery_waiters: RecoveryWaiters::default(),
            scheduled_probes: ScheduledProbes::default(),
            hedge_buffer_usage: MirrorBufferUsage::default(),
        })
    }

    pub(super) fn backends(&self) -> Rc<BackendSnapshot> {
        Rc::clone(&self.backends.borrow())
    }

    #[inline]
    fn learn(&self, now: Instant) {
        self.backends.borrow().picker.learn(now);
    }

    pub(super) fn limit_violations(&self) -> &Arc<LimitViolationReporter> {
        &self.pool_context.limit_violations
    }

    /// Withdraws one retry from the budget after a failure on `backend`. Returns `false` if the budget is
    /// exhausted.
    pub(super) fn try_charge_retry_budget(&self, backend: impl Display) -> bool {
        let is_allowed = self.retry_budget.withdraw(Instant::now());
        if !is_allowed {
            self.limit_violations().report(ProtectiveLimit::RetryBudget, backend);
        }
        is_allowed
    }

    /// Applies a new snapshot. Remaining backends keep their connections, and idle connections to removed
    /// backends are closed.
    pub(super) fn update(&self, picker: Arc<BackendPicker<BackendCounters>>) {
        let mut old: HashMap<u64, Rc<ConnectionPool>> =
            self.backends().pools.iter().map(|pool| (pool.backend.id, Rc::clone(pool))).collect();
        let pools = picker
            .backends
            .iter()
            .map(|backend| {
                old.remove(&backend.id)
                    .unwrap_or_else(|| ConnectionPool::new(backend, &self.hop_chain, &self.pool_context))
            })
            .collect();
        self.backends.replace(Rc::new(BackendSnapshot { picker, pools }));
        for removed in old.values() {
            removed.close();
        }
        self.recovery_waiters.notify();
    }

    /// Adopts the mesh's connection to the application, which is the listener's only backend.
    pub(super) fn adopt(&self, application: Stream) -> Option<Box<PinnedConnection>> {
        PinnedConnection::adopt(Rc::clone(self.backends().pools.first()?), application)
    }

    /// Closes connections that have been idle for longer than `keep_alive`.
    pub(super) fn evict_idle(&self, keep_alive: Duration) {
        let now = Instant::now();
        for pool in &self.backends().pools {
            pool.evict_idle(now, keep_alive);
        }
    }

    /// Returns `true` if there are connections to evict or probes to start, now or later.
    pub(super) fn needs_sweep(&self) -> bool {
        !self.scheduled_probes.is_empty() || self.backends().pools.iter().any(|pool| pool.needs_sweep())
    }

    pub(super) fn close_ended_leases(&self) {
        self.backends().pools.iter().for_each(|pool| pool.close_ended_leases());
    }

    /// Probes the backends that have left a request unanswered.
    pub(super) fn start_due_probes(&self) {
        self.scheduled_probes.start_due(Instant::now());
    }

    /// Closes idle connections when requests on other threads are blocked by a backend's connection limit.
    /// Runs forever.
    pub(super) async fn close_idle_connections_on_demand(self: Rc<Self>) {
        let slots = Arc::clone(self.backends().picker.idle_connection_signals());
        loop {
            let mut notified = pin!(slots.close_requested.notified());
            notified.as_mut().enable();
            self.backends().pools.iter().for_each(|pool| pool.close_idle_for_waiters());
            notified.await;
        }
    }

    /// Waits briefly for a live backend if there is none. Returns `true` if one is available.
    async fn wait_for_backend(&self, hint: &PickHint) -> bool {
        let picker = Arc::clone(&self.backends().picker);
        let is_live = || self.backends().picker.has_live_backend_for(hint);
        picker.has_live_backend_for(hint) || self.recovery_waiters.wait_for_backend(&picker, is_live).await
    }

    /// Returns a random number in `0..bound`.
    pub(super) fn random_below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().usize(..bound)
    }
}
