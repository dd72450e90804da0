//! The lifecycle of a listener: binds the socket, dispatches connections to per-worker queues and drains them
//! on shutdown. The consumers of the queues implement the protocol.

use std::{io, sync::Arc, time::Duration};

use crds::units::Address;
use sidecar_base::problem::Problem;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    AcceptedConnection, ConnectionFeeder, HopChain, Keepalive, ListenerEndpoint, Workers, accept::Acceptor,
    handover::SocketHandle,
};

/// Maximum accepted connections waiting for a worker. Further connections stay in the socket's backlog.
const WORKER_QUEUE_CAPACITY: usize = 1024;

/// The lifecycle phase of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerPhase {
    Serving,
    /// New connections are still accepted, but every connection closes as soon as possible so that clients
    /// move elsewhere.
    LameDuck,
    /// No new connections are accepted, and open ones close as soon as possible.
    Draining,
}

/// The error for a listener that failed to bind.
#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub struct BindError {
    pub listener_name: String,
    pub address: Address,
    pub source: io::Error,
}

impl From<&BindError> for Problem {
    fn from(BindError { listener_name, address, source }: &BindError) -> Self {
        Self::new(
            format!("listener {listener_name} cannot listen on {address}: {source}"),
            bind_remedy(address, source),
        )
    }
}

fn bind_remedy(address: &Address, error: &io::Error) -> &'static str {
    if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
        return "raise the open file limit: LimitNOFILE in the systemd unit, or `ulimit -n` in a shell";
    }
    match (address, error.kind()) {
        (Address::Ip(_), io::ErrorKind::PermissionDenied) => {
            "ports below 1024 need a privilege that this process lacks: choose a higher port"
        }
        (Address::Ip(_), io::ErrorKind::AddrNotAvailable) => "use an address of this machine or pod",
        (Address::Ip(_), _) => "choose another port, or stop the process that uses it",
        (Address::Unix(_), io::ErrorKind::AddrInUse) => {
            "choose another path, or stop the process that uses it"
        }
        (Address::Unix(_), _) => "create its directory and make it writable for this process",
    }
}

/// The queue through which one worker receives a listener's accepted connections.
pub struct WorkerQueue {
    pub queue: mpsc::Receiver<AcceptedConnection>,
    /// A hop chain that contains only this listener, for loop detection.
    pub hops: Arc<HopChain>,
    /// The listener's lifecycle phase. If the sender is dropped, all connections must be aborted.
    pub phase: watch::Receiver<ListenerPhase>,
    /// Nothing is sent on this channel. The worker drops the sender when its last connection has closed,
    /// which tells the listener that the worker has drained.
    pub connections_closed_tx: mpsc::Sender<()>,
}

/// An open listener. Dropping it closes the socket and all its connections immediately;
/// [`ListenSocket::drain`] lets them finish.
#[derive(getset::Getters)]
pub struct ListenSocket {
    #[getset(get = "pub")]
    name: Arc<str>,
    /// The bound address, with the actual port if port 0 was requested.
    #[getset(get = "pub")]
    address: Address,
    /// A handle for setting the options that connections inherit. The socket keeps accepting connections
    /// until this is dropped.
    socket: Option<SocketHandle>,
    phase: watch::Sender<ListenerPhase>,
    /// A switch that makes the kernel refuse new connections while it is `true`. The socket must have a
    /// fixed TCP port.
    pub is_refusing: watch::Sender<bool>,
    stop: CancellationToken,
    acceptor: Option<AbortOnDropHandle<()>>,
    /// Keeps the workers' queues open until the drain starts.
    senders: Vec<mpsc::Sender<AcceptedConnection>>,
    /// Nothing is sent on this channel. It closes when all workers have closed their last connection and
    /// dropped their senders.
    connections_closed_rx: mpsc::Receiver<()>,
}

impl ListenSocket {
    /// Binds the socket and starts accepting. Returns one queue per worker, in the order of
    /// [`Workers::worker_handles`].
    pub fn open(
        name: &str,
        address: &Address,
        workers: &Workers,
    ) -> Result<(Self, Vec<WorkerQueue>), BindError> {
        let bind_error =
            |source| BindError { listener_name: name.to_owned(), address: address.clone(), source };
        let socket = SocketHandle::open(address).map_err(bind_error)?;
        let (mut listener, queues) = Self::without_socket(name, socket.address().clone(), workers);
        let is_refusing = listener.is_refusing.subscribe();
        let acceptor = Acceptor::start(
            socket.clone(),
            workers,
            listener.senders.clone(),
            is_refusing,
            listener.stop.clone(),
        );
        listener.acceptor = Some(acceptor.map_err(bind_error)?);
        listener.socket = Some(socket);
        tracing::info!(listener = name, address = %listener.address, "listening");
        Ok((listener, queues))
    }

    /// Creates a listener that gets all of its connections from its [`feeder`](Self::feeder).
    pub fn open_unbound(name: &str, workers: &Workers) -> (Self, Vec<WorkerQueue>) {
        // No destination has port 0, so loop detection never takes a backend for this listener.
        Self::without_socket(name, ([0, 0, 0, 0], 0).into(), workers)
    }

    fn without_socket(name: &str, address: Address, workers: &Workers) -> (Self, Vec<WorkerQueue>) {
        let phase = watch::Sender::new(ListenerPhase::Serving);
        let (connections_closed_tx, connections_closed_rx) = mpsc::channel(1);
        let hops = HopChain::register_listener(ListenerEndpoint {
            name: name.into(),
            address: address.clone(),
            is_udp: false,
        });
        let new_queue = |_| {
            let (sender, queue) = mpsc::channel(WORKER_QUEUE_CAPACITY);
            let connections_closed_tx = connections_closed_tx.clone();
            (
                sender,
                WorkerQueue {
                    queue,
                    hops: Arc::clone(&hops),
                    phase: phase.subscribe(),
                    connections_closed_tx,
                },
            )
        };
        let (senders, queues) = workers.worker_handles().iter().map(new_queue).unzip();
        let listener = Self {
            name: name.into(),
            address,
            socket: None,
            phase,
            is_refusing: watch::Sender::new(false),
            stop: CancellationToken::new(),
            acceptor: None,
            senders,
            connections_closed_rx,
        };
        (listener, queues)
    }

    /// Returns a handle for passing connections to this listener that were accepted elsewhere.
    pub fn feeder(&self) -> ConnectionFeeder {
        ConnectionFeeder::new(&self.senders)
    }

    /// Keeps accepting new connections, but tells every connection to close as soon as possible so that
    /// clients move elsewhere.
    pub fn enter_lame_duck(&self) {
        self.phase.send_if_modified(|phase| {
            std::mem::replace(phase, ListenerPhase::LameDuck) != ListenerPhase::LameDuck
        });
    }

    /// Overrides the default keepalive options for future connections.
    pub fn set_keepalive(&self, keepalive: &Keepalive) -> io::Result<()> {
        self.socket.as_ref().map_or(Ok(()), |socket| socket.set_keepalive(keepalive))
    }

    /// Stops accepting and waits for all connections to close. Connections that remain after `limit` are
    /// aborted, and `connections` is called to log their number.
    pub async fn drain(mut self, limit: Duration, connections: impl Fn() -> usize) {
        self.socket = None;
        self.senders.clear();
        self.stop.cancel();
        self.phase.send_replace(ListenerPhase::Draining);
        let drained = timeout(limit, async {
            if let Some(acceptor) = &mut self.acceptor
                && acceptor.await.is_err()
            {
                tracing::error!(listener = %self.name, "the accept task ended unexpectedly");
            }
            // Nothing is ever sent, so this returns once all senders are dropped.
            self.connections_closed_rx.recv().await;
        });
        if drained.await.is_err() {
            let listener = &self.name;
            let connections = connections();
            tracing::warn!(%listener, connections, "drain timed out; closing remaining connections");
        }
        tracing::info!(listener = %self.name, address = %self.address, "listener closed");
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use socket2::SockRef;

    use super::*;
    use crate::{AsyncTcpStream, Socket};

    async fn accept_tcp(queue: &mut WorkerQueue) -> AsyncTcpStream {
        let (socket, _) = queue.queue.recv().await.unwrap().register().unwrap();
        match socket {
            Socket::Tcp(socket) => socket,
            _ => panic!("not TCP"),
        }
    }

    #[tokio::test]
    async fn bind_error_names_listener_and_remedy() {
        let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = occupied.local_addr().unwrap().into();
        let workers = Workers::start(1).unwrap();
        let error = ListenSocket::open("minio", &address, &workers).err().unwrap().to_string();
        assert!(error.starts_with("listener minio cannot listen on 127.0.0.1:"), "{error}");
        assert!(error.ends_with("choose another port, or stop the process that uses it"), "{error}");
    }

    #[tokio::test]
    async fn connections_inherit_keepalive_from_listener() {
        let workers = Workers::start(1).unwrap();
        let (socket, mut queues) = ListenSocket::open("a", &([127, 0, 0, 1], 0).into(), &workers).unwrap();
        let address = socket.address().ip().unwrap();
        let default = Keepalive::default();
        let seconds = Duration::from_secs;
        let custom =
            Keepalive { idle: seconds(7), interval: seconds(2), probes: 9, user_timeout: Some(seconds(8)) };
        for (round, keepalive) in [default, custom, default].iter().enumerate() {
            if round > 0 {
                socket.set_keepalive(keepalive).unwrap();
            }
            let _client = TcpStream::connect(address).unwrap();
            let socket = accept_tcp(&mut queues[0]).await;
            let socket = SockRef::from(&socket);
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), keepalive.idle);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), keepalive.interval);
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), keepalive.probes);
            assert_eq!(socket.tcp_user_timeout().unwrap(), keepalive.user_timeout);
        }
    }

    #[test]
    fn bind_remedy_matches_error() {
        let address = Address::from(([127, 0, 0, 1], 80));
        for (code, expected) in
            [(libc::EMFILE, "LimitNOFILE"), (libc::ENFILE, "ulimit -n"), (libc::EADDRINUSE, "another port")]
        {
            let remedy = bind_remedy(&address, &io::Error::from_raw_os_error(code));
            assert!(remedy.contains(expected), "{remedy}");
        }
    }

    #[tokio::test]
    async fn drain_refuses_new_connections() {
        let workers = Workers::start(1).unwrap();
        let (socket, mut queues) = ListenSocket::open("a", &([127, 0, 0, 1], 0).into(), &workers).unwrap();
        let address = socket.address().ip().unwrap();
        // The drain continues until the queues are dropped.
        let mut draining = tokio::spawn(socket.drain(Duration::from_secs(60), || 0));
        queues[0].phase.wait_for(|phase| *phase == ListenerPhase::Draining).await.unwrap();
        assert!(queues[0].queue.recv().await.is_none(), "the acceptor should have stopped");
        assert!(TcpStream::connect(address).is_err());
        assert!(!draining.is_finished());
        drop(queues);
        (&mut draining).await.unwrap();
    }
}
