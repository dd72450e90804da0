//! Records how the attempts of a request have failed: for the choice of the next attempt, for the backends'
//! health, and for the error response.

use std::{
    fmt::{Display, Write as _},
    io,
    rc::{Rc, Weak},
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use crds::diagnosis::Code;
use sidecar_core::balance::{AttemptFailure, AttemptLog, AttemptOutcome, Cause, SessionHash};

use super::pool::ConnectionPool;
use crate::{
    settings::ExpiredTimeout,
    stream::{BufferedStream, UnprocessedRequest, http2::Http2ClientConnection},
};

/// Maximum number of retries after a GOAWAY on a connection that accepted earlier requests. The limit is high
/// because servers that cap the requests per connection send GOAWAY routinely.
const MAX_GOAWAY_RETRIES: usize = 30;

/// After this many pooled connections turn out to be closed, the request uses only new ones.
const MAX_STALE_POOLED_CONNECTIONS: usize = 8;

#[derive(getset::CopyGetters)]
pub(crate) struct AttemptHistory {
    /// The number of times that the request was sent to a backend that may have processed it.
    #[getset(get_copy = "pub(crate)")]
    sent_count: usize,
    /// The sticky session that the request belongs to.
    pub(super) session: Option<SessionHash>,
    /// The failures so far. Allocated on the first failure, because nearly every request succeeds on the
    /// first backend.
    failures: Option<Box<FailureLog>>,
}

/// The backends and connections that have failed a request or are excluded from it.
#[derive(Default)]
struct FailureLog {
    log: AttemptLog,
    last_failed_pool: Option<Rc<ConnectionPool>>,
    goaway_retry_count: usize,
    stale_connection_count: usize,
    /// HTTP/2 connections that have refused the request.
    excluded_connections: Vec<Weak<Http2ClientConnection>>,
    last_attempt_timed_out: bool,
    /// The delay that a gRPC server has asked for before the next retry.
    pushback: Option<Duration>,
    /// The IDs of the backends that have sent `Retry-After`, and when each may be asked again.
    pauses: Vec<(u64, Instant)>,
    /// The kind of the latest error in connecting to a backend of the mesh.
    mesh_connect_error: Option<io::ErrorKind>,
    summary: String,
    last_cause: Option<Cause>,
}

impl AttemptHistory {
    pub(super) fn new(session: Option<SessionHash>) -> Self {
        Self { sent_count: 0, session, failures: None }
    }

    /// Returns the failed attempts, or `None` before the first one.
    pub(crate) fn log(&self) -> Option<&AttemptLog> {
        self.failures.as_ref().map(|failures| &failures.log)
    }

    pub(crate) fn log_mut(&mut self) -> &mut AttemptLog {
        &mut self.failures_mut().log
    }

    pub(crate) fn pushback_mut(&mut self) -> &mut Option<Duration> {
        &mut self.failures_mut().pushback
    }

    pub(super) fn record_pause(&mut self, backend_id: u64, pause: Duration) {
        self.failures_mut().pauses.push((backend_id, Instant::now() + pause));
    }

    /// Returns what is left of the pause that a backend has asked for.
    pub(super) fn remaining_pause(&self, backend_id: u64) -> Option<Duration> {
        let (_, end) = self.failures.as_ref()?.pauses.iter().rfind(|(id, _)| *id == backend_id)?;
        end.checked_duration_since(Instant::now())
    }

    /// Returns `true` if no failure has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.failures.as_ref().is_none_or(|failures| failures.summary.is_empty())
    }

    /// Returns `true` if no backend can have processed the request yet.
    pub(crate) fn is_request_unsent(&self) -> bool {
        self.sent_count == 0
    }

    /// Returns `true` if the request may use a pooled connection. This requires that no backend can have
    /// processed the request yet, and that fewer than `MAX_STALE_POOLED_CONNECTIONS` pooled connections have
    /// turned out to be closed.
    pub(crate) fn can_reuse_connection(&self) -> bool {
        self.is_request_unsent()
            && self
                .failures
                .as_ref()
                .is_none_or(|failures| failures.stale_connection_count < MAX_STALE_POOLED_CONNECTIONS)
    }

    pub(crate) fn record_sent(&mut self) {
        self.sent_count += 1;
    }

    pub(crate) fn record_connect_failure(&mut self, pool: &Rc<ConnectionPool>, error: &io::Error) {
        let failure = match error.kind() {
            io::ErrorKind::TimedOut => AttemptFailure::ConnectTimedOut,
            io::ErrorKind::PermissionDenied | io::ErrorKind::ResourceBusy => AttemptFailure::Denied,
            _ => AttemptFailure::ConnectFailed,
        };
        if pool.backend.tunnel.as_ref().is_some_and(|peer| peer.is_meshed()) {
            self.failures_mut().mesh_connect_error = Some(error.kind());
            self.record_failure(pool, failure, &error.to_string());
        } else {
            self.record_failure(pool, failure, &describe_connect_error(error));
        }
        self.failures_mut().last_cause = Some(Cause::for_connect_error(Code::CallsNotDelivered, error));
    }

    /// Returns why the request could not be sent to any backend of the mesh, if that is what happened.
    pub(crate) fn mesh_connect_error(&self) -> Option<io::ErrorKind> {
        self.failures.as_ref().filter(|_| self.is_request_unsent())?.mesh_connect_error
    }

    /// Records that the connection closed before any of the request was written.
    pub(crate) fn record_not_sent(&mut self, pool: &Rc<ConnectionPool>, reused: bool) {
        self.sent_count -= 1;
        let failures = self.failures_mut();
        failures.stale_connection_count += 1;
        if !reused || failures.stale_connection_count > MAX_STALE_POOLED_CONNECTIONS {
            self.record_failure(pool, AttemptFailure::ConnectFailed, "closed the connection");
            pool.backend.record_outcome(AttemptOutcome::ConnectionLost, Duration::ZERO);
        }
    }

    /// Records that the backend did not process the request, because it is busy or is closing the connection.
    /// This is not a backend failure. Returns `true` if the request can be retried.
    pub(crate) fn record_unprocessed(
        &mut self,
        pool: &Rc<ConnectionPool>,
        stream: &BufferedStream,
        reason: UnprocessedRequest,
        can_replay_body: bool,
    ) -> bool {
        self.sent_count -= 1;
        let stream = stream.as_upstream_stream();
        if reason == UnprocessedRequest::GoAway
            && stream.is_some_and(|stream| !stream.is_first_on_connection())
        {
            let failures = self.failures_mut();
            failures.goaway_retry_count += 1;
            if can_replay_body && failures.goaway_retry_count <= MAX_GOAWAY_RETRIES {
                return true;
            }
        }
        let suffix = if can_replay_body { "" } else { "; the request body is too large to retry" };
        self.record_failure(pool, AttemptFailure::Unprocessed, &format!("{reason}{suffix}"));
        let failures = self.failures_mut();
        failures.excluded_connections.extend(stream.map(|stream| Rc::downgrade(stream.connection())));
        can_replay_body
    }

    /// Returns the HTTP/2 connections that have refused the request.
    pub(crate) fn excluded_connections(&self) -> &[Weak<Http2ClientConnection>] {
        self.failures.as_ref().map_or(&[], |failures| &failures.excluded_connections)
    }

    /// Records that a connection failed `elapsed` after the request was sent. If the connection was reused,
    /// this triggers a health check instead of counting as a backend failure.
    pub(crate) fn record_connection_error(
        &mut self,
        pool: &Rc<ConnectionPool>,
        cause: &str,
        reused: bool,
        elapsed: Duration,
    ) {
        let failure = if reused { AttemptFailure::StaleConnection } else { AttemptFailure::Unavailable };
        self.record_failure(pool, failure, cause);
        // The call was delivered, so this is the application's own error.
        if let Some(last) = &mut self.failures_mut().last_cause {
            last.code = Code::ConnectionsRefused;
            if !reused && pool.backend.tls.is_none() && pool.backend.calls.load().success == 0 {
                last.fix =
                    "if the backend expects TLS, set tls on the listener's site; otherwise see its log"
                        .into();
            }
        }
        if reused {
            pool.backend.trigger_check();
        } else {
            pool.backend.record_session_outcome(AttemptOutcome::ConnectionLost, elapsed, self.session);
        }
    }

    /// Records that the backend sent too many interim responses.
    pub(crate) fn record_interim_flood(&mut self, pool: &Rc<ConnectionPool>, elapsed: Duration) {
        self.record_failure(pool, AttemptFailure::Unavailable, "sent too many interim responses");
        pool.backend.record_session_outcome(AttemptOutcome::ConnectionLost, elapsed, self.session);
    }

    pub(crate) fn record_backend_timeout(
        &mut self,
        pool: &Rc<ConnectionPool>,
        failure: AttemptFailure,
        timeout: ExpiredTimeout,
    ) {
        self.record_failure(pool, failure, &format!("no response within {timeout}"));
        pool.backend.record_session_outcome(AttemptOutcome::TimedOut, timeout.limit, self.session);
        pool.backend.metrics.record_duration(timeout.limit);
        self.failures_mut().last_attempt_timed_out = true;
        self.failures_mut().last_cause = Some(timeout.cause());
    }

    /// Records a timeout that is not a backend failure.
    pub(crate) fn record_timeout(&mut self, description: &str, timeout: ExpiredTimeout) {
        let failures = self.failures_mut();
        // Writing to a String cannot fail.
        let _ = writeln!(failures.summary, "{description} {timeout}");
        failures.last_attempt_timed_out = true;
        failures.last_cause = Some(timeout.cause());
    }

    /// Records a response that causes a retry.
    pub(crate) fn record_response(
        &mut self,
        pool: &Rc<ConnectionPool>,
        failure: AttemptFailure,
        status: impl Display,
        outcome: AttemptOutcome,
        latency: Duration,
    ) {
        self.record_failure(pool, failure, &format!("responded with {status}"));
        if matches!(outcome, AttemptOutcome::ServerError | AttemptOutcome::Unavailable) {
            pool.backend.trigger_check();
        }
        pool.backend.record_session_outcome(outcome, latency, self.session);
    }

    /// Records that the backend is a sidecar that could not reach its application. Like a refused connection,
    /// this does not count as a retry.
    pub(crate) fn record_unreachable_application(&mut self, pool: &Rc<ConnectionPool>, latency: Duration) {
        self.sent_count -= 1;
        self.record_failure(
            pool,
            AttemptFailure::ConnectFailed,
            "its sidecar could not reach the application",
        );
        pool.backend.trigger_check();
        pool.backend.record_outcome(AttemptOutcome::ServerError, latency);
    }

    fn record_failure(&mut self, pool: &Rc<ConnectionPool>, failure: AttemptFailure, cause: &str) {
        let failures = self.failures_mut();
        failures.last_attempt_timed_out = false;
        failures.log.record(&pool.backend, failure);
        failures.last_failed_pool = Some(Rc::clone(pool));
        let message = format!("the backend failed: {cause}");
        failures.last_cause = Some(Cause::new(Code::CallsNotDelivered, message, "see the backend's log"));
        let site = &pool.backend.site;
        let address = &pool.backend.address;
        // Writing to a String cannot fail.
        let _ = writeln!(failures.summary, "site {site} backend {address}: {cause}");
    }

    /// Increments the retry counter of the backend that failed last. Called once the next backend has been
    /// picked.
    pub(crate) fn count_retry_for_failed_backend(&mut self) {
        if let Some(last) = self.failures.as_mut().and_then(|failures| failures.last_failed_pool.take()) {
            last.backend.metrics.retries.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn last_attempt_timed_out(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| failures.last_attempt_timed_out)
    }

    pub(crate) fn last_cause(&self) -> Option<Cause> {
        self.failures.as_ref()?.last_cause.clone()
    }

    /// Returns one line per failure.
    pub(crate) fn summary(&self) -> String {
        self.failures.as_ref().map_or_else(String::new, |failures| failures.summary.clone())
    }

    fn failures_mut(&mut self) -> &mut FailureLog {
        self.failures.get_or_insert_default()
    }
}

/// Describes a connect error with its conventional message, without the OS error number.
fn describe_connect_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        _ => format!("cannot connect: {error}"),
    }
}
