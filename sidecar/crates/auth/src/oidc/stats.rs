//! Counts logins and session refreshes, and remembers the last failure for the sidecar's status.

use std::{
    collections::BTreeMap,
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::telemetry::series::{self, MetricValue};
use sidecar_net::limits::LogThrottle;
use tokio::time::Instant;

crds::metrics! {
    /// Descriptors of the login metrics.
    pub const DESCRIPTORS;

    LOGINS: Counter = "sidecar_logins", &["issuer", "result"],
        "Number of completed browser logins, by result: `allowed`, `denied` (by a rule or by the issuer) or `failed`",
        "When `failed` increases: users cannot log in. See the sidecar's log for the cause";

    REFRESHES: Counter = "sidecar_session_refreshes", &["issuer", "result"],
        "Number of session refreshes at the issuer, by result: `allowed`, `denied` or `failed`",
        "When `failed` increases: sessions continue with outdated claims. See the sidecar's log for the cause";
}

/// How long a failed login is reported in the status, unless another login succeeds first.
const FAILURE_REPORT_DURATION: Duration = Duration::from_secs(15 * 60);

/// Minimum interval between log lines about errors that any client can provoke.
const REJECTION_LOG_INTERVAL_SECS: u64 = 10;

const OUTCOME_LABELS: [&str; 3] = ["allowed", "denied", "failed"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginOutcome {
    Allowed,
    Denied,
    Failed,
}

/// One counter for each [`LoginOutcome`].
type OutcomeCounters = [AtomicU64; OUTCOME_LABELS.len()];

#[derive(Default)]
pub(super) struct LoginStats {
    logins: OutcomeCounters,
    refreshes: OutcomeCounters,
    last_failure: Mutex<Option<(Instant, String)>>,
    rejection_log_throttle: LogThrottle<REJECTION_LOG_INTERVAL_SECS>,
}

impl LoginStats {
    /// Records a login for which the issuer identified a user, which shows that the issuer works.
    pub(super) fn record_login(&self, outcome: LoginOutcome) {
        self.logins[outcome as usize].fetch_add(1, Ordering::Relaxed);
        *self.last_failure.lock() = None;
    }

    pub(super) fn record_failure(&self, reason: String) {
        self.logins[LoginOutcome::Failed as usize].fetch_add(1, Ordering::Relaxed);
        *self.last_failure.lock() = Some((Instant::now(), reason));
    }

    /// Records a login that the issuer rejected. Returns `true` if it should be logged.
    pub(super) fn record_rejection(&self) -> bool {
        self.logins[LoginOutcome::Denied as usize].fetch_add(1, Ordering::Relaxed);
        self.rejection_log_throttle.should_log()
    }

    pub(super) fn record_refresh(&self, outcome: LoginOutcome) {
        self.refreshes[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the reason if the last login failed recently.
    pub(super) fn recent_failure(&self) -> Option<String> {
        let (time, reason) = self.last_failure.lock().clone()?;
        (time.elapsed() < FAILURE_REPORT_DURATION).then_some(reason)
    }
}

/// Encodes the counters of all clients, summed by issuer.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, clients: &[(&str, &LoginStats)]) -> fmt::Result {
    let sum = |select: fn(&LoginStats) -> &OutcomeCounters| {
        let mut totals = BTreeMap::<_, u64>::new();
        for (issuer, stats) in clients {
            for (result, counter) in OUTCOME_LABELS.into_iter().zip(select(stats)) {
                *totals.entry([("issuer", *issuer), ("result", result)]).or_default() +=
                    counter.load(Ordering::Relaxed);
            }
        }
        totals.into_iter().map(|(labels, count)| (labels, MetricValue::Count(count)))
    };
    series::encode_family(encoder, &LOGINS, sum(|stats| &stats.logins))?;
    series::encode_family(encoder, &REFRESHES, sum(|stats| &stats.refreshes))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_report_expires() {
        let stats = LoginStats::default();
        stats.record_failure("down".to_owned());
        assert_eq!(stats.recent_failure().as_deref(), Some("down"));
        advance(FAILURE_REPORT_DURATION).await;
        assert_eq!(stats.recent_failure(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_logging_is_throttled() {
        let stats = LoginStats::default();
        assert_eq!([stats.record_rejection(), stats.record_rejection()], [true, false]);
        advance(Duration::from_secs(REJECTION_LOG_INTERVAL_SECS)).await;
        assert!(stats.record_rejection());
    }
}
