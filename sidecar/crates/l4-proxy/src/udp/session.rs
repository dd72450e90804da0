//! A UDP session between one client and one backend. Its upstream socket is connected to the backend, so the
//! kernel filters out other senders.

use std::{
    cell::{Cell, RefCell},
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    rc::Rc,
    sync::Arc,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use crds::diagnosis::{Code, Outcome};
use sidecar_core::balance::{AttemptOutcome, Backend, CallLog, Cause, InFlightGuard};
use sidecar_net::{FdPermit, SourceRegistrationGuard, datagrams::SendTarget, options};
use tokio::{net::UdpSocket, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{
    metrics::BackendCounters,
    replies::ReplyCounter,
    send::{SendPath, SendStats},
    session_buffer::SessionBuffer,
    session_limit::SessionSlot,
};

/// How long a backend has to respond before a timeout is counted against it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a session by the client's address and the local address that it sends to. Responses are sent
/// from that local address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct SessionKey {
    pub(super) address: SocketAddr,
    /// The local IP address that the client sent to. Only set if the listener is bound to a wildcard address.
    pub(super) local_ip: Option<IpAddr>,
}

/// A socket that receives client datagrams, and the task that reads it.
pub(super) struct ClientDatagramReceiver {
    pub(super) socket: Rc<UdpSocket>,
    pub(super) task: AbortOnDropHandle<()>,
}

/// An entry in the session table. Dropping it closes the session.
pub(super) struct Session {
    pub(super) upstream: Rc<Upstream>,
    pub(super) last_used: Instant,
    /// The task that forwards responses to the client.
    pub(super) response_task: AbortOnDropHandle<()>,
    /// A dedicated socket for this client. `None` while its datagrams arrive on the listener's socket.
    pub(super) request_receiver: Option<ClientDatagramReceiver>,
    pub(super) _slot: SessionSlot,
    pub(super) _fd_permit: FdPermit,
}

/// Running totals of a session, across all the backends that it has used.
#[derive(Debug, Clone, educe::Educe)]
#[educe(Default)]
pub(super) struct SessionStats {
    #[educe(Default = Instant::now())]
    pub(super) started_at: Instant,
    /// Number of backends tried.
    pub(super) attempts: Cell<u32>,
    /// Bytes received from the client and forwarded to a backend.
    pub(super) received_bytes: Cell<u64>,
    /// Bytes received from backends for the client.
    pub(super) sent_bytes: Cell<u64>,
}

impl SessionStats {
    pub(super) fn record_attempt(&self) {
        self.attempts.set(self.attempts.get() + 1);
    }
}

/// The backend side of a session: a connected socket and its state.
pub(super) struct Upstream {
    pub(super) socket: UdpSocket,
    pub(super) buffer: RefCell<SessionBuffer>,
    pub(super) client: SessionKey,
    /// The socket used to send responses to the client.
    pub(super) client_socket: RefCell<Rc<UdpSocket>>,
    pub(super) stats: SessionStats,
    in_flight: InFlightGuard<BackendCounters>,
    replies: RefCell<ReplyCounter>,
    /// When the oldest unanswered datagram was sent.
    awaiting_response_since: Cell<Option<Instant>>,
    /// Whether a response timeout check is scheduled.
    is_response_check_scheduled: Cell<bool>,
    /// Whether the backend was found unreachable and has not responded since.
    is_backend_unreachable: Cell<bool>,
    /// The version of the worker's backend list at the time this session's backend was last checked. The
    /// check is repeated when the list changes.
    pub(super) validated_picker_generation: Cell<u64>,
    gso_to_backend: Cell<bool>,
    pub(super) gso_to_client: Cell<bool>,
    /// Used for loop detection. If the backend is another listener in this process, this tells it which
    /// listeners the datagrams have already passed through.
    _loop_detection_guard: Option<SourceRegistrationGuard>,
}

impl Upstream {
    pub(super) fn new(
        socket: UdpSocket,
        client: SessionKey,
        client_socket: Rc<UdpSocket>,
        in_flight: InFlightGuard<BackendCounters>,
        generation: u64,
        stats: SessionStats,
        registered_source: Option<SourceRegistrationGuard>,
    ) -> Rc<Self> {
        in_flight.backend().metrics.sessions_opened.fetch_add(1, Relaxed);
        let gso_supported = options::supports_gso(&socket);
        Rc::new(Self {
            buffer: RefCell::new(SessionBuffer::new()),
            socket,
            client,
            client_socket: RefCell::new(client_socket),
            stats,
            in_flight,
            replies: RefCell::default(),
            awaiting_response_since: Cell::new(None),
            is_response_check_scheduled: Cell::new(false),
            is_backend_unreachable: Cell::new(false),
            validated_picker_generation: Cell::new(generation),
            gso_to_backend: Cell::new(gso_supported),
            gso_to_client: Cell::new(gso_supported),
            _loop_detection_guard: registered_source,
        })
    }

    pub(super) fn backend(&self) -> &Arc<Backend<BackendCounters>> {
        self.in_flight.backend()
    }

    /// Returns the socket and destination for sending datagrams to the backend.
    pub(super) fn send_path_to_backend(&self) -> SendPath<'_> {
        let to = SendTarget { address: None, source: None };
        SendPath { socket: self.socket.as_fd(), destination: to, gso_enabled: &self.gso_to_backend }
    }

    /// Returns `true` if `from` is the backend. Any host could have sent a datagram before the socket was
    /// connected.
    pub(super) fn is_from_backend(&self, from: Option<SocketAddr>) -> bool {
        let ip_and_port = |address: SocketAddr| (address.ip(), address.port());
        from.is_some() && from.map(ip_and_port) == self.backend().address.ip().map(ip_and_port)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.is_backend_unreachable.get()
    }

    /// Marks the backend as unreachable, so that the next datagram goes to another one.
    pub(super) fn mark_failed(&self, error: &io::Error, calls: &CallLog) {
        tracing::debug!(backend = %self.backend().address, client = %self.client.address, %error, "backend is unreachable");
        self.is_backend_unreachable.set(true);
        record_unreachable(self.backend());
        self.replies.borrow_mut().record_rejection();
        let cause = Cause::for_connect_error(Code::ConnectionsRefused, error);
        calls.record(Outcome::Interrupted, Some(cause), Some(self.backend()), 1);
    }

    /// Records datagrams sent to the backend. Returns the response deadline, unless a timeout check is
    /// already scheduled.
    pub(super) fn record_sent(&self, sent: &SendStats, now: Instant, calls: &CallLog) -> Option<Instant> {
        self.backend().metrics.record_sent(sent);
        self.stats.received_bytes.set(self.stats.received_bytes.get() + sent.bytes);
        if sent.datagrams == 0 {
            return None;
        }
        self.count_unanswered(now, calls);
        self.replies.borrow_mut().record_requests(sent.datagrams, now);
        let waiting_since = self.awaiting_response_since.get().unwrap_or(now);
        self.awaiting_response_since.set(Some(waiting_since));
        (!self.is_response_check_scheduled.replace(true)).then_some(waiting_since + RESPONSE_TIMEOUT)
    }

    /// Counts a timeout against the backend if its response is overdue, and returns when to check again.
    ///
    /// This detects a backend that accepts datagrams but is broken. If no backend ever responds, the protocol
    /// is assumed to be one-way and no backend is ejected.
    pub(super) fn check_response_timeout(&self, now: Instant, calls: &CallLog) -> Option<Instant> {
        let deadline =
            self.awaiting_response_since.get().map(|waiting_since| waiting_since + RESPONSE_TIMEOUT);
        if deadline.is_some_and(|deadline| deadline > now) {
            return deadline;
        }
        if self.awaiting_response_since.take().is_some() {
            self.backend().record_outcome(AttemptOutcome::TimedOut, RESPONSE_TIMEOUT);
        }
        let is_waiting = self.replies.borrow().awaits_first_reply();
        if is_waiting {
            self.count_unanswered(now, calls);
        }
        self.is_response_check_scheduled.set(is_waiting);
        is_waiting.then(|| now + RESPONSE_TIMEOUT)
    }

    fn count_unanswered(&self, now: Instant, calls: &CallLog) {
        if let Some((outcome, count)) = self.replies.borrow_mut().expire(self.backend().replies(), now) {
            calls.record(outcome, None, Some(self.backend()), count);
        }
    }

    pub(super) fn record_response(&self, datagrams: u64, bytes: u64, calls: &CallLog) {
        self.is_backend_unreachable.set(false);
        self.awaiting_response_since.set(None);
        let backend = self.backend();
        backend.metrics.record_received(datagrams, bytes);
        calls.record_successes(
            Some(backend),
            self.replies.borrow_mut().record_replies(datagrams, backend.replies()),
        );
        self.stats.sent_bytes.set(self.stats.sent_bytes.get() + bytes);
        backend.record_outcome(AttemptOutcome::Success, Duration::ZERO);
    }

    /// Stops treating the backend as unreachable, so that the session sends to it again. Called when no other
    /// backend is available.
    pub(super) fn clear_failure(&self) {
        self.is_backend_unreachable.set(false);
    }
}

/// Records that `backend` could not be reached.
pub(super) fn record_unreachable(backend: &Backend<BackendCounters>) {
    backend.metrics.unreachable_errors.fetch_add(1, Relaxed);
    backend.record_rejected_datagram();
}
