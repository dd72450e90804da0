//! The state of a shared tunnel's streams, without I/O.

use std::{
    io,
    task::Waker,
    time::{Duration, Instant},
};

use http2::{Connection, DecodedHead, Event, Reason, Settings, StreamId};
use tokio::io::ReadBuf;

use crate::{
    data_queue::DataQueue,
    memory::{MAX_INITIAL_SIZE, must_shed_backlog},
    mesh::TunnelHeader,
    stream_window::{ConnectionWindows, StreamWindow},
};

/// Beyond this, the client opens another tunnel.
const MAX_STREAMS: u32 = 16_384;
/// Lets one stream fill a gigabit link to a peer that is 100 ms away.
pub const MAX_STREAM_WINDOW: u32 = 12 << 20;

pub(super) struct Session {
    pub(super) http2: Connection,
    is_server: bool,
    /// Indexed by [`StreamId::slot`].
    streams: Vec<StreamState>,
    windows: ConnectionWindows,
    /// Set while the driver sleeps.
    pub(super) driver: Option<Waker>,
    /// Why the tunnel has ended.
    failure: Option<io::Error>,
    /// The time since the tunnel last had traffic, as of the latest sweep.
    pub(super) quiet_time: Duration,
    /// Whether the driver holds output for which the socket has no room.
    pub(super) is_write_blocked: bool,
    /// Whether a health check that has heard from the peer has ended since the driver last ran.
    has_finished_check: bool,
}

#[derive(Default)]
pub(super) struct StreamState {
    pub(super) received: DataQueue,
    pub(super) window: StreamWindow,
    /// The status of the response, on the client's side.
    pub(super) status: Option<u16>,
    /// Whether the peer has sent all of its data.
    pub(super) has_ended: bool,
    /// `NO_ERROR` is an orderly close, and everything else is like a TCP reset.
    pub(super) reset: Option<Reason>,
    pub(super) reader: Option<Waker>,
    /// Set while the stream waits for flow control.
    pub(super) writer: Option<Waker>,
}

impl Session {
    pub(super) fn new(is_server: bool) -> Self {
        let settings = Settings {
            initial_stream_window: MAX_INITIAL_SIZE as u32,
            max_stream_window: MAX_STREAM_WINDOW,
            connection_window: 2 * MAX_STREAM_WINDOW,
            ..Settings::with_max_streams(MAX_STREAMS)
        };
        let new_connection = if is_server { Connection::server } else { Connection::eager_client };
        let http2 = new_connection(settings, Instant::now());
        Self {
            windows: ConnectionWindows::new(&http2),
            http2,
            is_server,
            streams: Vec::new(),
            driver: None,
            failure: None,
            quiet_time: Duration::ZERO,
            is_write_blocked: false,
            has_finished_check: false,
        }
    }

    pub(super) fn stream(&mut self, id: StreamId) -> &mut StreamState {
        if id.slot() >= self.streams.len() {
            self.streams.resize_with(id.slot() + 1, StreamState::default);
        }
        &mut self.streams[id.slot()]
    }

    /// Moves a stream's received data into `buffer`, and lets the peer send more.
    pub(super) fn read(&mut self, id: StreamId, buffer: &mut ReadBuf<'_>) {
        let state = &mut self.streams[id.slot()];
        self.windows.release(&mut state.window, &mut self.http2, id, state.received.read(buffer));
        if !self.http2.output().is_empty() || self.http2.has_pending_events() {
            self.wake_driver();
        }
    }

    /// Prepares the window of a stream whose peer may be about to send. The caller must wake the driver.
    pub(super) fn expect_data(&mut self, id: StreamId) {
        self.windows.expect_data(&mut self.streams[id.slot()].window, &mut self.http2, id);
    }

    pub(super) fn update_windows(&mut self) {
        let streams = &mut self.streams;
        self.windows.update(&mut self.http2, || {
            streams.iter_mut().map(|state| (&mut state.window, !state.received.is_empty()))
        });
    }

    pub(super) fn record_traffic(&mut self) {
        self.quiet_time = Duration::ZERO;
    }

    pub(super) fn can_open_stream(&self) -> bool {
        self.failure.is_none() && self.http2.can_open_stream()
    }

    /// Processes all of `input`, and adds the streams that the peer opens to `opened`.
    pub(super) fn receive(
        &mut self,
        mut input: &[u8],
        head: &mut DecodedHead,
        opened: &mut Vec<(StreamId, TunnelHeader)>,
    ) -> io::Result<()> {
        while let Some(event) = self.http2.receive(&mut input, head).map_err(io::Error::other)? {
            match event {
                Event::Head { stream, end } if self.is_server => {
                    self.stream(stream).has_ended = end;
                    self.expect_data(stream);
                    opened.push((stream, TunnelHeader::from_request(head)?));
                }
                Event::Head { stream, end } => {
                    self.stream(stream).status = Some(head.status());
                    self.stream(stream).push(&[], end);
                }
                Event::Data { stream, data, end } => self.stream(stream).push(data, end),
                Event::Trailers { stream } => self.stream(stream).push(&[], true),
                Event::SendCapacity { stream } => wake(&mut self.stream(stream).writer),
                Event::Reset { stream, reason, .. } => self.stream(stream).mark_reset(reason),
                Event::GoAway { .. } => {}
            }
            if input.is_empty() && !self.http2.has_pending_events() {
                break;
            }
        }
        // Data is subject to flow control, so only a peer that ignores the replies can congest the output.
        input.is_empty().ok_or_else(|| io::Error::other("the peer does not read from the tunnel"))
    }

    pub(super) fn release(&mut self, id: StreamId, reason: Reason) {
        let mut state = std::mem::take(self.stream(id));
        self.windows.close(&mut state.window);
        self.http2.release_stream(id, reason);
        if !self.http2.output().is_empty() || self.http2.has_pending_events() || self.is_finished() {
            self.wake_driver();
        }
    }

    pub(super) fn finish_health_check(&mut self, id: StreamId) {
        self.has_finished_check = self.is_server || self.stream(id).status.is_some();
        self.wake_driver();
    }

    /// Returns `true` once after a health check has shown that the peer is alive, if no stream is left.
    pub(super) fn take_finished_check(&mut self) -> bool {
        std::mem::take(&mut self.has_finished_check) && self.http2.active_stream_count() == 0
    }

    pub(super) fn retire(&mut self) {
        if !self.http2.is_draining() {
            self.http2.graceful_shutdown();
            self.wake_driver();
        }
    }

    /// Returns `true` if the tunnel can close. It need not wait for requests in transit, because a client sends no
    /// data before the reply, and can therefore always try again.
    pub(super) fn is_finished(&self) -> bool {
        self.http2.is_draining() && self.http2.active_stream_count() == 0
    }

    pub(super) fn release_idle_memory(&mut self) {
        self.http2.shrink_output();
        if self.http2.active_stream_count() == 0 {
            self.streams = Vec::new();
        }
    }

    pub(super) fn reclaim_idle_windows(&mut self) {
        for stream in &mut self.streams {
            stream.window.reclaim_if_idle(&mut self.http2);
        }
        if !self.http2.output().is_empty() {
            self.wake_driver();
        }
    }

    pub(super) fn wake_readers(&mut self) {
        self.streams.iter_mut().for_each(|stream| wake(&mut stream.reader));
    }

    pub(super) fn wake_driver(&mut self) {
        wake(&mut self.driver);
    }

    /// Resets all streams. The data that they have received can still be read.
    pub(super) fn fail(&mut self, error: &io::Error) {
        self.failure.get_or_insert_with(|| copy_error(error));
        self.streams.iter_mut().for_each(|stream| stream.mark_reset(Reason::CONNECT_ERROR));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns the error for a stream that was reset.
    pub(super) fn reset_error(&self) -> io::Error {
        self.failure.as_ref().map_or_else(|| io::ErrorKind::ConnectionReset.into(), copy_error)
    }
}

impl StreamState {
    fn push(&mut self, data: &[u8], is_last: bool) {
        if self.reset.is_some() {
            return;
        }
        // A stalled transfer is not polled while its window fills, so it cannot check this itself.
        if self.reader.is_none() && (must_shed_backlog(data.len()) || self.must_shed_overdraft()) {
            return self.abort();
        }
        self.received.push(data);
        self.has_ended |= is_last;
        wake(&mut self.reader);
    }

    fn must_shed_overdraft(&self) -> bool {
        !self.received.is_empty() && self.window.must_shed_backlog()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.reset.is_some_and(|reason| reason != Reason::NO_ERROR)
    }

    pub(super) fn abort(&mut self) {
        self.received.clear();
        self.has_ended = false;
        self.mark_reset(Reason::ENHANCE_YOUR_CALM);
    }

    fn mark_reset(&mut self, reason: Reason) {
        self.reset.get_or_insert(reason);
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

fn copy_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
