//! The HTTP/2 connection state machine, shared by clients and servers: frame parsing, header blocks, control
//! frames, flow control in both directions, and graceful shutdown.

mod keepalive;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::{
    budget::{Micros, SECOND, TokenBucket},
    error::{Error, PeerLimit, Reason},
    event::{Event, ResetCause},
    frame::{self, FRAME_HEADER_LEN, FrameHeader, MAX_PAYLOAD_LEN, MAX_U31, PREFACE},
    head::{DecodedHead, HeaderField, MAX_HEADER_LIST_BYTES},
    hpack::{DecodeError, Decoder, Encoder, encoder},
    names::HeaderId,
    streams::{SendState, Stream, StreamId, StreamTable},
};

pub use keepalive::Keepalive;

/// The default flow-control window (RFC 9113, 6.9.2), which does not need to be advertised.
const INITIAL_WINDOW: u32 = 65_535;

/// Burst size of the rate limit on stream resets; one more is allowed per concurrent stream. The limit covers
/// streams that the peer cancels right after opening them, and streams that we reset because of a protocol
/// error. A client can cause both without waiting for a round trip (CVE-2023-44487, CVE-2025-8671).
const STREAM_RESET_BURST: u64 = 1000;
/// After a burst, the peer may cause one stream reset per interval.
const STREAM_RESET_REFILL_INTERVAL: Micros = SECOND / 1000;

/// Canceling a stream before it reaches this age counts as a rapid reset.
const RAPID_RESET_MAX_STREAM_AGE: Micros = SECOND / 1000;

/// How many control frames the peer may send in a burst, in addition to one per allowed concurrent stream.
const CONTROL_FRAME_BURST: u64 = 10_000;
/// After a burst, the peer may send one control frame per interval.
const CONTROL_FRAME_REFILL_INTERVAL: Micros = SECOND / 1000;

/// Each HEADERS or DATA frame allows the peer to send this many additional control frames.
const CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA: u64 = 10;

/// Unsent bytes above which a server stops reading requests, and a client should use another connection.
const CONGESTION_THRESHOLD_BYTES: usize = 1 << 20;

/// The connection is closed if more than this many bytes are waiting to be written. DATA frames are subject
/// to backpressure, so only headers and control frames can reach this limit.
const MAX_UNSENT_BYTES: usize = 32 << 20;

/// Written bytes are removed from the front of the output buffer once there are at least this many.
const OUTPUT_COMPACTION_THRESHOLD_BYTES: usize = 16 * 1024;

/// Unused bytes at the start of the output buffer. Without them, data would be copied to just past a page boundary
/// on its way into the buffer and into a TLS record, which makes `memcpy` 30 times slower on AMD Zen 3 and 4.
const OUTPUT_PADDING: usize = 64;

/// Output buffer capacity that an idle connection retains.
const IDLE_OUTPUT_CAPACITY: usize = 4 * 1024;

/// How long a server waits for the client's SETTINGS. On the client side, the caller sets its own timeout.
const PREFACE_TIMEOUT: Micros = 30 * SECOND;

/// A deadline that never expires but can still be added to an [`Instant`] without overflow.
const NO_DEADLINE: Micros = Micros::MAX / 2;

/// How long to wait for the PING ACK that confirms the first GOAWAY before sending the final GOAWAY. The
/// connection stays open after this timeout, because the peer may still be reading a large response that
/// precedes the PING.
const GOAWAY_TIMEOUT: Micros = 20 * SECOND;

/// Payload of the PING that follows the first GOAWAY. Its ACK shows that the peer has seen the GOAWAY.
const SHUTDOWN_PING_PAYLOAD: [u8; 8] = *b"leaving ";

/// Maximum size of an encoded request header block. Exceeding it closes the connection. A block within this
/// size that exceeds the header list limit only fails its own stream.
const MAX_REQUEST_HEADER_BLOCK_BYTES: usize = 4 * MAX_HEADER_LIST_BYTES;
/// Maximum size of an encoded response header block. It is higher than for requests, because closing an
/// upstream connection affects many unrelated requests.
const MAX_RESPONSE_HEADER_BLOCK_BYTES: usize = 64 * MAX_HEADER_LIST_BYTES;

const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;
const ENABLE_CONNECT_PROTOCOL: u16 = 8;
const NO_RFC7540_PRIORITIES: u16 = 9;

/// A stream's WINDOW_UPDATE is sent at the latest after this many bytes have been consumed. A distant peer
/// cannot use the part of the window that is held back, which lowers its throughput.
const MAX_PENDING_WINDOW_INCREMENT: u32 = 128 * 1024;

/// Unsent bytes above which no more data is accepted from the caller.
const MAX_QUEUED_DATA_BYTES: usize = 64 * 1024;

/// How much one stream, and all streams, may send ahead of their turn in one batch of output.
const MAX_PRIORITIZED_STREAM_BYTES: usize = 4 * 1024;
const MAX_PRIORITIZED_BYTES: usize = 32 * 1024;

/// If a stream does not use its reserved send capacity within this time, the capacity goes to the next
/// stream.
const UNUSED_SEND_CAPACITY_TIMEOUT: Micros = SECOND / 100;

/// With fewer waiting streams, the data that they hold ready takes little memory.
const MIN_LONG_SEND_QUEUE: usize = 32;

/// A SETTINGS frame that changes the initial window size is expensive, because every open stream must be
/// updated. It costs one extra token of the control frame rate limit for each group of this many open
/// streams.
const STREAMS_PER_RATE_LIMIT_TOKEN: usize = 16;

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

/// Parser state carried between reads.
#[derive(Debug)]
struct ParserState {
    /// The part of the client connection preface that has not been received yet.
    remaining_preface: &'static [u8],
    /// The buffered start of an incomplete frame.
    partial_frame: Vec<u8>,
    payload: Option<IncrementalPayload>,
    header_block: Option<PartialHeaderBlock>,
}

/// A frame payload that is consumed incrementally.
#[derive(Debug, Clone, Copy)]
struct IncrementalPayload {
    /// The receiving stream, or `None` if the payload is discarded.
    stream: Option<StreamId>,
    remaining_bytes: usize,
    padding: usize,
    /// The next byte is the Pad Length field.
    expects_pad_length: bool,
    end_stream: bool,
}

/// A header block that is waiting for CONTINUATION frames.
#[derive(Debug)]
struct PartialHeaderBlock {
    stream: u32,
    end_stream: bool,
    depends_on_itself: bool,
    bytes: Vec<u8>,
}

/// The result of parsing the start of a frame.
enum ParsedFrame<'a> {
    /// A frame header whose payload is consumed incrementally.
    HeaderOnly(FrameHeader),
    Complete(FrameHeader, &'a [u8]),
    /// More input is required. Holds the total number of bytes needed.
    Incomplete(usize),
}

#[derive(Debug)]
struct RecvFlow {
    /// Bytes received since the last connection-level WINDOW_UPDATE.
    unacked_bytes: u32,
    /// The most recently advertised SETTINGS_INITIAL_WINDOW_SIZE.
    stream_window: u32,
    /// Total bytes, across all streams, that the caller has received but not yet consumed.
    buffered_bytes: u64,
    /// Total bytes by which the streams' receive windows have grown.
    total_window_growth: u64,
    /// The value of `buffered_bytes` when the initial window last changed.
    buffered_bytes_at_last_window_resize: u64,
    /// The shortest time in which the peer has reacted to one of our frames.
    min_round_trip: Option<Micros>,
    round_trip_probe: Option<RoundTripProbe>,
}

/// Times a WINDOW_UPDATE until the first byte that the peer could not have sent without it. Unlike a PING, this
/// cannot exceed a gRPC server's limits.
#[derive(Debug)]
struct RoundTripProbe {
    stream: StreamId,
    sent_at: Micros,
    remaining_old_window: i64,
}

/// The pseudo-header fields of a request. Absent fields are empty.
#[derive(Debug, Clone, Copy)]
pub struct PseudoHeaders<'a> {
    pub method: &'a [u8],
    pub scheme: &'a [u8],
    pub authority: &'a [u8],
    pub path: &'a [u8],
    /// The `:protocol` of an extended CONNECT request (RFC 8441).
    pub protocol: &'a [u8],
    /// Encode `:authority` and `:path` as never indexed, so that no hop stores them in an HPACK table.
    pub never_indexed: bool,
}

/// Encodes header fields into an outgoing header block, dropping connection-specific headers.
#[derive(Debug)]
pub struct HeaderWriter<'a> {
    out: &'a mut Vec<u8>,
    /// Whether `:authority` was sent. If so, the `host` header is left out.
    has_authority: bool,
}

#[derive(Debug)]
struct SendFlow {
    window: i64,
    max_queued_data: usize,
    /// Counts how often the output was written completely.
    batch: u32,
    /// Bytes of the current batch that were sent ahead of their turn.
    prioritized_bytes: usize,
    /// The streams that are waiting for send capacity, in order.
    queue: VecDeque<StreamId>,
    /// Number of streams that have send capacity reserved.
    streams_with_reserved_capacity: usize,
    /// Total send capacity that is reserved for streams, in bytes.
    reserved_bytes: usize,
    /// How many more WINDOW_UPDATE frames the peer may send without counting against the control frame rate
    /// limit. Each data byte that we send adds two, because the peer may acknowledge it on both the stream
    /// and the connection.
    window_updates_exempt_from_rate_limit: u64,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownState {
    Running,
    /// The first GOAWAY was sent at this time. Requests that the peer sent before seeing it are still
    /// accepted.
    FirstGoAwaySent(Micros),
    /// The final GOAWAY, with the last accepted stream ID, was sent.
    FinalGoAwaySent,
}

/// An HTTP/2 connection. It performs no I/O; see the crate documentation for how to drive it.
#[derive(Debug)]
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
    pub fn tick(&mut self, now: Instant) -> Result<(), Error> {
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

    fn run_timers(&mut self) -> Result<(), Error> {
        self.reclaim_unused_send_capacity();
        let mut deadline = self.run_keepalive()?;
        if self.is_server && self.peer.awaiting_settings {
            if self.now >= PREFACE_TIMEOUT {
                return Err(PeerLimit::PrefaceTimeout.into());
            }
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

    /// Returns the bytes that are waiting to be written to the peer.
    pub fn output(&self) -> &[u8] {
        &self.output[self.output_offset..]
    }

    /// Marks the first `count` bytes of the output as written.
    pub fn consume_output(&mut self, count: usize) {
        self.output_offset += count;
        self.keepalive.last_output_at = self.now;
        if self.output_offset >= self.output.len() {
            self.output.truncate(OUTPUT_PADDING);
            self.output_offset = OUTPUT_PADDING;
            self.send_flow.batch = self.send_flow.batch.wrapping_add(1);
            self.send_flow.prioritized_bytes = 0;
            if self.streams.len() == 0 {
                self.output.shrink_to(IDLE_OUTPUT_CAPACITY);
                self.parser.release_idle_buffer();
                self.streams.shrink_if_empty();
            }
        } else if self.output_offset >= OUTPUT_COMPACTION_THRESHOLD_BYTES.max(self.unsent_len()) {
            self.output.drain(OUTPUT_PADDING..self.output_offset);
            self.output_offset = OUTPUT_PADDING;
        }
        self.has_pending_events |= self.send_flow.has_queued_streams();
    }

    /// Frees the output buffer's spare capacity, for a connection whose streams are open but idle.
    pub fn shrink_output(&mut self) {
        self.output.shrink_to_fit();
    }

    fn unsent_len(&self) -> usize {
        self.output.len() - self.output_offset
    }

    /// Returns `true` if so much output is queued that the connection should take no new requests.
    pub fn is_congested(&self) -> bool {
        self.unsent_len() > CONGESTION_THRESHOLD_BYTES
    }

    /// Returns `true` if [`receive`](Self::receive) may yield events without further input.
    pub fn has_pending_events(&self) -> bool {
        self.has_pending_events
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

    /// Starts a graceful shutdown. In-flight requests are still served, and the connection [is
    /// closed](Self::is_closed) once they complete.
    pub fn graceful_shutdown(&mut self) {
        if self.shutdown != ShutdownState::Running || self.error.is_some() {
            return;
        }
        if self.is_server {
            self.shutdown = ShutdownState::FirstGoAwaySent(self.now);
            self.send_goaway(MAX_U31, Reason::NO_ERROR, "");
            frame::write_header(&mut self.output, SHUTDOWN_PING_PAYLOAD.len(), frame::PING, 0, 0);
            self.output.extend_from_slice(&SHUTDOWN_PING_PAYLOAD);
            self.next_deadline = self.next_deadline.min(self.now + GOAWAY_TIMEOUT);
        } else {
            self.send_final_goaway();
        }
    }

    /// Tells the peer that the streams which have not arrived yet will not be processed.
    pub fn refuse_further_streams(&mut self) {
        if self.shutdown != ShutdownState::FinalGoAwaySent && self.error.is_none() {
            self.send_final_goaway();
        }
    }

    /// Sends a GOAWAY with the ID of the last stream that will be processed.
    fn send_final_goaway(&mut self) {
        self.shutdown = ShutdownState::FinalGoAwaySent;
        self.max_accepted_stream_id = self.last_peer_stream_id;
        self.send_goaway(self.last_peer_stream_id, Reason::NO_ERROR, "");
    }

    /// Returns `true` if the transport can be closed once the remaining output is written.
    pub fn is_closed(&self) -> bool {
        self.error.is_some()
            || self.streams.len() == 0
                && (self.shutdown == ShutdownState::FinalGoAwaySent
                    || self.peer.goaway_received && !self.is_server)
    }

    fn fail(&mut self, error: Error) -> Error {
        self.error = Some(error);
        if self.unsent_len() <= MAX_UNSENT_BYTES {
            self.send_goaway(
                self.last_peer_stream_id.min(self.max_accepted_stream_id),
                error.reason,
                error.cause,
            );
        }
        error
    }

    fn send_goaway(&mut self, last_stream_id: u32, reason: Reason, cause: &str) {
        frame::write_header(&mut self.output, 8 + cause.len(), frame::GOAWAY, 0, 0);
        self.output.extend_from_slice(&last_stream_id.to_be_bytes());
        self.output.extend_from_slice(&reason.0.to_be_bytes());
        self.output.extend_from_slice(cause.as_bytes());
    }

    /// Releases a stream and frees its slot. If the stream is still open in either direction, it is reset
    /// with `reason`. A server that has sent its complete response should pass [`Reason::NO_ERROR`].
    pub fn release_stream(&mut self, id: StreamId, reason: Reason) {
        let Some(stream) = self.streams.get(id) else { return };
        if stream.has_final_response && stream.send_ended {
            self.stream_reset_rate_limiter.refill(1);
        }
        let is_closed = stream.is_closed();
        self.unreleased_reset_stream_count -= usize::from(stream.is_reset);
        let window = self.remaining_recv_window(id);
        self.remove_from_send_queue(id);
        self.release_stream_recv_accounting(id);
        self.streams.remove(id);
        if !is_closed {
            self.send_reset(id.wire_id(), reason, window);
        }
    }

    /// Marks a stream as reset. Returns `false` if it was already reset or released.
    fn mark_reset(&mut self, id: StreamId) -> bool {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return false };
        stream.is_reset = true;
        self.unreleased_reset_stream_count += 1;
        self.remove_from_send_queue(id);
        true
    }

    /// Sends RST_STREAM. Data may still be in flight, so up to `window` more bytes on the stream are
    /// discarded without an error.
    fn send_reset(&mut self, wire_id: u32, reason: Reason, remaining_recv_window: i64) {
        /// Maximum number of reset streams to remember, to validate frames that were still in flight on
        /// them. Frames on older reset streams are ignored without validation.
        const MAX_RECENTLY_RESET: usize = 256;
        if self.error.is_some() {
            return;
        }
        frame::write_u32_frame(&mut self.output, frame::RST_STREAM, wire_id, reason.0);
        if self.recently_reset_streams.len() >= MAX_RECENTLY_RESET
            && let Some((oldest, _)) = self.recently_reset_streams.pop_front()
        {
            self.max_forgotten_reset_stream_id = self.max_forgotten_reset_stream_id.max(oldest);
        }
        self.recently_reset_streams.push_back((wire_id, remaining_recv_window));
    }

    /// Pings the peer if it has been silent for `period`. Returns `false` once a ping has gone unanswered for
    /// another `period`.
    ///
    /// Pings are at least `period` apart no matter how many streams call this, because gRPC servers
    /// disconnect clients that ping too often.
    pub fn probe_liveness(&mut self, now: Instant, period: Duration) -> bool {
        self.set_time(now);
        self.keepalive.probe_liveness(self.now, period, &mut self.output)
    }

    /// Returns `true` if the peer has been silent since the latest ping.
    pub fn has_unanswered_ping(&self) -> bool {
        self.keepalive.ping_sent_at.is_some()
    }

    /// Leaves the peer's keepalive pings to [`Self::answer_held_pings`], so that a proxy can ask its server first.
    pub fn hold_keepalive_pings(&mut self) {
        self.keepalive.held_pings = Some(Vec::new());
    }

    pub fn has_held_pings(&self) -> bool {
        matches!(&self.keepalive.held_pings, Some(held) if !held.is_empty())
    }

    pub fn answer_held_pings(&mut self) {
        self.keepalive.answer_held_pings(&mut self.output);
    }

    fn run_keepalive(&mut self) -> Result<Micros, Error> {
        self.keepalive.run_keepalive(
            self.now,
            self.settings.keepalive,
            self.streams.len() > 0,
            &mut self.output,
        )
    }
}

impl ParserState {
    fn new(preface: &'static [u8]) -> Self {
        Self { remaining_preface: preface, partial_frame: Vec::new(), payload: None, header_block: None }
    }

    /// Frees the buffer unless it holds an incomplete frame.
    fn release_idle_buffer(&mut self) {
        if self.partial_frame.is_empty() {
            self.partial_frame = Vec::new();
        }
    }
}

/// Parsing of received bytes into events. DATA payloads are passed to the caller as they arrive. Other frames
/// are buffered until they are complete.
impl Connection {
    /// Consumes bytes from `input` until they produce an event. Received headers and trailers are decoded
    /// into `head`. Returns `None` if more input is needed, or if [output](Self::output) must be written
    /// first.
    ///
    /// Call this until it returns `None`, and call it again after writing output, even without new input.
    pub fn receive<'a>(
        &mut self,
        input: &mut &'a [u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'a>>, Error> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if !input.is_empty() {
            self.keepalive.record_input(self.now);
        }
        self.next_event(input, head).map_err(|error| self.fail(error))
    }

    fn next_event<'a>(
        &mut self,
        input: &mut &'a [u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'a>>, Error> {
        loop {
            if self.has_pending_events
                && let Some(event) = self.next_pending_event()
            {
                return Ok(Some(event));
            }
            if self.unsent_len() > MAX_UNSENT_BYTES {
                return Err(PeerLimit::UnsentBytes.into());
            }
            // A client keeps reading while congested. If both sides stopped, they would deadlock.
            if input.is_empty() || self.is_server && self.is_congested() {
                return Ok(None);
            }
            if !self.parser.remaining_preface.is_empty() {
                self.recv_preface(input)?;
            } else if let Some(payload) = self.parser.payload {
                if let Some(event) = self.recv_payload(payload, input)? {
                    return Ok(Some(event));
                }
            } else if let Some(event) = self.recv_frame(input, head)? {
                return Ok(Some(event));
            }
        }
    }

    fn recv_preface(&mut self, input: &mut &[u8]) -> Result<(), Error> {
        let preface = self.parser.remaining_preface;
        let count = preface.len().min(input.len());
        if input[..count] != preface[..count] {
            return Err(Error::protocol("invalid HTTP/2 connection preface"));
        }
        (self.parser.remaining_preface, *input) = (&preface[count..], &input[count..]);
        Ok(())
    }

    fn recv_frame(
        &mut self,
        input: &mut &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        if self.parser.partial_frame.is_empty() {
            match peek_frame(input)? {
                ParsedFrame::HeaderOnly(header) => {
                    *input = &input[FRAME_HEADER_LEN..];
                    self.begin_incremental_payload(header)
                }
                ParsedFrame::Complete(header, payload) => {
                    *input = &input[FRAME_HEADER_LEN + payload.len()..];
                    self.recv_complete_frame(header, payload, head)
                }
                ParsedFrame::Incomplete(_) => {
                    self.parser.partial_frame.extend_from_slice(input);
                    *input = &[];
                    Ok(None)
                }
            }
        } else {
            let mut partial = std::mem::take(&mut self.parser.partial_frame);
            let result = self.resume_partial_frame(&mut partial, input, head);
            self.parser.partial_frame = partial;
            result
        }
    }

    /// Resumes parsing a frame that started in an earlier read.
    fn resume_partial_frame(
        &mut self,
        partial: &mut Vec<u8>,
        input: &mut &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        loop {
            let event = match peek_frame(partial)? {
                ParsedFrame::Incomplete(needed) => {
                    if input.is_empty() {
                        return Ok(None);
                    }
                    let (chunk, rest) = input.split_at(input.len().min(needed - partial.len()));
                    partial.extend_from_slice(chunk);
                    *input = rest;
                    continue;
                }
                ParsedFrame::HeaderOnly(header) => self.begin_incremental_payload(header),
                ParsedFrame::Complete(header, payload) => self.recv_complete_frame(header, payload, head),
            };
            partial.clear();
            return event;
        }
    }

    /// Starts streaming the payload of a DATA frame or a frame of unknown type.
    fn begin_incremental_payload(&mut self, header: FrameHeader) -> Result<Option<Event<'static>>, Error> {
        self.check_frame_order(header)?;
        let mut payload = IncrementalPayload {
            stream: None,
            remaining_bytes: header.length,
            padding: 0,
            expects_pad_length: false,
            end_stream: false,
        };
        if header.kind == frame::DATA {
            payload.expects_pad_length = header.has_flag(frame::PADDED);
            if payload.expects_pad_length && payload.remaining_bytes == 0 {
                return Err(Error::protocol("padding exceeds the frame payload"));
            }
            payload.end_stream = header.has_flag(frame::END_STREAM);
            match self.recv_data_frame_header(header)? {
                Ok(stream) => payload.stream = stream,
                Err(event) => {
                    self.parser.payload = Some(payload).filter(|payload| payload.remaining_bytes > 0);
                    return Ok(Some(event));
                }
            }
        } else {
            self.check_control_frame_rate_limit()?;
        }
        if payload.remaining_bytes > 0 {
            self.parser.payload = Some(payload);
            return Ok(None);
        }
        if payload.end_stream { self.deliver_data(payload, &[]) } else { Ok(None) }
    }

    fn recv_payload<'a>(
        &mut self,
        mut payload: IncrementalPayload,
        input: &mut &'a [u8],
    ) -> Result<Option<Event<'a>>, Error> {
        if payload.expects_pad_length {
            let Some((length, rest)) = input.split_first() else { return Ok(None) };
            (payload.padding, payload.remaining_bytes, *input) =
                (usize::from(*length), payload.remaining_bytes - 1, rest);
            payload.expects_pad_length = false;
            if payload.padding > payload.remaining_bytes {
                return Err(Error::protocol("padding exceeds the frame payload"));
            }
            if let Some(id) = payload.stream {
                // Padding counts against flow control but is never delivered to the caller, so add it back to
                // the stream's window now.
                self.replenish_stream_window(id, payload.padding as u32 + 1);
            }
        }
        let is_data = payload.remaining_bytes > payload.padding;
        let max_len =
            if is_data { payload.remaining_bytes - payload.padding } else { payload.remaining_bytes };
        let (chunk, rest) = input.split_at(max_len.min(input.len()));
        (payload.remaining_bytes, *input) = (payload.remaining_bytes - chunk.len(), rest);
        self.parser.payload = Some(payload).filter(|payload| payload.remaining_bytes > 0);
        let end_stream = payload.remaining_bytes == 0 && payload.end_stream;
        match (is_data, end_stream) {
            (true, _) => self.deliver_data(payload, chunk),
            (false, true) => self.deliver_data(payload, &[]),
            (false, false) => Ok(None),
        }
    }

    /// Checks data against `content-length` and emits it to the caller, unless the stream was reset or
    /// released.
    fn deliver_data<'a>(
        &mut self,
        payload: IncrementalPayload,
        data: &'a [u8],
    ) -> Result<Option<Event<'a>>, Error> {
        let Some(id) = payload.stream else { return Ok(None) };
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return Ok(None) };
        let end = payload.remaining_bytes == 0 && payload.end_stream;
        if let Some(remaining) = &mut stream.remaining_content_length {
            match remaining.checked_sub(data.len() as u64) {
                Some(rest) if rest == 0 || !end => *remaining = rest,
                _ => return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some),
            }
        }
        stream.receive_ended |= end;
        stream.buffered_bytes += data.len() as u32;
        self.add_buffered_bytes(data.len())?;
        Ok(Some(Event::Data { stream: id, data, end }))
    }

    fn recv_complete_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        self.check_frame_order(header)?;
        match header.kind {
            frame::HEADERS => self.recv_headers(header, payload, head),
            frame::CONTINUATION => self.recv_continuation(header, payload, head),
            frame::WINDOW_RETURN => self.recv_window_return(header, payload).map(|()| None),
            _ => self.recv_control_frame(header, payload),
        }
    }

    /// Checks that the first frame is SETTINGS and that no other frame interrupts a header block.
    fn check_frame_order(&self, header: FrameHeader) -> Result<(), Error> {
        if self.peer.awaiting_settings && (header.kind != frame::SETTINGS || header.has_flag(frame::ACK)) {
            return Err(Error::protocol("first frame is not SETTINGS"));
        }
        let expected = self.parser.header_block.as_ref().map(|block| block.stream);
        let continued_stream = (header.kind == frame::CONTINUATION).then_some(header.stream);
        if expected == continued_stream {
            Ok(())
        } else {
            Err(Error::protocol("missing or unexpected CONTINUATION frame"))
        }
    }

    fn check_control_frame_rate_limit(&mut self) -> Result<(), Error> {
        if self.control_frame_rate_limiter.try_consume(self.now) {
            Ok(())
        } else {
            Err(PeerLimit::ControlFrames.into())
        }
    }
}

/// Parses the frame at the start of `bytes` without consuming it.
fn peek_frame(bytes: &[u8]) -> Result<ParsedFrame<'_>, Error> {
    let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_LEN>() else {
        return Ok(ParsedFrame::Incomplete(FRAME_HEADER_LEN));
    };
    let header = FrameHeader::parse(header);
    if header.length > MAX_PAYLOAD_LEN {
        return Err(Error::new(Reason::FRAME_SIZE_ERROR, "frame exceeds SETTINGS_MAX_FRAME_SIZE"));
    }
    if header.kind == frame::DATA
        || header.kind > frame::CONTINUATION && (header.kind, header.length) != (frame::WINDOW_RETURN, 4)
    {
        return Ok(ParsedFrame::HeaderOnly(header));
    }
    match rest.get(..header.length) {
        Some(payload) => Ok(ParsedFrame::Complete(header, payload)),
        None => Ok(ParsedFrame::Incomplete(FRAME_HEADER_LEN + header.length)),
    }
}

/// Receiving header blocks: requests, responses and trailers.
impl Connection {
    fn recv_headers(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        if header.stream == 0 {
            return Err(Error::protocol("HEADERS frame on stream 0"));
        }
        let (fragment, dependency) = frame::parse_headers_payload(header, payload)?;
        let end_stream = header.has_flag(frame::END_STREAM);
        let depends_on_itself = dependency == Some(header.stream);
        if header.has_flag(frame::END_HEADERS) {
            return self.recv_header_block(header.stream, end_stream, depends_on_itself, fragment, head);
        }
        let bytes = fragment.to_vec();
        self.parser.header_block =
            Some(PartialHeaderBlock { stream: header.stream, end_stream, depends_on_itself, bytes });
        Ok(None)
    }

    fn recv_continuation(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        let Some(mut block) = self.parser.header_block.take() else { return Ok(None) };
        self.check_control_frame_rate_limit()?;
        let max_size =
            if self.is_server { MAX_REQUEST_HEADER_BLOCK_BYTES } else { MAX_RESPONSE_HEADER_BLOCK_BYTES };
        if block.bytes.len() + payload.len() > max_size {
            return Err(PeerLimit::HeaderSize.into());
        }
        block.bytes.extend_from_slice(payload);
        if header.has_flag(frame::END_HEADERS) {
            return self.recv_header_block(
                block.stream,
                block.end_stream,
                block.depends_on_itself,
                &block.bytes,
                head,
            );
        }
        self.parser.header_block = Some(block);
        Ok(None)
    }

    /// Decodes and dispatches a complete header block. Even a block that will be ignored must be decoded, to
    /// keep the HPACK table in sync.
    fn recv_header_block(
        &mut self,
        wire_id: u32,
        end: bool,
        depends_on_itself: bool,
        block: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        head.clear(block.len());
        self.decoder.decode(block, head).map_err(|error| match error {
            DecodeError::Malformed => {
                Error::new(Reason::COMPRESSION_ERROR, "failed to decode HPACK header block")
            }
            DecodeError::TooLarge => PeerLimit::HeaderSize.into(),
        })?;
        head.finish();
        match self.streams.find(wire_id) {
            Some(id) => self.recv_response_or_trailers(id, end, depends_on_itself, head),
            None if self.is_server && wire_id > self.last_peer_stream_id => {
                self.recv_request(wire_id, end, depends_on_itself, head)
            }
            None => self.recv_headers_on_closed_stream(wire_id),
        }
    }

    fn recv_request(
        &mut self,
        wire_id: u32,
        end: bool,
        depends_on_itself: bool,
        head: &DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        if wire_id.is_multiple_of(2) {
            return Err(Error::protocol("client opened a stream with an even ID"));
        }
        self.last_peer_stream_id = wire_id;
        if wire_id > self.max_accepted_stream_id {
            // Ignore the stream. It is above the last stream ID in our GOAWAY, so the client will retry it on
            // another connection.
            return Ok(None);
        }
        // Streams that were reset but not yet released by the caller do not count against the concurrency
        // limit. The total is still capped at twice the limit.
        let max_streams = self.settings.max_streams as usize;
        if self.streams.len() >= max_streams + self.unreleased_reset_stream_count.min(max_streams) {
            self.has_refused_stream = true;
            return self.reject_stream(wire_id, Reason::REFUSED_STREAM);
        }
        let length = head.content_length();
        let lacks_body = end && length.is_some_and(|length| length > 0);
        let is_acceptable =
            head.is_too_large() || head.is_valid_request(self.settings.extended_connect) && !lacks_body;
        if depends_on_itself || !is_acceptable {
            return self.reject_stream(wire_id, Reason::PROTOCOL_ERROR);
        }
        let mut stream = Stream::new(i64::from(self.peer.initial_window), self.now);
        (stream.receive_ended, stream.remaining_content_length) = (end, length);
        Ok(Some(Event::Head { stream: self.streams.insert(wire_id, stream), end }))
    }

    /// Resets a stream without reporting it to the caller.
    fn reject_stream(&mut self, wire_id: u32, reason: Reason) -> Result<Option<Event<'static>>, Error> {
        self.check_stream_reset_rate_limit()?;
        self.send_reset(wire_id, reason, i64::from(self.settings.initial_stream_window));
        Ok(None)
    }

    /// Handles a header block on an open stream.
    fn recv_response_or_trailers(
        &mut self,
        id: StreamId,
        end: bool,
        depends_on_itself: bool,
        head: &DecodedHead,
    ) -> Result<Option<Event<'static>>, Error> {
        if self.streams.get(id).is_some_and(|stream| stream.reset_by_peer) {
            return self.recv_headers_on_closed_stream(id.wire_id());
        }
        let is_server = self.is_server;
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return Ok(None) };
        if stream.receive_ended {
            return self.fail_stream(id, Reason::STREAM_CLOSED).map(Some);
        }
        if head.is_too_large() {
            self.fail_stream(id, Reason::PROTOCOL_ERROR)?;
            return Ok(Some(Event::Reset {
                stream: id,
                reason: Reason::PROTOCOL_ERROR,
                cause: ResetCause::HeaderSize,
            }));
        }
        if is_server || stream.has_final_response {
            let is_body_complete = stream.remaining_content_length.is_none_or(|remaining| remaining == 0);
            if depends_on_itself || !end || !is_body_complete || !head.is_valid_trailers() {
                return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
            }
            stream.receive_ended = true;
            return Ok(Some(Event::Trailers { stream: id }));
        }
        let status = head.status();
        let is_interim = status < 200;
        if depends_on_itself || !head.is_valid_response() || is_interim && end {
            return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
        }
        if !is_interim {
            stream.has_final_response = true;
            let has_no_body = stream.is_head_request || matches!(status, 204 | 304);
            stream.remaining_content_length = if has_no_body { Some(0) } else { head.content_length() };
            if end && stream.remaining_content_length.is_some_and(|remaining| remaining > 0) {
                return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
            }
            stream.receive_ended = end;
        }
        Ok(Some(Event::Head { stream: id, end }))
    }

    /// Handles a header block on a stream that is not open. The peer may have sent it before seeing our
    /// reset.
    fn recv_headers_on_closed_stream(&mut self, wire_id: u32) -> Result<Option<Event<'static>>, Error> {
        if self.is_idle_stream(wire_id) {
            return Err(Error::protocol("HEADERS on an idle stream"));
        }
        if self.was_reset_locally(wire_id) {
            return Ok(None);
        }
        Err(Error::new(Reason::STREAM_CLOSED, "HEADERS on a closed stream"))
    }

    /// Returns `true` if the stream has never been opened (RFC 9113, 5.1).
    fn is_idle_stream(&self, wire_id: u32) -> bool {
        wire_id.is_multiple_of(2)
            || if self.is_server {
                wire_id > self.last_peer_stream_id
            } else {
                wire_id >= self.next_stream_id
            }
    }

    /// Returns `true` if we reset or ignored the stream, or if it is too old to tell.
    fn was_reset_locally(&self, wire_id: u32) -> bool {
        wire_id <= self.max_forgotten_reset_stream_id
            || wire_id > self.max_accepted_stream_id
            || self.recently_reset_streams.iter().any(|(reset_id, _)| *reset_id == wire_id)
    }

    /// Resets a stream because of a protocol violation by the peer.
    fn fail_stream(&mut self, id: StreamId, reason: Reason) -> Result<Event<'static>, Error> {
        self.check_stream_reset_rate_limit()?;
        let window = self.remaining_recv_window(id);
        self.mark_reset(id);
        self.send_reset(id.wire_id(), reason, window);
        Ok(Event::Reset { stream: id, reason, cause: ResetCause::ProtocolViolation })
    }

    fn check_stream_reset_rate_limit(&mut self) -> Result<(), Error> {
        if self.stream_reset_rate_limiter.try_consume(self.now) {
            Ok(())
        } else {
            Err(PeerLimit::Resets.into())
        }
    }
}

/// Sending and receiving control frames: SETTINGS, PING, GOAWAY, RST_STREAM and PRIORITY.
impl Connection {
    /// Sends the connection preface and our SETTINGS. Omitted settings keep their RFC defaults.
    fn send_preface(&mut self) {
        if !self.is_server {
            self.output.extend_from_slice(frame::PREFACE);
        }
        let role_setting = if self.is_server {
            (MAX_CONCURRENT_STREAMS, self.settings.max_streams)
        } else {
            (ENABLE_PUSH, 0)
        };
        let extended_connect = self.is_server && self.settings.extended_connect;
        let window = self.recv_flow.stream_window;
        let settings = [
            Some(role_setting),
            (window != INITIAL_WINDOW).then_some((INITIAL_WINDOW_SIZE, window)),
            Some((MAX_HEADER_LIST_SIZE, MAX_HEADER_LIST_BYTES as u32)),
            Some((NO_RFC7540_PRIORITIES, 1)),
            extended_connect.then_some((ENABLE_CONNECT_PROTOCOL, 1)),
        ];
        self.write_settings(settings.into_iter().flatten());
        if self.settings.connection_window > INITIAL_WINDOW {
            let increment = self.settings.connection_window - INITIAL_WINDOW;
            frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, 0, increment);
        }
    }

    fn write_settings(&mut self, settings: impl Iterator<Item = (u16, u32)> + Clone) {
        frame::write_header(&mut self.output, settings.clone().count() * 6, frame::SETTINGS, 0, 0);
        for (id, value) in settings {
            self.output.extend_from_slice(&id.to_be_bytes());
            self.output.extend_from_slice(&value.to_be_bytes());
        }
    }

    fn recv_control_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Event<'static>>, Error> {
        let FrameHeader { kind, stream: wire_id, .. } = header;
        let is_connection_level = matches!(kind, frame::SETTINGS | frame::PING | frame::GOAWAY);
        if kind != frame::WINDOW_UPDATE && is_connection_level != (wire_id == 0) {
            return Err(Error::protocol("invalid stream ID for frame type"));
        }
        if kind != frame::WINDOW_UPDATE {
            self.check_control_frame_rate_limit()?;
        }
        match kind {
            frame::PRIORITY => self.recv_priority(wire_id, payload),
            frame::RST_STREAM => self.recv_rst_stream(wire_id, Reason(frame::parse_u32_payload(payload)?)),
            frame::SETTINGS => self.recv_settings(header, payload).map(|()| None),
            frame::PING => self.recv_ping(header, payload).map(|()| None),
            frame::GOAWAY => self.recv_goaway(payload),
            frame::WINDOW_UPDATE => {
                self.recv_window_update(wire_id, frame::parse_u32_payload(payload)? & frame::MAX_U31)
            }
            // PUSH_PROMISE: our client disables push, and a server must never receive it.
            _ => Err(Error::protocol("unexpected PUSH_PROMISE frame")),
        }
    }

    /// Validates a PRIORITY frame and otherwise ignores it, since RFC 7540 priorities are deprecated.
    fn recv_priority(&mut self, wire_id: u32, payload: &[u8]) -> Result<Option<Event<'static>>, Error> {
        let reason = match *payload {
            [a, b, c, d, _] if u32::from_be_bytes([a, b, c, d]) & frame::MAX_U31 != wire_id => {
                return Ok(None);
            }
            [_, _, _, _, _] => Reason::PROTOCOL_ERROR,
            _ => Reason::FRAME_SIZE_ERROR,
        };
        match self.streams.find(wire_id) {
            Some(id) => self.fail_stream(id, reason).map(Some),
            None => Err(Error::new(reason, "malformed PRIORITY frame")),
        }
    }

    fn recv_rst_stream(&mut self, wire_id: u32, reason: Reason) -> Result<Option<Event<'static>>, Error> {
        if self.is_idle_stream(wire_id) {
            return Err(Error::protocol("RST_STREAM on an idle stream"));
        }
        let Some(id) = self.streams.find(wire_id) else { return Ok(None) };
        if !self.mark_reset(id) {
            return Ok(None);
        }
        let Some(stream) = self.streams.get(id) else { return Ok(None) };
        stream.reset_by_peer = true;
        // A server that has started responding has processed the request, even if it sends REFUSED_STREAM.
        let is_unprocessed =
            !self.is_server && !stream.has_final_response && reason == Reason::REFUSED_STREAM;
        if self.is_server && !stream.has_final_response {
            if self.now < stream.opened_at + RAPID_RESET_MAX_STREAM_AGE {
                self.check_stream_reset_rate_limit()?;
            } else {
                self.stream_reset_rate_limiter.refill(1);
            }
        }
        let cause = if is_unprocessed { ResetCause::Unprocessed } else { ResetCause::Peer };
        Ok(Some(Event::Reset { stream: id, reason, cause }))
    }

    fn recv_settings(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Error> {
        let (settings, rest) = payload.as_chunks::<6>();
        let is_ack = header.has_flag(frame::ACK);
        if !rest.is_empty() || is_ack && !payload.is_empty() {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "invalid SETTINGS frame length"));
        }
        if is_ack {
            // The first SETTINGS frame was sent at time zero.
            self.recv_flow.record_round_trip(self.now);
            return Ok(());
        }
        // Apply only the last window size in the frame, because each change iterates over all streams.
        let mut window = self.peer.initial_window;
        for [a, b, value @ ..] in settings {
            let id = u16::from_be_bytes([*a, *b]);
            let value = u32::from_be_bytes(*value);
            self.apply_setting(id, value)?;
            if id == INITIAL_WINDOW_SIZE {
                window = value;
            }
        }
        self.set_peer_initial_window(window)?;
        self.peer.awaiting_settings = false;
        frame::write_header(&mut self.output, 0, frame::SETTINGS, frame::ACK, 0);
        Ok(())
    }

    fn apply_setting(&mut self, id: u16, value: u32) -> Result<(), Error> {
        match id {
            HEADER_TABLE_SIZE => self.encoder.set_max_table_size(value),
            ENABLE_PUSH if value > u32::from(self.is_server) => {
                return Err(Error::protocol("invalid SETTINGS_ENABLE_PUSH value"));
            }
            MAX_CONCURRENT_STREAMS => self.peer.max_streams = value,
            INITIAL_WINDOW_SIZE if value > frame::MAX_U31 => {
                return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
            }
            MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                return Err(Error::protocol("SETTINGS_MAX_FRAME_SIZE is out of range"));
            }
            ENABLE_CONNECT_PROTOCOL if value > 1 || value == 0 && self.peer.extended_connect => {
                return Err(Error::protocol("invalid SETTINGS_ENABLE_CONNECT_PROTOCOL value"));
            }
            ENABLE_CONNECT_PROTOCOL => self.peer.extended_connect = value == 1,
            _ => {}
        }
        Ok(())
    }

    fn recv_ping(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Error> {
        let Ok(payload) = <[u8; 8]>::try_from(payload) else {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "invalid PING frame length"));
        };
        if !header.has_flag(frame::ACK) {
            self.keepalive.answer_or_hold(payload, self.now, &mut self.output);
        } else if payload == SHUTDOWN_PING_PAYLOAD
            && matches!(self.shutdown, ShutdownState::FirstGoAwaySent(_))
        {
            self.send_final_goaway();
        }
        Ok(())
    }

    /// Handles GOAWAY: the peer accepts no new streams and will not process any above the last stream ID.
    fn recv_goaway(&mut self, payload: &[u8]) -> Result<Option<Event<'static>>, Error> {
        let Some(([a, b, c, d, reason @ ..], _)) = payload.split_first_chunk::<8>() else {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "GOAWAY frame is too short"));
        };
        let last_stream_id = u32::from_be_bytes([*a, *b, *c, *d]) & frame::MAX_U31;
        let reason = Reason(u32::from_be_bytes(*reason));
        self.peer.goaway_received = true;
        if !self.is_server {
            let excluded = self.streams.ids().into_iter().filter(|id| id.wire_id() > last_stream_id);
            self.unprocessed_streams.extend(excluded.map(|id| (id, reason)));
            self.has_pending_events = true;
        }
        Ok(Some(Event::GoAway { reason }))
    }
}

impl RecvFlow {
    fn new(settings: &Settings) -> Self {
        Self {
            unacked_bytes: 0,
            stream_window: settings.initial_stream_window,
            buffered_bytes: 0,
            total_window_growth: 0,
            buffered_bytes_at_last_window_resize: 0,
            min_round_trip: None,
            round_trip_probe: None,
        }
    }

    fn record_round_trip(&mut self, time: Micros) {
        self.min_round_trip = Some(self.min_round_trip.map_or(time, |min| min.min(time)));
    }

    fn advance_round_trip_probe(&mut self, stream: StreamId, length: u32, now: Micros) {
        let Some(probe) = self.round_trip_probe.as_mut().filter(|probe| probe.stream == stream) else {
            return;
        };
        probe.remaining_old_window -= i64::from(length);
        if let Some(probe) = self.round_trip_probe.take_if(|probe| probe.remaining_old_window < 0) {
            self.record_round_trip(now.saturating_sub(probe.sent_at));
        }
    }
}

/// Flow control of received data (RFC 9113, 5.2).
///
/// A stream's window is replenished as the caller consumes its data. The connection window is replenished as
/// soon as data arrives, so that a stalled stream cannot block the others.
///
/// A stream's window is the connection's initial window plus its own growth. The caller chooses both.
impl Connection {
    /// Handles a DATA frame header. Returns the receiving stream, `None` if the payload is to be discarded,
    /// or the reset event that the frame causes.
    fn recv_data_frame_header(
        &mut self,
        header: FrameHeader,
    ) -> Result<Result<Option<StreamId>, Event<'static>>, Error> {
        let FrameHeader { stream: wire_id, length, .. } = header;
        if wire_id == 0 {
            return Err(Error::protocol("DATA frame on stream 0"));
        }
        // Frames are far below 4 GiB.
        let length = length as u32;
        if length > 0 {
            self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        } else if !header.has_flag(frame::END_STREAM) {
            self.check_control_frame_rate_limit()?;
        }
        // The peer cannot exceed the connection window, so there is no check for that. The window is
        // replenished whenever a quarter of it is used, which always leaves room for the next frame.
        self.recv_flow.unacked_bytes += length;
        if self.recv_flow.unacked_bytes >= self.settings.connection_window / 4 {
            frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, 0, self.recv_flow.unacked_bytes);
            self.recv_flow.unacked_bytes = 0;
        }
        let Some(id) = self.streams.find(wire_id) else {
            return self.recv_data_on_closed_stream(wire_id, length).map(Ok);
        };
        let Some(stream) = self.streams.get(id) else { return Ok(Ok(None)) };
        if stream.reset_by_peer {
            self.reject_stream(wire_id, Reason::STREAM_CLOSED)?;
            return Ok(Ok(None));
        }
        if stream.is_reset {
            return Ok(Ok(None));
        }
        stream.unacked_bytes += length;
        self.recv_flow.advance_round_trip_probe(id, length, self.now);
        // Enforce the stream's full window even if we have since reduced it, because the peer may have sent
        // this data before it saw the reduction.
        let reason = if stream.receive_ended {
            Reason::STREAM_CLOSED
        } else if !self.is_server && !stream.has_final_response {
            Reason::PROTOCOL_ERROR
        } else if stream.unacked_bytes > self.settings.initial_stream_window + stream.recv_window_growth {
            Reason::FLOW_CONTROL_ERROR
        } else {
            return Ok(Ok(Some(id)));
        };
        self.fail_stream(id, reason).map(Err)
    }

    /// Discards data received on a closed stream.
    fn recv_data_on_closed_stream(&mut self, wire_id: u32, length: u32) -> Result<Option<StreamId>, Error> {
        if self.is_idle_stream(wire_id) {
            return Err(Error::protocol("DATA on an idle stream"));
        }
        if let Some((_, window)) =
            self.recently_reset_streams.iter_mut().rfind(|(reset_id, _)| *reset_id == wire_id)
        {
            *window -= i64::from(length);
            if *window < 0 && length > 0 {
                return Err(Error::new(
                    Reason::FLOW_CONTROL_ERROR,
                    "DATA exceeds the stream's flow-control window",
                ));
            }
        } else if !self.was_reset_locally(wire_id) {
            self.reject_stream(wire_id, Reason::STREAM_CLOSED)?;
        }
        if length == 0 {
            self.check_control_frame_rate_limit()?;
        }
        Ok(None)
    }

    /// Returns how many more bytes the peer may send on a stream.
    fn remaining_recv_window(&mut self, id: StreamId) -> i64 {
        let initial = i64::from(self.settings.initial_stream_window);
        self.streams.get(id).map_or(initial, |stream| {
            initial + i64::from(stream.recv_window_growth) - i64::from(stream.unacked_bytes)
        })
    }

    /// Adds `count` to the bytes that the caller has received but not yet consumed. Fails if the peer ignores a
    /// lowered initial window.
    fn add_buffered_bytes(&mut self, count: usize) -> Result<(), Error> {
        self.recv_flow.buffered_bytes += count as u64;
        // The peer may have sent this much before it saw the change.
        let tolerance = 2 * u64::from(self.settings.connection_window);
        if self.recv_flow.buffered_bytes <= tolerance {
            return Ok(());
        }
        let stream_windows = self.streams.len() as u64 * u64::from(self.recv_flow.stream_window)
            + self.recv_flow.total_window_growth;
        let limit = self.recv_flow.buffered_bytes_at_last_window_resize + tolerance + stream_windows;
        if self.recv_flow.buffered_bytes > limit { Err(PeerLimit::BufferedBytes.into()) } else { Ok(()) }
    }

    /// Reports that the caller has consumed `count` bytes of a stream's data, which lets the peer send that
    /// many more.
    pub fn release_capacity(&mut self, id: StreamId, count: usize) {
        let Some(stream) = self.streams.get(id) else { return };
        let count = count.min(stream.buffered_bytes as usize) as u32;
        stream.buffered_bytes -= count;
        self.recv_flow.buffered_bytes -= u64::from(count);
        self.replenish_stream_window(id, count);
    }

    /// Removes a released stream's buffered bytes and window growth from the connection totals.
    fn release_stream_recv_accounting(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id) else { return };
        self.recv_flow.buffered_bytes -= u64::from(std::mem::take(&mut stream.buffered_bytes));
        self.recv_flow.total_window_growth -= u64::from(stream.recv_window_growth);
        self.recv_flow.round_trip_probe.take_if(|probe| probe.stream == id);
    }

    /// Returns an upper bound on the round-trip time without queues.
    pub fn round_trip_time(&self) -> Duration {
        Duration::from_micros(self.recv_flow.min_round_trip.unwrap_or(self.now))
    }

    pub fn initial_window(&self) -> u32 {
        self.recv_flow.stream_window
    }

    pub fn max_stream_window(&self) -> u32 {
        self.settings.max_stream_window
    }

    /// Changes the initial window, up to [`Settings::initial_stream_window`]. Streams keep their growth.
    pub fn set_initial_window(&mut self, size: u32) {
        let size = size.min(self.settings.initial_stream_window);
        if size == self.recv_flow.stream_window || self.error.is_some() {
            return;
        }
        self.recv_flow.stream_window = size;
        self.recv_flow.buffered_bytes_at_last_window_resize = self.recv_flow.buffered_bytes;
        self.write_settings([(INITIAL_WINDOW_SIZE, size)].into_iter());
        // The increments that are held back may exceed a smaller window, which would stall the peer.
        for id in self.streams.ids() {
            self.replenish_stream_window(id, 0);
        }
    }

    /// Returns by how much a stream's window exceeds the initial window.
    pub fn window_growth(&mut self, id: StreamId) -> u32 {
        self.streams.get(id).map_or(0, |stream| stream.recv_window_growth)
    }

    /// Resizes a stream's window. It grows at once, but shrinks only as its data is consumed.
    pub fn set_window_growth(&mut self, id: StreamId, growth: u32) {
        let remaining_old_window = self.remaining_recv_window(id);
        let Some(stream) = self.streams.get(id) else { return };
        (stream.target_window_growth, stream.is_window_reclaimed) = (growth, false);
        let increment = growth.saturating_sub(stream.recv_window_growth);
        if increment == 0 || stream.is_reset || stream.receive_ended {
            return;
        }
        stream.recv_window_growth = growth;
        self.recv_flow.total_window_growth += u64::from(increment);
        self.recv_flow.round_trip_probe.get_or_insert(RoundTripProbe {
            stream: id,
            sent_at: self.now,
            remaining_old_window,
        });
        let consumed = std::mem::take(&mut stream.pending_window_increment);
        stream.unacked_bytes -= consumed;
        frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, id.wire_id(), increment + consumed);
    }

    /// Asks the peer to give up the unused growth of a stream's window. Only another sidecar does so.
    pub fn reclaim_window(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return };
        if stream.recv_window_growth > 0 && !std::mem::replace(&mut stream.is_window_reclaimed, true) {
            stream.target_window_growth = 0;
            frame::write_u32_frame(
                &mut self.output,
                frame::WINDOW_RETURN,
                id.wire_id(),
                stream.recv_window_growth,
            );
        }
    }

    fn recv_window_return(&mut self, header: FrameHeader, payload: &[u8]) -> Result<(), Error> {
        self.check_control_frame_rate_limit()?;
        let count = frame::parse_u32_payload(payload)?;
        let Some(id) = self.streams.find(header.stream).filter(|_| header.stream != 0) else { return Ok(()) };
        let Some(stream) = self.streams.get(id) else { return Ok(()) };
        if header.has_flag(frame::ACK) {
            // Returned bytes count as received and consumed, so the peer gets back any that are wanted again.
            let window = self.settings.initial_stream_window + stream.recv_window_growth;
            let count = count.min(window.saturating_sub(stream.unacked_bytes));
            stream.unacked_bytes += count;
            self.replenish_stream_window(id, count);
        } else {
            let count = stream.send_window.clamp(0, count.into());
            stream.send_window -= count;
            frame::write_header(&mut self.output, 4, frame::WINDOW_RETURN, frame::ACK, header.stream);
            self.output.extend_from_slice(&(count as u32).to_be_bytes());
        }
        Ok(())
    }

    /// Adds `count` bytes to a stream's receive window. The WINDOW_UPDATE is only sent once enough bytes have
    /// accumulated.
    fn replenish_stream_window(&mut self, id: StreamId, count: u32) {
        let Some(stream) = self.streams.get(id) else { return };
        stream.pending_window_increment += count;
        if stream.recv_window_growth > stream.target_window_growth {
            let withheld =
                stream.pending_window_increment.min(stream.recv_window_growth - stream.target_window_growth);
            stream.pending_window_increment -= withheld;
            stream.unacked_bytes -= withheld;
            stream.recv_window_growth -= withheld;
            self.recv_flow.total_window_growth -= u64::from(withheld);
        }
        let window = self.recv_flow.stream_window + stream.recv_window_growth;
        let fraction = if window > 2 * INITIAL_WINDOW { window / 4 } else { window / 2 };
        let threshold = fraction.min(MAX_PENDING_WINDOW_INCREMENT);
        if stream.pending_window_increment < threshold || stream.is_reset || stream.receive_ended {
            return;
        }
        let increment = std::mem::take(&mut stream.pending_window_increment);
        stream.unacked_bytes -= increment;
        frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, id.wire_id(), increment);
    }
}

impl<'a> From<&'a DecodedHead> for PseudoHeaders<'a> {
    fn from(head: &'a DecodedHead) -> Self {
        Self {
            method: head.method(),
            scheme: head.scheme(),
            authority: head.authority(),
            path: head.path(),
            protocol: head.protocol(),
            never_indexed: head.has_never_indexed_pseudo_header(),
        }
    }
}

impl PseudoHeaders<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self.method {
            b"GET" => encoder::encode_indexed(out, 2),
            b"POST" => encoder::encode_indexed(out, 3),
            method => encoder::encode_with_indexed_name(out, 2, method, false),
        }
        match self.scheme {
            b"" => {}
            b"http" => encoder::encode_indexed(out, 6),
            b"https" => encoder::encode_indexed(out, 7),
            scheme => encoder::encode_with_indexed_name(out, 6, scheme, false),
        }
        if !self.authority.is_empty() {
            encoder::encode_with_indexed_name(out, 1, self.authority, self.never_indexed);
        }
        match self.path {
            b"" => {}
            b"/" => encoder::encode_indexed(out, 4),
            path => encoder::encode_with_indexed_name(out, 4, path, self.never_indexed),
        }
        if !self.protocol.is_empty() {
            encoder::encode_field(out, HeaderId::OTHER, b":protocol", self.protocol, false);
        }
    }
}

impl HeaderWriter<'_> {
    /// Appends a header. The name may be in any case. The name and value must be valid in HTTP/1.1.
    pub fn add(&mut self, field: HeaderField<'_>) {
        let HeaderField { id, name, value, never_indexed } = field;
        let should_skip = match id {
            HeaderId::HOST => self.has_authority,
            HeaderId::TE => !value.eq_ignore_ascii_case(b"trailers"),
            id => id.is_connection_specific(),
        };
        if !should_skip {
            encoder::encode_field(self.out, id, name, value, never_indexed);
        }
    }
}

/// Sending header blocks: requests, responses and trailers.
impl Connection {
    /// Opens a stream and sends the request headers. Returns `None` if no stream can be opened.
    pub fn send_request(
        &mut self,
        pseudo: &PseudoHeaders<'_>,
        write_fields: impl FnOnce(&mut HeaderWriter<'_>),
        end: bool,
    ) -> Option<StreamId> {
        if self.is_server || !self.can_open_stream() {
            return None;
        }
        let wire_id = self.next_stream_id;
        self.next_stream_id += 2;
        let mut stream = Stream::new(i64::from(self.peer.initial_window), self.now);
        (stream.send_ended, stream.is_head_request) = (end, pseudo.method == b"HEAD");
        let id = self.streams.insert(wire_id, stream);
        let has_authority = !pseudo.authority.is_empty();
        self.write_header_block(wire_id, end, |out| {
            pseudo.encode(out);
            write_fields(&mut HeaderWriter { out, has_authority });
        });
        Some(id)
    }

    /// Sends response headers. An informational (1xx) response must be followed by another response.
    pub fn send_response(
        &mut self,
        id: StreamId,
        status: u16,
        write_fields: impl FnOnce(&mut HeaderWriter<'_>),
        end: bool,
    ) {
        let Some(stream) =
            self.streams.get(id).filter(|stream| !stream.is_reset && !stream.has_final_response)
        else {
            return;
        };
        stream.has_final_response = status >= 200;
        stream.send_ended = end;
        self.write_header_block(id.wire_id(), end, |out| {
            encoder::encode_status(out, status);
            write_fields(&mut HeaderWriter { out, has_authority: false });
        });
    }

    /// Sends trailers, which end the stream.
    pub fn send_trailers(&mut self, id: StreamId, write_fields: impl FnOnce(&mut HeaderWriter<'_>)) {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return;
        };
        stream.send_ended = true;
        self.remove_from_send_queue(id);
        self.write_header_block(id.wire_id(), true, |out| {
            write_fields(&mut HeaderWriter { out, has_authority: false })
        });
    }

    fn write_header_block(&mut self, wire_id: u32, end: bool, write: impl FnOnce(&mut Vec<u8>)) {
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        let out = &mut self.output;
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER_LEN]);
        self.encoder.begin_block(out);
        write(out);
        let length = out.len() - start - FRAME_HEADER_LEN;
        let end = if end { frame::END_STREAM } else { 0 };
        if length > MAX_PAYLOAD_LEN {
            return split_header_block(out, start, wire_id, end);
        }
        let header = frame::encode_header(length, frame::HEADERS, frame::END_HEADERS | end, wire_id);
        out[start..start + FRAME_HEADER_LEN].copy_from_slice(&header);
    }
}

/// Splits a header block that exceeds the frame size into HEADERS and CONTINUATION frames.
#[cold]
fn split_header_block(out: &mut Vec<u8>, start: usize, wire_id: u32, end_stream_flag: u8) {
    let block = out.split_off(start + FRAME_HEADER_LEN);
    out.truncate(start);
    let count = block.len().div_ceil(MAX_PAYLOAD_LEN);
    for (index, fragment) in block.chunks(MAX_PAYLOAD_LEN).enumerate() {
        let kind = if index == 0 { frame::HEADERS } else { frame::CONTINUATION };
        let end_stream = if index == 0 { end_stream_flag } else { 0 };
        let end_headers = if index + 1 == count { frame::END_HEADERS } else { 0 };
        frame::write_header(out, fragment.len(), kind, end_stream | end_headers, wire_id);
        out.extend_from_slice(fragment);
    }
}

impl SendFlow {
    fn new() -> Self {
        Self {
            window: i64::from(INITIAL_WINDOW),
            max_queued_data: MAX_QUEUED_DATA_BYTES,
            batch: 0,
            prioritized_bytes: 0,
            queue: VecDeque::new(),
            streams_with_reserved_capacity: 0,
            reserved_bytes: 0,
            window_updates_exempt_from_rate_limit: 0,
        }
    }

    fn has_queued_streams(&self) -> bool {
        !self.queue.is_empty()
    }
}

/// Flow control and scheduling of sent data (RFC 9113, 5.2).
///
/// When the connection window or the output buffer is full, streams queue up and take turns sending one frame
/// each. A stream is only woken when there is room for its frame, so the cost of a frame does not depend on
/// the number of waiting streams.
impl Connection {
    /// Sends at most one DATA frame and returns the number of bytes accepted. If this returns 0 for non-empty
    /// data, [`Event::SendCapacity`] is emitted when the stream can send again. With `end`, the last byte
    /// ends the stream. A closed stream discards all data.
    pub fn send_data(&mut self, id: StreamId, data: &[u8], end: bool) -> usize {
        let capacity = self.send_capacity();
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return data.len();
        };
        let state = stream.send_state;
        let window = stream.send_window.max(0) as usize;
        if data.is_empty() {
            if end {
                self.remove_from_send_queue(id);
                self.write_data(id, data, true);
            }
            return 0;
        }
        let may_send = match state {
            SendState::Idle | SendState::StreamWindowExhausted => {
                self.send_flow.streams_with_reserved_capacity == 0 && self.send_flow.queue.is_empty()
            }
            SendState::WaitingForCapacity(_) => return 0,
            SendState::CapacityReserved(_) => {
                self.remove_from_send_queue(id);
                true
            }
        };
        let frame_len = data.len().min(MAX_PAYLOAD_LEN).min(window);
        let count = if may_send { frame_len.min(capacity) } else { 0 };
        if count > 0 {
            self.write_data(id, &data[..count], end && count == data.len());
        } else if let Some(stream) = self.streams.get(id) {
            stream.send_state = if frame_len == 0 {
                SendState::StreamWindowExhausted
            } else {
                SendState::WaitingForCapacity(frame_len as u32)
            };
            match state {
                _ if frame_len == 0 => {}
                SendState::CapacityReserved(_) => self.send_flow.queue.push_front(id),
                _ => self.send_flow.queue.push_back(id),
            }
            self.has_pending_events |= frame_len > 0 && capacity > 0;
        }
        count
    }

    /// Like [`Self::send_data`], but a stream that has sent little does not wait for its turn.
    pub fn send_prioritized_data(&mut self, id: StreamId, data: &[u8]) -> usize {
        let flow = &mut self.send_flow;
        if let Some(stream) = self.streams.get(id)
            && stream.send_state == SendState::Idle
            && !(stream.is_reset || stream.send_ended)
        {
            let (batch, earlier_bytes) = stream.prioritized;
            let stream_bytes = data.len() + if batch == flow.batch { earlier_bytes as usize } else { 0 };
            if stream_bytes <= MAX_PRIORITIZED_STREAM_BYTES
                && flow.prioritized_bytes < MAX_PRIORITIZED_BYTES
                && data.len() as i64 <= stream.send_window.min(flow.window)
            {
                stream.prioritized = (flow.batch, stream_bytes as u32);
                flow.prioritized_bytes += FRAME_HEADER_LEN + data.len();
                self.write_data(id, data, false);
                return data.len();
            }
        }
        self.send_data(id, data, false)
    }

    /// Returns how many of its `available` bytes the caller should read for this stream now, or `None` if it has to
    /// wait for an [`Event::SendCapacity`]. Among many streams, bytes that cannot be sent yet stay where they are,
    /// instead of taking a buffer each.
    pub fn take_send_turn(&mut self, id: StreamId, available: impl FnOnce() -> usize) -> Option<usize> {
        if self.streams.len() < MIN_LONG_SEND_QUEUE {
            return Some(usize::MAX);
        }
        let capacity = self.send_capacity();
        let is_queue_long = self.send_flow.queue.len() >= MIN_LONG_SEND_QUEUE;
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return Some(usize::MAX);
        };
        let window = stream.send_window.max(0) as usize;
        if stream.send_state == SendState::Idle
            && (window == 0 || is_queue_long)
            && let available = available()
            && available > MAX_PRIORITIZED_STREAM_BYTES
        {
            stream.send_state = if window == 0 {
                SendState::StreamWindowExhausted
            } else {
                self.send_flow.queue.push_back(id);
                SendState::WaitingForCapacity(available.min(MAX_PAYLOAD_LEN).min(window) as u32)
            };
        }
        match stream.send_state {
            SendState::StreamWindowExhausted | SendState::WaitingForCapacity(_) => None,
            // The caller still has to read in order to notice the end of its source.
            _ if window == 0 => Some(usize::MAX),
            SendState::CapacityReserved(_) if is_queue_long && capacity > 0 => Some(window.min(capacity)),
            _ => Some(window),
        }
    }

    /// Returns `true` if only unwritten output keeps the stream from sending, and not flow control.
    pub fn is_waiting_for_output(&mut self, id: StreamId) -> bool {
        let state = self.streams.get(id).map(|stream| stream.send_state);
        self.send_flow.window > 0 && matches!(state, Some(SendState::WaitingForCapacity(_)))
    }

    /// Sets how much output may wait before streams have to. Prioritized data does not count.
    pub fn set_max_queued_data(&mut self, bytes: usize) {
        self.has_pending_events |=
            bytes > self.send_flow.max_queued_data && self.send_flow.has_queued_streams();
        self.send_flow.max_queued_data = bytes;
    }

    fn write_data(&mut self, id: StreamId, data: &[u8], end: bool) {
        let Some(stream) = self.streams.get(id) else { return };
        stream.send_window -= data.len() as i64;
        stream.send_ended = end;
        stream.send_state = SendState::Idle;
        self.send_flow.window -= data.len() as i64;
        self.send_flow.window_updates_exempt_from_rate_limit += 2 * data.len() as u64;
        let flags = if end { frame::END_STREAM } else { 0 };
        frame::write_header(&mut self.output, data.len(), frame::DATA, flags, id.wire_id());
        self.output.extend_from_slice(data);
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
    }

    /// Returns how many data bytes fit in both the output buffer and the connection window.
    fn send_capacity(&self) -> usize {
        (self.send_flow.max_queued_data + self.send_flow.prioritized_bytes)
            .saturating_sub(self.unsent_len())
            .min(self.send_flow.window as usize)
    }

    /// Removes a stream from the send queue, or releases the capacity reserved for it.
    fn remove_from_send_queue(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id) else { return };
        match std::mem::replace(&mut stream.send_state, SendState::Idle) {
            SendState::Idle | SendState::StreamWindowExhausted => {}
            SendState::WaitingForCapacity(_) => self.send_flow.queue.retain(|queued| *queued != id),
            SendState::CapacityReserved(count) => {
                self.send_flow.streams_with_reserved_capacity -= 1;
                self.send_flow.reserved_bytes = self.send_flow.reserved_bytes.saturating_sub(count as usize);
                self.has_pending_events |= self.send_flow.has_queued_streams();
            }
        }
    }

    /// Reserves capacity for the next queued stream, if any is available.
    fn reserve_capacity_for_next_stream(&mut self) -> Option<StreamId> {
        let capacity = self.send_capacity();
        if capacity <= self.send_flow.reserved_bytes {
            if capacity > 0 && self.send_flow.has_queued_streams() {
                self.next_deadline = self.next_deadline.min(self.now + UNUSED_SEND_CAPACITY_TIMEOUT);
            }
            return None;
        }
        let id = self.send_flow.queue.pop_front()?;
        if let Some(stream) = self.streams.get(id)
            && let SendState::WaitingForCapacity(count) = stream.send_state
        {
            stream.send_state = SendState::CapacityReserved(count);
            self.send_flow.streams_with_reserved_capacity += 1;
            self.send_flow.reserved_bytes += count as usize;
        }
        Some(id)
    }

    /// Takes back the send capacity that was reserved for streams but not used, so that an inactive stream
    /// cannot block the others.
    fn reclaim_unused_send_capacity(&mut self) {
        self.send_flow.reserved_bytes = 0;
        self.has_pending_events |= self.send_flow.has_queued_streams();
    }

    /// Applies the peer's SETTINGS_INITIAL_WINDOW_SIZE, which changes the window of every open stream.
    fn set_peer_initial_window(&mut self, window: u32) -> Result<(), Error> {
        let change = i64::from(window) - i64::from(self.peer.initial_window);
        self.peer.initial_window = window;
        if change == 0 {
            return Ok(());
        }
        for _ in 0..self.streams.len() / STREAMS_PER_RATE_LIMIT_TOKEN {
            self.check_control_frame_rate_limit()?;
        }
        if !self.streams.ids().into_iter().all(|id| self.add_send_window(id, change)) {
            return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
        }
        Ok(())
    }

    /// Changes a stream's window, and queues the stream if that unblocks it. Returns `false` if the window
    /// overflows.
    fn add_send_window(&mut self, id: StreamId, change: i64) -> bool {
        let Some(stream) = self.streams.get(id) else { return true };
        stream.send_window += change;
        if stream.send_state == SendState::StreamWindowExhausted && stream.send_window > 0 {
            stream.send_state =
                SendState::WaitingForCapacity(stream.send_window.min(MAX_PAYLOAD_LEN as i64) as u32);
            self.send_flow.queue.push_back(id);
            self.has_pending_events = true;
        }
        stream.send_window <= i64::from(frame::MAX_U31)
    }

    /// Applies a WINDOW_UPDATE frame.
    fn recv_window_update(&mut self, wire_id: u32, increment: u32) -> Result<Option<Event<'static>>, Error> {
        match self.send_flow.window_updates_exempt_from_rate_limit.checked_sub(1) {
            Some(remaining) => self.send_flow.window_updates_exempt_from_rate_limit = remaining,
            None => self.check_control_frame_rate_limit()?,
        }
        if wire_id == 0 {
            self.send_flow.window += i64::from(increment);
            self.has_pending_events |= self.send_flow.has_queued_streams();
            if increment == 0 {
                return Err(Error::protocol("WINDOW_UPDATE with a zero increment"));
            }
            if self.send_flow.window > i64::from(frame::MAX_U31) {
                return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
            }
            return Ok(None);
        }
        let Some(id) = self.streams.find(wire_id) else {
            let is_idle = self.is_idle_stream(wire_id);
            return if is_idle { Err(Error::protocol("WINDOW_UPDATE on an idle stream")) } else { Ok(None) };
        };
        if self.streams.get(id).is_none_or(|stream| stream.is_reset) {
            return Ok(None);
        }
        if increment == 0 {
            return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
        }
        if !self.add_send_window(id, i64::from(increment)) {
            return self.fail_stream(id, Reason::FLOW_CONTROL_ERROR).map(Some);
        }
        Ok(None)
    }
}
