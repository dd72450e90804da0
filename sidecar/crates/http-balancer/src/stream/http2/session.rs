//! The per-stream state of an HTTP/2 connection: received but unread data, and the wakers of waiting tasks.

use std::{
    cell::RefCell,
    collections::VecDeque,
    io,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use http2::{Connection, DecodedHead, Event, Reason, ResetCause, StreamId};
use sidecar_http_types::message::Trailers;
use sidecar_net::{
    SendQueueProbe,
    data_queue::DataQueue,
    memory::BUDGET,
    stream_window::{ConnectionWindows, StreamWindow},
};
use tokio::{io::ReadBuf, time::Instant};

use super::{error::reset_to_io_error, fields};
use crate::{
    metrics::{LimitViolationReporter, ProtectiveLimit},
    stream::Transport,
};

/// Maximum number of heads that a thread pools for reuse.
const MAX_POOLED_HEADS: usize = 64;

/// Maximum number of queued interim responses per stream. Further ones are dropped.
const MAX_QUEUED_INTERIM_RESPONSES: usize = 16;

/// The size of a full DATA frame, and how many may wait for the socket.
const FULL_FRAME_BYTES: usize = 16 * 1024;
const MAX_QUEUED_FRAMES: usize = 4;

/// A peer that has sent anything this recently need not confirm a relayed ping.
const RELAYED_PING_INTERVAL: Duration = Duration::from_millis(500);

thread_local! {
    static DECODED_HEAD_POOL: RefCell<Vec<DecodedHead>> = const { RefCell::new(Vec::new()) };
}

/// An HTTP/2 connection and the receive state of its streams.
#[derive(Debug, getset::CopyGetters)]
pub(crate) struct Http2Session {
    pub(crate) connection: Connection,
    slots: Vec<StreamRecvState>,
    windows: ConnectionWindows,
    send_queue: SendQueueProbe,
    /// The buffer that the next head is decoded into.
    head: DecodedHead,
    /// Waker of the connection's task, set while the task is idle.
    writer_waker: Option<Waker>,
    /// The task that waits for [`Self::poll_peer_state`] to differ from this state.
    observer: Option<(Waker, PeerState)>,
    /// Number of streams on which the peer violated the protocol.
    #[getset(get_copy = "pub(super)")]
    stream_error_count: u32,
    /// The error that closed the connection.
    connection_error: Option<(io::ErrorKind, String)>,
    limit_violations: Arc<LimitViolationReporter>,
    /// The peer's address, for logging.
    peer: String,
}

/// What a connection knows about its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerState {
    /// Whether the peer has sent GOAWAY or has closed the connection.
    pub(crate) is_leaving: bool,
    pub(crate) is_closed: bool,
    has_unanswered_ping: bool,
    has_held_pings: bool,
}

/// The receive state of one stream.
#[derive(Debug, Default)]
struct StreamRecvState {
    stream: Option<StreamId>,
    /// Received heads, each with its END_STREAM flag.
    heads: VecDeque<(DecodedHead, bool)>,
    data: DataQueue,
    window: StreamWindow,
    trailers: Option<io::Result<Trailers>>,
    end_stream: bool,
    /// Whether data was discarded because memory was short.
    is_shed: bool,
    reset: Option<(Reason, ResetCause)>,
    waker: Option<Waker>,
}

impl Http2Session {
    pub(crate) fn new(
        connection: Connection,
        transport: &Transport,
        limit_violations: Arc<LimitViolationReporter>,
        peer: String,
    ) -> Self {
        let head = DecodedHead::default();
        let socket = transport.socket().map(|stream| stream.socket());
        socket.inspect(|socket| socket.set_multiplexed());
        Self {
            windows: ConnectionWindows::for_socket(&connection, socket),
            connection,
            slots: Vec::new(),
            send_queue: socket.map(|socket| socket.send_queue_probe()).unwrap_or_default(),
            head,
            writer_waker: None,
            observer: None,
            stream_error_count: 0,
            connection_error: None,
            limit_violations,
            peer,
        }
    }

    /// Updates the connection's clock and buffer sizes. Called each time its task is polled.
    pub(crate) fn begin_poll(&mut self, now: Instant) -> Result<(), http2::Error> {
        // The output buffer keeps its size while a slow peer stalls, which adds up over many connections.
        let has_room = BUDGET.reserved() < BUDGET.capacity() / 2;
        let frames = if has_room {
            MAX_QUEUED_FRAMES
        } else {
            self.connection.active_stream_count().clamp(1, MAX_QUEUED_FRAMES)
        };
        self.connection.set_max_queued_data(frames * FULL_FRAME_BYTES);
        self.connection.tick(now.into_std())?;
        let slots = &mut self.slots;
        self.windows.update(&mut self.connection, || {
            slots.iter_mut().map(|state| (&mut state.window, !state.data.is_empty()))
        });
        Ok(())
    }

    /// Processes `input` until it is exhausted or a new request arrives. Returns the stream of that request.
    pub(crate) fn receive(&mut self, input: &mut &[u8]) -> Result<Option<StreamId>, http2::Error> {
        while let Some(event) = self.connection.receive(input, &mut self.head)? {
            if let Some(request) = self.handle_event(event) {
                return Ok(Some(request));
            }
        }
        if self.connection.take_refused_stream_flag() {
            self.limit_violations.report(ProtectiveLimit::MaxStreams, &self.peer);
        }
        Ok(None)
    }

    /// Counts and logs the error that closed the connection.
    pub(crate) fn report_error(&self, error: &http2::Error) {
        self.limit_violations.report(error.into(), format_args!("{} ({error})", self.peer));
    }

    /// Frees the memory that holds the per-stream receive state. Must not be called while a stream is open.
    pub(crate) fn free_stream_states(&mut self) {
        self.slots = Vec::new();
    }

    fn handle_event(&mut self, event: Event<'_>) -> Option<StreamId> {
        let (Event::Head { stream, .. }
        | Event::Data { stream, .. }
        | Event::Trailers { stream }
        | Event::SendCapacity { stream }
        | Event::Reset { stream, .. }) = event
        else {
            return None;
        };
        let is_request = matches!(event, Event::Head { .. }) && self.head.status() == 0;
        if is_request {
            self.init_stream(stream, matches!(event, Event::Head { end: false, .. }));
        }
        let state = &mut self.slots[stream.slot()];
        match event {
            Event::Head { end, .. } => {
                let spare = DECODED_HEAD_POOL.with_borrow_mut(Vec::pop).unwrap_or_default();
                let head = std::mem::replace(&mut self.head, spare);
                let is_interim = (100..200).contains(&head.status());
                if !is_interim || state.heads.len() < MAX_QUEUED_INTERIM_RESPONSES {
                    state.heads.push_back((head, end));
                } else {
                    self.limit_violations.report(ProtectiveLimit::InterimResponses, &self.peer);
                }
                state.end_stream = end;
            }
            Event::Data { .. } | Event::Trailers { .. } if state.is_shed => {}
            // A stalled transfer is not polled while its window fills, so it cannot check this itself.
            Event::Data { .. } if !state.data.is_empty() && state.window.must_shed_backlog() => {
                state.data.clear();
                state.is_shed = true;
            }
            Event::Data { data, end, .. } => {
                state.data.push(data);
                state.end_stream = end;
            }
            Event::Trailers { .. } => {
                state.trailers = Some(fields::decode_trailers(&self.head));
                state.end_stream = true;
            }
            Event::Reset { reason, cause, .. } => {
                self.stream_error_count +=
                    u32::from(matches!(cause, ResetCause::ProtocolViolation | ResetCause::HeaderSize));
                if cause == ResetCause::HeaderSize {
                    self.limit_violations.report(ProtectiveLimit::HeaderSize, &self.peer);
                    self.head.clear_and_shrink();
                }
                state.reset = Some((reason, cause));
            }
            Event::SendCapacity { .. } | Event::GoAway { .. } => {}
        }
        if let Some(waker) = &state.waker {
            waker.wake_by_ref();
        }
        is_request.then_some(stream)
    }

    /// Initializes the receive state for a new stream.
    pub(super) fn init_stream(&mut self, stream: StreamId, expects_data: bool) {
        if self.slots.len() <= stream.slot() {
            self.slots.resize_with(stream.slot() + 1, StreamRecvState::default);
        }
        let state = &mut self.slots[stream.slot()];
        state.stream = Some(stream);
        state.heads.clear();
        (state.trailers, state.end_stream, state.is_shed, state.reset) = (None, false, false, None);
        if expects_data {
            self.windows.expect_data(&mut state.window, &mut self.connection, stream);
        }
    }

    /// Returns `true` if a head is queued for `slot`.
    pub(super) fn has_head(&self, slot: usize) -> bool {
        self.slots.get(slot).is_some_and(|state| !state.heads.is_empty())
    }

    /// Takes the next queued head of `slot`, with its stream and END_STREAM flag.
    pub(super) fn take_head(&mut self, slot: usize) -> Option<(StreamId, DecodedHead, bool)> {
        let state = self.slots.get_mut(slot)?;
        let (head, end_stream) = state.heads.pop_front()?;
        Some((state.stream?, head, end_stream))
    }

    /// Reads body data. Reads zero bytes at the end of the stream.
    pub(super) fn poll_read(
        &mut self,
        stream: StreamId,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut self.slots[stream.slot()];
        if !state.data.is_empty() {
            let count = state.data.read(buffer);
            if self.windows.release(&mut state.window, &mut self.connection, stream, count) {
                self.limit_violations.report(ProtectiveLimit::SlowReaders, &self.peer);
            }
            self.wake_writer();
            return Poll::Ready(Ok(()));
        }
        if state.end_stream { Poll::Ready(Ok(())) } else { self.poll_error(stream, context).map(Err) }
    }

    /// Returns `true` once the peer has ended the stream and all of its data has been read.
    pub(crate) fn is_stream_fully_read(&self, stream: StreamId) -> bool {
        let state = &self.slots[stream.slot()];
        state.end_stream && state.data.is_empty()
    }

    /// Waits for END_STREAM after the declared length has been read.
    pub(crate) fn poll_end_stream(
        &mut self,
        stream: StreamId,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_stream_fully_read(stream) {
            Poll::Ready(Ok(()))
        } else {
            self.poll_error(stream, context).map(Err)
        }
    }

    /// Returns the error code if the peer reset the stream.
    pub(crate) fn peer_reset_reason(&self, stream: StreamId) -> Option<Reason> {
        let (reason, cause) = self.slots[stream.slot()].reset?;
        (cause == ResetCause::Peer).then_some(reason)
    }

    /// Returns `true` if the peer answers pings. Sends at most one ping per `ping_interval`. See
    /// [`Connection::probe_liveness`].
    pub(crate) fn probe_liveness(&mut self, ping_interval: Duration) -> bool {
        let is_alive = self.connection.probe_liveness(Instant::now().into_std(), ping_interval);
        self.wake_writer();
        is_alive
    }

    /// Returns `true` if nothing more will arrive on the stream.
    pub(super) fn is_recv_closed(&self, stream: StreamId) -> bool {
        self.slots[stream.slot()].end_stream || self.stream_error(stream).is_some()
    }

    /// Returns `true` if the stream has failed before its end arrived.
    pub(crate) fn is_broken(&self, stream: StreamId) -> bool {
        !self.slots[stream.slot()].end_stream && self.stream_error(stream).is_some()
    }

    /// Returns `true` if the connection has closed in the middle of a stream that is still in use.
    pub(crate) fn has_lost_streams(&self) -> bool {
        self.is_closed() && self.slots.iter().any(|state| state.stream.is_some() && !state.end_stream)
    }

    pub(super) fn take_trailers(&mut self, stream: StreamId) -> io::Result<Trailers> {
        self.slots[stream.slot()].trailers.take().unwrap_or_else(|| Ok(Trailers::default()))
    }

    /// Sends body data. Pending until flow control allows at least one byte.
    pub(super) fn poll_write(
        &mut self,
        stream: StreamId,
        context: &mut Context<'_>,
        bytes: &[u8],
        end: bool,
    ) -> Poll<io::Result<usize>> {
        if let Some(error) = self.stream_error(stream) {
            return Poll::Ready(Err(error));
        }
        let count = self.connection.send_data(stream, bytes, end);
        self.wake_writer();
        if count == 0 && !bytes.is_empty() {
            self.register_waker(stream.slot(), context);
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    /// Waits while the connection is crowded, if the caller has many bytes `available` to write. Returns how many to
    /// read.
    pub(crate) fn poll_send_turn(
        &mut self,
        stream: StreamId,
        context: &Context<'_>,
        available: impl FnOnce() -> usize,
    ) -> Poll<usize> {
        if let Some(max_bytes) = self.connection.take_send_turn(stream, available) {
            return Poll::Ready(max_bytes);
        }
        if self.stream_error(stream).is_some() {
            return Poll::Ready(usize::MAX);
        }
        self.register_waker(stream.slot(), context);
        Poll::Pending
    }

    /// Returns the bytes in the socket's send queue if the stream is waiting for them to leave.
    pub(crate) fn bytes_ahead_of(&mut self, stream: StreamId) -> usize {
        if self.connection.is_waiting_for_output(stream) { self.send_queue.unacked_bytes() } else { 0 }
    }

    /// Ready when the stream is reset or the connection fails.
    pub(super) fn poll_error(&mut self, stream: StreamId, context: &mut Context<'_>) -> Poll<io::Error> {
        match self.stream_error(stream) {
            Some(error) => Poll::Ready(error),
            None => {
                self.register_waker(stream.slot(), context);
                Poll::Pending
            }
        }
    }

    fn stream_error(&self, stream: StreamId) -> Option<io::Error> {
        let state = &self.slots[stream.slot()];
        if state.is_shed {
            return Some(io::Error::new(
                io::ErrorKind::OutOfMemory,
                "the reader is slow, and memory is short",
            ));
        }
        if let Some((reason, cause)) = state.reset {
            // A refusal after GOAWAY says no more than the GOAWAY itself.
            let is_routine = cause == ResetCause::Unprocessed && self.connection.is_draining();
            return Some(reset_to_io_error(if is_routine { Reason::NO_ERROR } else { reason }, cause));
        }
        self.connection_error.as_ref().map(|(kind, cause)| io::Error::new(*kind, cause.clone()))
    }

    /// Registers the task to be woken by any event on `slot`.
    pub(super) fn register_waker(&mut self, slot: usize, context: &Context<'_>) {
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, StreamRecvState::default);
        }
        let waker = &mut self.slots[slot].waker;
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
    }

    /// Releases a stream. Unless both sides have ended it, it is reset with `reason`.
    pub(super) fn close_stream(&mut self, stream: StreamId, reason: Reason) {
        self.connection.release_stream(stream, reason);
        let state = &mut self.slots[stream.slot()];
        state.stream = None;
        state.data.clear();
        self.windows.close(&mut state.window);
        self.wake_writer();
    }

    /// Removes the waker of `slot`.
    pub(super) fn clear_waker(&mut self, slot: usize) {
        self.slots[slot].waker = None;
    }

    /// Wakes the connection's task if there is output to write or a stream to schedule.
    pub(super) fn wake_writer(&mut self) {
        let has_work =
            |_: &mut Waker| !self.connection.output().is_empty() || self.connection.has_pending_events();
        if let Some(writer) = self.writer_waker.take_if(has_work) {
            writer.wake();
        }
    }

    /// Registers the connection's task to be woken when there is output to write.
    pub(super) fn register_writer(&mut self, context: &Context<'_>) {
        self.writer_waker = Some(context.waker().clone());
    }

    /// Answers the peer's held keepalive pings once the peer of `other` has shown that it is alive.
    pub(crate) fn relay_pings(&mut self, other: &mut Self) {
        if self.connection.has_held_pings() {
            other.probe_liveness(RELAYED_PING_INTERVAL);
            if !other.connection.has_unanswered_ping() {
                self.connection.answer_held_pings();
                self.wake_writer();
            }
        }
    }

    pub(crate) fn peer_state(&self) -> PeerState {
        PeerState {
            is_leaving: self.is_closed() || self.connection.is_draining(),
            is_closed: self.is_closed(),
            has_unanswered_ping: self.connection.has_unanswered_ping(),
            has_held_pings: self.connection.has_held_pings(),
        }
    }

    /// Returns the peer's state, and wakes the task when it changes. Only one task may call this.
    pub(crate) fn poll_peer_state(&mut self, context: &Context<'_>) -> PeerState {
        let state = self.peer_state();
        self.observer.get_or_insert_with(|| (context.waker().clone(), state)).1 = state;
        state
    }

    pub(super) fn wake_observer(&self) {
        if let Some((waker, seen)) = &self.observer
            && *seen != self.peer_state()
        {
            waker.wake_by_ref();
        }
    }

    /// Fails all streams with `error`.
    pub(super) fn fail_all_streams(&mut self, error: &io::Error) {
        self.connection_error = Some((error.kind(), error.to_string()));
        self.wake_observer();
        self.wake_streams();
    }

    pub(super) fn wake_streams(&self) {
        for waker in self.slots.iter().filter_map(|state| state.waker.as_ref()) {
            waker.wake_by_ref();
        }
    }

    /// Returns `true` if the connection has failed or closed.
    pub(super) fn is_closed(&self) -> bool {
        self.connection_error.is_some()
    }
}

/// Returns a head to the thread's pool for reuse.
pub(super) fn recycle_head(mut head: DecodedHead) {
    head.clear_and_shrink();
    DECODED_HEAD_POOL.with_borrow_mut(|heads| {
        if heads.len() < MAX_POOLED_HEADS {
            heads.push(head);
        }
    });
}
