//! Tracks the listeners that failed to open or update. They are retried, because an address may be freed or a
//! missing file created.

use std::time::Duration;

use sidecar_core::config::RuntimeConfig;
use tokio::time::Instant;

use crate::admin::RejectedListener;

/// Delay before the first retry. It doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct ListenerFailures {
    pub(crate) listeners: Vec<RejectedListener>,
    /// The time of the last attempt, if a listener might still open without a configuration change.
    last_attempt: Option<Instant>,
    backoff: Duration,
}

impl ListenerFailures {
    /// Logs the changes since the last attempt, and schedules the first retry.
    pub(crate) fn record(&mut self, failures: Vec<RejectedListener>, config: &RuntimeConfig) {
        for failure in failures.iter().filter(|failure| !self.listeners.contains(failure)) {
            tracing::error!(listener = failure.listener, "{failure}");
        }
        for previous in &self.listeners {
            if !failures.iter().any(|failure| failure.listener == previous.listener) {
                tracing::info!(listener = previous.listener, "listener recovered");
            }
        }
        let can_retry = failures.iter().any(|failure| config.blocked_reason(&failure.listener).is_none());
        let last_attempt = can_retry.then(Instant::now);
        *self = Self { listeners: failures, last_attempt, backoff: INITIAL_BACKOFF };
    }

    pub(super) fn record_retry(&mut self, failures: Vec<RejectedListener>, config: &RuntimeConfig) {
        let backoff = MAX_BACKOFF.min(self.backoff * 2);
        self.record(failures, config);
        self.backoff = backoff;
    }

    pub(crate) fn will_retry(&self) -> bool {
        self.last_attempt.is_some()
    }

    pub(super) fn is_retry_due(&self) -> bool {
        self.last_attempt.is_some_and(|attempt| attempt.elapsed() >= self.backoff)
    }
}
