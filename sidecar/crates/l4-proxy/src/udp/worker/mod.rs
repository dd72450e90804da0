//! The per-thread worker of a UDP listener, which owns a socket, its sessions and a snapshot of the backends.
//! The kernel delivers all datagrams from a client to the same worker, so workers share only the session
//! limit and the counters.
//!
//! Each received batch is grouped by client, keeping the order, and forwarded through that client's session
//! with as few system calls as possible. Responses take the reverse path. Nothing is queued: a datagram that
//! cannot be sent immediately is counted and dropped, as the network would drop it.

mod receive;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    hash::RandomState,
    io,
    net::SocketAddr,
    os::fd::AsFd,
    rc::{Rc, Weak},
    sync::Arc,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use lru::LruCache;
use sidecar_core::{
    balance::{Backend, BackendPicker, PickHint, PickResult, stable_hash},
    telemetry::log_buffer::AccessLogBuffer,
};
use sidecar_net::{
    FdQuota, HopChain,
    datagrams::{BATCH_SIZE, RecvBatch, SendTarget},
    limits::LogThrottle,
    memory::{self, GUARANTEED_CONCURRENCY, IDLE_PERIOD, MemoryLevel},
};
use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::{Notify, mpsc, watch},
    task::{spawn_local, yield_now},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

use self::receive::{receive, receive_ignoring_readiness, with_receive_buffers};
use super::{
    metrics::{BackendCounters, DropCause, WorkerCounters},
    send::{self, Payload, SendCursor, SendPath, SendStats},
    session::{self, ClientDatagramReceiver, Session, SessionKey, SessionStats, Upstream},
    session_limit::{SessionAdmission, SessionLimit},
    settings::SessionSettings,
    sockets,
    spare_buffers::SpareBuffers,
};
use crate::access::{ConnectionLogger, LogRecord};

/// Maximum session idle timeout while the listener is draining.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of backends to try for one batch of a client's datagrams.
const MAX_ATTEMPTS: usize = 3;

/// Before a socket is closed, at most this many batches of the datagrams queued on it are read and forwarded.
const MAX_BATCHES_READ_BEFORE_CLOSE: usize = 64;

/// Minimum interval between warnings about socket exhaustion.
const SOCKET_EXHAUSTION_WARNING_INTERVAL_SECS: u64 = 10;

/// Capacity of each worker's [`MisroutedDatagram`] channel.
pub(super) const MISROUTED_DATAGRAM_QUEUE_CAPACITY: usize = 256;

/// Maximum number of sessions that get a dedicated socket, connected to their client, when a listener closes.
/// The number is limited because Linux may scan every socket on an address for each datagram. A draining
/// listener keeps its address until no more than this many sessions remain.
const MAX_PER_CLIENT_SOCKETS: usize = 2048;

/// The lifecycle phase of a UDP listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerPhase {
    Serving,
    /// No new sessions are accepted. The address is released once few enough sessions remain.
    Draining,
    /// Another listener has taken over the address, so it is released immediately.
    Replaced,
}

/// The socket, channels and shared state that a listener hands to each worker.
pub(super) struct UdpWorkerResources {
    pub(super) listener_name: Arc<str>,
    /// This worker's position among the listener's workers.
    pub(super) worker_index: usize,
    /// Identifies this listener in forwarded traffic, so that a proxy loop back to it can be detected.
    pub(super) loop_detection_hop: Arc<HopChain>,
    pub(super) socket: std::net::UdpSocket,
    /// Channels for passing misrouted datagrams to each of the listener's workers.
    pub(super) misrouted_senders: Vec<mpsc::Sender<MisroutedDatagram>>,
    pub(super) misrouted_rx: mpsc::Receiver<MisroutedDatagram>,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) settings: watch::Receiver<SessionSettings>,
    pub(super) access_log: Arc<ArcSwapOption<ConnectionLogger>>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) session_limit: Arc<SessionLimit>,
    pub(super) fd_budget: FdQuota,
    /// The listener's current phase. If the sender is dropped, the worker closes all sessions immediately.
    pub(super) phase: watch::Receiver<ListenerPhase>,
    /// The worker drops this sender once its last session has closed, which tells the listener that it has
    /// drained.
    pub(super) sessions_closed_tx: mpsc::Sender<()>,
}

pub(super) struct UdpWorker {
    listener_name: Arc<str>,
    worker_index: usize,
    loop_detection_hop: Arc<HopChain>,
    /// The listener's address. Sessions keep using it after the listener releases it.
    address: Option<SocketAddr>,
    misrouted_senders: Vec<mpsc::Sender<MisroutedDatagram>>,
    /// `None` once the address has been released.
    listening_socket_receiver: RefCell<Option<ClientDatagramReceiver>>,
    picker: RefCell<Arc<BackendPicker<BackendCounters>>>,
    /// Incremented each time the picker is replaced.
    picker_generation: Cell<u64>,
    settings: Cell<SessionSettings>,
    /// `None` if the access log is disabled.
    access_log: Arc<ArcSwapOption<ConnectionLogger>>,
    log_buffer: RefCell<AccessLogBuffer>,
    counters: Arc<WorkerCounters>,
    session_limit: Arc<SessionLimit>,
    fd_budget: FdQuota,
    /// Ordered by [`Session::last_used`]. The hash is randomized, because clients choose their source addresses.
    sessions: RefCell<LruCache<SessionKey, Session, RandomState>>,
    /// Sessions that are waiting for a backend response, with the time at which to check each. A session
    /// appears at most once.
    response_deadlines: RefCell<VecDeque<(Instant, Weak<Upstream>)>>,
    spare_buffers: RefCell<SpareBuffers>,
    phase: Cell<ListenerPhase>,
    rng: RefCell<fastrand::Rng>,
    /// Wakes the event loop so that it updates its timers. Notified when the first session is added or the
    /// first log line is buffered.
    wakeup: Notify,
    /// Whether a session was already evicted during this batch because of socket exhaustion.
    has_evicted_session_in_this_batch: Cell<bool>,
    log_throttle: LogThrottle<SOCKET_EXHAUSTION_WARNING_INTERVAL_SECS>,
}

/// A datagram that reached a worker other than the one that owns the client's session. This only happens
/// during a drain, when a newly bound per-client socket can briefly receive other clients' datagrams.
#[derive(Debug, Clone)]
pub(super) struct MisroutedDatagram {
    client: SessionKey,
    bytes: Vec<u8>,
    segment_size: usize,
}

impl UdpWorker {
    /// Runs the worker until the listener is dropped or has drained.
    pub(super) async fn run(mut input: UdpWorkerResources) {
        let socket = match UdpSocket::from_std(input.socket) {
            Ok(socket) => socket,
            Err(error) => {
                let listener = &input.listener_name;
                input.session_limit.begin_drain();
                return tracing::error!(%listener, %error, "failed to start UDP worker");
            }
        };
        let worker = Rc::new(Self {
            listener_name: input.listener_name,
            worker_index: input.worker_index,
            loop_detection_hop: input.loop_detection_hop,
            address: socket.local_addr().ok(),
            misrouted_senders: input.misrouted_senders,
            listening_socket_receiver: RefCell::default(),
            picker: RefCell::new(input.picker.borrow_and_update().clone()),
            picker_generation: Cell::new(0),
            settings: Cell::new(*input.settings.borrow_and_update()),
            access_log: input.access_log,
            log_buffer: RefCell::default(),
            counters: input.counters,
            session_limit: Arc::clone(&input.session_limit),
            fd_budget: input.fd_budget.for_worker(),
            sessions: RefCell::new(LruCache::unbounded_with_hasher(RandomState::new())),
            response_deadlines: RefCell::default(),
            spare_buffers: RefCell::default(),
            phase: Cell::new(ListenerPhase::Serving),
            rng: RefCell::new(fastrand::Rng::new()),
            wakeup: Notify::new(),
            has_evicted_session_in_this_batch: Cell::new(false),
            log_throttle: LogThrottle::default(),
        });
        let listening = worker.spawn_receiver(socket);
        worker.listening_socket_receiver.replace(Some(listening));
        let mut picker_open = true;
        while !worker.session_limit.are_all_workers_draining() || !worker.sessions.borrow().is_empty() {
            let expiry = worker.next_expiry();
            let flush_deadline = worker.log_buffer.borrow().flush_deadline();
            tokio::select! {
                biased;
                changed = input.phase.changed() => match changed {
                    Ok(()) => worker.enter_phase(*input.phase.borrow_and_update()),
                    Err(_) => break,
                },
                changed = input.picker.changed(), if picker_open => match changed {
                    Ok(()) => worker.set_picker(input.picker.borrow_and_update().clone()),
                    Err(_) => picker_open = false,
                },
                Ok(()) = input.settings.changed() => worker.set_settings(*input.settings.borrow_and_update()),
                () = input.session_limit.eviction_requested(worker.worker_index) => worker.evict_excess_sessions(),
                () = worker.fd_budget.wait_for_eviction_request() => worker.evict_excess_sessions(),
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {}
                () = sleep_until(flush_deadline.unwrap_or_else(Instant::now)), if flush_deadline.is_some() => worker.flush_log(),
                () = worker.wakeup.notified() => {}
                Some(datagram) = input.misrouted_rx.recv() => worker.forward_misrouted(&datagram),
            }
            worker.expire_idle_sessions(Instant::now());
            worker.release_address().await;
        }
        worker.close_listening_socket().await;
        while worker.remove_lru_session(Some("CutOff")).is_some() {}
        worker.flush_log();
        worker.publish_session_activity(None);
        drop(worker);
        drop(input.sessions_closed_tx);
    }

    fn is_draining(&self) -> bool {
        self.phase.get() != ListenerPhase::Serving
    }

    fn set_picker(&self, picker: Arc<BackendPicker<BackendCounters>>) {
        *self.picker.borrow_mut() = picker;
        self.picker_generation.set(self.picker_generation.get() + 1);
    }

    fn set_settings(&self, settings: SessionSettings) {
        self.settings.set(settings);
        self.evict_excess_sessions();
    }

    /// Evicts this worker's least recently used sessions for as long as the session limit or the file
    /// descriptor quota requires it.
    fn evict_excess_sessions(&self) {
        let must_evict = || {
            self.session_limit.must_evict(self.worker_index, self.settings.get().max_sessions)
                || self.fd_budget.must_evict_session()
        };
        while must_evict() && self.evict_oldest_session() {}
    }

    fn idle_timeout(&self) -> Duration {
        let timeout = self.settings.get().idle_timeout;
        if self.is_draining() { timeout.min(DRAIN_IDLE_TIMEOUT) } else { timeout }
    }

    /// Returns when the next session will expire if it stays idle.
    fn next_expiry(&self) -> Option<Instant> {
        self.oldest_last_use()?.checked_add(self.idle_timeout())
    }

    /// Returns when the least recently used session was last used.
    fn oldest_last_use(&self) -> Option<Instant> {
        self.sessions.borrow().peek_lru().map(|(_, session)| session.last_used)
    }

    fn expire_idle_sessions(&self, now: Instant) {
        while self.next_expiry().is_some_and(|expiry| expiry <= now) {
            self.remove_lru_session(None);
        }
        if self.sessions.borrow().is_empty() {
            // Release the memory allocated during a traffic spike.
            self.sessions.replace(LruCache::unbounded_with_hasher(RandomState::new()));
        }
        self.publish_session_activity(None);
    }

    /// Removes and logs the least recently used session, if any. It counts against the limit until the
    /// returned value is dropped.
    fn remove_lru_session(&self, cause: Option<&str>) -> Option<Session> {
        let (_, session) = self.sessions.borrow_mut().pop_lru()?;
        self.log_session(&session.upstream, cause);
        Some(session)
    }

    /// Writes the access log entry for a closed session, subject to sampling.
    fn log_session(&self, upstream: &Upstream, cause: Option<&str>) {
        let access_log = self.access_log.load();
        let Some(access_log) = access_log
            .as_ref()
            .filter(|access_log| access_log.should_log(cause.is_some(), |bound| self.random_below(bound)))
        else {
            return;
        };
        let stats = &upstream.stats;
        let backend = upstream.backend();
        let mut log_buffer = self.log_buffer.borrow_mut();
        if log_buffer.flush_deadline().is_none() {
            self.wakeup.notify_one();
        }
        access_log.write(
            &mut log_buffer,
            &LogRecord {
                kind: "Session",
                listener: &self.listener_name,
                client: Some(upstream.client.address),

                received_bytes: stats.received_bytes.get(),
                sent_bytes: stats.sent_bytes.get(),
                duration: stats.started_at.elapsed(),

                site: Some(&backend.site),
                backend: Some(&backend.address_label),
                attempts: stats.attempts.get(),
                cause,
                ..LogRecord::default()
            },
        );
    }

    /// Passes the buffered access log lines to the writer.
    fn flush_log(&self) {
        self.log_buffer.borrow_mut().flush();
    }

    fn random_below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().usize(..bound)
    }

    fn publish_session_activity(&self, last_active: Option<Instant>) {
        self.session_limit.publish_worker_activity(self.worker_index, self.oldest_last_use(), last_active);
    }

    /// Evicts the least recently used session. Returns `false` if there is none.
    fn evict_oldest_session(&self) -> bool {
        let evicted = self.remove_lru_session(Some("Evicted"));
        if evicted.is_some() {
            // Update the counter before freeing the slot, so that anyone who sees the free slot also sees the
            // eviction.
            self.counters.evicted_sessions.fetch_add(1, Relaxed);
            self.publish_session_activity(None);
        }
        evicted.is_some()
    }

    /// Spawns a task that forwards the client datagrams arriving on `socket`.
    fn spawn_receiver(self: &Rc<Self>, socket: UdpSocket) -> ClientDatagramReceiver {
        let socket = Rc::new(socket);
        let task = spawn_local(receive_requests(Rc::clone(self), Rc::clone(&socket)));
        ClientDatagramReceiver { socket, task: AbortOnDropHandle::new(task) }
    }

    /// Forwards the datagrams already queued on `socket`. The work is bounded, in case more keep arriving.
    fn forward_queued_datagrams(self: &Rc<Self>, socket: &UdpSocket) {
        for _ in 0..MAX_BATCHES_READ_BEFORE_CLOSE {
            if !self.forward_batch(|batch| receive_ignoring_readiness(socket, batch)) {
                return;
            }
        }
    }

    /// Receives and forwards one batch of client datagrams. Returns `true` if there may be more.
    fn forward_batch(self: &Rc<Self>, receive: impl FnOnce(&mut RecvBatch) -> io::Result<bool>) -> bool {
        with_receive_buffers(|batch| {
            let has_more = match receive(batch) {
                Ok(has_more) => has_more,
                Err(error) => {
                    tracing::debug!(listener = %self.listener_name, %error, "failed to receive datagrams from clients");
                    return false;
                }
            };
            if batch.is_empty() {
                return false;
            }
            let now = Instant::now();
            self.has_evicted_session_in_this_batch.set(false);
            let mut clients = [None; BATCH_SIZE];
            let mut messages = [Payload::default(); BATCH_SIZE];
            let mut count = 0;
            for message in batch.iter() {
                let payload = Payload::new(message.bytes, message.segment_size);
                if message.truncated {
                    self.counters.record_dropped(DropCause::Truncated, payload.datagram_count());
                } else if let Some(address) = message.source {
                    clients[count] = Some(SessionKey { address, local_ip: message.destination });
                    messages[count] = payload;
                    count += 1;
                }
            }
            for first in 0..count {
                let Some(client) = clients[first].take() else { continue };
                let mut payloads = [Payload::default(); BATCH_SIZE];
                payloads[0] = messages[first];
                let mut group_len = 1;
                for other in first + 1..count {
                    if clients[other] == Some(client) {
                        clients[other] = None;
                        payloads[group_len] = messages[other];
                        group_len += 1;
                    }
                }
                self.forward(client, &payloads[..group_len], now);
            }
            self.check_response_timeouts(now);
            self.publish_session_activity(Some(now));
            has_more
        })
    }

    /// Sends a client's datagrams to its backend.
    fn forward(self: &Rc<Self>, client: SessionKey, payloads: &[Payload<'_>], now: Instant) {
        let mut cursor = SendCursor::default();
        for _ in 0..MAX_ATTEMPTS {
            let upstream = match self.upstream_for(client, now) {
                Ok(upstream) => upstream,
                Err(cause) => {
                    if cause == DropCause::Draining {
                        self.send_to_other_workers(client, payloads);
                    }
                    return self
                        .counters
                        .record_undelivered(cause, send::remaining_datagrams(payloads, cursor));
                }
            };
            self.record_buffer_use(&upstream);
            let mut stats = SendStats::default();
            let result = send::send(&upstream.send_path_to_backend(), payloads, &mut cursor, &mut stats);
            if let Some(deadline) = upstream.record_sent(&stats, now, &self.counters.calls) {
                self.response_deadlines.borrow_mut().push_back((deadline, Rc::downgrade(&upstream)));
            }
            self.counters.record_send_drops(&stats);
            match result {
                Ok(()) => return,
                Err(error) => upstream.mark_failed(&error, &self.counters.calls),
            }
        }
        self.counters.record_undelivered(DropCause::Unreachable, send::remaining_datagrams(payloads, cursor));
    }

    /// Records a timeout for each backend whose response is overdue. This runs whenever client datagrams
    /// arrive, so it needs no timer.
    fn check_response_timeouts(&self, now: Instant) {
        let mut deadlines = self.response_deadlines.borrow_mut();
        while deadlines.front().is_some_and(|(deadline, _)| *deadline <= now) {
            let Some(upstream) = deadlines.pop_front().and_then(|(_, upstream)| upstream.upgrade()) else {
                continue;
            };
            if let Some(deadline) = upstream.check_response_timeout(now, &self.counters.calls) {
                deadlines.push_back((deadline, Rc::downgrade(&upstream)));
            }
        }
    }

    /// Returns the upstream for a client. Opens a new session or moves the existing one to another backend if
    /// necessary.
    fn upstream_for(self: &Rc<Self>, client: SessionKey, now: Instant) -> Result<Rc<Upstream>, DropCause> {
        let mut sessions = self.sessions.borrow_mut();
        let Some(session) = sessions.get_mut(&client) else {
            drop(sessions);
            return if self.is_draining() {
                Err(DropCause::Draining)
            } else {
                self.open_session(client, now)
            };
        };
        session.last_used = now;
        if !session.upstream.has_failed() && self.can_keep_backend(&session.upstream) {
            return Ok(Rc::clone(&session.upstream));
        }
        match self.connect_upstream(client, Some(&session.upstream)) {
            Ok(Some(upstream)) => {
                session.response_task = self.spawn_response_task(&upstream);
                session.upstream = Rc::clone(&upstream);
                Ok(upstream)
            }
            Ok(None) => {
                session.upstream.clear_failure();
                Ok(Rc::clone(&session.upstream))
            }
            Err(cause) => {
                let session = sessions.pop(&client);
                drop(sessions);
                if let Some(session) = session {
                    self.log_session(&session.upstream, Some(cause.name()));
                }
                Err(cause)
            }
        }
    }

    /// Returns `true` if the session may stay on its backend. The result is cached until the backend list
    /// changes.
    fn can_keep_backend(&self, upstream: &Upstream) -> bool {
        let generation = self.picker_generation.get();
        let usable = upstream.validated_picker_generation.get() == generation
            || self.picker.borrow().allows_existing_connections(upstream.backend());
        if usable {
            upstream.validated_picker_generation.set(generation);
        }
        usable
    }

    fn open_session(self: &Rc<Self>, client: SessionKey, now: Instant) -> Result<Rc<Upstream>, DropCause> {
        let is_busy = self.sessions.borrow().len() >= GUARANTEED_CONCURRENCY;
        if is_busy && memory::refresh_level() >= MemoryLevel::Full {
            memory::record_rejection();
            return Err(DropCause::NoSocket);
        }
        let descriptor = match self.fd_budget.try_acquire() {
            Some(descriptor) => descriptor,
            None if self.evict_oldest_session() => self.fd_budget.force_acquire(),
            None => {
                let error = "UDP sessions have used up their file descriptor budget";
                return Err(self.report_socket_exhaustion(error));
            }
        };
        let slot = match self.session_limit.acquire(self.worker_index, self.settings.get().max_sessions) {
            SessionAdmission::Granted(slot) => slot,
            SessionAdmission::GrantedButMustEvict(slot) => {
                self.evict_oldest_session();
                slot
            }
            SessionAdmission::Full => return Err(DropCause::SessionLimitReached),
        };
        let upstream = match self.connect_upstream(client, None) {
            Ok(Some(upstream)) => upstream,
            Ok(None) => return Err(DropCause::NoBackend),
            Err(cause) => {
                // When sockets run out, evict a session to free one for the next client. Do so at most once
                // per batch of datagrams.
                if cause == DropCause::NoSocket && !self.has_evicted_session_in_this_batch.replace(true) {
                    self.evict_oldest_session();
                }
                return Err(cause);
            }
        };
        let responses = self.spawn_response_task(&upstream);
        let session = Session {
            upstream: Rc::clone(&upstream),
            last_used: now,
            response_task: responses,
            request_receiver: None,
            _slot: slot,
            _fd_permit: descriptor,
        };
        let mut sessions = self.sessions.borrow_mut();
        if sessions.is_empty() {
            self.wakeup.notify_one();
        }
        sessions.put(client, session);
        Ok(upstream)
    }

    /// Connects to a backend other than that of `previous`. Returns `None` if the previous backend is the
    /// only one available.
    fn connect_upstream(
        &self,
        client: SessionKey,
        previous: Option<&Rc<Upstream>>,
    ) -> Result<Option<Rc<Upstream>>, DropCause> {
        let client_socket = match previous {
            Some(upstream) => Rc::clone(&upstream.client_socket.borrow()),
            None => self.listening_socket().ok_or(DropCause::Draining)?,
        };
        let picker = self.picker.borrow().clone();
        picker.learn(std::time::Instant::now());
        let hint = pick_hint(&picker, client);
        let previous_hops = self
            .loop_detection_hop
            .port()
            .and_then(|port| HopChain::find_for_udp_source(client.address, port));
        let mut visited = picker.looping_backend_ids(previous_hops.as_ref());
        let mut tried: Vec<u64> = previous.iter().map(|upstream| upstream.backend().id).collect();
        let stats = previous.map_or_else(SessionStats::default, |upstream| upstream.stats.clone());
        for _ in 0..MAX_ATTEMPTS {
            let is_excluded = |backend: &Backend<BackendCounters>| {
                tried.contains(&backend.id) || visited.contains(&backend.id)
            };
            let index = match picker.pick(&hint, is_excluded, |bound| self.random_below(bound)) {
                PickResult::Backend(index) => index,
                PickResult::NoBackend
                    if !visited.is_empty()
                        && !self.loop_detection_hop.is_listener_already_in(previous_hops.as_ref()) =>
                {
                    visited.clear();
                    continue;
                }
                PickResult::AtCapacity | PickResult::NoBackend => {
                    let keep_previous = previous
                        .is_some_and(|upstream| picker.allows_existing_connections(upstream.backend()));
                    return if keep_previous { Ok(None) } else { Err(DropCause::NoBackend) };
                }
            };
            let Some(in_flight) = picker.try_start_request(index) else { continue };
            let Some(peer) = in_flight.backend().address.ip() else { return Err(DropCause::NoBackend) };
            stats.record_attempt();
            match sockets::connect_to_backend(peer).and_then(UdpSocket::from_std) {
                Ok(socket) => {
                    let local = socket.local_addr().ok().filter(|_| in_flight.backend().is_on_this_host());
                    let registered_source = local.map(|local| {
                        self.loop_detection_hop
                            .with_previous(previous_hops.as_ref())
                            .register_udp_source(local, peer)
                    });
                    return Ok(Some(Upstream::new(
                        socket,
                        client,
                        client_socket,
                        in_flight,
                        self.picker_generation.get(),
                        stats,
                        registered_source,
                    )));
                }
                Err(error) if is_socket_exhaustion(&error) => {
                    return Err(self.report_socket_exhaustion(&error.to_string()));
                }
                Err(error) => {
                    let listener = &self.listener_name;
                    let backend = &in_flight.backend().address;
                    tracing::debug!(%listener, %backend, %error, "backend is unreachable");
                    session::record_unreachable(in_flight.backend());
                    tried.push(in_flight.backend().id);
                }
            }
        }
        Err(DropCause::Unreachable)
    }

    fn report_socket_exhaustion(&self, error: &str) -> DropCause {
        if self.log_throttle.should_log() {
            tracing::warn!(listener = %self.listener_name, error, "failed to open a socket for a new session; dropping its datagrams");
        }
        DropCause::NoSocket
    }

    fn spawn_response_task(self: &Rc<Self>, upstream: &Rc<Upstream>) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(spawn_local(forward_responses(Rc::downgrade(self), Rc::clone(upstream))))
    }

    #[inline]
    fn record_buffer_use(self: &Rc<Self>, upstream: &Rc<Upstream>) {
        let is_idle = upstream.buffer.borrow_mut().record_use(&upstream.socket);
        if is_idle {
            self.spare_buffers.borrow_mut().make_room();
            upstream.buffer.borrow_mut().activate(&upstream.socket);
            spawn_local(watch_buffer(Rc::downgrade(self), Rc::downgrade(upstream)));
        }
    }

    /// Forwards one batch of responses to the client. Returns `true` if there may be more.
    fn forward_response_batch(self: &Rc<Self>, upstream: &Rc<Upstream>, interest: Interest) -> bool {
        self.record_buffer_use(upstream);
        with_receive_buffers(|batch| {
            let has_more = match receive(&upstream.socket, interest, batch) {
                Ok(has_more) => has_more,
                Err(error) => {
                    upstream.mark_failed(&error, &self.counters.calls);
                    return false;
                }
            };
            let mut payloads = [Payload::default(); BATCH_SIZE];
            let mut count = 0;
            for message in batch.iter() {
                let payload = Payload::new(message.bytes, message.segment_size);
                if !upstream.is_from_backend(message.source) {
                    self.counters.record_dropped(DropCause::UnexpectedSender, payload.datagram_count());
                } else if message.truncated {
                    self.counters.record_dropped(DropCause::Truncated, payload.datagram_count());
                } else {
                    payloads[count] = payload;
                    count += 1;
                }
            }
            let payloads = &payloads[..count];
            let bytes = payloads.iter().map(Payload::byte_count).sum();
            upstream.buffer.borrow_mut().record_batch(&upstream.socket, count, bytes, has_more);
            if !payloads.is_empty() {
                self.spare_buffers.borrow_mut().offer(upstream);
                self.send_to_client(upstream, payloads);
            }
            has_more
        })
    }

    fn send_to_client(&self, upstream: &Upstream, payloads: &[Payload<'_>]) {
        let datagrams = payloads.iter().map(Payload::datagram_count).sum();
        upstream.record_response(
            datagrams,
            payloads.iter().map(Payload::byte_count).sum(),
            &self.counters.calls,
        );
        // Update the session's last-use time before sending. Otherwise the client could react with a datagram
        // that another worker timestamps earlier than this response.
        let now = Instant::now();
        if let Some(session) = self.sessions.borrow_mut().get_mut(&upstream.client) {
            session.last_used = now;
        }
        self.publish_session_activity(Some(now));
        let to = SendTarget { address: Some(upstream.client.address), source: upstream.client.local_ip };
        let socket = upstream.client_socket.borrow();
        let target =
            SendPath { socket: socket.as_fd(), destination: to, gso_enabled: &upstream.gso_to_client };
        let mut cursor = SendCursor::default();
        let mut stats = SendStats::default();
        if let Err(error) = send::send(&target, payloads, &mut cursor, &mut stats) {
            tracing::debug!(listener = %self.listener_name, client = %upstream.client.address, %error, "client is unreachable");
            self.counters.record_dropped(DropCause::Unreachable, send::remaining_datagrams(payloads, cursor));
        }
        self.counters.record_send_drops(&stats);
    }

    /// Passes datagrams to all other workers, since one of them may own the client's session.
    fn send_to_other_workers(&self, client: SessionKey, payloads: &[Payload<'_>]) {
        let senders =
            self.misrouted_senders.iter().enumerate().filter(|(index, _)| *index != self.worker_index);
        for (_, sender) in senders {
            for &Payload { bytes, segment_size } in payloads {
                // If the channel is full, drop the datagram, as a full socket buffer would.
                let _ = sender.try_send(MisroutedDatagram { client, bytes: bytes.to_vec(), segment_size });
            }
        }
    }

    fn forward_misrouted(self: &Rc<Self>, datagram: &MisroutedDatagram) {
        let has_session = self.sessions.borrow().contains(&datagram.client);
        if has_session {
            self.forward(
                datagram.client,
                &[Payload::new(&datagram.bytes, datagram.segment_size)],
                Instant::now(),
            );
        }
    }

    fn enter_phase(self: &Rc<Self>, phase: ListenerPhase) {
        if let Some(socket) = self.listening_socket() {
            // Forward the datagrams that are already queued before changing the phase, so that they can still
            // open new sessions.
            self.forward_queued_datagrams(&socket);
        }
        self.phase.set(phase);
        self.session_limit.begin_drain();
    }

    /// Returns `None` once the address has been released.
    fn listening_socket(&self) -> Option<Rc<UdpSocket>> {
        self.listening_socket_receiver.borrow().as_ref().map(|listening| Rc::clone(&listening.socket))
    }

    /// Releases the listening address during a drain, so that another listener or process can bind it. Each
    /// active session first gets its own socket on that address, connected to its client, and the kernel
    /// keeps delivering that client's datagrams to it.
    ///
    /// Nothing is released until all workers are draining. When one worker closes its listening socket, the
    /// kernel moves its clients to the other workers, and a worker that was still serving would open new
    /// sessions for them.
    async fn release_address(self: &Rc<Self>) {
        if !self.session_limit.are_all_workers_draining() || self.listening_socket_receiver.borrow().is_none()
        {
            return;
        }
        let is_replaced = self.phase.get() == ListenerPhase::Replaced;
        while is_replaced
            && self.session_limit.must_evict(self.worker_index, MAX_PER_CLIENT_SOCKETS)
            && self.evict_oldest_session()
        {}
        if self.session_limit.session_count() <= MAX_PER_CLIENT_SOCKETS {
            self.open_per_client_sockets();
            self.close_listening_socket().await;
            self.session_limit.wake_all();
        }
    }

    /// Gives each session a socket connected to its client. Closes the session if that fails.
    fn open_per_client_sockets(self: &Rc<Self>) {
        let mut sessions = self.sessions.borrow_mut();
        let clients: Vec<SessionKey> = sessions.iter().map(|(client, _)| *client).collect();
        for client in clients {
            let Some(session) = sessions.peek_mut(&client) else { continue };
            match self.open_per_client_socket(client) {
                Ok(receiver) => {
                    session.upstream.client_socket.replace(Rc::clone(&receiver.socket));
                    session.request_receiver = Some(receiver);
                }
                Err(error) => {
                    tracing::debug!(listener = %self.listener_name, %error, "failed to open a client socket; closing the session");
                    if let Some(session) = sessions.pop(&client) {
                        self.log_session(&session.upstream, Some("CutOff"));
                    }
                }
            }
        }
    }

    fn open_per_client_socket(self: &Rc<Self>, client: SessionKey) -> io::Result<ClientDatagramReceiver> {
        let mut local = self.address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        if let Some(ip) = client.local_ip {
            local.set_ip(ip);
        }
        if let (SocketAddr::V6(local), SocketAddr::V6(client)) = (&mut local, client.address) {
            // Link-local addresses need the interface's scope ID.
            local.set_scope_id(client.scope_id());
        }
        let socket = sockets::open_per_client_socket(local, client.address, client.local_ip.is_some())?;
        UdpSocket::from_std(socket).map(|socket| self.spawn_receiver(socket))
    }

    /// Closes the listening socket after forwarding the datagrams queued on it.
    async fn close_listening_socket(self: &Rc<Self>) {
        let Some(ClientDatagramReceiver { socket, task }) = self.listening_socket_receiver.take() else {
            return;
        };
        task.abort();
        // Wait for the aborted task to end, so that it drops its handle to the socket.
        let _ = task.await;
        self.forward_queued_datagrams(&socket);
    }
}

/// Forwards client datagrams until the socket fails.
async fn receive_requests(worker: Rc<UdpWorker>, socket: Rc<UdpSocket>) {
    while socket.readable().await.is_ok() {
        if worker.forward_batch(|batch| receive(&socket, Interest::READABLE, batch)) {
            // Let responses and other listeners make progress.
            yield_now().await;
        }
    }
}

fn pick_hint(picker: &BackendPicker<BackendCounters>, client: SessionKey) -> PickHint {
    let source = picker.hashes_source_ip().then(|| client.address.ip().to_canonical());
    PickHint { hash: source.map(|ip| stable_hash(ip.to_string().as_bytes())), site: None }
}

/// Returns `true` if the process or the kernel has run out of sockets or ephemeral ports.
fn is_socket_exhaustion(error: &io::Error) -> bool {
    let codes = [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOMEM,
        libc::ENOBUFS,
        libc::EAGAIN,
        libc::EADDRINUSE,
        libc::ENOSPC,
    ];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Counts the responses that overflow a session's buffer, until the session is idle or closed.
async fn watch_buffer(worker: Weak<UdpWorker>, upstream: Weak<Upstream>) {
    loop {
        sleep(IDLE_PERIOD).await;
        let (Some(worker), Some(upstream)) = (worker.upgrade(), upstream.upgrade()) else { return };
        let mut buffer = upstream.buffer.borrow_mut();
        worker.counters.record_dropped(DropCause::ReceiveBufferFull, buffer.take_dropped(&upstream.socket));
        if buffer.release_if_idle(&upstream.socket) {
            return;
        }
    }
}

async fn forward_responses(worker: Weak<UdpWorker>, upstream: Rc<Upstream>) {
    while let Ok(ready) = upstream.socket.ready(Interest::READABLE | Interest::ERROR).await {
        let Some(worker) = worker.upgrade() else { return };
        // Handle one interest at a time, because `try_io` only clears the readiness of one.
        let interest = if ready.is_error() { Interest::ERROR } else { Interest::READABLE };
        let has_more = worker.forward_response_batch(&upstream, interest);
        drop(worker);
        if has_more {
            yield_now().await;
        }
    }
}
