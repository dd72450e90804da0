//! Turns measurements of the memory into a [`MemoryLevel`] and a budget, and keeps count of what a shortage has
//! cost. It does no I/O and reads no clock.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crds::diagnosis::{Code, Severity, SidecarProblem};
use parking_lot::Mutex;
use sidecar_base::minute_window::MinuteWindow;

use super::{Budget, GUARANTEED_CONCURRENCY, MemoryLevel};

const HIGH_PERCENT: u8 = 70;
const FULL_PERCENT: u8 = 80;
const CRITICAL_PERCENT: u8 = 90;
const MIN_MEASURE_INTERVAL: Duration = Duration::from_millis(1);
const MAX_MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const MEASURE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes per nanosecond by which usage can grow through the sidecar's own transfers, and when peers fill idle windows.
const TRANSFER_RATE: u64 = 1;
const WAKING_RATE: u64 = 4;
/// Transfers must be slowed in this many seconds of a minute for it to be a problem.
const MIN_SLOW_SECONDS: u64 = 10;

#[derive(Debug)]
pub(super) struct Controller {
    budget: &'static Budget,
    percent_used: AtomicU8,
    next_measurement: Mutex<Option<Instant>>,
    has_failed_to_measure: AtomicBool,
    stored_bytes: AtomicU64,
    /// The number of running transfers that have had to wait for their readers.
    pub(super) stalled_transfers: AtomicUsize,
    incidents: [AtomicU64; Incident::ALL.len()],
    recent_incidents: Mutex<MinuteWindow<{ Incident::ALL.len() }>>,
}

/// In bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measurement {
    /// Bytes that the kernel cannot reclaim, or an upper bound on them if that bound is low.
    pub(super) used: u64,
    pub(super) limit: u64,
}

/// A way in which a shortage affects traffic.
#[crds::apply(crds::named_enum!)]
pub(super) enum Incident {
    RejectedForMemory,
    RejectedAtConnectionLimit,
    DroppedDatagram,
    /// A second in which a transfer needed more than the other transfers had left.
    SlowedByTransfers,
    /// A second in which a transfer needed more than the measured usage allowed.
    SlowedByUsage,
}

impl Controller {
    pub(super) const fn new(budget: &'static Budget) -> Self {
        Self {
            budget,
            percent_used: AtomicU8::new(0),
            next_measurement: Mutex::new(None),
            has_failed_to_measure: AtomicBool::new(false),
            stored_bytes: AtomicU64::new(0),
            stalled_transfers: AtomicUsize::new(0),
            incidents: [const { AtomicU64::new(0) }; Incident::ALL.len()],
            recent_incidents: Mutex::new(MinuteWindow::new([0; Incident::ALL.len()])),
        }
    }

    #[inline]
    pub(super) fn level(&self) -> MemoryLevel {
        match self.percent_used() {
            CRITICAL_PERCENT.. => MemoryLevel::Critical,
            FULL_PERCENT.. => MemoryLevel::Full,
            HIGH_PERCENT.. => MemoryLevel::High,
            _ => MemoryLevel::Normal,
        }
    }

    #[inline]
    pub(super) fn percent_used(&self) -> u8 {
        self.percent_used.load(Relaxed)
    }

    /// Calls `measure` if usage may have grown much since the last call. Returns `true` if it has a new result.
    pub(super) fn refresh(&self, now: Instant, measure: impl FnOnce() -> Option<Measurement>) -> bool {
        let Some(mut next) = self.next_measurement.try_lock().filter(|next| **next <= Some(now)) else {
            return false;
        };
        let measurement = measure();
        self.has_failed_to_measure.store(measurement.is_none(), Relaxed);
        // Measuring fails while descriptors are exhausted, which is when the last result matters most.
        *next = Some(now + measurement.map_or(MEASURE_RETRY_INTERVAL, |measurement| self.apply(measurement)));
        measurement.is_some()
    }

    /// Returns how long the measurement stays good enough.
    fn apply(&self, Measurement { used, limit }: Measurement) -> Duration {
        let stored = self.stored_bytes.load(Relaxed).min(used).min(limit - 1);
        let (used, limit) = (used - stored, limit - stored);
        self.percent_used.store((used * 100 / limit).min(100) as u8, Relaxed);
        let headroom = high_threshold(limit).saturating_sub(used);
        self.budget.update(limit as usize, headroom as usize);
        let bytes_per_nanosecond = if self.budget.is_overcommitted() { WAKING_RATE } else { TRANSFER_RATE };
        // Near the limit, each level must be seen in time.
        let interval =
            Duration::from_nanos(headroom.max(limit.saturating_sub(used) / 8) / bytes_per_nanosecond);
        interval.clamp(MIN_MEASURE_INTERVAL, MAX_MEASURE_INTERVAL)
    }

    pub(super) fn set_stored_bytes(&self, bytes: u64) {
        self.stored_bytes.store(bytes, Relaxed);
    }

    pub(super) fn are_many_stalled(&self) -> bool {
        self.stalled_transfers.load(Relaxed) > GUARANTEED_CONCURRENCY
    }

    pub(super) fn record(&self, incident: Incident, count: u64) {
        self.incidents[incident as usize].fetch_add(count, Relaxed);
    }

    /// Call this once per second while transfers run.
    pub(super) fn record_slowdown(&self) {
        if self.budget.take_starvation_flag() {
            let unreserved = self.budget.capacity().saturating_sub(self.budget.reserved());
            let is_usage_high = self.budget.headroom() <= unreserved;
            self.record(if is_usage_high { Incident::SlowedByUsage } else { Incident::SlowedByTransfers }, 1);
        }
    }

    pub(super) fn count(&self, incident: Incident) -> u64 {
        self.incidents[incident as usize].load(Relaxed)
    }

    /// Returns a problem for each kind of incident in about the last minute.
    pub(super) fn problems(&self) -> Vec<SidecarProblem> {
        let counts = self.recent_incidents.lock().update(Incident::ALL.map(|incident| self.count(incident)));
        let recent = Incident::ALL.into_iter().zip(counts);
        let mut problems: Vec<_> = recent.filter_map(|(incident, count)| incident.problem(count)).collect();
        if self.has_failed_to_measure.load(Relaxed) {
            let message = "failed to read the cgroup's memory usage, so an overload may go unnoticed";
            let fix = "raise the open file limit, or make /sys/fs/cgroup readable";
            let problem = SidecarProblem::new(Code::Impaired, "the sidecar", message, fix);
            problems.push(SidecarProblem { severity: Severity::Warning, ..problem });
        }
        problems
    }
}

impl Incident {
    /// Returns the cause and its fix.
    pub(super) fn describe(self) -> (&'static str, &'static str) {
        let more_memory = "raise the sidecar's memory limit or add replicas";
        match self {
            Self::RejectedForMemory => ("rejecting traffic because memory is short", more_memory),
            Self::RejectedAtConnectionLimit => {
                ("rejecting traffic at the connection limit", "raise the open file limit or add replicas")
            }
            Self::DroppedDatagram => {
                ("dropping UDP responses because the memory limit leaves their buffers small", more_memory)
            }
            Self::SlowedByTransfers => {
                ("slowing transfers because running and paused ones hold the buffer budget", more_memory)
            }
            Self::SlowedByUsage => ("slowing transfers because memory is short", more_memory),
        }
    }

    fn problem(self, count: u64) -> Option<SidecarProblem> {
        let (message, fix) = self.describe();
        let problem = || SidecarProblem::new(Code::Overloaded, "the sidecar", message, fix);
        let warning = || SidecarProblem { severity: Severity::Warning, ..problem() };
        match self {
            Self::RejectedForMemory | Self::RejectedAtConnectionLimit => {
                (count > 0).then(|| SidecarProblem { failed_calls: count, ..problem() })
            }
            Self::DroppedDatagram => (count > 0).then(warning),
            Self::SlowedByTransfers | Self::SlowedByUsage => (count >= MIN_SLOW_SECONDS).then(warning),
        }
    }
}

pub(super) fn high_threshold(limit: u64) -> u64 {
    limit / 100 * u64::from(HIGH_PERCENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Demand, Reservation};

    const MIB: u64 = 1 << 20;

    fn controller() -> Controller {
        Controller::new(Box::leak(Box::new(Budget::new(1 << 30))))
    }

    fn messages(controller: &Controller) -> Vec<(String, u64)> {
        controller.problems().into_iter().map(|problem| (problem.message, problem.failed_calls)).collect()
    }

    #[test]
    fn growing_usage_passes_each_level_before_the_limit() {
        const STEP: Duration = Duration::from_micros(100);
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let controller = controller();
            let stored = random.u64(..512 * MIB);
            let limit = stored + random.u64(64 * MIB..1024 * MIB);
            controller.set_stored_bytes(stored);
            let has_idle_windows = random.bool();
            let mut idle = controller.budget.reservation();
            idle.renew(if has_idle_windows { limit as usize } else { 0 }, 0);
            let rate = if has_idle_windows { WAKING_RATE } else { TRANSFER_RATE };
            let mut now = Instant::now();
            let mut used = stored;
            let mut levels = vec![MemoryLevel::Normal];
            while used < limit {
                controller.refresh(now, || Some(Measurement { used, limit }));
                levels.push(controller.level());
                levels.dedup();
                now += STEP;
                used += random.u64(..=rate * STEP.as_nanos() as u64);
            }
            assert_eq!(levels.len(), 4, "seed {seed}: {levels:?}");
        }
    }

    #[test]
    fn failed_measurement_keeps_the_level_and_is_reported() {
        let controller = controller();
        let mut now = Instant::now();
        for (used_mib, level, problems) in [
            (Some(120), MemoryLevel::Critical, 0),
            (None, MemoryLevel::Critical, 1),
            (Some(9), MemoryLevel::Normal, 0),
        ] {
            controller
                .refresh(now, || used_mib.map(|used| Measurement { used: used * MIB, limit: 128 * MIB }));
            assert_eq!((controller.level(), controller.problems().len()), (level, problems));
            assert_eq!(controller.budget.headroom() > 0, level == MemoryLevel::Normal);
            now += MEASURE_RETRY_INTERVAL;
        }
    }

    #[test]
    fn lasting_slowdown_is_reported_with_its_cause() {
        const DISTANT: Demand = Demand { needed: 4 << 20, preferred: 0 };
        for (used_mib, others, are_idle, cause) in [
            (20, 0, false, None),
            (20, 100, true, None),
            (20, 100, false, Some(Incident::SlowedByTransfers)),
            (95, 0, false, Some(Incident::SlowedByUsage)),
        ] {
            let controller = controller();
            controller
                .refresh(Instant::now(), || Some(Measurement { used: used_mib * MIB, limit: 128 * MIB }));
            let reserve = || {
                let mut reservation = controller.budget.reservation();
                reservation.set(reservation.allowance(DISTANT, 0));
                reservation
            };
            let mut held: Vec<_> = (0..others).map(|_| reserve()).collect();
            held.iter_mut().filter(|_| are_idle).for_each(Reservation::lapse);
            for _ in 0..MIN_SLOW_SECONDS {
                assert!(controller.problems().is_empty());
                drop(reserve());
                controller.record_slowdown();
            }
            assert_eq!(
                messages(&controller),
                Vec::from_iter(cause.map(|cause| (cause.describe().0.to_owned(), 0)))
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_cause_reports_its_own_rejections_for_a_minute() {
        let controller = controller();
        controller.record(Incident::RejectedForMemory, 7);
        controller.record(Incident::RejectedAtConnectionLimit, 1);
        let expected = [
            ("rejecting traffic because memory is short".to_owned(), 7),
            ("rejecting traffic at the connection limit".to_owned(), 1),
        ];
        assert_eq!(messages(&controller), expected);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(controller.problems().is_empty());
    }
}
