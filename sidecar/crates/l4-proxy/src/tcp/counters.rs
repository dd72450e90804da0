//! TCP listener counters. They are plain atomics, updated through handles that the worker already holds.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use sidecar_core::{balance::CallLog, telemetry::histogram::Histogram};

/// Why a connection did not close cleanly.
#[crds::apply(crds::named_enum!)]
pub(super) enum FailureCause {
    /// The TLS handshake failed, or the client's opening messages were invalid or incomplete.
    Handshake,
    /// No route matches the client's server name.
    NoRoute,
    /// A CancelRequest matched no connection or could not be delivered.
    Cancel,
    /// No healthy backend is available.
    NoBackend,
    /// Every connection attempt failed.
    Connect,
    /// All backends are at capacity and the queue is full.
    QueueFull,
    /// All backends stayed at capacity until the queue timeout.
    QueueTimeout,
    /// I/O error on the downstream connection.
    ClientBroke,
    /// I/O error on the upstream connection.
    BackendBroke,
    /// The idle timeout expired.
    Idle,
    /// The backend failed its health checks and `onBackendDown` is `Close`.
    BackendDown,
    /// Closed to shift load to a backend with too few connections.
    Rebalanced,
    /// The listener's TLS settings no longer allow the client.
    Revoked,
    /// There was no memory to wait for a slow reader.
    Overloaded,
}

/// Per-backend counters.
#[derive(Debug, Default)]
pub(super) struct BackendCounters {
    pub(super) connections_opened: AtomicU64,
    pub(super) connect_failures: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
}

/// Listener counters, kept separately for each worker.
#[derive(Debug, Default)]
pub(super) struct WorkerCounters {
    pub(super) connections: AtomicUsize,
    pub(super) calls: CallLog,
    pub(super) connection_durations: Histogram,
    pub(super) failures: [AtomicU64; FailureCause::ALL.len()],
}

impl BackendCounters {
    pub(super) fn record_connect(&self) {
        self.connections_opened.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_connect_failure(&self) {
        self.connect_failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds to the bytes sent to and received from the backend.
    pub(super) fn record_bytes(&self, sent: u64, received: u64) {
        if sent > 0 {
            self.sent_bytes.fetch_add(sent, Ordering::Relaxed);
        }
        if received > 0 {
            self.received_bytes.fetch_add(received, Ordering::Relaxed);
        }
    }
}

impl WorkerCounters {
    pub(super) fn record_failure(&self, cause: FailureCause) {
        self.failures[cause as usize].fetch_add(1, Ordering::Relaxed);
    }
}
