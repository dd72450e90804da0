//! Serves one HTTP/1 client connection.
//!
//! Responses to pipelined requests are batched, so each request costs at most one read and one write. Buffers
//! are only held while they contain data.

use std::{
    fmt::Display,
    future::poll_fn,
    io,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use http::StatusCode;
use sidecar_http_types::message::{ChunkParser, ChunkSegment, Framing, MAX_HEAD_BYTES, RequestHead, Version};
use sidecar_net::{
    AcceptedConnection, ConnectionPermit, DeadlineTimer, Stream,
    buffer::{Buffer, SMALL_BUFFER_SIZE},
    memory::{self, MemoryLevel},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::SemaphorePermit,
    task::yield_now,
    time::{error::Elapsed, timeout},
};

use super::{
    ApiServer, HandlerOutcome, MAX_VALUE_LEN,
    deferred::DeferredResponse,
    guard, input,
    listing::KeyStream,
    long_poll, map,
    output::Output,
    reply::{APPLICATION_JSON, ApiError, ConnectionHeader, ResponseWriter},
    sync_gate::{self, MAX_SYNC_WAIT},
    timeouts::{DRAIN_IDLE_TIMEOUT, LINGER_TIMEOUT, MAX_LINGER_BYTES, READ_TIMEOUT, WRITE_TIMEOUT},
    upload_budget::MAX_SMALL_UPLOAD_BYTES,
};
use crate::local::LocalStore;

/// Maximum idle time between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The next step for the connection after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionAction {
    KeepAlive,
    /// Close the connection after this response.
    Close,
    /// Like `Close`, but first discard what the client is still sending.
    DiscardInputAndClose,
    /// The client has disconnected.
    Disconnected,
}

type Result<T, E = ConnectionAction> = std::result::Result<T, E>;

struct ClientConnection {
    stream: Stream,
    /// `None` while no input is buffered.
    input: Option<Buffer>,
    output: Output,
    local_store: Rc<LocalStore>,
    timer: DeadlineTimer,
    /// Whether the client connected to a loopback address.
    on_loopback: bool,
    permit: ConnectionPermit,
    /// Whether no request has been admitted yet.
    is_new: bool,
}

/// Serves a connection until it closes.
pub(super) async fn serve(api: Rc<ApiServer>, accepted: AcceptedConnection) {
    let Ok((stream, permit)) = accepted.open(None).await else { return };
    let local_address = stream.as_tcp().and_then(|stream| stream.local_addr().ok());
    let mut connection = ClientConnection {
        on_loopback: local_address.is_some_and(|address| address.ip().to_canonical().is_loopback()),
        stream,
        input: None,
        output: Output::default(),
        local_store: Rc::clone(&api.local_store),
        timer: DeadlineTimer::new(IDLE_TIMEOUT),
        permit,
        is_new: true,
    };
    // Draining wakes every connection, but only idle ones need to react.
    let _registration = poll_fn(|context| Poll::Ready(api.register_drain_waker(context.waker()))).await;
    connection.run(&api).await;
}

/// A fully received request body.
enum RequestBody {
    /// The body is at the start of the input buffer and has this length.
    Buffered(usize),
    /// The body was read into its own allocation.
    Owned(Vec<u8>),
}

impl ClientConnection {
    async fn run(&mut self, api: &Rc<ApiServer>) {
        while self.wait_for_request(api).await {
            let mut head = api.acquire_request_head();
            // Box the future, so that an idle connection does not hold per-request state.
            let action = Box::pin(self.handle_pipelined_requests(api, &mut head)).await;
            api.release_request_head(head);
            match action {
                ConnectionAction::KeepAlive => {}
                ConnectionAction::Close | ConnectionAction::DiscardInputAndClose => {
                    return self.close(action == ConnectionAction::DiscardInputAndClose).await;
                }
                ConnectionAction::Disconnected => return,
            }
        }
    }

    /// Waits for the first byte of the next request. Returns `false` on EOF, error or timeout.
    async fn wait_for_request(&mut self, api: &ApiServer) -> bool {
        if self.input.is_some() {
            return true;
        }
        self.timer.set_timeout(IDLE_TIMEOUT);
        let mut draining = false;
        poll_fn(|context| {
            if api.is_draining() && !draining {
                draining = true;
                self.timer.set_timeout(DRAIN_IDLE_TIMEOUT);
            }
            match self.poll_fill(context, SMALL_BUFFER_SIZE) {
                Poll::Ready(filled) => Poll::Ready(matches!(filled, Ok(1..))),
                Poll::Pending => self.timer.poll(context).map(|()| false),
            }
        })
        .await
    }

    /// Handles all buffered requests and flushes their responses together.
    async fn handle_pipelined_requests(
        &mut self,
        api: &Rc<ApiServer>,
        head: &mut RequestHead,
    ) -> ConnectionAction {
        loop {
            let action = self.handle_request(api, head).await;
            let has_more =
                action == ConnectionAction::KeepAlive && self.input.is_some() && !self.output.is_full();
            if !has_more {
                return if action != ConnectionAction::Disconnected && self.flush_output().await.is_err() {
                    ConnectionAction::Disconnected
                } else {
                    action
                };
            }
        }
    }

    async fn handle_request(&mut self, api: &Rc<ApiServer>, head: &mut RequestHead) -> ConnectionAction {
        let length = loop {
            match head.parse(self.input()) {
                Ok(Some(length)) => break length,
                Ok(None) => {
                    if !self.read_more(MAX_HEAD_BYTES).await {
                        return ConnectionAction::Disconnected;
                    }
                }
                Err(error) => {
                    let text = format!("{error}; send a request such as GET /map?k=KEY");
                    return self.reject(error.status(), text);
                }
            }
        };
        self.consume_input(length);
        let keep_alive = head.keep_alive && !api.is_draining();
        let connection = match (keep_alive, head.version) {
            (true, Version::Http11) => ConnectionHeader::Omitted,
            (true, Version::Http10) => ConnectionHeader::KeepAlive,
            (false, _) => ConnectionHeader::Close,
        };
        if let Err(error) = guard::check_host_and_origin(head, self.on_loopback) {
            api.local_store.stats.record_cross_origin_rejection();
            return self.reject(StatusCode::FORBIDDEN, error);
        }
        if std::mem::take(&mut self.is_new) && self.permit.check_overload() || api.check_overload() {
            return self.reject_overloaded();
        }
        let can_answer = sync_gate::can_answer(&api.local_store.node(), head);
        if !can_answer && let Err(action) = self.wait_for_sync(api, head).await {
            return action;
        }
        let request_body = match self.read_body(api, head).await {
            Ok(request_body) => request_body,
            Err(action) => return action,
        };
        let Self { input, output, .. } = &mut *self;
        let (body, consumed) = match &request_body {
            RequestBody::Buffered(length) => {
                (&input.as_ref().map_or(&[][..], Buffer::filled)[..*length], *length)
            }
            RequestBody::Owned(bytes) => (bytes.as_slice(), 0),
        };
        let omit_body = head.method() == b"HEAD";
        let stats = &api.local_store.stats;
        let mut reply = ResponseWriter { out: output, stats, omit_body, connection, etag_version: None };
        let outcome = api.handle(head, body, &mut reply).unwrap_or_else(|ApiError { status, text }| {
            reply.write_text(status, text);
            HandlerOutcome::Complete
        });
        self.consume_input(consumed);
        // The body no longer counts against the upload budget, so do not keep it while the response waits.
        drop(request_body);
        if let HandlerOutcome::Keys(keys) = outcome {
            match self.send_keys(api, head, connection, keys).await {
                Ok(ConnectionAction::KeepAlive) => {}
                other => return other.unwrap_or(ConnectionAction::Disconnected),
            }
        } else if let HandlerOutcome::Deferred(deferred) = outcome {
            // Flush earlier responses first, since a deferred one may take a long time.
            if self.flush_output().await.is_err() {
                return ConnectionAction::Disconnected;
            }
            // A client may close its side while it waits for a write, but not during a long poll.
            let is_long_poll = !matches!(deferred, DeferredResponse::Primary { .. });
            let mut output = Output::default();
            let reply = ResponseWriter { out: &mut output, stats, omit_body, connection, etag_version: None };
            tokio::select! {
                () = long_poll::respond(deferred, api, reply) => {}
                () = self.wait_for_disconnect(), if is_long_poll => return ConnectionAction::Disconnected,
            }
            // One write can wake thousands of watches that were admitted while they needed no memory.
            if head.method() == b"GET" && api.check_overload() {
                return self.reject_overloaded();
            }
            self.output = output;
        }
        if keep_alive { ConnectionAction::KeepAlive } else { ConnectionAction::Close }
    }

    async fn wait_for_sync(&mut self, api: &ApiServer, head: &RequestHead) -> Result<()> {
        self.flush_output().await.map_err(|_| ConnectionAction::Disconnected)?;
        let synced = api.local_store.wait_for(|node| sync_gate::can_answer(node, head).then_some(()));
        timeout(MAX_SYNC_WAIT, synced).await.map_err(|_| {
            let text = sync_gate::explain(&api.local_store.node());
            self.response_writer(head.method() == b"HEAD", ConnectionHeader::Close)
                .write_text(StatusCode::SERVICE_UNAVAILABLE, text);
            ConnectionAction::DiscardInputAndClose
        })
    }

    /// Writes a listing. A long one is sent in parts, each of which waits until the previous one is flushed.
    async fn send_keys(
        &mut self,
        api: &ApiServer,
        head: &RequestHead,
        connection: ConnectionHeader,
        mut keys: KeyStream,
    ) -> io::Result<ConnectionAction> {
        let part = keys.next_part(api)?;
        let mut reply = self.response_writer(head.method() == b"HEAD", connection);
        if keys.is_complete {
            reply.write_response(StatusCode::OK, APPLICATION_JSON, &part);
            return Ok(ConnectionAction::KeepAlive);
        }
        let is_chunked = head.version == Version::Http11;
        reply.write_streaming_head(APPLICATION_JSON, is_chunked);
        if !reply.omit_body {
            reply.write_body_part(&part, is_chunked);
            drop(part);
            while !keys.is_complete {
                self.flush_output().await?;
                yield_now().await;
                self.response_writer(false, connection).write_body_part(&keys.next_part(api)?, is_chunked);
            }
            self.response_writer(false, connection).write_body_part(&[], is_chunked);
        }
        Ok(if is_chunked { ConnectionAction::KeepAlive } else { ConnectionAction::Close })
    }

    fn response_writer(&mut self, omit_body: bool, connection: ConnectionHeader) -> ResponseWriter<'_> {
        ResponseWriter {
            out: &mut self.output,
            stats: &self.local_store.stats,
            omit_body,
            connection,
            etag_version: None,
        }
    }

    fn input(&self) -> &[u8] {
        self.input.as_ref().map_or(&[], Buffer::filled)
    }

    fn consume_input(&mut self, count: usize) {
        if let Some(input) = &mut self.input {
            input.consume(count);
            self.input.take_if(|input| input.is_empty());
        }
    }

    /// Reads more of a partially received request. Returns `false` on EOF, error or timeout.
    async fn read_more(&mut self, max_buffered: usize) -> bool {
        // The client may be waiting for a response before it sends the rest.
        if self.flush_output().await.is_err() {
            return false;
        }
        self.timer.set_timeout(READ_TIMEOUT);
        poll_fn(|context| match self.poll_fill(context, max_buffered) {
            Poll::Ready(filled) => Poll::Ready(matches!(filled, Ok(1..))),
            Poll::Pending => self.timer.poll(context).map(|()| false),
        })
        .await
    }

    /// Reads into the input buffer, which grows to at most `max_buffered` bytes. `Ok(0)` means EOF.
    fn poll_fill(&mut self, context: &mut Context<'_>, max_buffered: usize) -> Poll<io::Result<usize>> {
        input::poll_fill(context, &mut self.stream, &mut self.input, max_buffered)
    }

    /// Writes all buffered responses to the socket.
    async fn flush_output(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            let send =
                poll_fn(|context| self.output.poll_send(context, &mut self.stream, &self.local_store.node()));
            timeout_when_pending(send, WRITE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Waits until the client disconnects. Requests that arrive in the meantime stay buffered.
    async fn wait_for_disconnect(&mut self) {
        poll_fn(|context| {
            while self.input().len() < SMALL_BUFFER_SIZE {
                match ready!(self.poll_fill(context, SMALL_BUFFER_SIZE)) {
                    Ok(1..) => {}
                    Ok(0) | Err(_) => return Poll::Ready(()),
                }
            }
            Poll::Pending
        })
        .await;
    }

    /// Shuts down the write side and, if `linger` is set, discards input so that the last response is not
    /// lost.
    async fn close(&mut self, linger: bool) {
        self.input = None;
        if timeout(LINGER_TIMEOUT, self.stream.shutdown()).await.is_err() || !linger {
            return;
        }
        let mut rest = (&mut self.stream).take(MAX_LINGER_BYTES);
        let _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
    }

    /// Reads the request body. On failure, queues any error response and returns what to do with the
    /// connection.
    async fn read_body(&mut self, api: &ApiServer, head: &RequestHead) -> Result<RequestBody> {
        let length = match head.framing {
            Framing::None | Framing::UntilClose => return Ok(RequestBody::Buffered(0)),
            Framing::Length(length) if length > MAX_VALUE_LEN as u64 => {
                return Err(self.reject_too_large(head));
            }
            Framing::Length(length) => Some(usize::try_from(length).unwrap_or(usize::MAX)),
            Framing::Chunked => None,
        };
        if head.expects_continue && self.input.is_none() {
            self.output.bytes.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        if let Some(length) = length.filter(|length| *length <= SMALL_BUFFER_SIZE) {
            while self.input().len() < length {
                self.read_more(SMALL_BUFFER_SIZE).await.ok_or(ConnectionAction::Disconnected)?;
            }
            return Ok(RequestBody::Buffered(length));
        }
        self.flush_output().await.map_err(|_| ConnectionAction::Disconnected)?;
        let body = match length {
            Some(length) => self.read_fixed_body(api, length).await,
            None => self.read_chunked_body(api, head).await,
        };
        body.map(RequestBody::Owned)
    }

    /// Reads a body of known length directly into its final allocation.
    async fn read_fixed_body(&mut self, api: &ApiServer, length: usize) -> Result<Vec<u8>> {
        let _reservation = self.reserve_upload(api, length).await?;
        let mut body = Vec::with_capacity(length);
        let buffered = self.input().len().min(length);
        body.extend_from_slice(&self.input()[..buffered]);
        self.consume_input(buffered);
        while body.len() < length {
            self.check_upload_memory(length)?;
            let remaining = (length - body.len()) as u64;
            let read = timeout(READ_TIMEOUT, (&mut self.stream).take(remaining).read_buf(&mut body)).await;
            self.check_body_read(read)?;
        }
        Ok(body)
    }

    async fn reserve_upload<'a>(&mut self, api: &'a ApiServer, length: usize) -> Result<SemaphorePermit<'a>> {
        let permit = api.upload_budget.reserve(length).await;
        permit.map_err(|error| self.reject(StatusCode::SERVICE_UNAVAILABLE, error))
    }

    /// Rejects a large upload while memory is short. Beside a full store, a few of them can reach the limit.
    fn check_upload_memory(&mut self, length: usize) -> Result<()> {
        if length > MAX_SMALL_UPLOAD_BYTES && memory::refresh_level() >= MemoryLevel::Full {
            memory::record_rejection();
            return Err(self.reject_overloaded());
        }
        Ok(())
    }

    async fn read_chunked_body(&mut self, api: &ApiServer, head: &RequestHead) -> Result<Vec<u8>> {
        let mut chunks = ChunkParser::default();
        let mut body = Vec::new();
        let mut reservation = None;
        loop {
            while !self.input().is_empty() {
                let (consumed, is_last) = match chunks.parse_segment(self.input()) {
                    Ok(ChunkSegment::Data(count)) => {
                        if reservation.is_none() && body.len() + count > SMALL_BUFFER_SIZE {
                            reservation = Some(self.reserve_upload(api, MAX_VALUE_LEN).await?);
                            body.reserve_exact(MAX_VALUE_LEN - body.len());
                        }
                        self.check_upload_memory(body.len())?;
                        body.extend_from_slice(&self.input()[..count]);
                        (count, false)
                    }
                    Ok(ChunkSegment::Framing(count)) => (count, false),
                    Ok(ChunkSegment::End(count)) => (count, true),
                    Err(error) => {
                        let text =
                            format!("{error}; send a Content-Length, or use valid HTTP/1.1 chunked encoding");
                        return Err(self.reject(StatusCode::BAD_REQUEST, text));
                    }
                };
                self.consume_input(consumed);
                if chunks.declared_len() > MAX_VALUE_LEN as u64 {
                    return Err(self.reject_too_large(head));
                }
                if is_last {
                    return Ok(body);
                }
            }
            let read =
                timeout(READ_TIMEOUT, poll_fn(|context| self.poll_fill(context, SMALL_BUFFER_SIZE))).await;
            self.check_body_read(read)?;
        }
    }

    fn check_body_read(&mut self, read: Result<io::Result<usize>, Elapsed>) -> Result<()> {
        match read {
            Ok(Ok(1..)) => Ok(()),
            Ok(_) => Err(ConnectionAction::Disconnected),
            Err(_) => {
                let text = "request body stalled for 30 s; send it without pausing";
                Err(self.reject(StatusCode::REQUEST_TIMEOUT, text))
            }
        }
    }

    /// Responds with an error that ends the connection.
    fn reject(&mut self, status: StatusCode, text: impl Display) -> ConnectionAction {
        self.response_writer(false, ConnectionHeader::Close).write_text(status, text);
        ConnectionAction::DiscardInputAndClose
    }

    fn reject_overloaded(&mut self) -> ConnectionAction {
        let text = "the sidecar is short of memory; retry later, or raise its memory limit";
        self.reject(StatusCode::SERVICE_UNAVAILABLE, text)
    }

    fn reject_too_large(&mut self, head: &RequestHead) -> ConnectionAction {
        map::invalidate_oversized(&self.local_store, head);
        let text = format!(
            "value exceeds the limit of {MAX_VALUE_LEN} bytes; store it elsewhere and keep a reference to it here"
        );
        self.reject(StatusCode::PAYLOAD_TOO_LARGE, text)
    }
}

/// Applies a timeout only if `future` is not immediately ready. Most writes complete immediately, so this
/// avoids creating a timer.
async fn timeout_when_pending(
    future: impl Future<Output = io::Result<()>>,
    limit: Duration,
) -> io::Result<()> {
    let mut future = std::pin::pin!(future);
    if let Poll::Ready(result) = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        return result;
    }
    timeout(limit, future).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
