//! The health-check loop for one server.

mod batches;

use std::{future::Future, mem, ops::RangeInclusive, sync::Arc, time::Duration};

use crds::{
    config::{CheckSchedule, HealthCheck, ServerCheck},
    names::aws::is_s3_host,
};
use sidecar_net::tls::TlsClient;
use tokio::time::{Instant, sleep_until};

pub(super) use self::batches::CheckBatches;
use super::{
    HealthStatus,
    cause::CheckFailure,
    health::{DownReason, HealthThresholds, HealthTracker},
    subscribers::{CheckResult, CheckSubscribers},
    watcher::HealthVerdict,
};
use crate::probe::{Probe, ProbeError};

/// Minimum time between two checks, however often the data path requests one.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time between checks of a backend that refuses connections. It is short because the backend may
/// restart at any moment, and a refused connection costs little.
const CHECK_INTERVAL_AFTER_REFUSAL: Duration = Duration::from_millis(500);

/// The probe, timing and thresholds of an active health check.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct HealthCheckConfig {
    pub(super) probe: Probe,
    /// TLS configuration for checks. Overrides the one that traffic uses.
    pub(super) tls: Option<Arc<TlsClient>>,
    /// Bytes sent at the start of each connection, such as a PROXY protocol header.
    pub(super) connection_preface: Vec<u8>,
    /// The port to check instead of the backend's own.
    pub(super) port: Option<u16>,
    /// Whether the backend serves UDP traffic. The check itself may use another transport.
    pub(super) backend_uses_udp: bool,
    interval: Duration,
    /// Maximum random deviation from the interval, so that sidecars do not check in lockstep.
    jitter_percent: u32,
    pub(super) timeout: Duration,
    thresholds: HealthThresholds,
    /// If set, a healthy backend is checked only after a request to it fails.
    check_only_after_request_failure: bool,
    /// If set, a new backend counts as healthy without a check.
    skips_first_check: bool,
}

/// Transport settings for the health checks of a TCP or UDP listener. They supplement the [`ServerCheck`].
#[derive(Debug, Clone, Default)]
pub(super) struct CheckTransport {
    /// TLS configuration for checks. Overrides the one that traffic uses.
    pub(super) tls: Option<Arc<TlsClient>>,
    /// Bytes sent at the start of each health-check connection, such as a PROXY protocol header. They are not
    /// sent to a separate health-check port.
    pub(super) connection_preface: Vec<u8>,
    pub(super) backend_uses_udp: bool,
}

impl HealthCheckConfig {
    pub(super) fn for_l4(check: &ServerCheck, transport: CheckTransport) -> Self {
        // Send the preface (such as a PROXY protocol header) only to the traffic port. The server on a
        // separate health-check port does not expect it.
        let preface = if check.schedule.port.is_none() { transport.connection_preface } else { Vec::new() };
        let base = Self::from_schedule(&check.schedule, check.unhealthy_threshold, Probe::for_l4(check));
        Self {
            tls: transport.tls,
            connection_preface: preface,
            backend_uses_udp: transport.backend_uses_udp,
            ..base
        }
    }

    pub(super) fn for_http(check: &HealthCheck, is_last_site: bool) -> Self {
        let base = Self::from_schedule(
            &check.schedule,
            check.unhealthy_threshold,
            Probe::for_site(check, is_last_site),
        );
        Self { check_only_after_request_failure: check.optimistic, ..base }
    }

    fn from_schedule(schedule: &CheckSchedule, unhealthy_threshold: u32, probe: Probe) -> Self {
        Self {
            probe,
            tls: None,
            connection_preface: Vec::new(),
            port: schedule.port,
            backend_uses_udp: false,
            interval: schedule.interval.as_std().max(MIN_CHECK_INTERVAL),
            jitter_percent: schedule.jitter_percent.min(100),
            timeout: schedule.timeout.as_std().max(Duration::from_millis(1)),
            thresholds: HealthThresholds {
                healthy: schedule.healthy_threshold.max(1),
                unhealthy: unhealthy_threshold.max(1),
            },
            check_only_after_request_failure: false,
            skips_first_check: false,
        }
    }

    /// Adapts the check to the name of its server. AWS replaces S3's addresses every few seconds, and removes broken ones
    /// itself, so connecting to each one in advance shows nothing.
    pub(super) fn for_host(self: &Arc<Self>, host: Option<&str>) -> Arc<Self> {
        if self.probe != Probe::Tcp || !host.is_some_and(is_s3_host) {
            return Arc::clone(self);
        }
        Arc::new(Self {
            check_only_after_request_failure: true,
            skips_first_check: true,
            ..Self::clone(self)
        })
    }

    /// Returns `true` if the check requires a replication role.
    pub(super) fn checks_replication_role(&self) -> bool {
        self.probe.required_role().is_some()
    }

    /// Returns `true` if this check requires a replication role that `previous` did not require. Earlier
    /// check results are then no longer valid.
    pub(super) fn requires_new_replication_role(&self, previous: Option<&Self>) -> bool {
        self.checks_replication_role()
            && self.probe.required_role() != previous.and_then(|previous| previous.probe.required_role())
    }

    fn classify_failure(&self, failure: &ProbeError, previous: HealthStatus) -> DownReason {
        match failure {
            ProbeError::Refused | ProbeError::SocketNotFound => DownReason::Refused,
            ProbeError::WrongRole { .. } => DownReason::WrongRole,
            // The server has not yet shown that it has the required replication role. Treat it as having the
            // wrong role, so that it is not used even as a last resort.
            _ if self.checks_replication_role()
                && !matches!(previous, HealthStatus::Up | HealthStatus::Down(DownReason::CheckFailed)) =>
            {
                DownReason::WrongRole
            }
            _ => DownReason::CheckFailed,
        }
    }

    /// Returns the range of the interval between checks, or `None` if only a failed request triggers the next one.
    fn next_interval(&self, health: &HealthTracker, was_refused: bool) -> Option<RangeInclusive<Duration>> {
        if self.check_only_after_request_failure && health.is_up_without_failures() {
            return None;
        }
        let is_port_closed = was_refused && health.status().is_down()
            || health.status() == HealthStatus::Down(DownReason::Refused);
        let interval =
            if is_port_closed { self.interval.min(CHECK_INTERVAL_AFTER_REFUSAL) } else { self.interval };
        let scaled = |percent| (interval.saturating_mul(percent) / 100).max(MIN_CHECK_INTERVAL);
        Some(scaled(100 - self.jitter_percent)..=scaled(100 + self.jitter_percent))
    }
}

/// Runs the health-check loop until the future is dropped. `initial` is the status from earlier checks of the
/// same server.
pub(super) async fn run_check_loop<C: Future<Output = Result<(), ProbeError>>>(
    subscribers: &CheckSubscribers,
    config: &HealthCheckConfig,
    batches: &CheckBatches,
    initial: HealthStatus,
    check: impl Fn() -> C,
) {
    let mut health = HealthTracker::new(initial);
    let mut reported = None;
    let mut is_skipped = config.skips_first_check && initial.is_usable();
    loop {
        let started = Instant::now();
        let sequence = subscribers.start_check();
        // Boxed, so that an idle task does not hold the memory of a running check.
        let outcome = if mem::take(&mut is_skipped) { Ok(()) } else { Box::pin(check()).await };
        let server_full = outcome.as_ref().is_err_and(ProbeError::is_server_full);
        subscribers.finish_check(sequence, CheckResult::from_outcome(&outcome));
        let result = match &outcome {
            // A server that reports too many connections is alive, so the check passes. If the check requires
            // a replication role, this applies only to a server that was already healthy.
            Err(_)
                if server_full
                    && (health.status() == HealthStatus::Up || !config.checks_replication_role()) =>
            {
                Ok(())
            }
            outcome => {
                outcome.as_ref().copied().map_err(|failure| config.classify_failure(failure, health.status()))
            }
        };
        // Bypass the failure threshold if the server has the wrong role or if requests have also failed to
        // connect.
        let confirmed = subscribers.any_backend_has_connect_failure() || result == Err(DownReason::WrongRole);
        let needs_role = config.checks_replication_role();
        let is_denied = match outcome {
            Err(ProbeError::Denied(_)) => true,
            // Without the role, calls that the rules admit cannot be served. That is an outage.
            Err(ProbeError::CheckPortDenied(_)) => !needs_role,
            _ => false,
        };
        if is_denied {
            health = HealthTracker::new(HealthStatus::Denied { needs_role });
        } else if !server_full || result.is_ok() {
            health.record_check(result, confirmed, config.thresholds);
        }
        if result.is_ok() || is_denied {
            subscribers.clear_connect_failures();
        }
        let was_refused = matches!(outcome, Err(ProbeError::CheckPortRefused));
        let is_only_check_denied = matches!(outcome, Err(ProbeError::CheckPortDenied(_)));
        let failure =
            outcome.err().filter(|_| !health.status().is_usable()).map(|error| CheckFailure::from(&error));
        let verdict = HealthVerdict { health: health.status(), check_failure: failure };
        if reported.as_ref() != Some(&verdict) {
            if is_denied && is_only_check_denied {
                tracing::warn!(
                    failure = verdict.check_failure.as_ref().map(|failure| failure.error.as_str()),
                    "the mesh admits calls to a backend, but not its health checks"
                );
            }
            subscribers.report(verdict.clone()).await;
            reported = Some(verdict);
        }
        let interval = config.next_interval(&health, was_refused);
        let next = interval.map(|range| batches.schedule(started + *range.start()..=started + *range.end()));
        tokio::select! {
            () = sleep_until(next.unwrap_or(started)), if next.is_some() => {}
            () = subscribers.check_trigger.notified() => sleep_until(started + MIN_CHECK_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests;
