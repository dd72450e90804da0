//! One worker's connection pool for one backend. Idle HTTP/1.1 connections are reused in LIFO order, so that
//! a few stay warm and the rest time out. HTTP/2 connections are shared, and each request gets a stream.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    io,
    net::IpAddr,
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use crds::{config::BackendProtocol, mesh::EdgeProtocol, units::Address};
use futures::{FutureExt, TryFutureExt};
use sidecar_core::balance::{AttemptOutcome, Backend, Liveness, OpenConnectionGuard};
use sidecar_net as net;
use sidecar_net::{
    HopChain, Keepalive, NegotiatedProtocol, Stream,
    dns::DnsResolver,
    mesh::{Caller, Tunnel},
};
use tokio::{task::JoinSet, time::timeout};

pub(super) use super::http2_pool::PoolError;
use super::{
    hang_probe::{HangProbe, ProbeTarget},
    http2_pool::{Http2Pool, NewConnection},
};
use crate::{
    context::HasBackend,
    metrics::{BackendCounters, LimitViolationReporter},
    settings::{ListenerSettings, Timeouts},
    stream::{
        BufferedStream, Transport, TunnelLease,
        http2::{Http2ClientConnection, UpstreamStream},
    },
};

/// Maximum number of idle connections per backend and worker.
const MAX_IDLE_CONNECTIONS: usize = 256;

/// Maximum number of the mesh's callers for which one worker keeps connections to a backend.
const MAX_CALLER_POOLS: usize = 1024;

/// A request fails after it has opened this many HTTP/2 connections on which the backend allows zero
/// concurrent streams.
const MAX_CONNECTIONS_ALLOWING_NO_STREAMS: usize = 8;

/// How long gRPC calls use HTTP/1.1 for a backend that declined HTTP/2, before HTTP/2 is tried again.
const HTTP1_FALLBACK_DURATION: Duration = Duration::from_secs(10);

/// How long to wait for END_STREAM after a complete response.
const END_STREAM_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an idle connection in a mesh tunnel is kept. A new one costs at least a round trip, and the other
/// sidecar reports a request that arrives after its application has closed the connection.
const TUNNEL_KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Servers close an idle connection no sooner than this.
const MIN_SERVER_IDLE_TIMEOUT: Duration = Duration::from_millis(900);

/// Listener state shared by all of its pools.
pub(super) struct PoolContext {
    pub(super) limit_violations: Arc<LimitViolationReporter>,
    pub(super) settings: Arc<ArcSwap<ListenerSettings>>,
}

/// The protocol that one request needs from a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredProtocol {
    Http1,
    Http2,
    /// HTTP/1.1 or HTTP/2, whichever the backend selects through ALPN.
    Negotiated,
    /// HTTP/2, falling back to HTTP/1.1 if the backend does not support it.
    PreferHttp2,
}

/// One worker's connections to one backend.
pub(crate) struct ConnectionPool {
    pub(crate) backend: Arc<Backend<BackendCounters>>,
    idle: RefCell<Vec<IdleConnection>>,
    http2: Http2Pool<OpenConnectionGuard<BackendCounters>>,
    /// Tasks that wait for END_STREAM on streams whose response is complete.
    end_stream_wait_tasks: RefCell<JoinSet<()>>,
    /// When the backend last answered an offer of HTTP/2 with HTTP/1.1.
    declined_http2_at: Cell<Option<Instant>>,
    /// Whether every open connection is a tunnel that ends at the HTTP server of another sidecar.
    has_only_tunnels: Cell<bool>,
    /// Whether a connection to a backend of the mesh may still be open in plaintext.
    has_plaintext: Cell<bool>,
    /// Whether the backend closed its connection without notice after it last rejected an upload. Such connections are
    /// not pooled then, because another client's request could be on its way before the close arrives.
    pub(super) closes_after_rejection: Rc<Cell<bool>>,
    hang_probe: OnceCell<HangProbe>,
    context: Rc<PoolContext>,
    /// Set once the backend has been removed. No more connections are pooled after that.
    closed: Cell<bool>,
    /// The listeners that this pool's connections have traversed, for loop detection.
    hop_chain: Arc<HopChain>,
    /// One extra pool for each chain of local listeners that requests have already passed through. If the
    /// backend is itself a listener of this process, each connection carries its chain so that the backend
    /// can detect loops.
    pools_by_hop_chain: RefCell<Vec<Rc<Self>>>,
    /// The IP address that the backend sees as the source of this pool's connections, if it is not the sidecar's.
    caller: Cell<Option<IpAddr>>,
    pools_by_caller: RefCell<BTreeMap<IpAddr, Rc<Self>>>,
    /// The pools for the endpoints of other AWS regions.
    pools_by_host: RefCell<BTreeMap<String, Rc<Self>>>,
}

struct IdleConnection {
    connection: Box<UpstreamConnection>,
    since: Instant,
}

/// A connection or HTTP/2 stream to a backend. Dropping it closes it immediately. It is kept in a `Box`,
/// because each request moves it several times.
#[derive(derive_ctor::ctor)]
#[ctor(from_stream)]
pub(crate) struct UpstreamConnection {
    pub(crate) stream: BufferedStream,
    /// Whether the connection has served a request before, in which case the backend may be about to close
    /// it.
    #[ctor(default)]
    pub(crate) reused: bool,
    /// Whether it [belongs to one client](super::pinned), so that no other may use it.
    #[ctor(default)]
    pub(crate) is_pinned: bool,
    /// Whether the backend is about to close the connection. Closing it first would hold a local port in
    /// TIME_WAIT for each request.
    #[ctor(default)]
    pub(super) expects_close: bool,
    /// Whether the last response was an error for a request with a body, which the backend may not have read.
    #[ctor(default)]
    pub(super) has_rejected_upload: bool,
    /// Set for an HTTP/1.1 connection in a mesh tunnel.
    #[ctor(default)]
    lease: Option<TunnelLease>,
    /// Counts this connection toward the backend's open connections. `None` for an HTTP/2 stream, because its
    /// shared connection is counted separately.
    #[ctor(default)]
    pub(super) open_guard: Option<OpenConnectionGuard<BackendCounters>>,
}

impl ConnectionPool {
    pub(super) fn new(
        backend: &Arc<Backend<BackendCounters>>,
        hops: &Arc<HopChain>,
        context: &Rc<PoolContext>,
    ) -> Rc<Self> {
        Rc::new(Self {
            backend: Arc::clone(backend),
            idle: RefCell::default(),
            http2: Http2Pool::default(),
            end_stream_wait_tasks: RefCell::default(),
            declined_http2_at: Cell::new(None),
            has_only_tunnels: Cell::new(false),
            has_plaintext: Cell::new(false),
            closes_after_rejection: Rc::default(),
            hang_probe: OnceCell::new(),
            context: Rc::clone(context),
            closed: Cell::new(false),
            hop_chain: Arc::clone(hops),
            pools_by_hop_chain: RefCell::default(),
            caller: Cell::new(None),
            pools_by_caller: RefCell::default(),
            pools_by_host: RefCell::default(),
        })
    }

    /// Returns the pool for a request that has passed through the listeners in `hops`.
    pub(super) fn pool_for_hop_chain(self: &Rc<Self>, hops: Option<&Arc<HopChain>>) -> Rc<Self> {
        let Some(hops) = hops.filter(|_| self.backend.is_on_this_host()) else { return Rc::clone(self) };
        let mut chained_pools = self.pools_by_hop_chain.borrow_mut();
        if let Some(pool) = chained_pools.iter().find(|pool| pool.hop_chain.has_previous_hops(hops)) {
            return Rc::clone(pool);
        }
        let pool = Self::new(&self.backend, &self.hop_chain.with_previous(Some(hops)), &self.context);
        pool.closed.set(self.closed.get());
        chained_pools.push(Rc::clone(&pool));
        pool
    }

    /// Returns the pool whose connections show the application the IP address of `caller`, where that is possible.
    #[inline]
    pub(super) fn pool_for_caller(self: Rc<Self>, caller: Option<&Caller>) -> Rc<Self> {
        match caller.and_then(|caller| caller.addresses().source_for(&self.backend.address)) {
            Some(source) => self.pool_for_source(source),
            None => self,
        }
    }

    fn pool_for_source(&self, source: IpAddr) -> Rc<Self> {
        let mut pools = self.pools_by_caller.borrow_mut();
        if let Some(pool) = pools.get(&source) {
            return Rc::clone(pool);
        }
        if pools.len() >= MAX_CALLER_POOLS
            && let Some(&evicted) = pools.keys().nth(fastrand::usize(..pools.len()))
        {
            // The requests that still use the pool keep it alive.
            pools.remove(&evicted);
        }
        let pool = Self::new(&self.backend, &self.hop_chain, &self.context);
        pool.closed.set(self.closed.get());
        pool.caller.set(Some(source));
        pools.insert(source, Rc::clone(&pool));
        pool
    }

    /// Returns a pool for another host with this backend's port and settings. The name is resolved again after the
    /// pool has been idle, or has failed to connect.
    pub(super) async fn pool_for_host(&self, host: &str, dns: &dyn DnsResolver) -> io::Result<Rc<Self>> {
        let has_connected =
            |pool: &Rc<Self>| pool.backend.metrics.connect_failures.load(Ordering::Relaxed) == 0;
        let existing = || self.pools_by_host.borrow().get(host).cloned().filter(has_connected);
        if let Some(pool) = existing() {
            return Ok(pool);
        }
        let answer = dns.lookup(host, &[]).await;
        let answer =
            answer.map_err(|error| io::Error::other(format!("failed to resolve {host}: {error}")))?;
        let port = self.backend.address.ip().map_or(0, |address| address.port());
        let addresses: Vec<_> = answer.addresses.into_iter().map(|ip| Address::from((ip, port))).collect();
        let backend = self.backend.for_other_host(host, &addresses).ok_or(io::ErrorKind::NotFound)?;
        let pool =
            existing().unwrap_or_else(|| Self::new(&Arc::new(backend), &self.hop_chain, &self.context));
        pool.closed.set(self.closed.get());
        self.pools_by_host.borrow_mut().insert(host.to_owned(), Rc::clone(&pool));
        Ok(pool)
    }

    /// Returns `true` if the backend has recently shown that it does not speak HTTP/2.
    pub(super) fn is_http1_only(&self) -> bool {
        self.declined_http2_at.get().is_some_and(|time| time.elapsed() < HTTP1_FALLBACK_DURATION)
    }

    /// Returns `true` while a connection is open and waits for the backend's SETTINGS.
    pub(super) fn is_awaiting_settings_frame(&self) -> bool {
        self.http2.is_awaiting_settings_frame()
    }

    /// Returns whether the backend still answers, and probes it if that is unknown. `request_host` is the
    /// `Host` of the late request.
    pub(super) fn liveness(&self, request_host: &[u8]) -> Liveness {
        self.hang_probe.get_or_init(HangProbe::default).liveness(&self.backend, || {
            let request_host = str::from_utf8(request_host).ok().filter(|host| !host.is_empty());
            ProbeTarget {
                backend: Arc::clone(&self.backend),
                hops: Arc::clone(&self.hop_chain),
                protocol: if self.http2.is_empty() {
                    self.backend.protocol.unwrap_or_default()
                } else {
                    BackendProtocol::Http2
                },
                host: self
                    .backend
                    .host_override
                    .as_deref()
                    .or(request_host)
                    .unwrap_or("localhost")
                    .to_owned(),
            }
        })
    }

    /// Returns the HTTP/2 connections that are open now.
    pub(super) fn http2_connections(&self) -> Vec<Weak<Http2ClientConnection>> {
        self.http2.connections()
    }

    /// Closes the next connection in a tunnel if the application may be about to. Returns `true` if it did.
    pub(super) fn discard_aged_tunnel(&self) -> bool {
        let is_aged = |idle: &mut IdleConnection| {
            idle.connection.lease.is_some() && idle.since.elapsed() >= MIN_SERVER_IDLE_TIMEOUT
        };
        self.idle.borrow_mut().pop_if(is_aged).is_some()
    }

    /// Returns the most recently used connection that is still reusable, skipping those in `excluded`.
    pub(crate) fn checkout(
        &self,
        protocol: RequiredProtocol,
        now: Instant,
        keep_alive: Duration,
        excluded: &[Weak<Http2ClientConnection>],
    ) -> Option<Box<UpstreamConnection>> {
        if self.has_plaintext.get() {
            self.retire_plaintext();
        }
        let keep_alive = self.effective_keep_alive(keep_alive);
        if protocol != RequiredProtocol::Http1
            && let Some((stream, reused)) = self.http2.acquire_stream(now, keep_alive, excluded)
        {
            return Some(UpstreamConnection::from_http2_stream(stream, reused));
        }
        if matches!(protocol, RequiredProtocol::Http2 | RequiredProtocol::PreferHttp2) {
            return None;
        }
        let mut idle = self.idle.borrow_mut();
        while let Some(mut last) = idle.pop() {
            if last.is_reusable(now, keep_alive) {
                return Some(last.connection);
            }
            let is_early =
                now.saturating_duration_since(last.since) < keep_alive.min(MIN_SERVER_IDLE_TIMEOUT);
            self.closes_after_rejection
                .update(|closes| closes || is_early && last.connection.has_rejected_upload);
        }
        None
    }

    /// Opens a connection, and marks the backend as failed if it is unreachable. An `exclusive` connection is
    /// not shared with other requests.
    pub(crate) async fn connect(
        self: &Rc<Self>,
        protocol: RequiredProtocol,
        exclusive: bool,
        excluded: &[Weak<Http2ClientConnection>],
        timeouts: Timeouts,
    ) -> Result<Box<UpstreamConnection>, PoolError> {
        let open_shared =
            || Rc::clone(self).open_shared_connection(protocol, timeouts).map_err(|error| error.clone());
        if exclusive
            && protocol != RequiredProtocol::Http1
            && let NewConnection::Http2(link) = &*open_shared().await?
            && let Some(stream) = UpstreamStream::try_new(link)
        {
            link.retire();
            return Ok(UpstreamConnection::from_http2_stream(stream, false));
        }
        // Other requests may take all streams of a new connection, in which case this request waits for the
        // next one.
        let mut without_capacity = 0;
        while without_capacity < MAX_CONNECTIONS_ALLOWING_NO_STREAMS {
            if protocol == RequiredProtocol::Http1
                || protocol == RequiredProtocol::PreferHttp2 && self.is_http1_only()
            {
                let (stream, _, open_guard) = self.open_stream(BackendProtocol::Http1, &timeouts).await?;
                return Ok(UpstreamConnection::new(stream, open_guard));
            }
            if let Some((stream, reused)) = self.http2.acquire_stream(Instant::now(), Duration::MAX, excluded)
            {
                return Ok(UpstreamConnection::from_http2_stream(stream, reused));
            }
            // An HTTP/1.1 connection can serve only one request at a time, so each request opens its own
            // instead of waiting for a shared one.
            let opened = if self.is_http1_only() {
                open_shared().await
            } else {
                self.http2.join_or_connect(|| open_shared().boxed_local()).await
            };
            if matches!(opened, Err(PoolError::LimitReached))
                && let Some((stream, reused)) = self.http2.acquire_any_stream()
            {
                return Ok(UpstreamConnection::from_http2_stream(stream, reused));
            }
            match &*opened? {
                NewConnection::Http2(link) => {
                    if let Some(stream) = UpstreamStream::try_new(link) {
                        return Ok(UpstreamConnection::from_http2_stream(stream, false));
                    }
                    without_capacity += usize::from(!link.was_ever_used());
                }
                NewConnection::Http1(stream) => {
                    if let Some((stream, open_guard)) = stream.take() {
                        return Ok(UpstreamConnection::new(stream, open_guard));
                    }
                }
            }
        }
        Err(PoolError::Failed(io::Error::other("no stream capacity on new HTTP/2 connections")))
    }

    /// Opens a connection that several requests may be waiting for.
    async fn open_shared_connection(
        self: Rc<Self>,
        protocol: RequiredProtocol,
        timeouts: Timeouts,
    ) -> Result<Rc<NewConnection<OpenConnectionGuard<BackendCounters>>>, PoolError> {
        let negotiates = protocol != RequiredProtocol::Http2 && self.backend.tls.is_some();
        let offered = if negotiates { BackendProtocol::Auto } else { BackendProtocol::Http2 };
        let (stream, negotiated, open_guard) = self.open_stream(offered, &timeouts).await?;
        self.declined_http2_at.set((negotiated == NegotiatedProtocol::Http1).then(Instant::now));
        if negotiated == NegotiatedProtocol::Http1 {
            return Ok(NewConnection::http1(stream, open_guard));
        }
        let started = Instant::now();
        let is_plaintext = self.backend.tunnel.is_some() && stream.socket().as_tunnel().is_none();
        let settings = self.context.settings.load().backend_http2(stream.socket().as_tunnel());
        let handshake = Http2ClientConnection::handshake(
            BufferedStream::new(stream.into()),
            settings,
            Arc::clone(&self.context.limit_violations),
            self.backend.address_label.to_string(),
        );
        let is_http2_speculative = protocol == RequiredProtocol::PreferHttp2 && !negotiates;
        // The backend has accepted the connection, so waiting for its SETTINGS is treated like waiting for a
        // response.
        match timeout(timeouts.idle, self.http2.add(handshake, open_guard)).await {
            Ok(Ok(link)) => {
                // The pool may have retired its plaintext connections during the handshake.
                self.has_plaintext.set(self.has_plaintext.get() || is_plaintext);
                Ok(Rc::new(NewConnection::Http2(link)))
            }
            Ok(Err(error)) if is_http2_speculative && error.kind() == io::ErrorKind::InvalidData => {
                self.declined_http2_at.set(Some(Instant::now()));
                let (stream, _, open_guard) = self.open_stream(BackendProtocol::Http1, &timeouts).await?;
                Ok(NewConnection::http1(stream, open_guard))
            }
            // The sidecar only guessed that the backend speaks HTTP/2, and an HTTP/1.1 server may close the
            // connection without replying. Any client can cause this guess, so trigger a health check instead
            // of counting a backend failure.
            Ok(Err(error)) if is_http2_speculative => {
                self.backend.trigger_check();
                Err(PoolError::Failed(error))
            }
            Ok(Err(error)) => Err(self.record_connect_failure(error, started)),
            Err(_) => Err(PoolError::SettingsTimeout),
        }
    }

    async fn open_stream(
        &self,
        protocol: BackendProtocol,
        timeouts: &Timeouts,
    ) -> Result<(Stream, NegotiatedProtocol, OpenConnectionGuard<BackendCounters>), PoolError> {
        let connecting = match self.backend.try_reserve_connection() {
            Some(connecting) => connecting,
            None => self.backend.reserve_by_closing_idle_connection().await.ok_or(PoolError::LimitReached)?,
        };
        let started = Instant::now();
        let offered = net::alpn_protocols(Some(protocol));
        let target = self
            .backend
            .target_with_hops(EdgeProtocol::Http, &self.hop_chain)
            .on_behalf_of(self.caller.get());
        let target = net::ConnectTarget { awaits_late_accept: timeouts.awaits_late_accept, ..target };
        let connected = net::connect(target, offered, &[], timeouts.connect).await;
        let opened = connected.and_then(|stream| {
            let keepalive =
                if self.backend.tunnel.is_some() { Keepalive::MESH } else { Keepalive::default() };
            stream.socket().enable_keepalive(&keepalive)?;
            let negotiated = net::negotiated_protocol(&stream, protocol)?;
            Ok((stream, negotiated))
        });
        let (stream, negotiated) = opened.map_err(|error| self.record_connect_failure(error, started))?;
        if self.backend.tunnel.is_some() {
            self.has_plaintext.set(self.has_plaintext.get() || stream.socket().as_tunnel().is_none());
            self.has_only_tunnels.set(!self.has_plaintext.get() && self.backend.tls.is_none());
        }
        Ok((stream, negotiated, connecting.into_established()))
    }

    fn effective_keep_alive(&self, configured: Duration) -> Duration {
        let is_extended = self.has_only_tunnels.get() && !configured.is_zero();
        if is_extended { configured.max(TUNNEL_KEEP_ALIVE) } else { configured }
    }

    /// Stops reusing plaintext connections once the mesh has a tunnel to the backend, or requires one.
    fn retire_plaintext(&self) {
        let is_used = !self.is_empty() || self.backend.in_flight() > 0;
        if self.has_plaintext.get()
            && (!is_used || self.backend.tunnel.as_ref().is_some_and(|peer| !peer.may_reuse_plaintext()))
        {
            self.has_plaintext.set(false);
            self.idle.borrow_mut().clear();
            self.http2.close();
        }
    }

    /// Returns `true` for a connection that was in use when [`Self::retire_plaintext`] emptied the pool.
    fn is_retired_plaintext(&self, connection: &UpstreamConnection) -> bool {
        self.backend.tunnel.is_some() && !self.has_plaintext.get() && connection.lease.is_none()
    }

    fn record_connect_failure(&self, error: io::Error, started: Instant) -> PoolError {
        self.backend.metrics.connect_failures.fetch_add(1, Ordering::Relaxed);
        if is_backend_error(&error) {
            self.backend.record_outcome(AttemptOutcome::ConnectFailed, started.elapsed());
        }
        PoolError::Failed(error)
    }

    /// Returns a connection to the pool. A connection with extra data after the response is not safe to reuse
    /// and is dropped.
    pub(crate) fn checkin(&self, mut connection: Box<UpstreamConnection>, now: Instant) {
        let will_close = connection.has_rejected_upload && self.closes_after_rejection.get();
        if will_close || connection.stream.as_upstream_stream().is_some_and(|stream| !stream.is_recv_closed())
        {
            return self.spawn_end_stream_wait(connection);
        }
        let mut idle = self.idle.borrow_mut();
        let can_pool = self.is_open()
            && idle.len() < MAX_IDLE_CONNECTIONS
            && connection.is_poolable()
            && !connection.is_pinned
            && !connection.has_lease_ended()
            && !self.is_retired_plaintext(&connection);
        if can_pool && connection.stream.input().is_empty() {
            connection.reused = true;
            idle.push(IdleConnection { connection, since: now });
        }
    }

    /// Waits in the background for END_STREAM or EOF, which many servers send shortly after a complete response.
    /// A reset would cancel work that is still running on the backend.
    pub(super) fn spawn_end_stream_wait(&self, mut connection: Box<UpstreamConnection>) {
        let mut closing_streams = self.end_stream_wait_tasks.borrow_mut();
        while closing_streams.try_join_next().is_some() {}
        let closes_after_rejection = Rc::clone(&self.closes_after_rejection);
        closing_streams.spawn_local(async move {
            let end =
                timeout(END_STREAM_TIMEOUT, poll_fn(|context| connection.stream.poll_eof(context))).await;
            closes_after_rejection
                .update(|closes| closes && (end.is_ok() || !connection.has_rejected_upload));
        });
    }

    /// Drops connections that have closed, have been idle for `keep_alive`, or keep a retired tunnel open.
    pub(crate) fn evict_idle(&self, now: Instant, keep_alive: Duration) {
        let effective = self.effective_keep_alive(keep_alive);
        self.idle.borrow_mut().retain_mut(|idle| {
            idle.is_reusable(now, effective)
                && !idle.connection.stream.tunnel().is_some_and(Tunnel::is_retired)
        });
        self.http2.evict_idle(now, effective);
        self.retire_plaintext();
        let evict_and_keep = |pool: &Rc<Self>| {
            pool.evict_idle(now, keep_alive);
            Rc::strong_count(pool) > 1 || !pool.is_empty()
        };
        self.pools_by_hop_chain.borrow_mut().retain(evict_and_keep);
        self.pools_by_caller.borrow_mut().retain(|_, pool| evict_and_keep(pool));
        self.pools_by_host.borrow_mut().retain(|_, pool| evict_and_keep(pool));
    }

    pub(super) fn needs_sweep(&self) -> bool {
        !self.is_empty()
            || self.backend.in_flight() > 0
            || !self.pools_by_hop_chain.borrow().is_empty()
            || !self.pools_by_caller.borrow().is_empty()
            || !self.pools_by_host.borrow().is_empty()
    }

    pub(super) fn close_ended_leases(&self) {
        self.idle.borrow_mut().retain(|idle| !idle.connection.has_lease_ended());
        self.http2.evict_idle(Instant::now(), Duration::MAX);
    }

    /// Closes idle connections, oldest first, while other requests are blocked by the backend's connection
    /// limit.
    pub(super) fn close_idle_for_waiters(&self) {
        while self.backend.has_request_waiting_for_connection() && self.close_one_idle() {}
        self.pools_by_hop_chain.borrow().iter().for_each(|pool| pool.close_idle_for_waiters());
        self.pools_by_host.borrow().values().for_each(|pool| pool.close_idle_for_waiters());
        self.pools_by_caller.borrow().values().for_each(|pool| pool.close_idle_for_waiters());
    }

    /// Closes one idle connection. Returns `false` if there is none.
    fn close_one_idle(&self) -> bool {
        let mut idle = self.idle.borrow_mut();
        if idle.is_empty() {
            return self.http2.close_one_idle();
        }
        idle.remove(0);
        true
    }

    /// Returns `true` if the pool holds no connections.
    fn is_empty(&self) -> bool {
        self.idle.borrow().is_empty() && self.http2.is_empty()
    }

    /// Returns `true` until the backend is removed.
    pub(crate) fn is_open(&self) -> bool {
        !self.closed.get()
    }

    /// Closes idle connections now, and the others when their requests finish.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.idle.borrow_mut().clear();
        self.http2.close();
        self.pools_by_hop_chain.take().iter().for_each(|pool| pool.close());
        self.pools_by_host.take().values().for_each(|pool| pool.close());
        self.pools_by_caller.take().values().for_each(|pool| pool.close());
    }
}

impl HasBackend for ConnectionPool {
    fn backend(&self) -> &Backend<BackendCounters> {
        &self.backend
    }
}

impl UpstreamConnection {
    pub(super) fn new(stream: Stream, open_guard: OpenConnectionGuard<BackendCounters>) -> Box<Self> {
        let stream = BufferedStream::new(stream.into());
        let lease = TunnelLease::new(&stream);
        Box::new(Self { lease, open_guard: Some(open_guard), ..Self::from_stream(stream) })
    }

    /// Wraps a stream that does not belong to any pool.
    pub(crate) fn unpooled(stream: BufferedStream) -> Box<Self> {
        Box::new(Self::from_stream(stream))
    }

    /// Wraps an HTTP/2 stream. `reused` tells whether its connection has served requests before.
    pub(super) fn from_http2_stream(stream: UpstreamStream, reused: bool) -> Box<Self> {
        let stream = BufferedStream::new(Transport::Http2Upstream(Box::new(stream)));
        Box::new(Self { reused, ..Self::from_stream(stream) })
    }

    pub(super) fn lease(&self) -> Option<&TunnelLease> {
        self.lease.as_ref().or_else(|| self.stream.as_upstream_stream()?.connection().lease.as_ref())
    }

    fn has_lease_ended(&self) -> bool {
        self.lease.as_ref().is_some_and(TunnelLease::has_ended)
    }

    /// Returns `true` if the connection is reserved for the same client's next request.
    pub(crate) fn is_pinned_http1(&self) -> bool {
        self.is_pinned && self.is_poolable()
    }

    /// Returns `true` for an HTTP/1.1 connection, which can serve requests sequentially.
    fn is_poolable(&self) -> bool {
        self.open_guard.is_some()
    }
}

impl IdleConnection {
    fn is_reusable(&mut self, now: Instant, keep_alive: Duration) -> bool {
        now.saturating_duration_since(self.since) < keep_alive
            && !self.connection.has_lease_ended()
            && self.connection.stream.is_idle_and_open()
    }
}

/// Returns `true` if the backend caused the error, as opposed to this process running out of file descriptors
/// or ports.
fn is_backend_error(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionRefused, ConnectionReset, HostUnreachable, InvalidData, NetworkUnreachable, NotFound,
        TimedOut, UnexpectedEof,
    };
    // A missing Unix socket gives `NotFound`. A failed handshake gives `InvalidData` or `UnexpectedEof`.
    matches!(
        error.kind(),
        ConnectionRefused
            | ConnectionReset
            | HostUnreachable
            | InvalidData
            | NetworkUnreachable
            | NotFound
            | TimedOut
            | UnexpectedEof
    )
}
