//! The subscribers of a shared health check: one backend for each listener that checks the same server with
//! the same settings.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crds::units::Address;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::watcher::{CheckObservers, HealthCheckEvent, HealthReport, HealthVerdict};
use crate::probe::{HttpProbe, ProbeError};

/// The sequence number of the most recently started health check in this process.
static CHECK_SEQUENCE: AtomicU64 = AtomicU64::new(0);

/// The result of one health check, before any threshold is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckResult {
    /// The check found no fault.
    Passed = 0,
    /// The server is alive, but at its connection limit.
    ServerFull = 1,
    /// The port is closed. The server may still be finishing its requests.
    Refused = 2,
    Failed = 3,
}

impl CheckResult {
    pub(super) fn from_outcome(outcome: &Result<(), ProbeError>) -> Self {
        match outcome {
            Ok(()) | Err(ProbeError::Denied(_) | ProbeError::CheckPortDenied(_)) => Self::Passed,
            Err(error) if error.is_server_full() => Self::ServerFull,
            Err(ProbeError::Refused | ProbeError::CheckPortRefused | ProbeError::SocketNotFound) => {
                Self::Refused
            }
            Err(_) => Self::Failed,
        }
    }
}

/// A health check's view of a backend, independent of its protocol-specific metrics.
pub(super) trait HealthCheckTarget: Send + Sync {
    fn id(&self) -> u64;

    fn site(&self) -> &str;

    /// Returns `true` if a request has failed to connect since the last successful check.
    fn has_recent_connect_failure(&self) -> bool;

    /// Clears the backend's recent connect failure after a check has reached the server.
    fn clear_connect_failure(&self);

    fn record_check(&self, sequence: u64, result: CheckResult);
}

pub(super) struct CheckSubscriber {
    pub(super) backend: Arc<dyn HealthCheckTarget>,
    pub(super) subscription_id: u64,
    pub(super) observers: CheckObservers,
}

#[derive(Default)]
pub(super) struct CheckSubscribers {
    /// Triggers an immediate check.
    pub(super) check_trigger: Arc<Notify>,
    state: Mutex<CheckState>,
}

#[derive(Default)]
struct CheckState {
    last_verdict: Option<HealthVerdict>,
    subscribers: Vec<Arc<CheckSubscriber>>,
}

/// Returns the sequence number of the most recently started check. Later checks have higher numbers.
pub(super) fn last_check_sequence() -> u64 {
    CHECK_SEQUENCE.load(Ordering::Relaxed)
}

impl CheckSubscribers {
    /// Adds a subscriber and returns the latest verdict, if there is one.
    pub(super) fn add(&self, subscriber: CheckSubscriber) -> Option<HealthVerdict> {
        let mut state = self.state.lock();
        state.subscribers.push(Arc::new(subscriber));
        state.last_verdict.clone()
    }

    pub(super) fn remove(&self, subscription_id: u64) {
        self.state.lock().subscribers.retain(|subscriber| subscriber.subscription_id != subscription_id);
    }

    /// Allocates the sequence number of a check that starts now.
    pub(super) fn start_check(&self) -> u64 {
        CHECK_SEQUENCE.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn finish_check(&self, sequence: u64, result: CheckResult) {
        self.for_each_subscriber(|subscriber| subscriber.backend.record_check(sequence, result));
    }

    pub(super) fn any_backend_has_connect_failure(&self) -> bool {
        self.state.lock().subscribers.iter().any(|subscriber| subscriber.backend.has_recent_connect_failure())
    }

    pub(super) fn clear_connect_failures(&self) {
        self.for_each_subscriber(|subscriber| subscriber.backend.clear_connect_failure());
    }

    /// Passes a finished check to each listener's callback, if it has one.
    pub(super) fn run_callbacks(
        &self,
        backend: &Address,
        request: Option<&HttpProbe>,
        duration: Duration,
        outcome: Result<Option<StatusCode>, &ProbeError>,
    ) {
        self.for_each_subscriber(|subscriber| {
            if let Some(on_check) = &subscriber.observers.on_check {
                on_check(&HealthCheckEvent {
                    site: subscriber.backend.site(),
                    backend,
                    request,
                    duration,
                    outcome,
                });
            }
        });
    }

    /// Sends a verdict to all subscribers. Waits while a listener's report queue is full.
    pub(super) async fn report(&self, verdict: HealthVerdict) {
        let subscribers = {
            let mut state = self.state.lock();
            state.last_verdict = Some(verdict.clone());
            state.subscribers.clone()
        };
        for subscriber in subscribers {
            let report = HealthReport {
                backend_id: subscriber.backend.id(),
                subscription_id: subscriber.subscription_id,
                verdict: verdict.clone(),
            };
            // Sending fails only if the listener has closed.
            let _ = subscriber.observers.reports.send(report).await;
        }
    }

    fn for_each_subscriber(&self, action: impl FnMut(&Arc<CheckSubscriber>)) {
        self.state.lock().subscribers.iter().for_each(action);
    }
}
