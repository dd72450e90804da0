//! UDP listener metrics. The counters are plain atomics, updated once per batch, and get their names and
//! labels at scrape time.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crds::{
    diagnosis::{Code, Outcome},
    metrics::MetricGroup,
};
use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::{
    backend_counter,
    balance::{BackendPicker, CallLog, Cause},
    telemetry::{
        backends::{self, BackendMetric, counter_value},
        collector::{ListenerCollector, ListenerSeries, encode_by_label, encode_by_listener, encode_sites},
        series::sum,
    },
};
use tokio::sync::watch;

use super::{descriptors, send::SendStats, session_limit::SessionLimit};
use crate::labels::{labeled_backends, with_sites};

/// Why a datagram was dropped.
#[crds::apply(crds::named_enum!)]
pub(super) enum DropCause {
    /// No healthy backend is available.
    NoBackend,
    /// The session limit is reached and no session can be evicted.
    SessionLimitReached = "NoRoom",
    /// The process or the kernel could not allocate a socket for the session.
    NoSocket,
    /// The listener is draining and the client has no session.
    Draining,
    /// The backend or the client is unreachable.
    Unreachable,
    /// The send buffer is full, because the network cannot keep up.
    SendBufferFull = "SendBuffer",
    /// The receive buffer of a session's socket was full.
    ReceiveBufferFull = "ReceiveBuffer",
    /// The datagram exceeds the maximum size for the outgoing path.
    TooLong,
    /// The datagram was truncated on receipt.
    Truncated,
    /// The datagram arrived on a session's socket from a sender other than the backend.
    UnexpectedSender = "Stranger",
}

/// Per-backend counters.
#[derive(Debug, Default)]
pub(super) struct BackendCounters {
    pub(super) sessions_opened: AtomicU64,
    pub(super) unreachable_errors: AtomicU64,
    sent_datagrams: AtomicU64,
    sent_bytes: AtomicU64,
    received_datagrams: AtomicU64,
    received_bytes: AtomicU64,
}

impl BackendCounters {
    pub(super) fn record_sent(&self, sent: &SendStats) {
        if sent.datagrams > 0 {
            self.sent_datagrams.fetch_add(sent.datagrams, Ordering::Relaxed);
            self.sent_bytes.fetch_add(sent.bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn record_received(&self, datagrams: u64, bytes: u64) {
        self.received_datagrams.fetch_add(datagrams, Ordering::Relaxed);
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Listener counters, kept separately for each worker.
#[derive(Debug, Default)]
pub(super) struct WorkerCounters {
    pub(super) calls: CallLog,
    pub(super) evicted_sessions: AtomicU64,
    dropped_by_cause: [AtomicU64; DropCause::ALL.len()],
}

impl WorkerCounters {
    pub(super) fn record_dropped(&self, cause: DropCause, datagrams: u64) {
        if datagrams > 0 {
            self.dropped_by_cause[cause as usize].fetch_add(datagrams, Ordering::Relaxed);
        }
    }

    /// Counts datagrams of a client that could not be sent to any backend.
    pub(super) fn record_undelivered(&self, cause: DropCause, datagrams: u64) {
        self.record_dropped(cause, datagrams);
        let cause = match cause {
            DropCause::Draining => return,
            DropCause::SessionLimitReached => Cause::new(
                Code::CallsRejected,
                "the listener has no room for new sessions",
                "raise maxSessions",
            ),
            DropCause::NoSocket => Cause::for_overload(),
            _ => Cause::new(
                Code::CallsNotDelivered,
                "no backend is reachable",
                "check the listener's backends",
            ),
        };
        self.calls.record::<()>(Outcome::Interrupted, Some(cause), None, datagrams);
    }

    /// Counts the datagrams that were dropped while sending.
    pub(super) fn record_send_drops(&self, sent: &SendStats) {
        self.record_dropped(DropCause::SendBufferFull, sent.dropped_buffer_full);
        self.record_dropped(DropCause::TooLong, sent.dropped_too_long);
    }
}

/// The metrics of one UDP listener. Scrapes include them until this value is dropped.
pub struct ListenerMetrics {
    pub(super) name: String,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) workers: Vec<Arc<WorkerCounters>>,
    pub(super) session_limit: Arc<SessionLimit>,
}

/// Collects the metrics of all UDP listeners.
pub type Metrics = ListenerCollector<ListenerMetrics>;

/// Returns `true` if any UDP listener has a healthy backend.
pub fn has_live_backend(metrics: &Metrics) -> bool {
    metrics.exported_listeners().iter().any(|listener| listener.picker.borrow().has_live_backend())
}

/// Lists the UDP metrics for the reference documentation.
pub(crate) fn metric_group() -> MetricGroup {
    let mut metrics = descriptors::LISTENER_METRICS.to_vec();
    metrics.extend(BACKEND_METRICS.iter().map(|backend| backend.metric));
    metrics.extend(descriptors::HEALTH.all_metrics());
    MetricGroup { title: "UDP listeners and their backends", metrics }
}

static BACKEND_METRICS: [BackendMetric<BackendCounters>; 7] = [
    backend_counter!(BACKEND_SESSIONS_OPENED, sessions_opened),
    BackendMetric::for_in_flight(&descriptors::BACKEND_SESSIONS),
    backend_counter!(SENT_DATAGRAMS, sent_datagrams),
    backend_counter!(SENT_BYTES, sent_bytes),
    backend_counter!(RECEIVED_DATAGRAMS, received_datagrams),
    backend_counter!(RECEIVED_BYTES, received_bytes),
    backend_counter!(BACKEND_UNREACHABLE_ERRORS, unreachable_errors),
];

impl ListenerSeries for ListenerMetrics {
    fn name(&self) -> &str {
        &self.name
    }

    fn encode(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<Self>]) -> fmt::Result {
        encode_by_listener(encoder, &descriptors::OPEN_SESSIONS, listeners, |listener| {
            listener.session_limit.session_count() as u64
        })?;
        encode_by_listener(encoder, &descriptors::EVICTED_SESSIONS, listeners, |listener| {
            sum(listener.workers.iter().map(|worker| &worker.evicted_sessions))
        })?;
        encode_by_label(encoder, &descriptors::OUTCOMES, listeners, |listener| {
            let counts = CallLog::sum_all(listener.workers.iter().map(|worker| &worker.calls));
            counts.by_outcome().map(|(outcome, count)| (outcome.label(), count))
        })?;
        encode_by_label(encoder, &descriptors::DROPPED_DATAGRAMS, listeners, |listener| {
            let counts =
                |cause| listener.workers.iter().map(move |worker| &worker.dropped_by_cause[cause as usize]);
            DropCause::ALL.map(|cause| (cause.name(), sum(counts(cause))))
        })?;
        let pickers: Vec<_> =
            listeners.iter().map(|listener| (&*listener.name, listener.picker.borrow().clone())).collect();
        encode_sites(encoder, &descriptors::SERVING_SITE, &descriptors::FAILOVERS, with_sites(&pickers))?;
        backends::encode(encoder, &BACKEND_METRICS, &descriptors::HEALTH, &labeled_backends(&pickers, "site"))
    }
}
