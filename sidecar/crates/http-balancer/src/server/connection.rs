//! Drives a client connection: waits for requests, sends local replies, and closes it so that the last
//! response is not lost and a truncated one does not look complete.

use std::{
    future::poll_fn,
    io,
    task::{Poll, ready},
    time::Duration,
};

use crds::config::BackendDownResponse;
use http2::PREFACE;
use sidecar_http_types::{
    message::{BadRequest, MAX_HEAD_BYTES, Method, RequestHead, Version},
    reply::{self, LocalReply, Rejection, XML_CONTENT_TYPE, s3_error_document},
};
use sidecar_net::{ConnectionPermit, buffer::SMALL_BUFFER_SIZE, pipe};
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, timeout},
};

use super::{causes, worker::HttpWorker};
use crate::{
    downstream::Downstream, metrics::ProtectiveLimit, sign::SiteSigners, upstream::PinnedConnection,
};

/// Time allowed for a request head to arrive, counted from its first byte.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// While draining, an idle connection stays open this long in case a request is already in transit.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a lingering close waits for more data from the client. Closing a socket with unread data sends a
/// reset, which can destroy a response that the client has not read yet.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes that a lingering close discards.
const MAX_LINGER_BYTES: usize = 1 << 30;

/// Interval between checks of whether the client has acknowledged the last response.
const DELIVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// TCP's initial congestion window (RFC 6928). A response up to this size leaves the socket immediately, so
/// the connection can close without waiting for its delivery.
pub(super) const INITIAL_CWND_BYTES: u64 = 10 * 1460;

/// The state for serving downstream requests one at a time. It represents either a client connection, or a
/// handler that serves successive streams of an HTTP/2 connection.
#[derive(derive_ctor::ctor)]
pub(super) struct ServerConnection {
    pub(super) downstream: Downstream,
    /// The backend connection that belongs to this client.
    #[ctor(default)]
    pub(super) pinned_backend: Option<Box<PinnedConnection>>,
    /// Counts this connection as open until it is dropped. `None` for an HTTP/2 stream.
    pub(super) permit: Option<ConnectionPermit>,
}

/// The next step for a connection after a request.
pub(super) enum NextAction {
    /// Keep the connection open for another request.
    KeepAlive,
    /// The response is complete; close the connection.
    Close,
    /// The response is complete, but the client is still sending; discard its data before closing.
    LingeringClose,
    /// The response was interrupted; reset the connection, since a clean close could be mistaken for the end
    /// of the body.
    Abort,
    /// The client violated the HTTP/2 protocol. Give it a short time to read the error, then close the
    /// connection.
    CloseOnProtocolError,
    /// The client has disconnected.
    Disconnected,
}

/// Tracks whether the client is still acknowledging sent data. Closing before delivery is complete risks a
/// reset, which would discard the rest.
pub(super) struct DeliveryTracker {
    unacked_bytes: usize,
    last_progress: Instant,
}

impl ServerConnection {
    /// Returns `true` if the connection should end after the current response.
    pub(super) fn is_draining(&self, worker: &HttpWorker) -> bool {
        worker.is_draining() || self.downstream.context.peer.cert_authorization.is_revoked()
    }

    /// Returns whether the client negotiated HTTP/2 via ALPN or sent the HTTP/2 preface, or `None` on EOF or
    /// timeout. Called once, before the first request.
    pub(super) async fn detect_http2(&mut self, worker: &HttpWorker) -> Option<bool> {
        if self.downstream.stream.transport.negotiated_http2() {
            return Some(true);
        }
        if !self.wait_for_request(worker).await {
            return None;
        }
        self.downstream.deadlines.timer.set_timeout(HEADER_READ_TIMEOUT);
        poll_fn(|context| {
            loop {
                let input = self.downstream.stream.input();
                let prefix_len = input.len().min(PREFACE.len());
                if input[..prefix_len] != PREFACE[..prefix_len] {
                    return Poll::Ready(Some(false));
                }
                if prefix_len == PREFACE.len() {
                    return Poll::Ready(Some(true));
                }
                match self.downstream.stream.poll_fill(context, SMALL_BUFFER_SIZE, MAX_HEAD_BYTES) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(None),
                    Poll::Pending => return self.downstream.deadlines.timer.poll(context).map(|()| None),
                }
            }
        })
        .await
    }

    /// Waits for the first byte of the next request. Returns `false` if the connection should close instead.
    pub(super) async fn wait_for_request(&mut self, worker: &HttpWorker) -> bool {
        self.downstream.deadlines.total_deadline = None;
        let idle_timeout = worker.settings().timeouts.idle;
        // The idle time starts when the client has the last response, so check early whether it is still arriving.
        let may_be_delivering = self.downstream.stream.bytes_written() > INITIAL_CWND_BYTES;
        let first_check = if may_be_delivering { idle_timeout / 2 } else { idle_timeout };
        let mut remaining_idle_time = if may_be_delivering { first_check } else { Duration::ZERO };
        self.downstream.deadlines.timer.set_timeout(first_check);
        let mut draining = false;
        let mut delivery = DeliveryTracker::new();
        poll_fn(|context| {
            if let Some(pinned) = &mut self.pinned_backend
                && pinned.poll_closed(context).is_ready()
            {
                return Poll::Ready(false);
            }
            if !self.downstream.stream.input().is_empty() {
                return Poll::Ready(true);
            }
            if let Poll::Ready(read) =
                self.downstream.stream.poll_fill(context, SMALL_BUFFER_SIZE, MAX_HEAD_BYTES)
            {
                return Poll::Ready(matches!(read, Ok(1..)));
            }
            if self.is_draining(worker) && !draining {
                draining = true;
                self.downstream.deadlines.timer.set_timeout(DRAIN_IDLE_TIMEOUT);
            }
            while self.downstream.deadlines.timer.poll(context).is_ready() {
                // Keep the connection open while the client is still receiving the last response, because it
                // has had no chance to send another request yet.
                let unacked_bytes = self.downstream.stream.transport.unacked_bytes();
                let next_check =
                    if delivery.is_delivering(unacked_bytes, self.downstream.deadlines.timeouts.idle) {
                        remaining_idle_time = idle_timeout;
                        DRAIN_IDLE_TIMEOUT
                    } else if draining || unacked_bytes > 0 || remaining_idle_time.is_zero() {
                        return Poll::Ready(false);
                    } else {
                        std::mem::take(&mut remaining_idle_time)
                    };
                self.downstream.deadlines.timer.set_timeout(next_check);
            }
            Poll::Pending
        })
        .await
    }

    /// Reads the rest of a request head without consuming it. Returns its length, or `None` on EOF, an I/O error
    /// or a timeout.
    pub(super) async fn read_head(
        &mut self,
        worker: &HttpWorker,
        head: &mut RequestHead,
    ) -> Result<Option<usize>, BadRequest> {
        if let Some(length) = head.parse(self.downstream.stream.input())? {
            return Ok(Some(length));
        }
        self.downstream.deadlines.timer.set_timeout(HEADER_READ_TIMEOUT);
        // Only a newline can complete the head, so skip parsing until one arrives.
        let mut scanned_len = self.downstream.stream.input().len();
        poll_fn(|context| {
            loop {
                match self.downstream.stream.poll_fill(context, SMALL_BUFFER_SIZE, MAX_HEAD_BYTES) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(Ok(None)),
                    Poll::Pending => {
                        ready!(self.downstream.deadlines.timer.poll(context));
                        self.report_violation(worker, ProtectiveLimit::HeaderTimeout);
                        return Poll::Ready(Ok(None));
                    }
                }
                let input = self.downstream.stream.input();
                if (input[scanned_len..].contains(&b'\n') || input.len() >= MAX_HEAD_BYTES)
                    && let Some(length) = head.parse(input)?
                {
                    return Poll::Ready(Ok(Some(length)));
                }
                scanned_len = input.len();
            }
        })
        .await
    }

    pub(super) fn report_violation(&self, worker: &HttpWorker, limit: ProtectiveLimit) {
        worker.upstream.limit_violations().report(limit, self.downstream.context.peer.describe());
    }

    /// Sends the error reply for a request that is invalid or that no backend could serve.
    pub(super) async fn reject(
        &mut self,
        worker: &HttpWorker,
        request: &RequestHead,
        rejection: &Rejection,
        has_unread_body: bool,
    ) -> NextAction {
        let response = self.record_rejection(worker, request, rejection);
        self.send_reply(worker, request, &response, has_unread_body).await
    }

    /// Counts a rejection, and returns the reply to send for it.
    pub(super) fn record_rejection(
        &self,
        worker: &HttpWorker,
        request: &RequestHead,
        rejection: &Rejection,
    ) -> LocalReply {
        if matches!(rejection, Rejection::BadRequest(BadRequest::ChunkMetadataTooLarge)) {
            self.report_violation(worker, ProtectiveLimit::ChunkMetadata);
        }
        let use_s3_error = rejection.is_backend_failure()
            && worker.settings().backend_down_response == BackendDownResponse::BackendDown;
        let mut response = rejection
            .to_reply(use_s3_error.then(|| request.path().split(|byte| *byte == b'?').next()).flatten());
        if rejection.is_backend_failure()
            && !use_s3_error
            && worker.filters().signers.as_ref().is_some_and(SiteSigners::distinguishes_callers)
        {
            response.content_type = XML_CONTENT_TYPE;
            response.body = s3_error_document("ServiceUnavailable", &response.body);
        }
        let context = &self.downstream.context;
        worker.counters.record_rejection(rejection.cause(), response.status);
        context.record_failure(rejection.cause().name());
        if let Some(cause) = causes::for_rejection(rejection) {
            context.explain(Some(cause));
        }
        // The headers of a malformed request cannot be relied on.
        if !matches!(rejection, Rejection::BadRequest(_)) && request.is_grpc() {
            response.content_type = reply::GRPC_CONTENT_TYPE;
            context.grpc_status.set(Some(reply::grpc_status(response.status)));
        }
        if let Some(client) = context.peer.address_str().filter(|_| context.is_unprocessed.get()) {
            response.extra_headers.extend([reply::UNPROCESSED_HEADER, ": ", client, "\r\n"]);
        }
        response
    }

    /// Sends a local reply. `has_unread_body` means that the client may still be sending.
    pub(super) async fn send_reply(
        &mut self,
        worker: &HttpWorker,
        request: &RequestHead,
        response: &LocalReply,
        has_unread_body: bool,
    ) -> NextAction {
        let close = has_unread_body || !request.keep_alive || self.is_draining(worker);
        let connection = match (close, request.version) {
            (true, _) => Some("close"),
            (false, Version::Http10) => Some("keep-alive"),
            (false, Version::Http11) => None,
        };
        self.downstream.context.record_status(response.status.as_u16());
        let mut buffer = Vec::new();
        let body_len = reply::write(response, &mut buffer, request.method == Method::Head, connection);
        self.downstream.context.bytes_sent.set(body_len as u64);
        if self.downstream.stream.write_local_reply(&buffer, request).is_err() {
            return NextAction::Disconnected;
        }
        // Sending the reply needs a timeout, because it may be queued behind earlier data on this connection,
        // possibly from other streams.
        self.downstream.deadlines.timer.set_timeout(self.downstream.deadlines.timeouts.idle);
        let sent = poll_fn(|context| {
            if let Poll::Ready(sent) = self.downstream.stream.poll_send(context, &[]) {
                return Poll::Ready(sent.map(drop));
            }
            self.downstream.deadlines.timer.poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
        });
        match (sent.await, close, has_unread_body) {
            (Err(_), ..) => NextAction::Disconnected,
            (Ok(()), false, _) => NextAction::KeepAlive,
            (Ok(()), true, false) => NextAction::Close,
            (Ok(()), true, true) => NextAction::LingeringClose,
        }
    }

    /// Closes the connection in the way that `next` specifies.
    pub(super) async fn close(&mut self, next: NextAction) {
        match next {
            NextAction::LingeringClose => {
                if self.shutdown_write().await {
                    if let Some(stream) = self.downstream.stream.transport.as_tcp() {
                        // Ignore a failure here, because later reads report any socket error.
                        let _ = pipe::reset_low_water_mark(stream);
                    }
                    self.linger(LINGER_TIMEOUT).await;
                }
            }
            NextAction::Close => {
                if self.shutdown_write().await && self.client_may_send_more() {
                    self.linger(DELIVERY_POLL_INTERVAL).await;
                }
            }
            NextAction::CloseOnProtocolError => {
                let graceful_close = async {
                    if self.shutdown_write().await {
                        self.linger(LINGER_TIMEOUT).await;
                    }
                };
                // Limit the whole close to `LINGER_TIMEOUT`, even if the client is still reading.
                drop(timeout(LINGER_TIMEOUT, graceful_close).await);
            }
            // Deliver the partial response before the reset.
            NextAction::Abort => {
                let Downstream { stream, deadlines, .. } = &mut self.downstream;
                deadlines
                    .with_total_timeout(stream.transport.deliver_before_reset(deadlines.timeouts.idle))
                    .await;
            }
            NextAction::Disconnected | NextAction::KeepAlive => {}
        }
    }

    /// Shuts down the write side. With TLS this sends `close_notify`, which may have to wait until the client
    /// reads earlier data. Returns `false` on an error or if the client stops reading.
    async fn shutdown_write(&mut self) -> bool {
        let mut delivery = DeliveryTracker::new();
        loop {
            match timeout(LINGER_TIMEOUT, self.downstream.stream.transport.shutdown()).await {
                Ok(result) => return result.is_ok(),
                Err(_)
                    if delivery.is_delivering(
                        self.downstream.stream.transport.unacked_bytes(),
                        self.downstream.deadlines.timeouts.idle,
                    ) => {}
                Err(_) => return false,
            }
        }
    }

    /// Returns `true` if the client has sent data beyond its request, or may still do so before it has
    /// received the whole response. Does not query the kernel.
    fn client_may_send_more(&mut self) -> bool {
        !self.downstream.half_closed
            && (self.downstream.stream.bytes_written() > INITIAL_CWND_BYTES
                || !self.downstream.stream.is_idle_and_open())
    }

    /// Discards incoming data until the client closes the connection or `interval` passes. The wait is
    /// extended while the client is still acknowledging or sending data. HTTP/2 clients send frames while
    /// they read a response.
    async fn linger(&mut self, interval: Duration) {
        self.downstream.deadlines.timer.set_timeout(interval);
        let mut remaining = MAX_LINGER_BYTES;
        let mut delivery = DeliveryTracker::new();
        let mut received_data = false;
        poll_fn(|context| {
            loop {
                let pending = self.downstream.stream.input().len();
                self.downstream.stream.consume(pending);
                match self.downstream.stream.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE) {
                    Poll::Ready(Ok(count @ 1..)) if count < remaining => {
                        (remaining, received_data) = (remaining - count, true);
                        continue;
                    }
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => ready!(self.downstream.deadlines.timer.poll(context)),
                }
                let idle = self.downstream.deadlines.timeouts.idle;
                let is_delivering =
                    delivery.is_delivering(self.downstream.stream.transport.unacked_bytes(), idle);
                if !(std::mem::take(&mut received_data) && delivery.has_recent_progress(idle)
                    || is_delivering)
                {
                    return Poll::Ready(());
                }
                self.downstream.deadlines.timer.set_timeout(interval);
            }
        })
        .await;
    }
}

impl DeliveryTracker {
    pub(super) fn new() -> Self {
        Self { unacked_bytes: usize::MAX, last_progress: Instant::now() }
    }

    /// Updates the tracker. Returns `false` once everything is acknowledged, or if there has been no progress
    /// for `idle`.
    pub(super) fn is_delivering(&mut self, unacked_bytes: usize, idle: Duration) -> bool {
        if std::mem::replace(&mut self.unacked_bytes, unacked_bytes) != unacked_bytes {
            self.last_progress = Instant::now();
        }
        unacked_bytes > 0 && self.has_recent_progress(idle)
    }

    /// Returns `true` if the client has acknowledged data within the last `idle`.
    fn has_recent_progress(&self, idle: Duration) -> bool {
        self.last_progress.elapsed() < idle
    }
}
