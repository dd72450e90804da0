//! Connection state that is shared with the worker's other tasks, which can use it to request a close.

use std::{cell::Cell, time::Duration};

use tokio::{sync::Notify, time::Instant};

use super::counters::FailureCause;

#[derive(educe::Educe)]
#[educe(Default)]
pub(super) struct OpenConnection {
    /// The ID of the connection's backend.
    pub(super) backend_id: u64,
    /// When data was last transferred.
    #[educe(Default = Cell::new(Instant::now()))]
    pub(super) last_active: Cell<Instant>,
    /// Whether the client probably expects a response: it sent data last, or one side has reached EOF. This
    /// is a heuristic, since the protocol is unknown.
    pub(super) awaiting_response: Cell<bool>,
    /// Whether either socket is unwritable, in which case data may still be undelivered. Only tracked if
    /// rebalancing is enabled.
    pub(super) write_blocked: Cell<bool>,
    close_cause: Cell<Option<FailureCause>>,
    /// When a close was last requested.
    close_requested_at: Cell<Option<Instant>>,
    close_notify: Notify,
}

impl OpenConnection {
    pub(super) fn new(backend_id: u64) -> Self {
        Self { backend_id, ..Self::default() }
    }

    /// Returns `true` if no response is outstanding, neither socket is blocked, and the connection has been
    /// idle for at least `min_idle`.
    pub(super) fn is_idle(&self, now: Instant, min_idle: Duration) -> bool {
        !self.awaiting_response.get()
            && !self.write_blocked.get()
            && now.saturating_duration_since(self.last_active.get()) >= min_idle
    }

    /// Asks the connection to close. `Rebalanced` never overrides another pending cause.
    pub(super) fn request_close(&self, cause: FailureCause) {
        if cause != FailureCause::Rebalanced || self.close_cause.get().is_none() {
            self.close_cause.set(Some(cause));
            self.close_requested_at.set(Some(Instant::now()));
            self.close_notify.notify_one();
        }
    }

    /// Returns `true` if the connection has transferred data since it was asked to close, or if its client
    /// may be waiting for a response.
    pub(super) fn has_activity_after_close_request(&self) -> bool {
        self.awaiting_response.get()
            || self.close_requested_at.get().is_some_and(|requested_at| self.last_active.get() > requested_at)
    }

    /// Waits for a close request. Each request is reported once, and the caller may choose to keep the
    /// connection open.
    pub(super) async fn close_requested(&self) -> FailureCause {
        loop {
            if let Some(cause) = self.close_cause.take() {
                return cause;
            }
            self.close_notify.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn detects_activity_after_close_request() {
        let connection = OpenConnection::new(1);
        advance(Duration::from_secs(60)).await;
        connection.request_close(FailureCause::Rebalanced);
        assert_eq!(
            (connection.close_requested().await, connection.has_activity_after_close_request()),
            (FailureCause::Rebalanced, false)
        );
        advance(Duration::from_millis(1)).await;
        connection.last_active.set(Instant::now());
        assert!(connection.has_activity_after_close_request(), "a response may be in flight");
        advance(Duration::from_secs(60)).await;
        connection.request_close(FailureCause::Rebalanced);
        assert!(!connection.has_activity_after_close_request(), "the connection is idle again");
        connection.awaiting_response.set(true);
        assert!(connection.has_activity_after_close_request(), "the client is awaiting a response");
    }
}
