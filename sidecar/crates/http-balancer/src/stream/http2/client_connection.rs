//! An HTTP/2 connection to a backend, shared by many requests. A background task drives it until the last
//! handle is dropped.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io,
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use http2::{Connection, Settings};
use sidecar_net::Stream;
use tokio::{sync::Notify, task::spawn_local};
use tokio_util::task::AbortOnDropHandle;

use super::{
    session::Http2Session,
    session_io::{SessionIo, SessionIoError},
};
use crate::{
    metrics::LimitViolationReporter,
    stream::{BufferedStream, TunnelLease},
};

/// A connection gets no new requests once this many were canceled within [`RESET_WINDOW`]. Servers treat many
/// resets as a flood and close the connection, failing all of its requests. Netty does so at 200 resets in 30
/// s.
const MAX_RESETS: u32 = 100;
const RESET_WINDOW: Duration = Duration::from_secs(30);

/// A connection gets no new requests if it appears to hang: a request was abandoned after waiting this long,
/// and no other stream got a response during that wait.
const UNRESPONSIVE_THRESHOLD: Duration = Duration::from_secs(1);

/// A connection gets no new requests once all of its uploads have been blocked by flow control for this long.
/// A single upload that the backend does not read can use up the flow control window of the whole connection.
const STALL_THRESHOLD: Duration = Duration::from_millis(200);

/// A connection gets no new requests after this many stream protocol errors. At twice this number the
/// connection would be closed with requests still in flight, so it is replaced well before that.
const MAX_STREAM_ERRORS: u32 = 250;

/// Maximum number of read and write rounds before yielding to other tasks.
const MAX_ROUNDS_PER_POLL: usize = 16;

/// An HTTP/2 connection to a backend.
#[derive(Debug, getset::Getters)]
pub(crate) struct Http2ClientConnection {
    #[getset(get = "pub(crate)")]
    session: Rc<RefCell<Http2Session>>,
    is_tls: bool,
    /// Number of streams that are open or reserved.
    active_streams: Cell<usize>,
    /// Whether a stream was ever reserved.
    was_used: Cell<bool>,
    /// Number of uploads that are blocked by flow control.
    blocked_uploads: Cell<usize>,
    /// The time since which uploads have been blocked by flow control without any of them making progress.
    uploads_blocked_since: Cell<Instant>,
    /// Whether the connection is closed to new streams.
    is_retired: Cell<bool>,
    /// Number of final response heads received.
    response_count: Cell<u64>,
    idle_since: Cell<Instant>,
    /// Start of the current [`RESET_WINDOW`] and the number of requests canceled in it.
    reset_window_and_count: Cell<(Instant, u32)>,
    pub(crate) local_address: Option<SocketAddr>,
    pub(crate) lease: Option<TunnelLease>,
    /// Set while requests wait for a stream.
    stream_released: RefCell<Option<Rc<Notify>>>,
    _task: AbortOnDropHandle<()>,
}

/// Reserves one of a connection's concurrent streams until it is dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    pub(crate) connection: Rc<Http2ClientConnection>,
    acquired_at: Instant,
    /// The connection's response count when this permit was acquired.
    response_count_at_acquire: u64,
    responded: bool,
    /// Whether this is the first request on the connection.
    pub(super) is_first_on_connection: bool,
    /// Whether the upload is blocked by flow control.
    is_upload_blocked: bool,
}

/// The task that performs a connection's I/O.
struct ConnectionDriver {
    session: Rc<RefCell<Http2Session>>,
    session_io: SessionIo<BufferedStream>,
}

impl Http2ClientConnection {
    /// Performs the HTTP/2 handshake on a new connection and waits for the backend's stream limit. The caller
    /// must apply a timeout.
    pub(crate) async fn handshake(
        stream: BufferedStream,
        settings: Settings,
        limit_violations: Arc<LimitViolationReporter>,
        peer: String,
    ) -> io::Result<Rc<Self>> {
        let is_tls = stream.transport.socket().is_some_and(Stream::is_tls);
        let lease = TunnelLease::new(&stream);
        let now = Instant::now();
        let local_address = stream.transport.local_address();
        let session = Rc::new(RefCell::new(Http2Session::new(
            Connection::client(settings, now),
            &stream.transport,
            limit_violations,
            peer,
        )));
        let session_io = SessionIo::new(stream);
        let mut driver = ConnectionDriver { session: Rc::clone(&session), session_io };
        poll_fn(|context| match driver.poll(context) {
            Poll::Ready(error) => Poll::Ready(Err(handshake_error(error))),
            Poll::Pending if session.borrow().connection.max_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        let task = AbortOnDropHandle::new(spawn_local(driver.run()));
        Ok(Rc::new(Self {
            session,
            is_tls,
            active_streams: Cell::new(0),
            was_used: Cell::new(false),
            blocked_uploads: Cell::new(0),
            uploads_blocked_since: Cell::new(now),
            is_retired: Cell::new(false),
            response_count: Cell::new(0),
            idle_since: Cell::new(now),
            reset_window_and_count: Cell::new((now, 0)),
            local_address,
            lease,
            stream_released: RefCell::default(),
            _task: task,
        }))
    }

    pub(super) fn scheme(&self) -> &'static [u8] {
        if self.is_tls { b"https" } else { b"http" }
    }

    /// Returns `true` once a stream has been reserved.
    pub(crate) fn was_ever_used(&self) -> bool {
        self.was_used.get()
    }

    /// Counts a canceled request, and retires the connection if there are too many.
    pub(super) fn record_reset(&self) {
        let (start, count) = match self.reset_window_and_count.get() {
            (start, count) if start.elapsed() < RESET_WINDOW => (start, count + 1),
            _ => (Instant::now(), 1),
        };
        self.reset_window_and_count.set((start, count));
        if count >= MAX_RESETS {
            self.retire();
        }
    }

    /// Reserves a stream. Returns `None` if the concurrent stream limit is reached.
    pub(super) fn try_reserve_stream(self: &Rc<Self>) -> Option<StreamPermit> {
        if self.active_streams.get() >= self.session.borrow().connection.max_streams() {
            return None;
        }
        self.active_streams.set(self.active_streams.get() + 1);
        Some(StreamPermit {
            connection: Rc::clone(self),
            acquired_at: Instant::now(),
            response_count_at_acquire: self.response_count.get(),
            responded: false,
            is_first_on_connection: !self.was_used.replace(true),
            is_upload_blocked: false,
        })
    }

    pub(crate) async fn wait_for_released_stream(&self) {
        let released = Rc::clone(self.stream_released.borrow_mut().get_or_insert_default());
        released.notified().await;
    }

    /// Returns `true` if the connection can take new requests: it is not retired, closed or going away, and
    /// has been idle for less than `idle_timeout`.
    pub(crate) fn is_reusable(&self, now: Instant, idle_timeout: Duration) -> bool {
        let idle = || now.saturating_duration_since(self.idle_since.get());
        if self.is_retired.get()
            || self.lease.as_ref().is_some_and(TunnelLease::has_ended)
            || self.is_idle() && idle() >= idle_timeout
        {
            return false;
        }
        let session = self.session.borrow();
        !session.is_closed()
            && !session.connection.is_draining()
            && session.stream_error_count() < MAX_STREAM_ERRORS
    }

    /// Returns `true` if no stream is active.
    pub(crate) fn is_idle(&self) -> bool {
        self.active_streams.get() == 0
    }

    /// Stops accepting new streams. The connection closes once the active ones finish.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
    }

    /// Returns `true` if the backend has stopped reading uploads or requests.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.blocked_uploads.get() > 0
            && now.saturating_duration_since(self.uploads_blocked_since.get()) >= STALL_THRESHOLD
            || self.session.borrow().connection.is_congested()
    }

    /// Returns `true` if the connection has received a response before. The backend may close such a
    /// connection just as a new request is sent.
    pub(crate) fn has_received_response(&self) -> bool {
        self.response_count.get() > 0
    }
}

impl ConnectionDriver {
    /// Drives the connection until it closes.
    async fn run(mut self) {
        let error = poll_fn(|context| self.poll(context)).await;
        tracing::debug!(%error, "HTTP/2 backend connection closed");
    }

    /// Performs all possible I/O. Ready when the connection has failed and all streams have been notified.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let Self { session, session_io } = self;
        let now = tokio::time::Instant::now();
        let started = session.borrow_mut().begin_poll(now).map_err(SessionIoError::from);
        let mut failure = started.err();
        for _ in 0..MAX_ROUNDS_PER_POLL {
            let received = match failure {
                None => session_io.poll_receive(session, context, |_| {}),
                Some(_) => Poll::Pending,
            };
            let has_received = received.is_ready();
            if let Poll::Ready(Err(error)) = received {
                failure = Some(error);
            }
            let sent = session_io.poll_send(session, context);
            // Input is not processed while too much output is pending, so a completed write may allow more
            // input to be processed.
            let has_more = has_received || sent.is_ready() && session_io.has_input();
            if let Some(error) = failure {
                let error = match error {
                    SessionIoError::Io(error) => error,
                    SessionIoError::Protocol(error) => protocol_error(&session.borrow(), &error),
                };
                session.borrow_mut().fail_all_streams(&error);
                return Poll::Ready(error);
            }
            if !has_more && !session.borrow().connection.has_pending_events() {
                return self.register_wakeups(context);
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Registers wakeups for new output and the connection's next deadline.
    fn register_wakeups(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let deadline = {
            let mut session = self.session.borrow_mut();
            session.register_writer(context);
            session.wake_observer();
            if self.session_io.stream().is_tunnel_silent() {
                session.wake_streams();
            }
            session.connection.deadline().into()
        };
        if self.session_io.poll_deadline(context, deadline).is_ready() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

/// Reports a connection error, and converts it to the I/O error that its requests fail with.
fn protocol_error(session: &Http2Session, error: &http2::Error) -> io::Error {
    // Report the error only after a successful handshake. If the backend does not speak HTTP/2 at all, the
    // caller reports a connection failure instead.
    if session.connection.is_established() {
        session.report_error(error);
    }
    match error.limit {
        Some(http2::PeerLimit::PingTimeout) => {
            io::Error::new(io::ErrorKind::TimedOut, "did not answer a ping within http2.pingTimeout")
        }
        _ => io::Error::other(format!("violated the HTTP/2 protocol: {error}")),
    }
}

/// Adds a configuration hint to a protocol error that occurred during the handshake.
fn handshake_error(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::Other {
        return error;
    }
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "it does not speak HTTP/2 ({error}): set protocol: Http1 for its site, or Auto if it uses TLS"
        ),
    )
}

impl StreamPermit {
    /// Records that the upload is blocked by flow control.
    pub(crate) fn record_upload_blocked(&mut self) {
        if !std::mem::replace(&mut self.is_upload_blocked, true) {
            let blocked = self.connection.blocked_uploads.get();
            self.connection.blocked_uploads.set(blocked + 1);
            if blocked == 0 {
                self.connection.uploads_blocked_since.set(Instant::now());
            }
        }
    }

    /// Records that the upload made progress.
    pub(crate) fn record_upload_progress(&mut self) {
        if std::mem::take(&mut self.is_upload_blocked) {
            self.connection.blocked_uploads.set(self.connection.blocked_uploads.get() - 1);
        }
        if self.connection.blocked_uploads.get() > 0 {
            self.connection.uploads_blocked_since.set(Instant::now());
        }
    }

    /// Records that the final response head has arrived.
    pub(crate) fn record_response(&mut self) {
        self.responded = true;
        self.connection.response_count.set(self.connection.response_count.get() + 1);
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let connection = &self.connection;
        if self.is_upload_blocked {
            connection.blocked_uploads.set(connection.blocked_uploads.get() - 1);
        }
        connection.active_streams.set(connection.active_streams.get() - 1);
        if let Some(released) = connection.stream_released.take() {
            released.notify_waiters();
        }
        let now = Instant::now();
        connection.idle_since.set(now);
        if !self.responded
            && connection.response_count.get() == self.response_count_at_acquire
            && now - self.acquired_at >= UNRESPONSIVE_THRESHOLD
        {
            connection.retire();
        }
    }
}
