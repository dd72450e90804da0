//! State that all backends of a listener share: their limits, and the signals to the balancer task.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
};

use sidecar_base::weak_map::WeakMap;
use sidecar_net::ReplyHistory;
use tokio::sync::Notify;

use super::{BalancerConfig, affinity::AffinitySession, feedback::Spillover};

/// Per-listener state that is kept when the picker is rebuilt. Workers read the settings in it, and a
/// configuration change updates them.
#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(super) struct SharedBalancerState {
    pub(super) replies: ReplyHistory,
    /// A counter that orders the successes and failures of different backends. See
    /// [`FailureStreak`](super::outcome::FailureStreak).
    pub(super) failure_streak_clock: AtomicU64,
    /// Notified when a backend reaches the consecutive failure threshold.
    pub(super) outlier_detected: Notify,
    /// Number of round-robin picks so far, by site name. The map is only used while building a picker.
    round_robin_counters: WeakMap<Arc<str>, AtomicUsize>,
    /// The load-based spillover of each site, by name. The map is only used while building a picker.
    pub(super) spillovers: WeakMap<Arc<str>, Spillover>,
    /// When the backends' answers were last reviewed.
    pub(super) reviewed_at_millis: AtomicU64,
    /// Whether the last review has left any backend without full acceptance.
    pub(super) avoids_backends: AtomicBool,
    /// Number of times that the active site has changed.
    pub(super) failover_count: AtomicU64,
    /// Consecutive failures that trigger outlier detection, or 0 if it is disabled.
    failure_threshold: AtomicU32,
    #[educe(Default = AtomicBool::new(true))]
    checks_enabled: AtomicBool,
    /// Whether the algorithm needs latency samples.
    uses_latency: AtomicBool,
    #[educe(Default = AtomicUsize::new(usize::MAX))]
    max_connections: AtomicUsize,
    #[educe(Default = AtomicUsize::new(usize::MAX))]
    max_pending_connections: AtomicUsize,
    pub(super) idle_connection_signals: Arc<IdleConnectionSignals>,
    /// Affinity sessions by site name. The map is only used while building a picker.
    pub(super) affinity_sessions: WeakMap<Arc<str>, AffinitySession>,
}

/// Notifications that a listener's threads use to get an idle connection closed when a backend is at its
/// connection limit.
#[derive(Debug, Default)]
pub struct IdleConnectionSignals {
    /// Notified when a request is blocked by the connection limit and needs an idle connection to be closed.
    pub close_requested: Notify,
    /// Notified when a connection to a backend is closed while requests are waiting for a connection slot.
    pub(super) connection_slot_freed: Notify,
}

impl SharedBalancerState {
    pub(super) fn apply_config(&self, config: &BalancerConfig) {
        self.failure_threshold.store(config.ejection.consecutive_errors, Ordering::Relaxed);
        self.checks_enabled.store(config.health_check(false).is_some(), Ordering::Relaxed);
        self.uses_latency.store(config.uses_latency(), Ordering::Relaxed);
        self.max_connections.store(config.limits.max_connections, Ordering::Relaxed);
        self.max_pending_connections.store(config.limits.max_pending_connections, Ordering::Relaxed);
    }

    /// Notifies the balancer task of a possible outlier. To limit wakeups, this happens only at multiples of
    /// the failure threshold.
    pub(super) fn report_failure_streak(&self, consecutive_failures: u32) {
        let threshold = self.failure_threshold();
        if threshold != 0 && consecutive_failures.is_multiple_of(threshold) {
            self.outlier_detected.notify_one();
        }
    }

    pub(super) fn round_robin_counter(&self, site: &Arc<str>) -> Arc<AtomicUsize> {
        self.round_robin_counters.get_or_insert_with(Arc::clone(site), AtomicUsize::default)
    }

    pub(super) fn failure_threshold(&self) -> u32 {
        self.failure_threshold.load(Ordering::Relaxed)
    }

    pub(super) fn checks_enabled(&self) -> bool {
        self.checks_enabled.load(Ordering::Relaxed)
    }

    pub(super) fn uses_latency(&self) -> bool {
        self.uses_latency.load(Ordering::Relaxed)
    }

    pub(super) fn max_connections(&self) -> usize {
        self.max_connections.load(Ordering::Relaxed)
    }

    pub(super) fn max_pending_connections(&self) -> usize {
        self.max_pending_connections.load(Ordering::Relaxed)
    }
}
