//! Decides whether to retry a request whose response is late.
//!
//! Unless configured otherwise, it is retried only if its backend fails a probe while another one passes. An
//! expensive request would be just as slow elsewhere, and a retry would double its cost. A request in a silent
//! tunnel is also retried once its backend has answered through another tunnel.

use std::time::{Duration, Instant};

use sidecar_core::balance::{AttemptFailure, Liveness, NextAttempt};

use super::{hang_probe::POLL_INTERVAL, planner::AttemptPlanner, pool::ConnectionPool};
use crate::settings::Timeouts;

/// How often the backend of a late request is looked at, since it may hang at any time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of other backends that are probed at once before a retry.
const MAX_PROBED_ALTERNATIVES: usize = 16;

/// The action to take for a request whose response is late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlowResponseAction {
    /// Retry the request. The retry budget has already been charged.
    Retry,
    /// Like `Retry`, but the network has lost the tunnel, so the same backend may be tried again.
    Reconnect,
    /// Wait this long, then evaluate again.
    RecheckAfter(Duration),
    /// Keep waiting until the idle or total timeout expires.
    KeepWaiting,
    /// Fail the request, because its route allows no more time.
    TimedOut,
}

impl SlowResponseAction {
    pub(super) fn is_retry(self) -> bool {
        matches!(self, Self::Retry | Self::Reconnect)
    }
}

/// Decides what to do with a retryable request that waits for `pool`'s backend. `host` is its `Host` header, and
/// `silent_since` the time at which its tunnel fell silent.
pub(super) fn evaluate(
    planner: AttemptPlanner<'_>,
    pool: &ConnectionPool,
    host: &[u8],
    silent_since: Option<Instant>,
    timeouts: &Timeouts,
) -> SlowResponseAction {
    let upstream = planner.upstream;
    let action = if silent_since.is_some_and(|time| pool.backend.liveness.has_responded_since(time))
        && planner.clone().with_failure(pool, AttemptFailure::StaleConnection).has_next_attempt()
    {
        SlowResponseAction::Reconnect
    } else if !timeouts.always_retry_slow_responses {
        retry_if_hung(planner, pool, host, silent_since.is_some())
    } else if planner.with_failure(pool, AttemptFailure::ResponseTimedOut).has_next_attempt() {
        SlowResponseAction::Retry
    } else {
        SlowResponseAction::KeepWaiting
    };
    if action.is_retry() && !upstream.try_charge_retry_budget(&pool.backend.address_label) {
        return SlowResponseAction::RecheckAfter(timeouts.first_byte);
    }
    action
}

fn retry_if_hung(
    planner: AttemptPlanner<'_>,
    pool: &ConnectionPool,
    host: &[u8],
    is_tunnel_silent: bool,
) -> SlowResponseAction {
    // This backend answered a probe just before it got the request. If it has stopped too, then the request
    // itself blocks its server, as it does in a server with one worker.
    if planner.log.count(|failure| failure == AttemptFailure::Hung) > 0 {
        return SlowResponseAction::KeepWaiting;
    }
    let backends = planner.upstream.backends();
    if !is_tunnel_silent && backends.pools.iter().all(|other| other.backend.id == pool.backend.id) {
        return SlowResponseAction::RecheckAfter(RECHECK_INTERVAL);
    }
    match pool.liveness(host) {
        Liveness::Probing => return SlowResponseAction::RecheckAfter(POLL_INTERVAL),
        Liveness::Hung => {}
        _ => return SlowResponseAction::RecheckAfter(RECHECK_INTERVAL),
    }
    // Alternatives that turn out to be hung drop out of the next choice, which may then be another site.
    let NextAttempt::Try(ids) = planner.with_failure(pool, AttemptFailure::Hung).next_attempt() else {
        return SlowResponseAction::RecheckAfter(RECHECK_INTERVAL);
    };
    let alternatives = backends.pools.iter().filter(|other| ids.binary_search(&other.backend.id).is_ok());
    let states: Vec<_> =
        alternatives.take(MAX_PROBED_ALTERNATIVES).map(|other| other.liveness(host)).collect();
    if states.contains(&Liveness::Probing) {
        SlowResponseAction::RecheckAfter(POLL_INTERVAL)
    } else if states.contains(&Liveness::Responsive) {
        SlowResponseAction::Retry
    } else {
        SlowResponseAction::RecheckAfter(RECHECK_INTERVAL)
    }
}
