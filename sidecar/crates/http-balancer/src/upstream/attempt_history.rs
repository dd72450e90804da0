//! Records which backends have failed a request and how, and limits further attempts.

use std::{
    fmt::{Display, Write as _},
    io,
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use sidecar_core::balance::{AttemptOutcome, Backend};

use super::{failed_connects::FailedConnects, pool::ConnectionPool};
use crate::{
    metrics::BackendCounters,
    settings::ExpiredTimeout,
    stream::{BufferedStream, UnprocessedRequest, http2::Http2ClientConnection},
};

/// Maximum number of retries for a request that backends report as unprocessed.
const MAX_UNPROCESSED_RETRIES: usize = 3;

/// Maximum number of retries after a GOAWAY on a connection that accepted earlier requests. The limit is high
/// because servers that cap the requests per connection send GOAWAY routinely.
const MAX_GOAWAY_RETRIES: usize = 30;

/// After this many pooled connections turn out to be closed, the request uses only new ones.
const MAX_STALE_POOLED_CONNECTIONS: usize = 8;

#[derive(Default)]
pub(crate) struct AttemptHistory {
    sent_count: usize,
    /// The failures so far. Allocated on the first failure, because nearly every request succeeds on the
    /// first backend.
    failures: Option<Box<FailureLog>>,
}

/// The backends and connections that have failed a request or are excluded from it.
#[derive(Default)]
struct FailureLog {
    excluded_backend_ids: Vec<u64>,
    /// Backends that may be retried on a new connection, because their failure was transient or occurred on a
    /// reused connection.
    retryable_backend_ids: Vec<u64>,
    last_failed_pool: Option<Rc<ConnectionPool>>,
    failed_connects: FailedConnects,
    unprocessed_retry_count: usize,
    goaway_retry_count: usize,
    stale_connection_count: usize,
    /// HTTP/2 connections that have refused the request.
    excluded_connections: Vec<Weak<Http2ClientConnection>>,
    /// IDs of the backends that must be skipped because they are listeners that the request has already
    /// passed through. Forwarding to them would form a loop.
    loop_causing_backend_ids: Vec<u64>,
    last_attempt_timed_out: bool,
    /// Whether any backend has let a connect or a response time out.
    has_backend_timeout: bool,
    /// The site (group of backends) in which a backend was skipped because it was at its connection limit.
    site_at_connection_limit: Option<Arc<str>>,
    /// The kind of the latest error in connecting to a backend of the mesh.
    mesh_connect_error: Option<io::ErrorKind>,
    summary: String,
}

impl AttemptHistory {
    /// Creates a history in which the backend `backend_id` is tried only if no other backend is available.
    pub(crate) fn with_last_resort_backend(backend_id: u64) -> Self {
        let failures = FailureLog {
            excluded_backend_ids: vec![backend_id],
            retryable_backend_ids: vec![backend_id],
            ..FailureLog::default()
        };
        Self { sent_count: 0, failures: Some(Box::new(failures)) }
    }

    /// Returns `true` if `backend` must be skipped when picking a backend for this request.
    pub(crate) fn excludes(&self, backend: &Backend<BackendCounters>) -> bool {
        self.failures.as_ref().is_some_and(|failures| {
            failures.excluded_backend_ids.contains(&backend.id)
                || failures.loop_causing_backend_ids.contains(&backend.id)
                || failures.failed_connects.is_site_attempt_limit_reached(&backend.site)
        })
    }

    /// Allows more attempts on sites where connecting timed out. Returns `true` if that may make a backend
    /// eligible.
    pub(crate) fn allow_timed_out_sites(&mut self) -> bool {
        self.failures.as_mut().is_some_and(|failures| failures.failed_connects.allow_timed_out_sites())
    }

    /// Excludes backends that would form a loop, because they are listeners that the request has already
    /// passed through.
    pub(super) fn exclude_loop_causing_backends(&mut self, backend_ids: Vec<u64>) {
        if !backend_ids.is_empty() || self.failures.is_some() {
            self.failures_mut().loop_causing_backend_ids = backend_ids;
        }
    }

    /// Returns `true` if any backend is excluded because it would form a loop.
    pub(super) fn has_loop_causing_backends(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| !failures.loop_causing_backend_ids.is_empty())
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

    /// Returns how many times the request was sent to a backend that may have processed it.
    pub(crate) fn sent_count(&self) -> usize {
        self.sent_count
    }

    pub(crate) fn record_sent(&mut self) {
        self.sent_count += 1;
    }

    pub(crate) fn record_connect_failure(&mut self, pool: &Rc<ConnectionPool>, error: &io::Error) {
        let failures = self.failures_mut();
        failures.failed_connects.record(&pool.backend.site, error);
        failures.has_backend_timeout |= error.kind() == io::ErrorKind::TimedOut;
        if pool.backend.tunnel.as_ref().is_some_and(|peer| peer.is_meshed()) {
            failures.mesh_connect_error = Some(error.kind());
            return self.record_failure(pool, &error.to_string());
        }
        self.record_failure(pool, &describe_connect_error(error));
    }

    /// Returns why the request could not be sent to any backend of the mesh, if that is what happened.
    pub(crate) fn mesh_connect_error(&self) -> Option<io::ErrorKind> {
        self.failures.as_ref().filter(|_| self.is_request_unsent())?.mesh_connect_error
    }

    /// Records that the backend is at its connection limit.
    pub(crate) fn record_limit_reached(&mut self, pool: &ConnectionPool) {
        let failures = self.failures_mut();
        failures.site_at_connection_limit = Some(Arc::clone(&pool.backend.site));
        failures.excluded_backend_ids.push(pool.backend.id);
    }

    /// Returns `true` if the request would fail over to `next_site` only because a backend was at its
    /// connection limit. Callers avoid that, because failover is meant for outages rather than overload.
    pub(crate) fn would_fail_over_on_overload(&self, next_site: Option<&str>) -> bool {
        let full = self.failures.as_ref().and_then(|failures| failures.site_at_connection_limit.as_deref());
        self.is_empty() && full.is_some_and(|site| Some(site) != next_site)
    }

    /// Records that the connection closed before any of the request was written.
    pub(crate) fn record_not_sent(&mut self, pool: &Rc<ConnectionPool>, reused: bool) {
        self.sent_count -= 1;
        let failures = self.failures_mut();
        failures.stale_connection_count += 1;
        if !reused || failures.stale_connection_count > MAX_STALE_POOLED_CONNECTIONS {
            self.record_failure(pool, "closed the connection");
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
        self.record_failure(pool, &format!("{reason}{suffix}"));
        let failures = self.failures_mut();
        failures.unprocessed_retry_count += 1;
        failures.excluded_connections.extend(stream.map(|stream| Rc::downgrade(stream.connection())));
        failures.retryable_backend_ids.push(pool.backend.id);
        can_replay_body && failures.unprocessed_retry_count <= MAX_UNPROCESSED_RETRIES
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
        self.record_failure(pool, cause);
        if reused {
            pool.backend.trigger_check();
            self.failures_mut().retryable_backend_ids.push(pool.backend.id);
        } else {
            pool.backend.record_outcome(AttemptOutcome::ConnectionLost, elapsed);
        }
    }

    /// Records that the backend sent too many interim responses.
    pub(crate) fn record_interim_flood(&mut self, pool: &Rc<ConnectionPool>, elapsed: Duration) {
        self.record_failure(pool, "sent too many interim responses");
        pool.backend.record_outcome(AttemptOutcome::ConnectionLost, elapsed);
    }

    pub(crate) fn record_backend_timeout(&mut self, pool: &Rc<ConnectionPool>, timeout: ExpiredTimeout) {
        self.record_failure(pool, &format!("no response within {timeout}"));
        pool.backend.record_outcome(AttemptOutcome::TimedOut, timeout.limit);
        pool.backend.metrics.record_duration(timeout.limit);
        let failures = self.failures_mut();
        failures.last_attempt_timed_out = true;
        failures.has_backend_timeout = true;
    }

    /// Returns `true` if a backend has let a connect or a response time out. Its node may be lost, together with
    /// other backends that still count as healthy.
    pub(crate) fn has_backend_timeout(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| failures.has_backend_timeout)
    }

    /// Records a timeout that is not a backend failure.
    pub(crate) fn record_timeout(&mut self, description: &str, timeout: ExpiredTimeout) {
        let failures = self.failures_mut();
        // Writing to a String cannot fail.
        let _ = writeln!(failures.summary, "{description} {timeout}");
        failures.last_attempt_timed_out = true;
    }

    /// Records a response that causes a retry.
    pub(crate) fn record_response(
        &mut self,
        pool: &Rc<ConnectionPool>,
        status: impl Display,
        outcome: AttemptOutcome,
        latency: Duration,
    ) {
        self.record_failure(pool, &format!("responded with {status}"));
        if outcome == AttemptOutcome::ServerError {
            pool.backend.trigger_check();
        }
        pool.backend.record_outcome(outcome, latency);
    }

    /// Records that the backend is a sidecar that could not reach its application. Like a refused connection,
    /// this does not count as a retry.
    pub(crate) fn record_unreachable_application(&mut self, pool: &Rc<ConnectionPool>, latency: Duration) {
        self.sent_count -= 1;
        self.failures_mut()
            .failed_connects
            .record(&pool.backend.site, &io::ErrorKind::ConnectionRefused.into());
        self.record_failure(pool, "its sidecar could not reach the application");
        pool.backend.trigger_check();
        pool.backend.record_outcome(AttemptOutcome::ServerError, latency);
    }

    /// Makes a failed backend eligible again as a last resort.
    pub(crate) fn allow_as_last_resort(&mut self, pool: &ConnectionPool) {
        self.failures_mut().retryable_backend_ids.push(pool.backend.id);
    }

    fn record_failure(&mut self, pool: &Rc<ConnectionPool>, cause: &str) {
        let failures = self.failures_mut();
        failures.last_attempt_timed_out = false;
        failures.excluded_backend_ids.push(pool.backend.id);
        failures.last_failed_pool = Some(Rc::clone(pool));
        let site = &pool.backend.site;
        let address = &pool.backend.address;
        // Writing to a String cannot fail.
        let _ = writeln!(failures.summary, "site {site} backend {address}: {cause}");
    }

    pub(crate) fn has_retryable_backends(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| !failures.retryable_backend_ids.is_empty())
    }

    /// Makes the backends that failed only transiently eligible again. Returns `true` if there are any.
    pub(crate) fn restore_retryable_backends(&mut self) -> bool {
        let Some(failures) =
            self.failures.as_mut().filter(|failures| !failures.retryable_backend_ids.is_empty())
        else {
            return false;
        };
        let retryable = std::mem::take(&mut failures.retryable_backend_ids);
        failures.excluded_backend_ids.retain(|id| !retryable.contains(id));
        true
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
