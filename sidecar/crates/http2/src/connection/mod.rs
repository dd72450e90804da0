//! The HTTP/2 connection state machine, shared by clients and servers. This file has its state and timers, and
//! each submodule adds the methods for one job.

mod control;
mod keepalive;
mod output;
mod parser;
mod recv_flow;
mod recv_headers;
mod reset;
mod send_flow;
mod send_headers;
mod shutdown;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

pub use self::{
    keepalive::Keepalive,
    send_headers::{HeaderWriter, PseudoHeaders},
};
use self::{
    output::OUTPUT_PADDING,
    parser::ParserState,
    recv_flow::RecvFlow,
    reset::{STREAM_RESET_BURST, STREAM_RESET_REFILL_INTERVAL},
    send_flow::SendFlow,
    shutdown::{GOAWAY_TIMEOUT, ShutdownState},
};
use crate::{
    budget::{Micros, SECOND, TokenBucket},
    error::{Error, PeerLimit, Reason, Result},
    event::{Event, ResetCause},
    frame::{MAX_U31, PREFACE},
    hpack::{Decoder, Encoder},
    streams::{StreamId, StreamTable},
};

/// The default flow-control window (RFC 9113, 6.9.2), which does not need to be advertised.
const INITIAL_WINDOW: u32 = 65_535;

/// How many control frames the peer may send in a burst, in addition to one per allowed concurrent stream.
const CONTROL_FRAME_BURST: u64 = 10_000;
/// After a burst, the peer may send one control frame per interval.
const CONTROL_FRAME_REFILL_INTERVAL: Micros = SECOND / 1000;

/// Each HEADERS or DATA frame allows the peer to send this many additional control frames.
const CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA: u64 = 10;

/// How long a server waits for the client's SETTINGS. On the client side, the caller sets its own timeout.
const PREFACE_TIMEOUT: Micros = 30 * SECOND;

/// A deadline that never expires but can still be added to an [`Instant`] without overflow.
const NO_DEADLINE: Micros = Micros::MAX / 2;

/// Local configuration of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Maximum number of concurrent streams.
    pub max_streams: u32,
    /// Enables the extended CONNECT method (RFC 8441).
    pub extended_connect: bool,
    /// Initial receive window of a stream, unless the caller lowers it. At least 65,535.
    pub initial_stream_window: u32,
    /// Maximum size to which the caller may grow a stream's receive window.
    pub max_stream_window: u32,
    /// Receive window of the connection. It limits the bytes in flight, not the buffered ones.
    pub connection_window: u32,
    pub keepalive: Option<Keepalive>,
}

impl Settings {
    /// Returns settings with the protocol's default stream window, which does not grow.
    pub const fn with_max_streams(max_streams: u32) -> Self {
        Self {
            max_streams,
            extended_connect: false,
            initial_stream_window: INITIAL_WINDOW,
            max_stream_window: INITIAL_WINDOW,
            connection_window: 4 << 20,
            keepalive: None,
        }
    }
}

/// The peer's settings and shutdown state.
#[derive(Debug)]
struct PeerState {
    /// The peer's first SETTINGS frame has not arrived yet.
    awaiting_settings: bool,
    max_streams: u32,
    initial_window: u32,
    extended_connect: bool,
    goaway_received: bool,
}

/// An HTTP/2 connection. It performs no I/O; see the crate documentation for how to drive it.
#[derive(Debug, getset::CopyGetters)]
pub struct Connection {
    is_server: bool,
    is_eager: bool,
    settings: Settings,
    peer: PeerState,
    streams: StreamTable,
    decoder: Decoder,
    encoder: Encoder,
    parser: ParserState,
    /// The highest stream ID that the peer has opened.
    last_peer_stream_id: u32,
    next_stream_id: u32,
    /// Streams with a higher ID are ignored. Lowered by the final GOAWAY.
    max_accepted_stream_id: u32,
    /// The ID and remaining receive window of each stream that we recently reset.
    recently_reset_streams: VecDeque<(u32, i64)>,
    /// The highest ID of a reset stream that is no longer remembered individually. Any closed stream up to
    /// this ID is assumed to have been reset by us.
    max_forgotten_reset_stream_id: u32,
    /// Number of reset streams that the caller has not yet released.
    unreleased_reset_stream_count: usize,
    /// Streams that the peer will not process according to its GOAWAY. Each still has to be reported to the
    /// caller as reset.
    unprocessed_streams: VecDeque<(StreamId, Reason)>,
    /// Whether a stream was refused because of the concurrency limit. Cleared by
    /// [`Self::take_refused_stream_flag`].
    has_refused_stream: bool,
    recv_flow: RecvFlow,
    send_flow: SendFlow,
    keepalive: keepalive::KeepaliveState,
    /// Whether [`receive`](Self::receive) may yield events without further input.
    #[getset(get_copy = "pub")]
    has_pending_events: bool,
    output: Vec<u8>,
    output_offset: usize,
    stream_reset_rate_limiter: TokenBucket,
    control_frame_rate_limiter: TokenBucket,
    created_at: Instant,
    now: Micros,
    next_deadline: Micros,
    shutdown: ShutdownState,
    error: Option<Error>,
}

impl Connection {
    /// Creates the server side of a connection.
    pub fn server(settings: Settings, now: Instant) -> Self {
        Self::new(true, settings, now)
    }

    /// Creates the client side of a connection.
    pub fn client(settings: Settings, now: Instant) -> Self {
        Self::new(false, settings, now)
    }

    /// Creates a client that sends requests without waiting for the server's SETTINGS, which saves a round trip.
    /// The server must be known to allow [`Settings::max_streams`].
    pub fn eager_client(settings: Settings, now: Instant) -> Self {
        Self { is_eager: true, ..Self::client(settings, now) }
    }

    fn new(is_server: bool, settings: Settings, start: Instant) -> Self {
        let mut connection = Self {
            is_server,
            is_eager: false,
            settings,
            peer: PeerState {
                awaiting_settings: true,
                max_streams: u32::MAX,
                initial_window: INITIAL_WINDOW,
                extended_connect: false,
                goaway_received: false,
            },
            streams: StreamTable::default(),
            decoder: Decoder::new(),
            encoder: Encoder::default(),
            parser: ParserState::new(if is_server { PREFACE } else { &[] }),
            last_peer_stream_id: 0,
            next_stream_id: 1,
            max_accepted_stream_id: MAX_U31,
            recently_reset_streams: VecDeque::new(),
            max_forgotten_reset_stream_id: 0,
            unreleased_reset_stream_count: 0,
            unprocessed_streams: VecDeque::new(),
            has_refused_stream: false,
            recv_flow: RecvFlow::new(&settings),
            send_flow: SendFlow::new(),
            keepalive: keepalive::KeepaliveState::default(),
            has_pending_events: false,
            output: vec![0; OUTPUT_PADDING],
            output_offset: OUTPUT_PADDING,
            stream_reset_rate_limiter: TokenBucket::new(
                STREAM_RESET_BURST + u64::from(settings.max_streams),
                STREAM_RESET_REFILL_INTERVAL,
            ),
            control_frame_rate_limiter: TokenBucket::new(
                CONTROL_FRAME_BURST + u64::from(settings.max_streams),
                CONTROL_FRAME_REFILL_INTERVAL,
            ),
            created_at: start,
            now: 0,
            next_deadline: 0,
            shutdown: ShutdownState::Running,
            error: None,
        };
        connection.send_preface();
        connection
    }

    /// Advances the clock and runs expired timers. Call this first on every wakeup, and no later than the
    /// [deadline](Self::deadline).
    pub fn tick(&mut self, now: Instant) -> Result<()> {
        self.set_time(now);
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.now >= self.next_deadline {
            return self.run_timers().map_err(|error| self.fail(error));
        }
        Ok(())
    }

    fn set_time(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.created_at);
        self.now = elapsed.as_secs() * SECOND + u64::from(elapsed.subsec_micros());
    }

    /// Returns the time of the latest [tick](Self::tick).
    pub fn now(&self) -> Instant {
        self.created_at + Duration::from_micros(self.now)
    }

    /// Returns the time at which the next timer expires.
    pub fn deadline(&self) -> Instant {
        self.created_at + Duration::from_micros(self.next_deadline)
    }

    /// Brings the [deadline](Self::deadline) forward to `time`, for a timer of the caller. Any tick may undo this.
    pub fn request_tick(&mut self, time: Instant) {
        let deadline = time.saturating_duration_since(self.created_at).as_micros() as Micros;
        // The task that waits for the old deadline has to wake.
        self.has_pending_events |= deadline < self.next_deadline;
        self.next_deadline = self.next_deadline.min(deadline);
    }

    fn run_timers(&mut self) -> Result<()> {
        self.reclaim_unused_send_capacity();
        let mut deadline = self.run_keepalive()?;
        if self.is_server && self.peer.awaiting_settings {
            (self.now < PREFACE_TIMEOUT).ok_or(PeerLimit::PrefaceTimeout)?;
            deadline = deadline.min(PREFACE_TIMEOUT);
        }
        if let ShutdownState::FirstGoAwaySent(since) = self.shutdown {
            if self.now >= since + GOAWAY_TIMEOUT {
                self.send_final_goaway();
            } else {
                deadline = deadline.min(since + GOAWAY_TIMEOUT);
            }
        }
        self.next_deadline = deadline;
        Ok(())
    }

    /// Returns the next queued event that does not depend on further input from the peer.
    fn next_pending_event(&mut self) -> Option<Event<'static>> {
        while let Some((id, reason)) = self.unprocessed_streams.pop_front() {
            if self.mark_reset(id) {
                return Some(Event::Reset { stream: id, reason, cause: ResetCause::Unprocessed });
            }
        }
        let granted = self.reserve_capacity_for_next_stream();
        self.has_pending_events = granted.is_some();
        granted.map(|stream| Event::SendCapacity { stream })
    }

    /// Returns `true` if a stream was refused because of [`Settings::max_streams`] since the last call.
    pub fn take_refused_stream_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_stream)
    }

    /// Returns `true` once the peer's SETTINGS have arrived.
    pub fn is_established(&self) -> bool {
        !self.peer.awaiting_settings
    }

    /// Returns the number of streams that the caller has not yet [released](Self::release_stream).
    pub fn active_stream_count(&self) -> usize {
        self.streams.len()
    }

    /// Returns the effective limit on concurrent streams, or 0 until the peer's SETTINGS have arrived.
    pub fn max_streams(&self) -> usize {
        if self.peer.awaiting_settings && !self.is_eager {
            0
        } else {
            self.settings.max_streams.min(self.peer.max_streams) as usize
        }
    }

    /// Returns `true` if another request can be sent now.
    pub fn can_open_stream(&self) -> bool {
        self.streams.len() < self.max_streams() && !self.is_draining()
    }

    /// Returns `true` if no more streams can ever be opened: after a GOAWAY or an error, or when stream IDs
    /// are exhausted.
    pub fn is_draining(&self) -> bool {
        let has_goaway = self.peer.goaway_received || self.shutdown != ShutdownState::Running;
        has_goaway || self.error.is_some() || self.next_stream_id > MAX_U31
    }

    /// Returns `true` if the peer supports extended CONNECT (RFC 8441).
    pub fn peer_supports_extended_connect(&self) -> bool {
        self.peer.extended_connect
    }
}
