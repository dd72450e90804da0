//! The client side of a request, as seen by the layers below `server`: its stream and its deadlines.

use std::{
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::FutureExt;
use sidecar_http_types::{
    message::{BadRequest, Framing, RequestHead},
    peer::DownstreamPeer,
};
use sidecar_net::{DeadlineTimer, buffer::SMALL_BUFFER_SIZE};
use tokio::{
    io::AsyncWrite,
    time::{Instant, timeout_at},
};

use super::{
    context::{CLIENT_GONE, RequestContext},
    settings::{ExpiredTimeout, Timeouts, TotalTimeoutSetting},
    stream::{BufferedStream, HalfCloseProbe, MirroredBody, NextOutput, Transport},
};

/// How long to wait for the body of an error response in order to classify it.
const ERROR_BODY_PEEK_TIMEOUT: Duration = Duration::from_millis(500);

/// The client side of a request: an HTTP/1.1 connection, an HTTP/2 stream, or the source of a mirrored
/// request.
#[derive(getset::Setters)]
pub(crate) struct Downstream {
    pub(crate) stream: BufferedStream,
    pub(crate) deadlines: Deadlines,
    /// Set while a response is partially sent. The connection is then reset on drop, so that the response
    /// does not look complete.
    #[getset(set = "pub(crate)")]
    response_in_progress: bool,
    /// Whether the client has shut down its sending side.
    pub(crate) half_closed: bool,
    /// Whether the client ended its side of the current request before the response headers were written.
    pub(crate) has_closed_early: bool,
    has_forwarded_eof: bool,
    /// Distinguishes a half-close from a full disconnect.
    half_close_probe: Option<Box<HalfCloseProbe>>,
    /// Whether a half-close by the client cancels its request.
    pub(crate) cancel_on_half_close: bool,
    /// Request state for the access log.
    pub(crate) context: Rc<RequestContext>,
}

/// The timeouts of the current request, and the one timer that enforces all of them.
pub(crate) struct Deadlines {
    pub(crate) timer: DeadlineTimer,
    pub(crate) timeouts: Timeouts,
    /// When the total timeout of the current request expires.
    pub(crate) total_deadline: Option<Instant>,
}

impl Downstream {
    pub(crate) fn new(timeouts: Timeouts, stream: Transport, context: Rc<RequestContext>) -> Self {
        Self {
            stream: BufferedStream::new(stream),
            deadlines: Deadlines::new(timeouts),
            response_in_progress: false,
            half_closed: false,
            has_closed_early: false,
            has_forwarded_eof: false,
            half_close_probe: None,
            cancel_on_half_close: false,
            context,
        }
    }

    /// Creates the client of a request without a body that the sidecar sends for `peer`.
    pub(crate) fn detached(timeouts: Timeouts, peer: Rc<DownstreamPeer>) -> Self {
        Self::new(
            timeouts,
            Transport::Mirrored(Box::new(MirroredBody::empty())),
            RequestContext::for_peer(peer),
        )
    }

    /// Waits until the HTTP/2 connection assigns the next request to this reusable stream handler.
    pub(crate) fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.stream.transport {
            Transport::Http2Downstream(inbound) => inbound.poll_request(context),
            _ => Poll::Pending,
        }
    }

    /// Moves the head of the pending HTTP/2 request into `head`.
    pub(crate) fn take_request(&mut self, head: &mut RequestHead) -> Result<(), BadRequest> {
        match &mut self.stream.transport {
            Transport::Http2Downstream(inbound) => inbound.take_request(head),
            _ => Err(BadRequest::TruncatedBody),
        }
    }

    /// Finishes the current HTTP/2 request and resets the state for the next one.
    pub(crate) fn finish_request(&mut self) {
        if let Transport::Http2Downstream(inbound) = &mut self.stream.transport {
            inbound.finish();
        }
        self.stream.clear();
        self.response_in_progress = false;
        self.half_closed = false;
    }

    /// Returns `true` if an idle request is exempt from the idle timeout. This applies to gRPC calls under
    /// the default timeout, while client and backend both answer pings. `backend` is `None` once the response
    /// has been received.
    pub(crate) fn is_exempt_from_idle_timeout(&self, backend: Option<&BufferedStream>) -> bool {
        let answers_pings =
            |peer: &BufferedStream| peer.transport.answers_pings(self.deadlines.timeouts.idle);
        self.deadlines.timeouts.pings_extend_idle_timeout
            && answers_pings(&self.stream)
            && backend.is_none_or(answers_pings)
    }

    /// Waits for the client to disconnect after it has sent its whole request. With `allow_half_close`, EOF
    /// is not a disconnect unless the listener cancels requests on half-close.
    pub(crate) fn poll_disconnected(
        &mut self,
        context: &mut Context<'_>,
        allow_half_close: bool,
        next_output: NextOutput,
    ) -> Poll<()> {
        if !self.half_closed {
            // A client that half-closes has no more requests, but may still be waiting for its response.
            self.half_closed = ready!(self.stream.poll_eof(context)).is_ok()
                && allow_half_close
                && !self.cancel_on_half_close;
            if self.context.status.get().is_none() && !self.stream.transport_delimits_body() {
                self.has_closed_early = true;
                self.context.closed_early_at.set(Some(std::time::Instant::now()));
            }
            if !self.half_closed {
                return Poll::Ready(());
            }
        }
        if self.stream.transport_delimits_body() {
            return Poll::Pending;
        }
        let probe = self.half_close_probe.get_or_insert_with(|| HalfCloseProbe::new(&self.stream));
        let next_output = if self.context.peer.is_paired { NextOutput::Other } else { next_output };
        probe.poll_disconnected(context, &mut self.stream, next_output)
    }

    /// Ready when the client has disconnected or canceled a request whose response has begun.
    pub(crate) fn poll_gone(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.stream.transport_delimits_body() {
            true => self.stream.transport.poll_canceled(context),
            false => self.poll_disconnected(context, true, NextOutput::Other),
        }
    }

    /// Checks whether the client has closed while nothing was watching it, as during a connection attempt.
    pub(crate) fn check_for_early_close(&mut self) {
        let transport = &self.stream.transport;
        self.has_closed_early |= transport.peer_reset_reason().is_some()
            || transport
                .socket()
                .is_some_and(|stream| stream.socket().wait_for_peer_close().now_or_never().is_some());
    }

    /// Decides at the end of a request whether a client that has closed early was gone, or had only half-closed. The
    /// host of a client that is gone has answered the response with a reset.
    #[cold]
    pub(crate) fn settle_early_close(&mut self, has_write_failed: bool) {
        self.has_closed_early = false;
        let transport = &self.stream.transport;
        let is_gone = match self.context.status.get() {
            None => true,
            Some(101) => false,
            Some(_) => {
                has_write_failed || transport.is_disconnected() || transport.peer_reset_reason().is_some()
            }
        };
        if is_gone {
            self.context.is_abandoned.set(true);
            self.context.record_failure(CLIENT_GONE);
        }
    }

    /// Passes a paired client's EOF on after its last request, so that the application decides what it means.
    pub(crate) fn forward_half_close(&mut self, context: &mut Context<'_>, backend: &mut BufferedStream) {
        if self.half_closed
            && !self.has_forwarded_eof
            && self.context.peer.is_paired
            && self.stream.input().is_empty()
            && backend.is_flushed()
        {
            // Reading the response reports any failure.
            self.has_forwarded_eof = Pin::new(&mut backend.transport).poll_shutdown(context).is_ready();
        }
    }

    /// Waits briefly for up to `max_bytes` of the backend's response body, without consuming them.
    pub(crate) async fn peek_response_body(
        &mut self,
        backend: &mut BufferedStream,
        framing: Framing,
        max_bytes: usize,
    ) {
        let needed = match framing {
            Framing::None => 0,
            Framing::Length(length) => usize::try_from(length).unwrap_or(max_bytes).min(max_bytes),
            Framing::Chunked | Framing::UntilClose => max_bytes,
        };
        self.deadlines.set_timer(ERROR_BODY_PEEK_TIMEOUT);
        poll_fn(|context| {
            loop {
                let input = backend.input();
                if input.len() >= needed || framing == Framing::Chunked && input.ends_with(b"0\r\n\r\n") {
                    return Poll::Ready(());
                }
                match backend.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => return self.deadlines.timer.poll(context),
                }
            }
        })
        .await;
    }

    /// Returns `true` if the rest of the connection may be relayed as TCP, which the caller must then do.
    #[cold]
    pub(super) fn try_pass_through(&mut self) -> bool {
        let peer = &self.context.peer;
        peer.is_passed_through.set(peer.may_pass_through && self.stream.try_stop_parsing());
        peer.is_passed_through.get()
    }
}

impl Drop for Downstream {
    fn drop(&mut self) {
        if self.response_in_progress {
            self.stream.transport.set_reset_on_close();
        }
    }
}

impl Deadlines {
    fn new(timeouts: Timeouts) -> Self {
        Self { timer: DeadlineTimer::new(timeouts.idle), timeouts, total_deadline: None }
    }

    /// Applies the listener's timeouts to a new request and starts its total timeout.
    pub(crate) fn start_request(&mut self, timeouts: &Timeouts, is_grpc_call: bool) {
        self.timeouts = *timeouts;
        self.timeouts.pings_extend_idle_timeout &= is_grpc_call;
        self.total_deadline = timeouts.total.map(|total| Instant::now() + total);
    }

    /// Applies a route's timeouts. The total timeout restarts only if the route changes it.
    pub(crate) fn override_timeouts(&mut self, timeouts: Timeouts) {
        if timeouts.total != self.timeouts.total {
            self.total_deadline = timeouts.total.map(|total| Instant::now() + total);
        }
        self.timeouts = timeouts;
    }

    /// Requires the response to end within `limit` after `sent_at`. Once a response has started, its attempt
    /// is the last one, so the per-try timeout acts as a total timeout.
    pub(crate) fn limit_final_attempt(&mut self, sent_at: std::time::Instant, limit: Duration) {
        let deadline = Instant::from_std(sent_at) + limit;
        if self.total_deadline.is_none_or(|total| deadline < total) {
            self.total_deadline = Some(deadline);
            self.timeouts.total = Some(limit);
            self.timeouts.total_setting = TotalTimeoutSetting::RouteBackendRequest;
        }
    }

    /// Sets the timer to fire after `delay`, or at the total deadline if that is earlier.
    pub(crate) fn set_timer(&mut self, delay: Duration) {
        let deadline = Instant::now() + delay;
        self.timer.set(self.total_deadline.map_or(deadline, |total| total.min(deadline)));
    }

    /// Returns the total timeout if it has expired.
    pub(crate) fn expired_total_timeout(&self) -> Option<ExpiredTimeout> {
        self.total_deadline
            .filter(|deadline| *deadline <= Instant::now())
            .and_then(|_| self.timeouts.total_timeout())
    }

    /// Runs `future`, or returns `None` if the total timeout expires first.
    pub(crate) async fn with_total_timeout<F: Future>(&self, future: F) -> Option<F::Output> {
        match self.total_deadline {
            Some(deadline) => timeout_at(deadline, future).await.ok(),
            None => Some(future.await),
        }
    }
}
