//! Keeps the process within its memory limit. The [`Budget`] sizes buffers so that slow peers cause only
//! backpressure, and the [`MemoryLevel`] tells the data plane to shed load if there are too many even so.
//!
//! Usage is measured rather than estimated from connections, because the store, the cache and the kernel's
//! sockets count against the same limit.

mod budget;
mod cgroup;
mod demand;
mod stalls;

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crds::diagnosis::{Code, SidecarProblem};
use parking_lot::Mutex;
use sidecar_base::{housekeeping::record_activity, minute_window::MinuteWindow};

use self::cgroup::{MemoryCgroup, own_anonymous_bytes};
pub use self::{
    budget::{BUDGET, Budget, MAX_INITIAL_SIZE, OpenCount, Reservation},
    demand::Demand,
    stalls::StallGuard,
};
pub(crate) use self::{
    demand::{DemandMeter, EARLY_SIZE},
    stalls::{AcceptPacer, must_shed_backlog},
};
use crate::limits::LogThrottle;

/// A thread always takes this many connections and requests. They cannot be what fills the memory.
pub const GUARANTEED_CONCURRENCY: usize = 32;
/// A buffer counts as unused after this long without bulk data.
pub(crate) const IDLE_PERIOD: Duration = Duration::from_secs(1);
const HIGH_PERCENT: u8 = 70;
const FULL_PERCENT: u8 = 80;
const CRITICAL_PERCENT: u8 = 90;
const MIN_MEASURE_INTERVAL: Duration = Duration::from_millis(1);
const MAX_MEASURE_INTERVAL: Duration = Duration::from_secs(1);

static CGROUP: LazyLock<Option<MemoryCgroup>> = LazyLock::new(MemoryCgroup::for_this_process);
static PERCENT_USED: AtomicU8 = AtomicU8::new(0);
static NEXT_MEASUREMENT: Mutex<Option<Instant>> = Mutex::new(None);
static STORED_BYTES: AtomicU64 = AtomicU64::new(0);
/// The cause of the last rejection, and its fix.
static LAST_REJECTION: Mutex<Option<(&str, &str)>> = Mutex::new(None);
static REJECTIONS: AtomicU64 = AtomicU64::new(0);
static RECENT_REJECTIONS: Mutex<MinuteWindow<1>> = Mutex::new(MinuteWindow::new([0]));
static LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);

/// Each level adds to the measures of the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryLevel {
    Normal,
    /// Idle tunnels close, and windows and buffers stop growing.
    High,
    /// New connections are rejected, with a reason if their protocol allows it.
    Full,
    /// New connections are reset unread, and requests on open ones are rejected.
    Critical,
}

/// Returns the level as of the latest measurement.
#[inline]
pub fn level() -> MemoryLevel {
    match PERCENT_USED.load(Ordering::Relaxed) {
        CRITICAL_PERCENT.. => MemoryLevel::Critical,
        FULL_PERCENT.. => MemoryLevel::Full,
        HIGH_PERCENT.. => MemoryLevel::High,
        _ => MemoryLevel::Normal,
    }
}

/// Like [`level`], but measures first if usage may have grown much. Call this when taking on more work.
pub fn refresh_level() -> MemoryLevel {
    if let Some(cgroup) = &*CGROUP
        && let Some(mut next) = NEXT_MEASUREMENT.try_lock()
        && *next < Some(Instant::now())
    {
        // The files cannot be opened while descriptors are exhausted, which must not lift the budget.
        let Some((used, limit)) = measure(cgroup) else {
            PERCENT_USED.store(0, Ordering::Relaxed);
            *next = Some(Instant::now() + MAX_MEASURE_INTERVAL);
            return MemoryLevel::Normal;
        };
        let stored = STORED_BYTES.load(Ordering::Relaxed).min(used).min(limit - 1);
        let (used, limit) = (used - stored, limit - stored);
        PERCENT_USED.store((used * 100 / limit).min(100) as u8, Ordering::Relaxed);
        let headroom = high_threshold(limit).saturating_sub(used);
        BUDGET.update(limit as usize, headroom as usize);
        if headroom == 0 || BUDGET.is_contended() {
            record_activity();
        }
        // Usage grows by no more than about a byte per nanosecond. Near the limit, each level must be seen in time.
        let interval = Duration::from_nanos(headroom.max(limit.saturating_sub(used) / 8));
        *next = Some(Instant::now() + interval.clamp(MIN_MEASURE_INTERVAL, MAX_MEASURE_INTERVAL));
    }
    level()
}

/// Returns the memory limit in bytes, if there is one.
pub fn limit() -> Option<u64> {
    CGROUP.as_ref()?.limit()
}

pub(crate) fn limit_includes_sockets() -> bool {
    CGROUP.as_ref().is_some_and(MemoryCgroup::includes_sockets)
}

/// Excludes the key-value store's data from both the usage and the limit. Rejections cannot free that memory, so a
/// large store would otherwise look like an overload that never ends.
pub fn set_stored_bytes(bytes: u64) {
    STORED_BYTES.store(bytes, Ordering::Relaxed);
}

/// Counts and logs a connection or request that was given up for lack of memory.
pub fn record_rejection() {
    record("rejecting traffic because memory is short", "raise the sidecar's memory limit or add replicas");
}

pub(crate) fn record_rejection_at_connection_limit() {
    record("rejecting traffic at the connection limit", "raise the open file limit or add replicas");
}

fn record(message: &'static str, fix: &'static str) {
    REJECTIONS.fetch_add(1, Ordering::Relaxed);
    *LAST_REJECTION.lock() = Some((message, fix));
    if LOG_THROTTLE.should_log() {
        let percent_used = PERCENT_USED.load(Ordering::Relaxed);
        tracing::warn!(limit_mib = limit().map(|limit| limit >> 20), percent_used, "{message}; {fix}");
    }
}

/// Returns a problem if traffic was rejected in about the last minute.
pub fn problem() -> Option<SidecarProblem> {
    let (message, fix) = (*LAST_REJECTION.lock())?;
    let [failed_calls] = RECENT_REJECTIONS.lock().update([rejection_count()]);
    (failed_calls > 0).then(|| SidecarProblem {
        failed_calls,
        ..SidecarProblem::new(Code::Overloaded, "the sidecar", message, fix)
    })
}

pub fn rejection_count() -> u64 {
    REJECTIONS.load(Ordering::Relaxed)
}

/// Returns the bytes that the kernel cannot reclaim, or an upper bound if that is low, and the limit.
fn measure(cgroup: &MemoryCgroup) -> Option<(u64, u64)> {
    let limit = cgroup.limit()?;
    let usage = cgroup.usage()?;
    if usage < high_threshold(limit) / 2 {
        return Some((usage, limit));
    }
    let details = cgroup.details()?;
    // Shedding load does not help if an application in the same cgroup has most of the memory.
    let own = own_anonymous_bytes()?;
    Some((if own < details.anonymous / 2 { own } else { usage.saturating_sub(details.page_cache) }, limit))
}

fn high_threshold(limit: u64) -> u64 {
    limit / 100 * u64::from(HIGH_PERCENT)
}
