//! Hands listening sockets over from old listeners to new ones on a reload.
//!
//! If the address is unchanged, the socket is reused. If the addresses only overlap, the new socket is bound
//! before the old one closes. No connection is refused, and if the new listener fails to bind, the old one
//! keeps its socket.

use std::{
    io,
    net::{Shutdown, SocketAddr, TcpListener},
    os::fd::OwnedFd,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::units::Address;
use parking_lot::Mutex;
use sidecar_base::weak_map::WeakList;
use socket2::SockRef;

use super::{
    BoundSocket, Keepalive, ListenerEndpoint, bind,
    listen::{ReusePort, bind_tcp},
    unix::{LISTEN_BACKLOG, SocketFile},
};

/// For each handover in progress, the listeners that are being replaced.
static ACTIVE_HANDOVERS: WeakList<[ListenerEndpoint]> = WeakList::new();

/// All open listening sockets.
static SOCKETS: Mutex<Vec<Weak<SharedSocket>>> = Mutex::new(Vec::new());

/// Allows new listeners to bind to the addresses of listeners that are being replaced. The old listeners must
/// close right after the guard is dropped.
pub struct HandoverGuard {
    _listeners: Arc<[ListenerEndpoint]>,
}

impl HandoverGuard {
    pub fn new(listeners: impl IntoIterator<Item = ListenerEndpoint>) -> Self {
        let listeners: Arc<[ListenerEndpoint]> = listeners.into_iter().collect();
        ACTIVE_HANDOVERS.push(&listeners);
        Self { _listeners: listeners }
    }

    /// Returns `true` if `address` conflicts with a listener that is being handed over.
    pub fn is_address_being_handed_over(address: &Address, is_udp: bool) -> bool {
        let conflicts = |listener: &ListenerEndpoint| {
            listener.is_udp == is_udp && listener.address.conflicts_with(address)
        };
        ACTIVE_HANDOVERS.live_values().iter().any(|listeners| listeners.iter().any(conflicts))
    }
}

/// A listening socket shared by successive listeners. It closes when the last one drops it.
pub(super) struct SharedSocket {
    /// The file of a Unix socket. It is declared first so that it is removed before the socket closes. After
    /// the close, another process may already be using the path.
    file: Option<SocketFile>,
    socket: OwnedFd,
    address: Address,
    /// Number of listeners that have used this socket so far.
    owner_generation: AtomicUsize,
}

/// One listener's handle to a shared socket.
#[derive(Clone)]
pub(super) struct SocketHandle {
    socket: Arc<SharedSocket>,
    /// The socket's owner generation when this handle was created. If the socket now has a higher one, a
    /// newer listener has taken it over.
    generation: usize,
}

impl SharedSocket {
    /// Makes the socket listen, unless it already does.
    fn listen(&self) -> io::Result<()> {
        let socket = SockRef::from(&self.socket);
        socket.set_reuse_address(true)?;
        socket.listen(LISTEN_BACKLOG)
    }
}

impl SocketHandle {
    /// Takes over the socket of a listener that is handing over this address, or binds a new one.
    pub(super) fn open(address: &Address) -> io::Result<Self> {
        let mut sockets = SOCKETS.lock();
        sockets.retain(|socket| socket.strong_count() > 0);
        let conflicting = |socket: &Arc<SharedSocket>| {
            socket.address.conflicts_with(address)
                && HandoverGuard::is_address_being_handed_over(&socket.address, false)
        };
        let conflicting: Vec<Arc<SharedSocket>> =
            sockets.iter().filter_map(Weak::upgrade).filter(conflicting).collect();
        if let Some(socket) = conflicting.iter().find(|socket| socket.address == *address) {
            socket.listen()?;
            let handle = Self::for_next_listener(Arc::clone(socket));
            handle.set_keepalive(&Keepalive::default())?;
            return Ok(handle);
        }
        let bound = match address {
            Address::Ip(address) if !conflicting.is_empty() => {
                bind_overlapping(*address, &conflicting).map(BoundSocket::Tcp)
            }
            address => bind(address),
        }?;
        let address = bound.address()?;
        let (socket, file) = match bound {
            BoundSocket::Tcp(socket) => (socket.into(), None),
            BoundSocket::Unix(socket) => {
                let (socket, file) = socket.into_parts();
                (socket.into(), Some(file))
            }
        };
        let socket = Arc::new(SharedSocket { file, socket, address, owner_generation: AtomicUsize::new(0) });
        sockets.push(Arc::downgrade(&socket));
        Ok(Self::for_next_listener(socket))
    }

    fn for_next_listener(socket: Arc<SharedSocket>) -> Self {
        let generation = socket.owner_generation.fetch_add(1, Ordering::SeqCst) + 1;
        Self { socket, generation }
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub(super) fn address(&self) -> &Address {
        &self.socket.address
    }

    /// Duplicates the socket's file descriptor.
    pub(super) fn try_clone_fd(&self) -> io::Result<OwnedFd> {
        self.socket.socket.try_clone()
    }

    /// Returns `true` if no newer listener has taken over the socket.
    pub(super) fn is_current_owner(&self) -> bool {
        self.socket.owner_generation.load(Ordering::SeqCst) == self.generation
    }

    /// Makes the kernel refuse connections until [`Self::resume_listening`], or until another listener takes over
    /// the socket. Without `SO_REUSEADDR`, no other process can bind the port in the meantime.
    pub(super) fn stop_listening(&self) -> io::Result<()> {
        let _no_handover = SOCKETS.lock();
        if !self.is_current_owner() {
            return Ok(());
        }
        let socket = SockRef::from(&self.socket.socket);
        socket.set_reuse_address(false)?;
        socket.shutdown(Shutdown::Read)
    }

    pub(super) fn resume_listening(&self) -> io::Result<()> {
        let _no_handover = SOCKETS.lock();
        if self.is_current_owner() { self.socket.listen() } else { Ok(()) }
    }

    /// Sets the keepalive options that future connections inherit. Does nothing for a Unix socket.
    pub(super) fn set_keepalive(&self, keepalive: &Keepalive) -> io::Result<()> {
        if self.socket.file.is_some() {
            return Ok(());
        }
        keepalive.enable(&self.socket.socket)?;
        keepalive.set_user_timeout(&self.socket.socket)
    }
}

/// Binds to an address that overlaps the addresses of `others`. The kernel allows this only while all of the
/// sockets have `SO_REUSEPORT`, so the option is set temporarily.
///
/// As a side effect, another process of the same user can still bind to this port with `SO_REUSEPORT`.
fn bind_overlapping(address: SocketAddr, others: &[Arc<SharedSocket>]) -> io::Result<TcpListener> {
    let set_reuse_port = |enabled: bool| {
        others.iter().try_for_each(|other| SockRef::from(&other.socket).set_reuse_port(enabled))
    };
    let bound = set_reuse_port(true).and_then(|()| bind_tcp(address, ReusePort::Enabled));
    set_reuse_port(false)?;
    let bound = bound?;
    SockRef::from(&bound).set_reuse_port(false)?;
    Ok(bound)
}

#[cfg(test)]
mod tests {
    use std::{net::TcpStream, os::unix::net::UnixStream};

    use super::*;

    fn start_handover(sockets: &[&SocketHandle]) -> HandoverGuard {
        let endpoint = |socket: &&SocketHandle| ListenerEndpoint {
            name: "a".into(),
            address: socket.address().clone(),
            is_udp: false,
        };
        HandoverGuard::new(sockets.iter().map(endpoint))
    }

    fn open_error(address: &Address) -> Option<io::ErrorKind> {
        SocketHandle::open(address).err().map(|error| error.kind())
    }

    #[test]
    fn reuses_socket_for_same_address() {
        let first = SocketHandle::open(&([127, 0, 0, 1], 0).into()).unwrap();
        let address = first.address().clone();
        assert_eq!(open_error(&address), Some(io::ErrorKind::AddrInUse), "no handover is in progress");
        let second = {
            let _handover = start_handover(&[&first]);
            SocketHandle::open(&address).unwrap()
        };
        assert_eq!(open_error(&address), Some(io::ErrorKind::AddrInUse), "the handover has finished");
        assert!(!first.is_current_owner() && second.is_current_owner());
        drop(first);
        TcpStream::connect(address.ip().unwrap()).unwrap();
        drop(second);
        assert!(TcpStream::connect(address.ip().unwrap()).is_err());
    }

    #[test]
    fn refusing_socket_keeps_its_port_for_the_next_listener() {
        let address = TcpListener::bind("127.0.0.7:0").unwrap().local_addr().unwrap();
        let first = SocketHandle::open(&address.into()).unwrap();
        first.stop_listening().unwrap();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(TcpListener::bind(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let _second = {
            let _handover = start_handover(&[&first]);
            SocketHandle::open(&address.into()).unwrap()
        };
        first.stop_listening().unwrap();
        TcpStream::connect(address).unwrap();
    }

    #[test]
    fn binds_overlapping_address_during_handover() {
        let first = SocketHandle::open(&([127, 0, 0, 1], 0).into()).unwrap();
        let port = first.address().ip().unwrap().port();
        let wildcard = Address::from(([0, 0, 0, 0], port));
        let other = TcpListener::bind(("127.0.0.3", port)).unwrap();
        let conflict = {
            let _handover = start_handover(&[&first]);
            open_error(&wildcard)
        };
        assert_eq!(conflict, Some(io::ErrorKind::AddrInUse), "an unrelated socket overlaps the address");
        let joined = bind_tcp(([127, 0, 0, 1], port).into(), ReusePort::Enabled);
        assert!(joined.is_err(), "SO_REUSEPORT should be cleared again");
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        drop(other);
        let second = {
            let _handover = start_handover(&[&first]);
            SocketHandle::open(&wildcard).unwrap()
        };
        drop(first);
        for ip in ["127.0.0.1", "127.0.0.2"] {
            TcpStream::connect((ip, port)).unwrap();
        }
        assert_eq!(open_error(second.address()), Some(io::ErrorKind::AddrInUse));
    }

    #[test]
    fn keeps_socket_file_until_last_listener_closes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("http.sock");
        let first = SocketHandle::open(&Address::Unix(path.as_path().into())).unwrap();
        let second = {
            let _handover = start_handover(&[&first]);
            SocketHandle::open(first.address()).unwrap()
        };
        drop(first);
        UnixStream::connect(&path).unwrap();
        drop(second);
        assert!(!path.exists());
    }

    #[test]
    fn handover_distinguishes_tcp_from_udp() {
        let address = Address::from(([127, 0, 0, 9], 9));
        let _handover = HandoverGuard::new([ListenerEndpoint {
            name: "a".into(),
            address: address.clone(),
            is_udp: true,
        }]);
        assert!(
            HandoverGuard::is_address_being_handed_over(&address, true)
                && !HandoverGuard::is_address_being_handed_over(&address, false)
        );
        assert!(HandoverGuard::is_address_being_handed_over(&([0, 0, 0, 0], 9).into(), true));
        assert!(!HandoverGuard::is_address_being_handed_over(&([127, 0, 0, 9], 10).into(), true));
    }
}
