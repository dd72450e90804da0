//! A single attempt: sends a request on one connection and waits for the response head. Meanwhile it uploads
//! the body, forwards interim responses and watches for a client disconnect.

use std::{
    future::poll_fn,
    io,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use sidecar_http_types::message::{
    BadRequest, BadResponse, Framing, MAX_HEAD_BYTES, RequestHead, ResponseHead, Version,
};
use sidecar_net::buffer::SMALL_BUFFER_SIZE;

use super::slow_response::SlowResponseAction;
use crate::{
    downstream::Downstream,
    settings::{ExpiredTimeout, Timeouts},
    stream::{
        BufferedStream, NextOutput, PeerReset, RequestUpload, Transport, UnprocessedRequest, UploadError,
    },
};

/// How long to wait for `100 Continue` before sending the body anyway, for backends that ignore `Expect`.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// A request in a silent tunnel counts as late after this time, if it would otherwise wait for longer than the limit.
const SILENT_TUNNEL_FIRST_BYTE: Duration = Duration::from_secs(1);
const MAX_WAIT_IN_SILENT_TUNNEL: Duration = Duration::from_secs(300);

/// Maximum number of interim (1xx) responses to one request, per second of its duration.
const MAX_INTERIM_PER_SECOND: u32 = 100;

/// Why an attempt produced no response.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The connection closed before any of the request was written, so it can be sent on any other
    /// connection.
    NotSent,
    /// The backend reports that it did not process the request, so it can be retried regardless of method.
    Unprocessed(UnprocessedRequest),
    /// The connection failed or the response was invalid. The request may have reached the backend.
    ConnectionFailed(String),
    /// The backend has reset the stream, and may have processed the request.
    Reset(PeerReset),
    /// The response headers exceed the size limit.
    HeadersTooLarge,
    /// The backend sent too many interim (1xx) responses. A retry would get the same result.
    InterimFlood,
    /// The attempt was abandoned after this timeout, and a retry has already been taken from the budget.
    AbandonedForRetry(ExpiredTimeout),
    /// The attempt was abandoned in a silent tunnel, and a retry has already been taken from the budget.
    TunnelLost,
    TimedOut(ExpiredTimeout),
    /// A gRPC call timed out while the backend was waiting for more messages. This is not a backend failure.
    GrpcIdleTimeout(ExpiredTimeout),
    ClientDisconnected,
    /// The client's request is invalid, incomplete or too large.
    Upload(UploadError),
}

impl AttemptError {
    pub(super) fn bad_request(error: BadRequest) -> Self {
        Self::Upload(UploadError::InvalidBody(error))
    }

    /// Returns `true` if the client or the sidecar has stopped waiting for the backend.
    pub(super) fn is_unanswered(&self) -> bool {
        matches!(
            self,
            Self::ClientDisconnected
                | Self::AbandonedForRetry(_)
                | Self::TimedOut(_)
                | Self::GrpcIdleTimeout(_)
        )
    }
}

/// Detects whether a transfer has made progress since the idle timer was set.
#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct ProgressTracker {
    transferred_bytes: u64,
    /// The number of bytes in the kernel's send queue at the last check, or `None` if the queue was not
    /// queried. A change shows that a slow reader is making progress.
    #[ctor(default)]
    unacked_bytes: Option<usize>,
}

impl ProgressTracker {
    /// Returns `true` if there was progress since the last call. `unacked_bytes` queries the kernel's send
    /// queue, and is called only if `transferred_bytes` is unchanged.
    pub(crate) fn check_progress(
        &mut self,
        transferred_bytes: u64,
        unacked_bytes: impl FnOnce() -> usize,
    ) -> bool {
        if transferred_bytes != std::mem::replace(&mut self.transferred_bytes, transferred_bytes) {
            self.unacked_bytes = None;
            return true;
        }
        let unacked_bytes = unacked_bytes();
        unacked_bytes > 0 && self.unacked_bytes.replace(unacked_bytes) != Some(unacked_bytes)
    }
}

/// Limits the rate of interim responses to one request.
#[derive(Default)]
struct InterimLimiter {
    count: u32,
    first_at: Option<Instant>,
}

impl InterimLimiter {
    /// Counts an interim response. Returns `true` if the limit is exceeded.
    fn record_and_check_limit(&mut self) -> bool {
        self.count += 1;
        let seconds = self.first_at.get_or_insert_with(Instant::now).elapsed().as_secs();
        u64::from(self.count) > u64::from(MAX_INTERIM_PER_SECOND) * (seconds + 1)
    }
}

/// The phase of an attempt, which determines what an expired timer means.
enum AttemptPhase {
    AwaitingContinue,
    AwaitingFirstByte,
    LateResponse(ProgressTracker),
}

/// One attempt to send a request and receive the response head.
pub(crate) struct Attempt<'a> {
    pub(crate) client: &'a mut Downstream,
    pub(crate) upload: &'a mut RequestUpload,
    pub(crate) backend: &'a mut BufferedStream,
    pub(crate) request: &'a RequestHead,
    pub(crate) response: &'a mut ResponseHead,
    /// Whether to forward interim responses. This is `false` once the client has received a final response
    /// head.
    pub(crate) forward_interim: bool,
}

impl Attempt<'_> {
    /// Sends the buffered request head and the body, and waits for the response head.
    ///
    /// `on_slow` decides what to do when the response is late. It is told whether the body can be replayed, and
    /// since when the connection's tunnel has been silent.
    pub(crate) async fn run(
        mut self,
        mut on_slow: impl FnMut(&Downstream, bool, Option<Instant>) -> SlowResponseAction,
    ) -> Result<(), AttemptError> {
        self.upload.start_attempt(self.backend);
        let written_before = self.backend.bytes_written();
        let mut phase = if self.upload.is_awaiting_continue() {
            AttemptPhase::AwaitingContinue
        } else {
            AttemptPhase::AwaitingFirstByte
        };
        let Timeouts { first_byte, always_retry_slow_responses: always_retry_slow, idle, .. } =
            self.client.deadlines.timeouts;
        self.client.deadlines.set_timer(if self.upload.is_awaiting_continue() {
            CONTINUE_TIMEOUT
        } else {
            first_byte
        });
        let mut interim_limiter = InterimLimiter::default();
        let mut overdue_since = None;
        let mut silent_since = None;
        let response_head = poll_fn(|context| {
            loop {
                if let Poll::Ready(uploaded) =
                    self.upload.poll(context, &mut self.client.stream, self.backend)
                {
                    uploaded.map_err(AttemptError::Upload)?;
                }
                match self.poll_head(context) {
                    Poll::Ready(Ok(())) if self.response.is_interim() => {
                        if interim_limiter.record_and_check_limit() {
                            return Poll::Ready(Err(AttemptError::InterimFlood));
                        }
                        if self.forward_interim_response().is_err() {
                            return Poll::Ready(Err(AttemptError::ClientDisconnected));
                        }
                        // An interim response shows that the backend is working, so restart the timer, unless
                        // slow requests are always retried.
                        overdue_since = None;
                        match phase {
                            AttemptPhase::AwaitingContinue if self.upload.is_awaiting_continue() => {}
                            AttemptPhase::AwaitingFirstByte if always_retry_slow => {}
                            AttemptPhase::AwaitingContinue | AttemptPhase::AwaitingFirstByte => {
                                phase = AttemptPhase::AwaitingFirstByte;
                                self.client.deadlines.set_timer(first_byte);
                            }
                            AttemptPhase::LateResponse(ref mut progress) => {
                                *progress = ProgressTracker::new(self.upload.bytes_sent());
                                self.client.deadlines.set_timer(idle);
                            }
                        }
                        continue;
                    }
                    Poll::Ready(result) => return Poll::Ready(result),
                    Poll::Pending => {}
                }
                if self.poll_client(context).is_ready() {
                    return Poll::Ready(Err(AttemptError::ClientDisconnected));
                }
                if matches!(phase, AttemptPhase::AwaitingFirstByte) && self.backend.is_tunnel_silent() {
                    silent_since.get_or_insert_with(Instant::now);
                    self.suspect_backend();
                } else {
                    silent_since = None;
                }
                ready!(self.client.deadlines.timer.poll(context));
                if let Some(total) = self.client.deadlines.expired_total_timeout() {
                    return Poll::Ready(Err(self.timeout_error(total)));
                }
                match phase {
                    AttemptPhase::AwaitingContinue => {
                        self.upload.record_continue_sent();
                        if self.send_continue().is_err() {
                            return Poll::Ready(Err(AttemptError::ClientDisconnected));
                        }
                        phase = AttemptPhase::AwaitingFirstByte;
                        self.client.deadlines.set_timer(first_byte);
                    }
                    AttemptPhase::AwaitingFirstByte => {
                        match on_slow(self.client, self.upload.can_replay(), silent_since) {
                            SlowResponseAction::Reconnect => {
                                return Poll::Ready(Err(AttemptError::TunnelLost));
                            }
                            SlowResponseAction::Retry => {
                                return Poll::Ready(Err(AttemptError::AbandonedForRetry(
                                    self.client.deadlines.timeouts.first_byte_timeout(),
                                )));
                            }
                            SlowResponseAction::RecheckAfter(delay) => {
                                if overdue_since.get_or_insert_with(Instant::now).elapsed() >= idle
                                    && !self.client.is_exempt_from_idle_timeout(Some(self.backend))
                                {
                                    return Poll::Ready(Err(
                                        self.timeout_error(self.client.deadlines.timeouts.idle_timeout())
                                    ));
                                }
                                self.client.deadlines.set_timer(delay.min(idle));
                            }
                            SlowResponseAction::TimedOut => {
                                return Poll::Ready(Err(
                                    self.timeout_error(self.client.deadlines.timeouts.first_byte_timeout())
                                ));
                            }
                            SlowResponseAction::KeepWaiting => {
                                phase = AttemptPhase::LateResponse(ProgressTracker::new(
                                    self.upload.bytes_sent(),
                                ));
                                self.client.deadlines.set_timer(idle);
                            }
                        }
                    }
                    AttemptPhase::LateResponse(ref mut progress) => {
                        if !progress.check_progress(self.upload.bytes_sent(), || {
                            self.backend.transport.queued_bytes()
                        }) && !self.client.is_exempt_from_idle_timeout(Some(self.backend))
                        {
                            return Poll::Ready(Err(
                                self.timeout_error(self.client.deadlines.timeouts.idle_timeout())
                            ));
                        }
                        self.client.deadlines.set_timer(idle);
                    }
                }
            }
        });
        let result = response_head.await;
        match result {
            // An HTTP/1.1 request counts as not sent if none of its bytes were written. An HTTP/2 stream
            // reports an unsent request with its own error.
            Err(AttemptError::ConnectionFailed(_))
                if !self.backend.transport_delimits_body()
                    && self.backend.bytes_written() == written_before =>
            {
                Err(AttemptError::NotSent)
            }
            Err(AttemptError::ClientDisconnected | AttemptError::Upload(UploadError::InvalidBody(_))) => {
                let client = &self.client.stream.transport;
                self.backend.transport.propagate_reset(client);
                if client.peer_reset_reason().is_some() {
                    Err(AttemptError::ClientDisconnected)
                } else {
                    result
                }
            }
            result => result,
        }
    }

    /// Lets a request without a timeout move to another tunnel or backend, if that answers while its own does not.
    fn suspect_backend(&mut self) {
        let timeouts = &mut self.client.deadlines.timeouts;
        if timeouts.first_byte > MAX_WAIT_IN_SILENT_TUNNEL && !timeouts.fail_on_first_byte_timeout {
            (timeouts.first_byte, timeouts.always_retry_slow_responses) = (SILENT_TUNNEL_FIRST_BYTE, false);
            self.client.deadlines.set_timer(SILENT_TUNNEL_FIRST_BYTE);
        }
    }

    /// Classifies a timeout. A client that stalls while sending its body is not a backend failure.
    fn timeout_error(&self, timeout: ExpiredTimeout) -> AttemptError {
        match (self.upload.is_waiting_for_client(self.backend), self.request.is_grpc_call) {
            (true, true) => AttemptError::GrpcIdleTimeout(timeout),
            (true, false) => AttemptError::bad_request(BadRequest::BodyTimeout),
            (false, _) => AttemptError::TimedOut(timeout),
        }
    }

    fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AttemptError>> {
        let fail = |cause: String| Poll::Ready(Err(AttemptError::ConnectionFailed(cause)));
        if let Transport::Http2Upstream(outbound) = &mut self.backend.transport {
            let polled = outbound.poll_response(context, self.request, self.response);
            return polled.map_err(|error| classify_io_error(&error));
        }
        loop {
            if !self.backend.input().is_empty() {
                match self.response.parse(self.backend.input(), self.request) {
                    Ok(Some(length)) => {
                        self.backend.consume(length);
                        return Poll::Ready(Ok(()));
                    }
                    Ok(None) => {}
                    Err(_) if self.try_pass_through() => return Poll::Ready(Ok(())),
                    Err(BadResponse::HeadTooLarge) => return Poll::Ready(Err(AttemptError::HeadersTooLarge)),
                    Err(bad) => return fail(bad.to_string()),
                }
            }
            match ready!(self.backend.poll_fill(context, SMALL_BUFFER_SIZE, MAX_HEAD_BYTES)) {
                Ok(1..) => {}
                Ok(0) => return fail("closed the connection".to_owned()),
                Err(error) => return Poll::Ready(Err(classify_io_error(&error))),
            }
        }
    }

    /// Leaves a response that cannot be parsed to the client, if the mesh allows that. The attempt then ends as
    /// if the backend had switched protocols.
    fn try_pass_through(&mut self) -> bool {
        // Other bytes may be left over from an earlier response on this connection.
        let is_response =
            [&b"HTTP/"[..], b"ICY "].iter().any(|start| self.backend.input().starts_with(start));
        let is_allowed = is_response
            && self.forward_interim
            && self.upload.is_complete()
            && self.client.try_pass_through();
        if is_allowed {
            *self.response = ResponseHead::default();
            self.response.status = 101;
        }
        is_allowed
    }

    fn forward_interim_response(&mut self) -> io::Result<()> {
        let needed = self.response.status != 100 || self.upload.is_awaiting_continue();
        if self.response.status == 100 {
            self.upload.record_continue_sent();
        }
        if needed && self.forward_interim && self.request.version == Version::Http11 {
            return self.client.stream.write_response(self.response, self.request, Framing::None, false);
        }
        Ok(())
    }

    /// Sends a locally generated `100 Continue` to the client.
    fn send_continue(&mut self) -> io::Result<()> {
        self.client.stream.write_local_reply(b"HTTP/1.1 100 Continue\r\n\r\n", self.request)
    }

    /// Flushes interim responses to the client. Ready when the client has disconnected.
    fn poll_client(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let stream = &mut self.client.stream;
        if !stream.is_flushed()
            && let Poll::Ready(Err(_)) = stream.poll_send(context, &[])
        {
            return Poll::Ready(());
        }
        if !self.upload.is_complete() && !self.upload.is_awaiting_continue() {
            // During an upload, unread body bytes can hide the client's EOF, so reading cannot detect a
            // disconnect. Only watch for an HTTP/2 stream reset.
            return stream.transport.poll_canceled(context);
        }
        let next = if self.forward_interim { NextOutput::StatusLine } else { NextOutput::Other };
        let polled = self.client.poll_disconnected(context, self.upload.is_complete(), next);
        self.client.forward_half_close(context, self.backend);
        polled
    }
}

/// Converts an I/O error on a backend connection into an attempt error.
fn classify_io_error(error: &io::Error) -> AttemptError {
    match UnprocessedRequest::from_error(error) {
        Some(UnprocessedRequest::ConnectionClosed) => AttemptError::NotSent,
        Some(UnprocessedRequest::InvalidForHttp2) => AttemptError::bad_request(BadRequest::InvalidForHttp2),
        Some(reason) => AttemptError::Unprocessed(reason),
        None => PeerReset::from_error(error)
            .map_or_else(|| AttemptError::ConnectionFailed(describe_io_error(error)), AttemptError::Reset),
    }
}

/// Describes an I/O error with its conventional message, without the OS error number.
fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionReset => "connection reset".to_owned(),
        io::ErrorKind::UnexpectedEof => "closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
