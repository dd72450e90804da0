//! An established session between a client and a backend: adds a listener's idle timeout, retries and metrics to
//! a [`Relay`].

use std::{
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use crds::diagnosis::Outcome;
use sidecar_core::balance::{AttemptOutcome, InFlightGuard};
use sidecar_net::{Keepalive, Stream, tls::ClientAuthorization};
use tokio::time::Instant;

use super::{
    cancel::BackendKeyObserver,
    connect::BackendConnection,
    counters::{BackendCounters, FailureCause},
    flow::{Flow, FlowError},
    idle::{IdleEvent, IdleTimer},
    outcome,
    postgres::StartupBytes,
    record::AccessLogRecorder,
    relay::{Direction, Relay, RelayError},
    replies::{Aborter, ReplyWatch},
    settings::ConnectionSettings,
    worker::{ConnectionRegistration, TcpWorker},
};

/// The handshake data left to forward when a session starts.
pub(super) enum PendingHandshakeData {
    /// Bytes from the client that the backend has not received yet.
    Startup(StartupBytes),
    /// The backend's one-byte response to an SSLRequest, which must still be sent to the client. All later
    /// bytes are forwarded without inspection.
    TlsPassthrough(u8),
}

pub(super) struct Session<'a> {
    worker: &'a TcpWorker,
    record: &'a AccessLogRecorder<'a>,
    relay: Relay<'a>,
    replies: ReplyWatch,
    /// The client's initial bytes, kept while they can still be replayed to another backend.
    startup: Option<StartupBytes>,
    /// Bytes received from the backend at the time of the client's EOF.
    backend_bytes_at_client_eof: u64,
    /// Total bytes delivered to both peers when the idle timer last expired.
    delivered_bytes_at_last_idle_check: Option<u64>,
    idle_timer: IdleTimer,
    keepalive: Keepalive,
    started_at: Instant,
    registration: ConnectionRegistration<'a>,
    /// Whether the rebalancer may close this session.
    rebalance_enabled: bool,
    /// If the backend disconnects within this time without sending anything, another backend is tried.
    retry_window: Duration,
    in_flight: InFlightGuard<BackendCounters>,
    /// Bytes that the client and backend sent before this session started. They are already included in the
    /// backend metrics.
    handshake_bytes: (u64, u64),
    /// The bytes from the client and from the backend that have already been added to the backend's metrics.
    bytes_reported_to_metrics: (u64, u64),
}

/// Why a session did not close cleanly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionError {
    /// The backend disconnected before any bytes were exchanged, so another can be tried.
    Retryable,
    /// A disconnect that does not count as a failure. There are two cases:
    ///
    /// - After EOF from either side, the backend disconnected without reading the remaining bytes. Servers do
    ///   this on a TLS close_notify.
    /// - The client disconnected before sending anything. Load balancer health checks do this.
    HarmlessDisconnect,
    Failed(FailureCause),
}

/// The action that the caller must take after a session ends.
pub(super) enum AfterSessionAction<'a> {
    Done,
    /// Retry this client on another backend, replaying its initial bytes.
    Retry(StartupBytes),
    /// Reset both connections, so that neither peer sees a clean EOF.
    Reset(Box<Relay<'a>>),
}

impl<'a> Session<'a> {
    pub(super) fn new(
        worker: &'a TcpWorker,
        record: &'a AccessLogRecorder<'a>,
        settings: &ConnectionSettings,
        client: &'a mut Stream,
        start: PendingHandshakeData,
        handshake_bytes: (u64, u64),
        connection: BackendConnection<'a>,
    ) -> Self {
        let BackendConnection { stream: server, in_flight, registration, .. } = connection;
        let (startup, tls_response) = match start {
            PendingHandshakeData::Startup(startup) => (startup, None),
            PendingHandshakeData::TlsPassthrough(tls_response) => {
                (StartupBytes { is_replay_unsafe: true, ..StartupBytes::default() }, Some(tls_response))
            }
        };
        let inspect_postgres = settings.postgres.is_some() && tls_response.is_none();
        let observer =
            inspect_postgres.then(|| BackendKeyObserver::new(&worker.cancel_keys, in_flight.backend()));
        let strip_channel_binding = inspect_postgres && server.is_tls() && !client.is_tls();
        let to_client = Flow::for_backend(tls_response.as_slice(), observer, strip_channel_binding);
        let started_at = Instant::now();
        Self {
            replies: ReplyWatch::new(started_at),
            worker,
            record,
            relay: Relay::new(client, server, Flow::new(&startup.bytes), to_client),
            startup: (!startup.is_replay_unsafe).then_some(startup),
            backend_bytes_at_client_eof: 0,
            delivered_bytes_at_last_idle_check: None,
            idle_timer: IdleTimer::new(settings.idle_timeout, settings.keepalive.idle),
            keepalive: settings.keepalive,
            started_at,
            registration,
            rebalance_enabled: settings.rebalance.is_some(),
            retry_window: settings.connect_timeout,
            in_flight,
            handshake_bytes,
            bytes_reported_to_metrics: (0, 0),
        }
    }

    /// Passes on the EOF of a backend that has sent nothing, instead of trying another backend.
    pub(super) fn allow_eof_without_data(&mut self) {
        self.relay.to_client.allow_eof_without_data();
    }

    /// Forwards data until both directions finish. Borrows `self`, because taking it by value would store the
    /// session twice in the future.
    pub(super) async fn run(&mut self, admission: &ClientAuthorization) -> Result<(), SessionError> {
        let connection = Rc::clone(&self.registration.connection);
        loop {
            let forwarding = poll_fn(|context| match admission.must_close() {
                true => Poll::Ready(Err(SessionError::Failed(FailureCause::Revoked))),
                false => self.poll(context),
            });
            tokio::select! {
                biased;
                result = forwarding => return result,
                cause = connection.close_requested() => {
                    let write_blocked = self.is_write_blocked();
                    if cause != FailureCause::Rebalanced || !(write_blocked || connection.has_activity_after_close_request()) {
                        return Err(SessionError::Failed(cause));
                    }
                    connection.write_blocked.set(write_blocked);
                }
            }
        }
    }

    /// Records the session's outcome and returns the remaining work to the caller.
    pub(super) fn finish(mut self, result: Result<(), SessionError>) -> AfterSessionAction<'a> {
        let backend = Arc::clone(self.in_flight.backend());
        self.record_bytes();
        let aborter = match result {
            Err(SessionError::Failed(FailureCause::ClientBroke)) => Some(Aborter::Client),
            Err(SessionError::Failed(FailureCause::BackendBroke)) => Some(Aborter::Server),
            _ => None,
        };
        // A client that moves on to another backend is still one call.
        if result != Err(SessionError::Retryable) {
            self.record_outcome(self.replies.finish(aborter, backend.replies()));
        }
        let has_sent = self.handshake_bytes.0 + self.relay.to_server.bytes_read() > 0;
        let result = match result {
            Err(SessionError::Failed(FailureCause::ClientBroke)) if !has_sent => {
                Err(SessionError::HarmlessDisconnect)
            }
            result => result,
        };
        if self.relay.to_client.bytes_read() > 0 {
            backend.record_outcome(AttemptOutcome::Success, Duration::ZERO);
        } else if matches!(
            result,
            Err(SessionError::Retryable | SessionError::Failed(FailureCause::BackendBroke))
        ) {
            backend.record_outcome(AttemptOutcome::ConnectionLost, Duration::ZERO);
        }
        let Self { worker, record, relay, startup, in_flight, registration, .. } = self;
        drop(registration);
        let next = match result {
            Ok(()) => {
                record.finish(None);
                relay.close();
                AfterSessionAction::Done
            }
            Err(SessionError::Retryable) => {
                relay.close();
                startup.map_or(AfterSessionAction::Done, AfterSessionAction::Retry)
            }
            Err(SessionError::HarmlessDisconnect) => {
                record.finish(None);
                AfterSessionAction::Reset(Box::new(relay))
            }
            Err(SessionError::Failed(cause)) => {
                record.finish(Some(cause));
                worker.counters.record_failure(cause);
                // A rebalanced connection has no undelivered data, so it can close cleanly.
                if cause == FailureCause::Rebalanced {
                    relay.close();
                    AfterSessionAction::Done
                } else {
                    AfterSessionAction::Reset(Box::new(relay))
                }
            }
        };
        drop(in_flight);
        worker.queue.wake_one();
        next
    }

    /// Completes when both directions have finished or one has failed.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), SessionError>> {
        if !self.relay.to_server.has_ended() {
            self.backend_bytes_at_client_eof = self.relay.to_client.bytes_read();
        }
        while let Poll::Ready(result) = self.relay.poll(context) {
            match result {
                Err(RelayError { error: FlowError::EofWithoutData, .. }) if !self.is_retryable() => {
                    self.allow_eof_without_data();
                }
                result => {
                    self.watch_replies(context, Instant::now());
                    return Poll::Ready(result.map_err(|failure| self.classify(&failure)));
                }
            }
        }
        if self.startup.is_some() && !self.is_retryable() {
            self.startup = None;
        }
        let now = Instant::now();
        self.watch_replies(context, now);
        if self.record_bytes() {
            self.registration.connection.last_active.set(now);
            self.idle_timer.reset(now);
        }
        if self.relay.to_server.has_ended() || self.relay.to_client.has_ended() {
            self.registration.connection.awaiting_response.set(true);
        }
        if self.rebalance_enabled {
            self.registration.connection.write_blocked.set(self.is_write_blocked());
        }
        loop {
            match ready!(self.idle_timer.poll(context)) {
                IdleEvent::TimedOut if self.is_send_buffer_draining() => {
                    self.idle_timer.reset(Instant::now())
                }
                IdleEvent::TimedOut => return Poll::Ready(Err(SessionError::Failed(FailureCause::Idle))),
                // Keepalive is enabled lazily, to save short-lived connections the system calls.
                IdleEvent::BecameLongLived => {
                    if let Err(error) = self.relay.server.socket().enable_keepalive(&self.keepalive) {
                        tracing::debug!(%error, "failed to enable TCP keepalive on backend connection");
                    }
                }
            }
        }
    }

    fn watch_replies(&mut self, context: &mut Context<'_>, now: Instant) {
        let outcome = self.replies.poll(context, self.relay.sent(), self.in_flight.backend().replies(), now);
        self.record_outcome(outcome);
    }

    fn record_outcome(&self, outcome: Option<Outcome>) {
        let Some(outcome) = outcome else { return };
        self.record.set_outcome(outcome);
        if !self.relay.client.mesh_caller().is_some_and(|caller| caller.is_health_check()) {
            outcome::record_connected(self.worker, self.in_flight.backend(), outcome);
        }
    }

    /// Returns `true` if a slow peer is still receiving data from the kernel's send buffer, in which case the
    /// connection is not idle. The first call has no earlier measurement to compare with, so it returns
    /// `true` if any data is queued.
    fn is_send_buffer_draining(&mut self) -> bool {
        let queued =
            (self.relay.client.socket().unacked_bytes() + self.relay.server.socket().unacked_bytes()) as u64;
        // The subtraction can wrap, because `queued` includes TLS overhead and the written byte count does
        // not. That is harmless: the result is only compared with its previous value to detect progress.
        let delivered = (self.relay.to_server.bytes_written() + self.relay.to_client.bytes_written())
            .wrapping_sub(queued);
        queued > 0 && self.delivered_bytes_at_last_idle_check.replace(delivered) != Some(delivered)
    }

    /// Returns `true` if either socket is not writable, so data may still be undelivered.
    fn is_write_blocked(&self) -> bool {
        !(self.relay.client.socket().is_writable() && self.relay.server.socket().is_writable())
    }

    /// Returns `true` if the session is new and nothing beyond the initial bytes was exchanged, so another
    /// backend can take over.
    fn is_retryable(&self) -> bool {
        let Some(startup) = &self.startup else { return false };
        let no_traffic = self.relay.to_server.bytes_read() == startup.bytes.len() as u64
            && self.relay.to_client.bytes_read() == 0
            && !self.relay.to_server.has_ended();
        no_traffic && self.started_at.elapsed() < self.retry_window
    }

    fn classify(&self, failure: &RelayError) -> SessionError {
        let cause = match (failure.direction, &failure.error) {
            (_, FlowError::Overloaded(_)) => FailureCause::Overloaded,
            _ if failure.aborter() == Some(Aborter::Client) => FailureCause::ClientBroke,
            _ if self.is_retryable() => return SessionError::Retryable,
            (Direction::ToServer, _) if failure.was_half_closed => return SessionError::HarmlessDisconnect,
            (Direction::ToClient, _) if failure.was_half_closed && self.had_finished_at_client_eof() => {
                return SessionError::HarmlessDisconnect;
            }
            _ => FailureCause::BackendBroke,
        };
        let listener = &self.worker.listener_name;
        let backend = &self.in_flight.backend().address;
        tracing::debug!(%listener, %backend, error = %failure.error, "connection failed");
        SessionError::Failed(cause)
    }

    /// Returns `true` if the backend has sent data before the client's EOF, and none since.
    fn had_finished_at_client_eof(&self) -> bool {
        self.backend_bytes_at_client_eof > 0
            && self.relay.to_client.bytes_read() == self.backend_bytes_at_client_eof
    }

    /// Records the bytes transferred since the last call. Returns `false` if there were none.
    fn record_bytes(&mut self) -> bool {
        let total = (self.relay.to_server.bytes_read(), self.relay.to_client.bytes_read());
        let previous = std::mem::replace(&mut self.bytes_reported_to_metrics, total);
        if previous == total {
            return false;
        }
        self.in_flight.backend().metrics.record_bytes(total.0 - previous.0, total.1 - previous.1);
        self.registration.connection.awaiting_response.set(total.0 > previous.0);
        self.record
            .set_transferred_bytes((self.handshake_bytes.0 + total.0, self.handshake_bytes.1 + total.1));
        true
    }
}
