//! The accept loop. One worker accepts on each listening socket and dispatches every connection to the worker
//! with the fewest connections. Closing a socket would drop its backlog, so the acceptor empties the backlog
//! before it stops.

use std::{
    fs::File,
    io, net as std_net,
    os::{fd::OwnedFd, linux::net::SocketAddrExt, unix::net as std_unix},
    sync::Arc,
    time::Duration,
};

use crds::units::Address;
use rustix::net::{SocketFlags, accept_with};
use sidecar_base::{housekeeping::record_activity, system::readiness};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::Span;

use super::{
    AsyncTcpStream, HopChain, Socket, Stream, Worker, Workers,
    handover::SocketHandle,
    hop_chain::ConnectionSource,
    local_address::is_remote_client,
    memory::{self, AcceptPacer, BUDGET, GUARANTEED_CONCURRENCY, MAX_INITIAL_SIZE, MemoryLevel},
    socket_buffers::set_initial_receive_buffer,
    tls::TlsServer,
    workers::ConnectionCountGuard,
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

type WorkerSender = (Worker, mpsc::Sender<AcceptedConnection>);

/// Accepts connections for one listener.
pub(super) struct Acceptor {
    /// The handle to the listening socket. It is declared before `socket`, so that the file of a Unix socket
    /// is removed before the socket closes.
    handle: SocketHandle,
    socket: AsyncFd<OwnedFd>,
    /// One sender per worker, starting with the worker that runs the acceptor.
    senders: Vec<WorkerSender>,
    connection_limit: Arc<Semaphore>,
}

/// An accepted connection, which counts against the connection limit until its permit is dropped.
pub struct AcceptedConnection {
    stream: AcceptedSocket,
    pub permit: ConnectionPermit,
}

/// A connected socket. A new one is not registered with a runtime yet.
enum AcceptedSocket {
    Tcp(std_net::TcpStream),
    Unix(std_unix::UnixStream),
    /// A socket that the mesh has accepted, and registered with the runtime of the same worker.
    Registered(Socket, Option<HttpReturn>),
}

/// Returns a silent client from a TCP listener to the mesh, if the client turns out to speak HTTP. `None` reports
/// that the server has sent a greeting.
pub type HttpReturn = oneshot::Sender<Option<AcceptedConnection>>;

/// The mesh's connection to the application for one inbound connection.
pub struct ApplicationConnection {
    pub stream: Stream,
    /// Whether the caller is a sidecar that retries a request which is reported as unprocessed.
    pub caller_retries: bool,
}

/// Counts a connection toward the process-wide limit and its worker's connection count until dropped.
pub struct ConnectionPermit {
    /// The listeners of this process that the connection has already passed through, if any.
    pub hops: Option<Arc<HopChain>>,
    /// Whether the mesh lets an HTTP listener relay the connection as TCP, from the first message that it cannot
    /// forward unchanged.
    pub may_pass_through: bool,
    /// If set, an HTTP listener sends all requests on this connection instead of choosing a backend.
    pub application: Option<Box<ApplicationConnection>>,
    /// Whether memory was short when the connection was accepted. HTTP keeps serving the older connections.
    pub arrived_during_overload: bool,
    worker_index: usize,
    count_guard: ConnectionCountGuard,
    permit: OwnedSemaphorePermit,
}

impl Acceptor {
    /// Spawns the accept loop on one of the workers. `senders` has a queue for each worker. When `stop` is
    /// canceled, the loop accepts the remaining backlog and closes the socket. While `is_refusing` is set, the
    /// socket does not listen.
    pub(super) fn start(
        handle: SocketHandle,
        workers: &Workers,
        senders: Vec<mpsc::Sender<AcceptedConnection>>,
        is_refusing: watch::Receiver<bool>,
        stop: CancellationToken,
    ) -> io::Result<AbortOnDropHandle<()>> {
        let handles = workers.worker_handles();
        (senders.len() == handles.len()).ok_or_else(|| io::Error::other("the listener has closed"))?;
        let mut senders: Vec<WorkerSender> = handles.into_iter().zip(senders).collect();
        senders.rotate_left(workers.next_acceptor_index());
        let runtime = senders[0].0.runtime.clone();
        let _runtime_guard = runtime.enter();
        let socket = readiness::register_readable(handle.try_clone_fd()?)?;
        let acceptor = Self { handle, socket, senders, connection_limit: workers.connection_limit.clone() };
        Ok(AbortOnDropHandle::new(runtime.spawn(acceptor.run(is_refusing, stop))))
    }

    async fn run(mut self, mut is_refusing: watch::Receiver<bool>, stop: CancellationToken) {
        let mut reserve_fd = open_reserve_fd();
        let mut backoff = INITIAL_BACKOFF;
        let mut buffer_size = 0;
        let mut pacer = AcceptPacer::new();
        loop {
            let size = BUDGET.next_initial_size(buffer_size);
            if std::mem::replace(&mut buffer_size, size) != size {
                set_initial_receive_buffer(&self.socket, size);
            }
            let accepted = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = is_refusing.changed() => None,
                accepted = self.accept() => Some(accepted),
            };
            let Some(accepted) = accepted else {
                stop.run_until_cancelled(self.refuse_connections(&mut is_refusing)).await;
                continue;
            };
            match accepted {
                Ok((stream, permit)) => {
                    backoff = INITIAL_BACKOFF;
                    self.dispatch(stream, permit).await;
                    pacer.wait().await;
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to accept connection; backing off");
                    if reserve_fd.take().is_some() {
                        // Accept and close one pending connection with the reserve descriptor that was just
                        // released, so that its client does not hang.
                        drop(self.try_accept());
                    }
                    tokio::select! {
                        () = stop.cancelled() => break,
                        () = sleep(backoff) => {}
                    }
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                    reserve_fd = open_reserve_fd();
                }
            }
        }
        // If another listener has taken over the socket, leave the backlog to it.
        if self.handle.is_current_owner() {
            self.accept_backlog().await;
        }
    }

    /// Stops listening for as long as `is_refusing` is set.
    async fn refuse_connections(&mut self, is_refusing: &mut watch::Receiver<bool>) {
        if !*is_refusing.borrow_and_update() {
            return;
        }
        if let Err(error) = self.handle.stop_listening() {
            tracing::warn!(%error, "failed to refuse connections; resetting them instead");
        } else {
            drop(is_refusing.wait_for(|is_refusing| !is_refusing).await);
        }
        loop {
            // The old registration stays ready forever, because it has seen the socket shut down.
            let socket = self.handle.resume_listening().and_then(|()| self.handle.try_clone_fd());
            match socket.and_then(readiness::register_readable) {
                Ok(socket) => return self.socket = socket,
                Err(error) => tracing::warn!(%error, "failed to listen again; retrying"),
            }
            sleep(MAX_BACKOFF).await;
        }
    }

    async fn accept(&self) -> io::Result<(AcceptedSocket, OwnedSemaphorePermit)> {
        let permit = Arc::clone(&self.connection_limit).acquire_owned().await.map_err(io::Error::other)?;
        let stream = self.socket.async_io(Interest::READABLE, |_| self.try_accept()).await?;
        Ok((stream, permit))
    }

    /// Accepts without blocking. The socket is left unregistered because another worker's runtime may serve
    /// it.
    fn try_accept(&self) -> io::Result<AcceptedSocket> {
        let stream = accept_with(&self.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?;
        Ok(match self.handle.address() {
            Address::Ip(_) => AcceptedSocket::Tcp(stream.into()),
            Address::Unix(_) => AcceptedSocket::Unix(stream.into()),
        })
    }

    async fn dispatch(&self, stream: AcceptedSocket, permit: OwnedSemaphorePermit) {
        let Some((worker, sender)) = self.senders.iter().min_by_key(|(worker, _)| worker.connections())
        else {
            return;
        };
        record_activity();
        let level = admission_level(worker.connections());
        let slot = ConnectionPermit {
            arrived_during_overload: level >= MemoryLevel::Full,
            hops: None,
            may_pass_through: false,
            application: None,
            worker_index: worker.index,
            count_guard: worker.track_connection(),
            permit,
        };
        let connection = AcceptedConnection { stream, permit: slot };
        if level == MemoryLevel::Critical {
            memory::record_rejection();
            connection.reset();
        } else if sender.send(connection).await.is_err() {
            tracing::debug!("dropping connection because its worker thread has stopped");
        }
    }

    async fn accept_backlog(&self) {
        while let Ok(permit) = Arc::clone(&self.connection_limit).try_acquire_owned() {
            match self.try_accept() {
                Ok(stream) => self.dispatch(stream, permit).await,
                Err(error) if is_connection_error(&error) => {}
                Err(_) => return,
            }
        }
    }
}

/// The listener cannot tell its clients apart, so a remote one gets its larger buffer only after the handshake.
fn register_tcp(stream: std_net::TcpStream) -> io::Result<AsyncTcpStream> {
    let stream = AsyncTcpStream::from_std(stream)?;
    let local_size = BUDGET.initial_size();
    if local_size < MAX_INITIAL_SIZE {
        let addresses = stream.peer_addr().ok().zip(stream.local_addr().ok());
        let is_remote = addresses.is_some_and(|(client, local)| is_remote_client(client.ip(), local.ip()));
        stream.start_with_receive_buffer(if is_remote { BUDGET.remote_initial_size() } else { local_size });
    }
    Ok(stream)
}

/// Returns the memory level that applies to a new connection on a worker that already has `connections`.
fn admission_level(connections: usize) -> MemoryLevel {
    if connections < GUARANTEED_CONCURRENCY { MemoryLevel::Normal } else { memory::refresh_level() }
}

impl ConnectionPermit {
    /// Returns `true`, and counts a rejection, if there is no memory for this connection. Each protocol rejects it in
    /// its own way. Call this as late as possible, because a burst is accepted before it takes its memory.
    pub fn check_overload(&self) -> bool {
        let is_rejected = admission_level(self.count_guard.count()) >= MemoryLevel::Full;
        if is_rejected {
            memory::record_rejection();
        }
        is_rejected
    }

    /// Returns a permit for a connection inside this one, or `None` if there is no room even to examine it.
    pub fn try_fork(&self) -> Option<Self> {
        if admission_level(self.count_guard.count()) == MemoryLevel::Critical {
            memory::record_rejection();
            return None;
        }
        let permit = Arc::clone(self.permit.semaphore()).try_acquire_owned();
        Some(Self {
            permit: permit.inspect_err(|_| memory::record_rejection_at_connection_limit()).ok()?,
            hops: self.hops.clone(),
            may_pass_through: false,
            application: None,
            arrived_during_overload: false,
            worker_index: self.worker_index,
            count_guard: self.count_guard.clone(),
        })
    }
}

impl AcceptedConnection {
    /// Wraps a connection that has been [registered](Self::register), to pass it to another listener.
    pub fn from_registered(socket: Socket, permit: ConnectionPermit) -> Self {
        Self { stream: AcceptedSocket::Registered(socket, None), permit }
    }

    /// Like [`Self::from_registered`], for a client whose protocol may still be unknown.
    pub fn with_http_return(
        socket: Socket,
        permit: ConnectionPermit,
        http_return: Option<HttpReturn>,
    ) -> Self {
        Self { stream: AcceptedSocket::Registered(socket, http_return), permit }
    }

    pub fn take_http_return(&mut self) -> Option<HttpReturn> {
        let AcceptedSocket::Registered(_, http_return) = &mut self.stream else { return None };
        http_return.take()
    }

    /// Closes the connection with a reset.
    pub fn reset(self) {
        if let Ok((socket, _)) = self.register() {
            Stream::from(socket).reset_on_drop();
        }
    }

    pub(super) fn worker_index(&self) -> usize {
        self.permit.worker_index
    }

    /// Returns the span for this connection's log lines. It costs nothing unless debug logging is enabled.
    pub fn span(&self, listener: &str) -> Span {
        tracing::debug_span!("connection", listener, client = self.client_label())
    }

    fn client_label(&self) -> String {
        match &self.stream {
            AcceptedSocket::Tcp(stream) => {
                stream.peer_addr().map_or_else(|error| error.to_string(), |address| address.to_string())
            }
            AcceptedSocket::Unix(_) => "a Unix socket".to_owned(),
            AcceptedSocket::Registered(socket, _) => {
                socket.peer_address().map(|address| address.to_string()).unwrap_or_default()
            }
        }
    }

    /// Registers the connection with the current runtime and, if `tls` is set, performs the handshake with a
    /// timeout.
    pub async fn open(self, tls: Option<&TlsServer>) -> io::Result<(Stream, ConnectionPermit)> {
        let (socket, slot) = self.register()?;
        Ok((maybe_accept_tls(socket, tls).await?, slot))
    }

    /// Registers the connection with the current runtime without reading from it.
    pub fn register(self) -> io::Result<(Socket, ConnectionPermit)> {
        let hops = HopChain::take_for_source(|| self.stream.source());
        let socket = match self.stream {
            AcceptedSocket::Tcp(stream) => register_tcp(stream).map(Socket::Tcp),
            AcceptedSocket::Unix(stream) => UnixStream::from_std(stream).map(Socket::Unix),
            AcceptedSocket::Registered(socket, _) => return Ok((socket, self.permit)),
        }?;
        Ok((socket, ConnectionPermit { hops, ..self.permit }))
    }
}

/// Performs the server-side TLS handshake if `tls` is set; otherwise returns a plaintext stream.
pub async fn maybe_accept_tls(socket: Socket, tls: Option<&TlsServer>) -> io::Result<Stream> {
    match tls {
        // Boxed so that the handshake state does not enlarge the future of an established connection.
        Some(server) => Box::pin(server.accept(socket)).await,
        None => Ok(socket.into()),
    }
}

impl AcceptedSocket {
    fn source(&self) -> Option<ConnectionSource> {
        match self {
            Self::Tcp(stream) => {
                Some(ConnectionSource::tcp(stream.peer_addr().ok()?, stream.local_addr().ok()?.port()))
            }
            Self::Unix(stream) => {
                stream.peer_addr().ok()?.as_abstract_name().map(|name| ConnectionSource::Unix(name.to_vec()))
            }
            Self::Registered(..) => None,
        }
    }
}

fn open_reserve_fd() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Returns `true` if an accept error affects only one connection, not the listening socket.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use socket2::SockRef;

    use super::*;
    use crate::Keepalive;

    /// Returns a listening socket on an ephemeral port, and its address.
    fn bind_loopback() -> (SocketHandle, std_net::SocketAddr) {
        let socket = SocketHandle::open(&([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.address().ip().unwrap();
        (socket, address)
    }

    fn start(
        socket: SocketHandle,
        workers: &Workers,
        stop: CancellationToken,
    ) -> (AbortOnDropHandle<()>, Vec<mpsc::Receiver<AcceptedConnection>>) {
        let (senders, queues) = workers.worker_handles().iter().map(|_| mpsc::channel(16)).unzip();
        (Acceptor::start(socket, workers, senders, watch::channel(false).1, stop).unwrap(), queues)
    }

    #[tokio::test]
    async fn dispatches_to_least_loaded_worker() {
        let workers = Workers::start(2).unwrap();
        let (socket, address) = bind_loopback();
        let stop = CancellationToken::new();
        let (task, mut queues) = start(socket, &workers, stop.clone());

        let mut clients = Vec::new();
        let mut connections = Vec::new();
        for round in 0..4 {
            clients.push(TcpStream::connect(address).unwrap());
            connections.push(queues[round % 2].recv().await.unwrap());
        }
        let has_keepalive = |accepted: &AcceptedConnection| match &accepted.stream {
            AcceptedSocket::Tcp(stream) => {
                let socket = SockRef::from(stream);
                socket.keepalive().unwrap()
                    && socket.tcp_keepalive_time().unwrap() == Keepalive::default().idle
            }
            AcceptedSocket::Unix(_) | AcceptedSocket::Registered(..) => false,
        };
        assert!(connections.iter().all(has_keepalive), "accepted sockets should have keepalive enabled");
        let has_nodelay = |accepted: &AcceptedConnection| match &accepted.stream {
            AcceptedSocket::Tcp(stream) => SockRef::from(stream).tcp_nodelay().unwrap(),
            AcceptedSocket::Unix(_) | AcceptedSocket::Registered(..) => false,
        };
        assert!(connections.iter().all(has_nodelay), "accepted sockets should have TCP_NODELAY set");
        assert!(workers.worker_handles().iter().all(|worker| worker.connections() == 2));
        drop(connections);
        assert_eq!(workers.connections(), 0);
        stop.cancel();
        task.await.unwrap();
    }

    #[tokio::test]
    async fn accepts_backlog_on_stop() {
        let workers = Workers::start(1).unwrap();
        let (socket, address) = bind_loopback();
        let _clients: Vec<_> = (0..5).map(|_| TcpStream::connect(address).unwrap()).collect();
        let stop = CancellationToken::new();
        stop.cancel();
        let (task, mut queues) = start(socket, &workers, stop);
        task.await.unwrap();
        let mut accepted = 0;
        while queues[0].recv().await.is_some() {
            accepted += 1;
        }
        assert_eq!(accepted, 5);
        assert!(TcpStream::connect(address).is_err());
    }

    #[tokio::test]
    async fn listeners_share_connection_limit() {
        let workers = Workers::start(1).unwrap();
        let stop = CancellationToken::new();
        let max_connections = workers.connection_limit.clone().available_permits();
        stop.cancel();
        let mut connections = Vec::new();
        for _ in 0..2 {
            let (socket, address) = bind_loopback();
            let client = TcpStream::connect(address).unwrap();
            let (task, queues) = start(socket, &workers, stop.clone());
            task.await.unwrap();
            connections.push((client, queues));
        }
        assert_eq!(workers.connection_limit.clone().available_permits(), max_connections - 2);
        drop(connections);
        assert_eq!(workers.connection_limit.clone().available_permits(), max_connections);
    }
}
