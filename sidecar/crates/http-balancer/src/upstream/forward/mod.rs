//! The retry loop: picks a backend and attempts the request until there is a response head or retrying is no
//! longer safe. It is independent of the HTTP version.
//!
//! A request that was never sent, or that the backend reports as unprocessed, can always be retried. Any
//! other request is retried only if the retry policy and the budget allow it and no part of a response has
//! been forwarded.

mod hedge;
mod signing;

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::pin,
    rc::Rc,
    task::{Poll, ready},
    time::{Duration, Instant},
};

use crds::{
    config::BackendProtocol,
    diagnosis::Code,
    mesh::{EdgeProtocol, MeshListenerName},
};
use http2::Reason;
use sidecar_core::balance::{
    AttemptFailure, AttemptLog, AttemptOutcome, Cause, InFlightGuard, NextAttempt, PickHint, PickResult,
    SessionHash, SiteId, stable_hash,
};
use sidecar_http_types::{
    message::{
        BadRequest, BadResponse, Framing, GrpcStatus, Method, RequestEdits, RequestHead, ResponseHead,
    },
    reply::{Rejection, UNPROCESSED_HEADER},
};

use self::signing::AttemptSigning;
use super::{
    Upstream,
    attempt::{Attempt, AttemptError},
    attempt_history::AttemptHistory,
    exchange::{SelectedBackend, UpstreamExchange},
    grpc_call::{ClientDeadline, GrpcCallGuard},
    pinned::PinnedConnection,
    planner::AttemptPlanner,
    pool::{ConnectionPool, PoolError, RequiredProtocol, UpstreamConnection},
    response_class::{MAX_INSPECTED_BODY_BYTES, ResponseClass},
    slow_response::{self, SlowResponseAction},
    unanswered::UnansweredGuard,
};
use crate::{
    downstream::Downstream,
    metrics::{BackendCounters, ProtectiveLimit},
    retry::{MAX_PUSHBACK, RetryPolicy, parse_pushback, parse_retry_after},
    sign::{Caller, SiteSigners},
    stream::{BufferedStream, PeerReset, RequestUpload, UnprocessedRequest, UploadError},
};

/// Why forwarding produced no backend response.
pub(crate) enum ForwardError {
    Rejected(Rejection),
    /// The backend has reset the stream, and the client gets the same error code.
    Reset(Reason),
    ClientDisconnected,
}

pub(crate) type Result<T, E = ForwardError> = std::result::Result<T, E>;

/// The classification of a response head.
struct ClassifiedResponse {
    class: ResponseClass,
    /// The gRPC status, if this is a Trailers-Only gRPC response.
    grpc_status: Option<GrpcStatus>,
    outcome: AttemptOutcome,
    latency: Duration,
    deadline: ClientDeadline,
    sent_at: Instant,
}

impl From<UploadError> for ForwardError {
    fn from(error: UploadError) -> Self {
        Self::Rejected(match error {
            UploadError::InvalidBody(invalid @ BadRequest::WrongChunkSignature) => {
                Rejection::from(invalid).into_s3_error("SignatureDoesNotMatch")
            }
            UploadError::InvalidBody(invalid) => invalid.into(),
            UploadError::TooLarge(max_bytes) => Rejection::BodyTooLarge { max_bytes },
            UploadError::Overloaded => Rejection::Overloaded,
        })
    }
}

/// A request to forward, with its header edits and its routing and retry options.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpstreamRequest<'a> {
    pub(crate) request: &'a RequestHead,
    pub(crate) edits: RequestEdits<'a>,
    pub(crate) resume: Option<ResumeContext>,
    /// The only site that may serve the request. If `None`, the listener's failover order applies.
    pub(crate) site: Option<SiteId>,
    /// Disables retries once a backend may have received the request.
    pub(crate) at_most_once: bool,
    pub(crate) retry_policy: &'a RetryPolicy,
    /// Signers for the sites that require signed requests.
    pub(crate) signers: Option<&'a SiteSigners>,
    pub(crate) caller: &'a Caller,
}

impl UpstreamRequest<'_> {
    /// Returns `true` if the sites that sign requests get this one with a sidecar's signature.
    pub(crate) fn is_signed_by_sidecar(&self) -> bool {
        self.signers
            .is_some_and(|signers| self.edits.signature_lines.is_some() || signers.signs_for(self.caller))
    }

    fn planner<'a>(
        &self,
        upstream: &'a Upstream,
        hint: PickHint,
        client: &Downstream,
        attempts: &AttemptHistory,
    ) -> AttemptPlanner<'a> {
        AttemptPlanner {
            upstream,
            hint,
            rules: self.retry_policy.attempt_rules(self.request, self.at_most_once),
            hops: client.context.peer.traversed_listeners.clone(),
            log: attempts.log().cloned().unwrap_or_default(),
        }
    }
}

/// Marks a request that fetches the rest of a partially delivered response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResumeContext {
    /// ID of the backend whose response was interrupted, or `None` if it came from the cache.
    pub(crate) failed_backend: Option<u64>,
}

/// Forwards a request until a backend responds, and stores the response head in `response`.
///
/// `pinned` is the backend connection that belongs to the client, if any. The request must use it. A client that
/// is passed through only gets a connection, and nothing is sent on it.
pub(crate) async fn forward(
    upstream: &Rc<Upstream>,
    client: &mut Downstream,
    pinned: Option<Box<PinnedConnection>>,
    upload: &mut RequestUpload,
    upstream_request: &UpstreamRequest<'_>,
    response: &mut ResponseHead,
) -> Result<UpstreamExchange> {
    upstream.retry_budget.deposit();
    let mut forwarder = Forwarder::new(upstream, client, upload, upstream_request, response);
    match (pinned, &upstream_request.retry_policy.hedging) {
        (Some(pinned), _) => forwarder.send_pinned(*pinned).await,
        (None, Some(policy)) => Box::pin(forwarder.run_hedged(policy)).await,
        (None, None) => forwarder.run().await,
    }
}

/// The state of one request across all of its attempts.
struct Forwarder<'a> {
    upstream: &'a Rc<Upstream>,
    client: &'a mut Downstream,
    upload: &'a mut RequestUpload,
    upstream_request: &'a UpstreamRequest<'a>,
    pick_hint: PickHint,
    response: &'a mut ResponseHead,
    is_replayable: bool,
    /// Whether the client speaks HTTP/2. A hedge has no stream that would show it.
    is_client_http2: bool,
    /// Whether the request itself or a backend requires HTTP/1.1.
    requires_http1: bool,
    attempts: AttemptHistory,
    /// Set if the site of the current attempt signs requests.
    signing: Option<Box<AttemptSigning>>,
    /// Hash of the request body, computed when a site's signature first needs it.
    body_hash: Option<String>,
    has_changed_region: bool,
    has_changed_dialect: bool,
}

impl<'a> Forwarder<'a> {
    #[inline(always)]
    fn new(
        upstream: &'a Rc<Upstream>,
        client: &'a mut Downstream,
        upload: &'a mut RequestUpload,
        upstream_request: &'a UpstreamRequest<'a>,
        response: &'a mut ResponseHead,
    ) -> Self {
        let replayable = !upstream_request.at_most_once
            && upstream_request.retry_policy.allows_retry(upstream_request.request);
        let backends = upstream.backends();
        let hash_key = match backends.picker.hashes_path() {
            // The query is left out, because it differs between presigned URLs of the same object.
            true => upstream_request.request.path().split(|byte| *byte == b'?').next(),
            false => backends.picker.hash_header().and_then(|name| upstream_request.request.fields.get(name)),
        };
        let hint = PickHint { hash: hash_key.map(stable_hash), site: upstream_request.site };
        let session = match client.context.session_backend_id.get() {
            // The cookie of a persistent session names only its backend, so the path has to tell clients apart.
            Some(_) => Some(stable_hash(upstream_request.request.path())),
            None => hint.hash,
        };
        let mut attempts = AttemptHistory::new(session.map(SessionHash::new));
        if let Some(ResumeContext { failed_backend: Some(id) }) = upstream_request.resume
            && let Some(backend) = backends.picker.backends.iter().find(|backend| backend.id == id)
        {
            attempts.log_mut().record(backend, AttemptFailure::Interrupted);
        }
        // HTTP/2 supports neither protocol upgrades nor connection-based authentication.
        let requires_http1 = client.context.peer.is_passed_through.get()
            || upstream_request.request.requests_upgrade
            || upstream_request.request.uses_connection_auth;
        Self {
            upstream,
            is_client_http2: client.stream.transport.is_downstream_http2(),
            client,
            upload,
            upstream_request,
            pick_hint: hint,
            response,
            is_replayable: replayable,
            requires_http1,
            attempts,
            signing: None,
            body_hash: None,
            has_changed_region: false,
            has_changed_dialect: false,
        }
    }

    async fn run(&mut self) -> Result<UpstreamExchange> {
        loop {
            self.check_total_timeout()?;
            let pool = match self.pick_first_backend() {
                Some(pool) => pool,
                None => Box::pin(self.pick_next_backend()).await?,
            };
            let mut pool = pool.pool_for_caller(self.client.context.peer.mesh_caller.as_deref());
            self.client.context.record_attempt(pool.clone());
            if let Some(signers) = self.upstream_request.signers
                && let Err(error) = Box::pin(self.sign_if_required(signers, &mut pool)).await?
            {
                self.attempts.record_connect_failure(&pool, &error);
                continue;
            }
            let inflight_guard = pool.backend.start_request();
            let Some(mut connection) = self.acquire_connection(&pool).await? else { continue };
            let sent_at = Instant::now();
            if self.client.context.peer.is_passed_through.get() {
                return Ok(pass_through(connection, pool, inflight_guard));
            }
            let deadline = self.start_grpc_deadline();
            let sent_before = self.attempts.sent_count();
            match self.send_attempt(&mut connection, &pool, sent_at).await {
                Ok(()) => {
                    if self.signing.is_some()
                        && Box::pin(self.must_sign_again(&pool, &mut connection.stream)).await?
                    {
                        self.attempts.record_not_sent(&pool, true);
                        continue;
                    }
                    let response = self.classify(&mut connection.stream, deadline, sent_at).await;
                    if !self.try_retry_response(&pool, &connection.stream, &response) {
                        connection.is_pinned = self.upstream_request.request.uses_connection_auth
                            || self.response.uses_connection_auth;
                        return Ok(self.commit_to_response(connection, pool, inflight_guard, &response));
                    }
                }
                Err(failure) => self.handle_failure(failure, &pool, &connection, sent_at.elapsed())?,
            }
            drop((connection, inflight_guard));
            if self.attempts.sent_count() > sent_before {
                Box::pin(self.back_off()).await?;
            }
        }
    }

    fn check_total_timeout(&mut self) -> Result<()> {
        let Some(timeout) = self.client.deadlines.expired_total_timeout() else { return Ok(()) };
        self.attempts.record_timeout("the request did not complete within", timeout);
        Err(self.final_error())
    }

    /// Records a failed attempt. Returns `Ok` if the request should be retried.
    fn handle_failure(
        &mut self,
        failure: AttemptError,
        pool: &Rc<ConnectionPool>,
        connection: &UpstreamConnection,
        latency: Duration,
    ) -> Result<()> {
        let report = |limit| self.upstream.limit_violations().report(limit, &pool.backend.address_label);
        let should_retry = match failure {
            AttemptError::ClientDisconnected => return Err(ForwardError::ClientDisconnected),
            AttemptError::Upload(error) => return Err(error.into()),
            AttemptError::NotSent => {
                self.attempts.record_not_sent(pool, connection.reused);
                true
            }
            // Only the client can turn a CONNECT stream into its HTTP/1.1 equivalent.
            AttemptError::Unprocessed(UnprocessedRequest::Http1Required)
                if self.upstream_request.request.method == Method::Connect =>
            {
                return Err(ForwardError::Reset(Reason::HTTP_1_1_REQUIRED));
            }
            // The backend requires HTTP/1.1, which has not been tried yet.
            AttemptError::Unprocessed(UnprocessedRequest::Http1Required)
                if self.upload.can_replay() && pool.backend.protocol != Some(BackendProtocol::Http2) =>
            {
                self.attempts.record_not_sent(pool, true);
                self.requires_http1 = true;
                true
            }
            AttemptError::Unprocessed(reason) => {
                self.attempts.record_unprocessed(pool, &connection.stream, reason, self.can_replay_body())
            }
            AttemptError::Reset(reset) => return self.handle_reset(reset, pool, connection, latency),
            AttemptError::ConnectionFailed(cause) => {
                self.attempts.record_connection_error(pool, &cause, connection.reused, latency);
                self.is_replayable && self.try_reserve_retry(pool)
            }
            AttemptError::HeadersTooLarge => {
                report(ProtectiveLimit::HeaderSize);
                let cause = BadResponse::HeadTooLarge.to_string();
                self.attempts.record_connection_error(pool, &cause, connection.reused, latency);
                self.is_replayable && self.try_reserve_retry(pool)
            }
            AttemptError::InterimFlood => {
                report(ProtectiveLimit::InterimResponses);
                self.attempts.record_interim_flood(pool, latency);
                false
            }
            // The retry has already been withdrawn from the budget.
            AttemptError::AbandonedForRetry(timeout) => {
                let is_hung = !self.client.deadlines.timeouts.always_retry_slow_responses;
                let failure = if is_hung { AttemptFailure::Hung } else { AttemptFailure::ResponseTimedOut };
                self.attempts.record_backend_timeout(pool, failure, timeout);
                true
            }
            // Even a new stream counts as reused, because its tunnel has worked before.
            AttemptError::TunnelLost => {
                self.attempts.record_connection_error(pool, "the tunnel was lost", true, latency);
                true
            }
            AttemptError::TimedOut(timeout) => {
                self.attempts.record_backend_timeout(pool, AttemptFailure::ResponseTimedOut, timeout);
                false
            }
            AttemptError::GrpcIdleTimeout(timeout) => {
                self.attempts.record_timeout("the call was idle for", timeout);
                false
            }
        };
        if should_retry { Ok(()) } else { Err(self.final_error()) }
    }

    /// Handles a stream that the backend reset before responding. Returns `Ok` if the request should be
    /// retried.
    fn handle_reset(
        &mut self,
        reset: PeerReset,
        pool: &Rc<ConnectionPool>,
        connection: &UpstreamConnection,
        latency: Duration,
    ) -> Result<()> {
        let PeerReset(reason) = reset;
        let status = GrpcStatus::from_reset(reason);
        let UpstreamRequest { request, retry_policy, at_most_once, .. } = *self.upstream_request;
        let is_grpc = request.is_grpc_call;
        // gRPC servers cancel a call when the client's deadline expires, which is not a backend failure.
        if is_grpc && reason == Reason::CANCEL {
            self.attempts.record_response(
                pool,
                AttemptFailure::RetryableStatus,
                status.name(),
                AttemptOutcome::ClientAborted,
                latency,
            );
        } else {
            self.attempts.record_connection_error(pool, &reset.to_string(), connection.reused, latency);
            let is_allowed = !at_most_once && retry_policy.allows_retry_after_reset(request, status);
            if is_allowed && self.try_reserve_retry(pool) {
                return Ok(());
            }
        }
        if is_grpc {
            pool.backend.metrics.record_grpc_call(status);
        }
        // These error codes only say that the backend failed. For a non-gRPC request, reply with a 502
        // instead of passing the reset on to the client.
        let is_generic = matches!(reason, Reason::NO_ERROR | Reason::PROTOCOL_ERROR | Reason::INTERNAL_ERROR);
        if self.is_client_http2 && (is_grpc || !is_generic) {
            return Err(ForwardError::Reset(reason));
        }
        Err(self.final_error())
    }

    fn start_grpc_deadline(&self) -> ClientDeadline {
        if self.upstream_request.request.is_grpc_call {
            ClientDeadline::start(self.upstream_request.request)
        } else {
            ClientDeadline::default()
        }
    }

    /// Classifies a response by its head and, for a 503, by the start of its body.
    async fn classify(
        &mut self,
        backend: &mut BufferedStream,
        deadline: ClientDeadline,
        sent_at: Instant,
    ) -> ClassifiedResponse {
        let now = Instant::now();
        let latency = now.saturating_duration_since(sent_at);
        self.upstream.learn(now);
        if self.response.status == 503 {
            self.client.peek_response_body(backend, self.response.framing, MAX_INSPECTED_BODY_BYTES).await;
        }
        let class = match ResponseClass::from_response(self.response, backend.input()) {
            ResponseClass::Unavailable if self.asks_mesh_for_pause() || self.is_throttled_by_aws() => {
                ResponseClass::SlowDown
            }
            class => class,
        };
        let grpc_status = if self.is_grpc_response() { self.response.grpc_status() } else { None };
        let outcome = grpc_status.map_or(class.outcome(), |status| deadline.attempt_outcome(status));
        ClassifiedResponse { class, grpc_status, outcome, latency, deadline, sent_at }
    }

    /// Returns `true` if an application sheds load. Its callers have not asked the mesh for retries, which would
    /// multiply that load.
    fn asks_mesh_for_pause(&self) -> bool {
        let fields = &self.response.fields;
        MeshListenerName::parse(&self.upstream.listener).is_some()
            && fields.get("retry-after").is_some()
            && fields.get(UNPROCESSED_HEADER).is_none()
    }

    /// Returns `true` for any 503 from S3, whose other addresses lead to the same service.
    fn is_throttled_by_aws(&self) -> bool {
        let selected = self.client.context.backend.borrow();
        let host = selected.as_ref().and_then(|selected| selected.backend().host.as_deref());
        self.response.status == 503 && host.is_some_and(crds::names::aws::is_s3_host)
    }

    fn is_grpc_response(&self) -> bool {
        self.upstream_request.request.is_grpc_call && self.response.status == 200
    }

    /// Accepts this backend's response as final, which rules out further retries.
    // With two callers, it would otherwise be a call that copies its arguments and its result for every request.
    #[inline(always)]
    fn commit_to_response(
        &mut self,
        connection: Box<UpstreamConnection>,
        pool: Rc<ConnectionPool>,
        mut inflight_guard: InFlightGuard<BackendCounters>,
        response: &ClassifiedResponse,
    ) -> UpstreamExchange {
        let ClassifiedResponse { outcome, latency, deadline, sent_at, .. } = *response;
        inflight_guard.record_head(!matches!(self.response.framing, Framing::Length(_)));
        self.upload.release_replay_buffer();
        if let Some(log) = self.attempts.log()
            && matches!(outcome, AttemptOutcome::Success | AttemptOutcome::ClientError)
        {
            self.upstream.backends().picker.record_successful_retry(log);
        }
        let grpc_call = self.is_grpc_response().then(|| (GrpcCallGuard::new(&pool.backend), deadline));
        let session = self.attempts.session;
        let selected =
            SelectedBackend { pool, inflight_guard, outcome, latency, session, sent_at, grpc_call };
        UpstreamExchange::from_backend(connection, selected)
    }

    /// Sends the request on the backend connection that belongs to the client, without retries. If that
    /// connection closes, the client's connection is closed too, as it would be without a proxy.
    async fn send_pinned(&mut self, pinned: PinnedConnection) -> Result<UpstreamExchange> {
        let PinnedConnection { pool, mut connection } = pinned;
        self.is_replayable = false;
        self.client.context.record_attempt(pool.clone());
        let inflight_guard = pool.backend.start_request();
        if self.client.context.peer.is_passed_through.get() {
            return Ok(pass_through(connection, pool, inflight_guard));
        }
        let written_before = connection.stream.bytes_written();
        let sent_at = Instant::now();
        let deadline = self.start_grpc_deadline();
        let failure = match self.send_attempt(&mut connection, &pool, sent_at).await {
            Ok(()) => {
                let response = self.classify(&mut connection.stream, deadline, sent_at).await;
                return Ok(self.commit_to_response(connection, pool, inflight_guard, &response));
            }
            Err(failure) => failure,
        };
        let has_crossed_goaway = matches!(failure, AttemptError::Unprocessed(UnprocessedRequest::GoAway));
        if has_crossed_goaway && self.upload.can_replay() {
            self.attempts = AttemptHistory::new(None);
            drop((connection, inflight_guard));
            return Box::pin(self.run()).await;
        }
        let passed_on = match connection.stream.as_upstream_stream() {
            Some(_) => self.pass_on_stream_failure(&failure, &pool),
            None => self.pass_on_disconnect(&failure, &pool, &connection.stream, written_before),
        };
        if let Some(error) = passed_on {
            return Err(error);
        }
        self.handle_failure(failure, &pool, &connection, Duration::ZERO)?;
        Err(self.final_error())
    }

    /// Returns the reset with which a pinned HTTP/2 stream's failure reaches the client, or `None` if it needs a reply.
    fn pass_on_stream_failure(&self, failure: &AttemptError, pool: &ConnectionPool) -> Option<ForwardError> {
        let is_grpc = self.upstream_request.request.is_grpc_call;
        let reason = match *failure {
            AttemptError::Unprocessed(UnprocessedRequest::Http1Required) => Reason::HTTP_1_1_REQUIRED,
            AttemptError::NotSent | AttemptError::Unprocessed(_) => Reason::REFUSED_STREAM,
            AttemptError::Reset(PeerReset(reason)) => reason,
            // No error code means UNAVAILABLE, which is how a gRPC client reports a lost connection.
            AttemptError::ConnectionFailed(_) if !is_grpc => Reason::INTERNAL_ERROR,
            _ => return None,
        };
        if is_grpc {
            pool.backend.metrics.record_grpc_call(GrpcStatus::from_reset(reason));
        }
        Some(ForwardError::Reset(reason))
    }

    /// Ends the client's connection as its pinned HTTP/1 connection has ended. Returns `None` for other failures.
    fn pass_on_disconnect(
        &mut self,
        failure: &AttemptError,
        pool: &ConnectionPool,
        backend: &BufferedStream,
        written_before: u64,
    ) -> Option<ForwardError> {
        let is_unprocessed = match failure {
            AttemptError::NotSent => true,
            AttemptError::ConnectionFailed(_)
                if self.response.parse(backend.input(), self.upstream_request.request).is_ok() =>
            {
                let written = backend.bytes_written() - written_before;
                backend.transport.as_tcp().is_some_and(|socket| socket.was_closed_before(written))
            }
            _ => return None,
        };
        let client = &mut *self.client;
        if is_unprocessed && client.context.peer.retries_unprocessed {
            client.context.is_unprocessed.set(true);
        } else {
            pool.backend.trigger_check();
            client.context.record_failure("BackendBroke");
            client.context.was_connection_stale.set(written_before > 0 && backend.input().is_empty());
            if !is_unprocessed && !client.half_closed {
                client.stream.transport.propagate_reset(&backend.transport);
            }
        }
        Some(ForwardError::ClientDisconnected)
    }

    /// Picks a backend without allocating, unless the request has failed before, might loop or finds none.
    fn pick_first_backend(&self) -> Option<Rc<ConnectionPool>> {
        if self.attempts.log().is_some() || self.client.context.peer.traversed_listeners.is_some() {
            return None;
        }
        self.pick_session_backend().or_else(|| self.pick_among(|_| true))
    }

    /// Follows the planner until it yields a backend or gives up.
    async fn pick_next_backend(&mut self) -> Result<Rc<ConnectionPool>> {
        if let Some(pool) = self.continue_or_end_session() {
            self.attempts.count_retry_for_failed_backend();
            return Ok(pool.pool_for_hop_chain(self.client.context.peer.traversed_listeners.as_ref()));
        }
        let upstream = self.upstream;
        let mut may_await_recovery = self.attempts.is_empty();
        loop {
            match self.planner().next_attempt() {
                NextAttempt::Try(ids) => {
                    let is_candidate = |id| ids.binary_search(&id).is_ok();
                    let pool = self
                        .pick_session_backend()
                        .filter(|pool| is_candidate(pool.backend.id))
                        .or_else(|| self.pick_among(is_candidate))
                        .ok_or_else(|| self.backends_full_error())?;
                    if let Some(pause) = self.attempts.remaining_pause(pool.backend.id) {
                        self.wait(pause).await?;
                        self.check_total_timeout()?;
                    }
                    self.attempts.count_retry_for_failed_backend();
                    return Ok(pool.pool_for_hop_chain(self.client.context.peer.traversed_listeners.as_ref()));
                }
                NextAttempt::AwaitSite => {
                    let waiting = upstream.recovery_waiters.wait_for_pending_site();
                    if self.client.deadlines.with_total_timeout(waiting).await == Some(false) {
                        return Err(self.final_error());
                    }
                }
                NextAttempt::NewRound | NextAttempt::GiveUp if may_await_recovery => {
                    may_await_recovery = false;
                    self.client
                        .deadlines
                        .with_total_timeout(upstream.wait_for_backend(&self.pick_hint))
                        .await;
                }
                NextAttempt::NewRound => {
                    self.attempts.log_mut().start_round();
                    self.back_off().await?;
                }
                NextAttempt::AtCapacity => return Err(self.backends_full_error()),
                NextAttempt::AwaitConnect | NextAttempt::GiveUp => return Err(self.final_error()),
            }
            self.check_total_timeout()?;
        }
    }

    fn planner(&self) -> AttemptPlanner<'_> {
        self.upstream_request.planner(self.upstream, self.pick_hint, self.client, &self.attempts)
    }

    /// Picks the backend of the request's session, unless it is at capacity.
    fn pick_session_backend(&self) -> Option<Rc<ConnectionPool>> {
        let session_id = self.client.context.session_backend_id.get()?;
        let backends = self.upstream.backends();
        let index = backends.picker.pick_for_session(session_id, self.pick_hint.site)?;
        Some(Rc::clone(&backends.pools[index]))
    }

    /// Returns the session's backend if the attempts so far say nothing against it, and ends the session if it
    /// is unreachable. After any other failure, only this request goes elsewhere.
    fn continue_or_end_session(&self) -> Option<Rc<ConnectionPool>> {
        let context = &self.client.context;
        let id = context.session_backend_id.get()?;
        let log = self.attempts.log();
        if log.is_some_and(|log| log.is_unreachable(id)) {
            context.session_backend_id.set(None);
            return None;
        }
        let hops = context.peer.traversed_listeners.as_ref();
        let is_loop = self.upstream.backends().picker.looping_backend_ids(hops).contains(&id);
        self.pick_session_backend().filter(|_| !is_loop && log.is_none_or(AttemptLog::has_no_backend_failure))
    }

    fn pick_among(&self, is_candidate: impl Fn(u64) -> bool) -> Option<Rc<ConnectionPool>> {
        let backends = self.upstream.backends();
        let random = |bound| self.upstream.random_below(bound);
        match backends.picker.pick(&self.pick_hint, |backend| !is_candidate(backend.id), random) {
            PickResult::Backend(index) => Some(Rc::clone(&backends.pools[index])),
            PickResult::AtCapacity | PickResult::NoBackend => None,
        }
    }

    async fn send_attempt(
        &mut self,
        connection: &mut UpstreamConnection,
        pool: &Rc<ConnectionPool>,
        sent_at: Instant,
    ) -> Result<(), AttemptError> {
        self.attempts.record_sent();
        let request = self.upstream_request.request;
        let backend = &pool.backend;
        let default_host =
            || if backend.address.ip().is_some() { &*backend.address_label } else { "localhost" };
        let signing = self.signing.as_ref();
        let signature_lines = signing.and_then(|signing| signing.lines.as_deref());
        if connection.stream.as_upstream_stream().is_some()
            && signature_lines.is_none()
            && request.signature_requires_http1()
        {
            return Err(match backend.protocol {
                Some(BackendProtocol::Http2) => AttemptError::bad_request(BadRequest::SignatureRequiresHttp1),
                _ => AttemptError::Unprocessed(UnprocessedRequest::Http1Required),
            });
        }
        let preserves_http10 = request.preserves_http10() && connection.stream.as_upstream_stream().is_none();
        let lacks_host = request.host().is_empty() && !preserves_http10;
        let rewritten = self.upstream_request.edits.host.or(backend.host_override.as_deref());
        let host = rewritten.or_else(|| lacks_host.then(default_host));
        let edits = RequestEdits { host, signature_lines, ..self.upstream_request.edits };
        connection.stream.write_request(
            request,
            signing.map_or(edits, |signing| signing.destination.address.apply(edits)),
        );
        let unanswered = UnansweredGuard::new(self.upstream, pool, request, sent_at);
        let on_slow = |client: &Downstream, can_replay_body: bool, silent_since: Option<Instant>| {
            unanswered.schedule_probe();
            let timeouts = &client.deadlines.timeouts;
            let action = if self.is_replayable && can_replay_body {
                let planner =
                    self.upstream_request.planner(self.upstream, self.pick_hint, client, &self.attempts);
                slow_response::evaluate(planner, pool, request.host(), silent_since, timeouts)
            } else {
                SlowResponseAction::KeepWaiting
            };
            if timeouts.fail_on_first_byte_timeout && !action.is_retry() {
                SlowResponseAction::TimedOut
            } else {
                action
            }
        };
        let attempt = Attempt {
            client: self.client,
            upload: self.upload,
            backend: &mut connection.stream,
            request,
            response: self.response,
            forward_interim: self.upstream_request.resume.is_none(),
        };
        let result = attempt.run(on_slow).await;
        if !result.as_ref().is_err_and(AttemptError::is_unanswered) {
            unanswered.dismiss();
        }
        if preserves_http10 && result.is_ok() && !connection.stream.is_tunnel() {
            self.response.keep_alive &= self.response.confirms_keep_alive(request);
            connection.expects_close = !self.response.keep_alive;
        }
        if request.forwards_close && connection.stream.as_upstream_stream().is_none() {
            connection.expects_close = !self.response.keep_alive && !connection.stream.is_tunnel();
            self.response.keep_alive = false;
        }
        if connection.has_rejected_upload
            && matches!(result, Err(AttemptError::NotSent | AttemptError::ConnectionFailed(_)))
        {
            pool.closes_after_rejection.set(true);
        }
        let is_kept = self.response.keep_alive && connection.open_guard.is_some();
        connection.has_rejected_upload =
            is_kept && self.response.status >= 400 && request.framing != Framing::None;
        if self.response.status == 403
            && signature_lines.is_some()
            && let Some(signer) =
                self.upstream_request.signers.and_then(|signers| signers.for_site(&backend.site))
        {
            signer.record_denial(self.response);
        }
        match result {
            Ok(()) if self.response.status == 408 && self.is_marked_unprocessed(&connection.stream) => {
                Err(match self.can_replay_body() {
                    true => AttemptError::NotSent,
                    false => AttemptError::ConnectionFailed("closed the connection".to_owned()),
                })
            }
            // The server sent this 408 when it closed the idle connection, so it is not a response to our
            // request.
            Ok(()) if self.is_replayable && connection.reused && self.response.is_408_with_close() => {
                Err(AttemptError::ConnectionFailed("closed the connection".to_owned()))
            }
            result => result,
        }
    }

    /// Returns a connection to the backend, or records the failure and returns `None` if another backend must
    /// be tried.
    ///
    /// Only the first attempt uses a pooled connection. Retries open a new one, because the other pooled
    /// connections may be closed too.
    async fn acquire_connection(
        &mut self,
        pool: &Rc<ConnectionPool>,
    ) -> Result<Option<Box<UpstreamConnection>>> {
        let may_reuse = self.attempts.can_reuse_connection() && !self.requires_http1;
        if may_reuse && !self.is_replayable {
            // This request cannot be retried, so avoid a pooled connection that the backend has just closed.
            // Yielding lets the runtime process pending socket events first.
            tokio::task::yield_now().await;
        }
        // Do not burden the backend with a request that is already canceled.
        self.client.stream.transport.peer_reset_reason().is_none().ok_or(ForwardError::ClientDisconnected)?;
        let protocol = self.required_protocol(pool);
        let keep_alive = self.client.deadlines.timeouts.keep_alive;
        if may_reuse
            && (self.upload.fits_replay_buffer() || !pool.discard_aged_tunnel())
            && let Some(connection) =
                pool.checkout(protocol, Instant::now(), keep_alive, self.attempts.excluded_connections())
        {
            return Ok(Some(connection));
        }
        // The connect future is large and rarely needed. Boxing it keeps it out of every idle client's
        // memory.
        Box::pin(self.connect(pool, protocol)).await
    }

    fn required_protocol(&self, pool: &ConnectionPool) -> RequiredProtocol {
        let request = self.upstream_request.request;
        match pool.backend.protocol.unwrap_or_default() {
            _ if request.method == Method::Connect => RequiredProtocol::Http2,
            BackendProtocol::Http2
                if request.needs_upgrade() || self.client.context.peer.is_passed_through.get() =>
            {
                RequiredProtocol::Http1
            }
            BackendProtocol::Http2 => RequiredProtocol::Http2,
            _ if self.requires_http1 => RequiredProtocol::Http1,
            _ if pool.backend.protocol.is_none() && self.is_client_http2 => RequiredProtocol::Http2,
            _ if request.is_grpc_call && !pool.is_http1_only() => RequiredProtocol::PreferHttp2,
            BackendProtocol::Auto if pool.backend.tls.is_some() => RequiredProtocol::Negotiated,
            BackendProtocol::Auto | BackendProtocol::Http1 => RequiredProtocol::Http1,
        }
    }

    /// Opens a connection. The wait for the backend's HTTP/2 SETTINGS is limited by the `firstByte` timeout
    /// if another backend is available, and by the `idle` timeout otherwise.
    async fn connect(
        &mut self,
        pool: &Rc<ConnectionPool>,
        protocol: RequiredProtocol,
    ) -> Result<Option<Box<UpstreamConnection>>> {
        let mut timeouts = self.client.deadlines.timeouts;
        let is_last_backend =
            self.client.context.attempts.get() as usize == self.upstream.backends().pools.len();
        timeouts.awaits_late_accept =
            is_last_backend && MeshListenerName::parse(&self.upstream.listener).is_some();
        let mut excluded = self.attempts.excluded_connections().to_vec();
        if self.attempts.log().is_some_and(AttemptLog::has_timeout) && !self.attempts.is_request_unsent() {
            // An open connection may lead to the same lost node, and sending on it would use up a retry. A failed
            // connect does not.
            excluded.extend(pool.http2_connections());
        }
        let request = self.upstream_request.request;
        let mut connecting = pin!(pool.connect(protocol, request.uses_connection_auth, &excluded, timeouts));
        self.client.deadlines.set_timer(timeouts.first_byte);
        let unanswered = UnansweredGuard::new(self.upstream, pool, request, Instant::now());
        let result = poll_fn(|context| {
            if let Poll::Ready(result) = connecting.as_mut().poll(context) {
                match result {
                    Ok(connection) => {
                        self.grant_lease(&connection, pool);
                        return Poll::Ready(Ok(Some(connection)));
                    }
                    Err(PoolError::LimitReached) => {
                        self.attempts.log_mut().record(&pool.backend, AttemptFailure::AtLimit)
                    }
                    Err(PoolError::SettingsTimeout) => self.attempts.record_backend_timeout(
                        pool,
                        AttemptFailure::ConnectTimedOut,
                        timeouts.idle_timeout(),
                    ),
                    Err(PoolError::Failed(error)) => {
                        if error.kind() == io::ErrorKind::TimedOut {
                            self.upstream.backends().picker.trigger_site_checks(&pool.backend.site);
                        }
                        self.attempts.record_connect_failure(pool, &error);
                    }
                }
                return Poll::Ready(Ok(None));
            }
            if self.client.stream.transport.poll_canceled(context).is_ready() {
                return Poll::Ready(Err(ForwardError::ClientDisconnected));
            }
            loop {
                ready!(self.client.deadlines.timer.poll(context));
                if self.client.deadlines.expired_total_timeout().is_some() {
                    self.attempts.record_connect_failure(pool, &io::ErrorKind::TimedOut.into());
                    return Poll::Ready(Ok(None));
                }
                let alternative =
                    self.planner().with_failure(pool, AttemptFailure::ConnectTimedOut).next_attempt();
                if pool.is_awaiting_settings_frame()
                    && (timeouts.fail_on_first_byte_timeout || matches!(alternative, NextAttempt::Try(_)))
                {
                    self.attempts.record_backend_timeout(
                        pool,
                        AttemptFailure::ConnectTimedOut,
                        timeouts.first_byte_timeout(),
                    );
                    return Poll::Ready(Ok(None));
                }
                self.client.deadlines.set_timer(timeouts.first_byte);
            }
        })
        .await;
        let has_timed_out =
            matches!(result, Ok(None)) && self.attempts.log().is_some_and(AttemptLog::has_timeout);
        if result.is_ok() && !has_timed_out {
            unanswered.dismiss();
        }
        result
    }

    /// Ties a new connection in a tunnel to the client. For an HTTP/1.1 client, it replaces the last one to that backend.
    fn grant_lease(&self, connection: &UpstreamConnection, pool: &ConnectionPool) {
        let Some(lease) = connection.lease() else { return };
        lease.grant_to(&self.client.context.peer, (!self.is_client_http2).then_some(pool.backend.id));
        pool.close_ended_leases();
    }

    /// Returns `true` if the response should be discarded and the request retried. In that case the failure
    /// is recorded and the retry budget is charged as needed.
    fn try_retry_response(
        &mut self,
        pool: &Rc<ConnectionPool>,
        backend: &BufferedStream,
        response: &ClassifiedResponse,
    ) -> bool {
        let ClassifiedResponse { class, grpc_status, outcome, latency, .. } = *response;
        let status = self.response.status;
        if status < 400 && grpc_status.is_none_or(|status| status == GrpcStatus::OK) {
            return false;
        }
        let challenge = if status == 407 { "proxy-authenticate" } else { "www-authenticate" };
        self.client.context.has_challenge.set(self.response.fields.get(challenge).is_some());
        if self.is_marked_unprocessed(backend) {
            let can_retry =
                self.planner().with_failure(pool, AttemptFailure::ConnectFailed).has_next_attempt();
            if can_retry && self.can_replay_body() {
                self.attempts.record_unreachable_application(pool, latency);
                return true;
            }
            let message = "the backend's sidecar is overloaded, or cannot reach its application";
            let cause = Cause::new(Code::CallsNotDelivered, message, "see the problems of that sidecar");
            self.client.context.explain(Some(cause));
            if can_retry {
                return false;
            }
        }
        let policy = self.upstream_request.retry_policy;
        let is_retryable = match grpc_status {
            Some(status) => !self.upstream_request.at_most_once && policy.is_retryable_grpc_status(status),
            None => {
                self.is_replayable && policy.is_retryable_status(status, class == ResponseClass::Unavailable)
            }
        };
        if !is_retryable {
            return false;
        }
        let failure = if class == ResponseClass::Unavailable {
            AttemptFailure::Unavailable
        } else {
            AttemptFailure::RetryableStatus
        };
        let pushback =
            grpc_status.and_then(|_| self.response.fields.get("grpc-retry-pushback-ms")).map(parse_pushback);
        let fields = &self.response.fields;
        let pause = fields.get("retry-after").and_then(|value| parse_retry_after(value, fields.get("date")));
        let is_pause_too_long = pause.is_some_and(|pause| !self.can_wait_for(pause));
        let mut planner = self.planner().with_failure(pool, failure);
        if is_pause_too_long {
            planner.log.forbid_repeat();
        }
        if !(pushback.is_none_or(|delay| delay.is_some_and(|delay| self.can_wait_for(delay)))
            && planner.has_next_attempt()
            && self.can_replay_body()
            && self.upstream.try_charge_retry_budget(&pool.backend.address_label))
        {
            return false;
        }
        self.client.context.explain(None);
        *self.attempts.pushback_mut() = pushback.flatten();
        match grpc_status {
            Some(status) => self.attempts.record_response(pool, failure, status.name(), outcome, latency),
            None => self.attempts.record_response(pool, failure, status, outcome, latency),
        }
        if is_pause_too_long {
            self.attempts.log_mut().forbid_repeat();
        } else if let Some(pause) = pause {
            self.attempts.record_pause(pool.backend.id, pause);
        }
        true
    }

    /// Returns `false` if the pause that a server asks for must be left to the client.
    fn can_wait_for(&self, pause: Duration) -> bool {
        let deadline = self.client.deadlines.total_deadline;
        pause <= MAX_PUSHBACK
            && deadline.is_none_or(|deadline| tokio::time::Instant::now() + pause < deadline)
    }

    /// Decides whether a retryable request gets another attempt. If so, charges the retry budget and returns
    /// `true`. The caller must already have recorded the failure.
    fn try_reserve_retry(&self, pool: &ConnectionPool) -> bool {
        self.planner().has_next_attempt()
            && self.can_replay_body()
            && self.upstream.try_charge_retry_budget(&pool.backend.address_label)
    }

    /// Waits for the delay that the server has asked for, or else for the configured backoff.
    async fn back_off(&mut self) -> Result<()> {
        let retry = self.attempts.log().map_or(0, AttemptLog::retry_count);
        let backoff = self.upstream_request.retry_policy.backoff(retry, fastrand::f64());
        let Some(delay) = self.attempts.pushback_mut().take().or(backoff) else { return Ok(()) };
        self.wait(delay).await
    }

    /// Waits for `delay`, or until the total timeout expires.
    async fn wait(&mut self, delay: Duration) -> Result<()> {
        self.client.deadlines.set_timer(delay);
        poll_fn(|context| match self.client.stream.transport.poll_canceled(context) {
            Poll::Ready(()) => Poll::Ready(Err(ForwardError::ClientDisconnected)),
            Poll::Pending => self.client.deadlines.timer.poll(context).map(Ok),
        })
        .await
    }

    /// Returns `true` if the request body can be sent again. Otherwise, records in the metrics that a retry
    /// was skipped for this reason. Call this after all other retry conditions have passed, so that the
    /// metric is accurate.
    fn can_replay_body(&self) -> bool {
        if !self.upload.can_replay() {
            self.upstream
                .limit_violations()
                .report(ProtectiveLimit::RetryBuffer, self.client.context.peer.describe());
        }
        self.upload.can_replay()
    }

    /// Returns `true` if the response is from a sidecar that could not forward the request. See
    /// [`UNPROCESSED_HEADER`].
    fn is_marked_unprocessed(&self, backend: &BufferedStream) -> bool {
        let value = self.response.fields.get(UNPROCESSED_HEADER).and_then(|value| str::from_utf8(value).ok());
        let Some(marked) = value.and_then(|value| value.parse::<SocketAddr>().ok()) else { return false };
        let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
        backend.transport.local_address().map(canonical) == Some(canonical(marked))
    }

    /// Returns the error for when all backends are at their concurrency limit. An earlier failure takes
    /// precedence.
    fn backends_full_error(&self) -> ForwardError {
        if !self.attempts.is_empty() {
            return self.final_error();
        }
        ForwardError::Rejected(Rejection::BackendsFull { listener: self.upstream.listener.to_string() })
    }

    /// Returns one line for each backend that would form a loop, because the request has already passed
    /// through it.
    fn describe_forwarding_loops(&self) -> String {
        let Some(hops) = &self.client.context.peer.traversed_listeners else { return String::new() };
        let backends = self.upstream.backends();
        let loops = backends.picker.backends.iter().filter_map(|backend| {
            let name = &backend.find_target_listener_in_hops(hops)?.name;
            let site = &backend.site;
            let address = &backend.address;
            Some(format!(
                "site {site} backend {address}: loop detected, the request already passed through listener {name}\n"
            ))
        });
        loops.collect()
    }

    fn final_error(&self) -> ForwardError {
        if self.client.context.peer.is_paired && self.attempts.is_request_unsent() {
            return ForwardError::Reset(Reason::REFUSED_STREAM);
        }
        self.client.context.is_unprocessed.set(self.attempts.is_request_unsent());
        let listener = self.upstream.listener.to_string();
        let hops = self.client.context.peer.traversed_listeners.as_ref();
        let is_loop = self.upstream.hop_chain.is_listener_already_in(hops)
            && !self.upstream.backends().picker.looping_backend_ids(hops).is_empty();
        if self.attempts.is_empty() || is_loop && self.attempts.is_request_unsent() {
            let backends = self.upstream.backends();
            let edge = backends.picker.unsent_mesh_edge(&self.pick_hint, EdgeProtocol::Http);
            self.client.context.unsent_mesh_edge.set(edge);
            self.client.context.explain(backends.picker.unavailable_cause(&self.pick_hint).or_else(|| {
                let message = "no backend is available, or all lead back to the listener";
                Some(Cause::new(Code::CallsNotDelivered, message, "see the body of the response"))
            }));
            let reasons = backends.picker.unavailable_reason(&self.pick_hint);
            let reasons = [reasons, &self.attempts.summary(), &self.describe_forwarding_loops()].concat();
            return ForwardError::Rejected(Rejection::NoBackend { listener, reasons });
        }
        self.client.context.explain(self.attempts.last_cause());
        let attempts = self.attempts.summary();
        ForwardError::Rejected(match self.attempts.mesh_connect_error() {
            Some(io::ErrorKind::PermissionDenied) => Rejection::MeshDenied { attempts },
            Some(_) => Rejection::NoBackend { listener, reasons: attempts },
            None if self.attempts.last_attempt_timed_out() => Rejection::TimedOut { listener, attempts },
            None => Rejection::BackendsFailed { listener, attempts },
        })
    }
}

fn pass_through(
    connection: Box<UpstreamConnection>,
    pool: Rc<ConnectionPool>,
    inflight_guard: InFlightGuard<BackendCounters>,
) -> UpstreamExchange {
    let selected = SelectedBackend {
        pool,
        inflight_guard,
        outcome: AttemptOutcome::Success,
        latency: Duration::ZERO,
        session: None,
        sent_at: Instant::now(),
        grpc_call: None,
    };
    UpstreamExchange::from_backend(connection, selected)
}
