//! Sockets for UDP listeners: one per worker, all bound to the same address, and one upstream socket per
//! session. When a listener closes, each active session also gets a socket connected to its client, which
//! frees the address for the next listener.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::{Arc, Weak},
};

use crds::units::Address;
use parking_lot::Mutex;
use sidecar_base::weak_map::WeakList;
use sidecar_net::{HandoverGuard, memory::BUDGET, options};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::open_sockets;

/// The kernel caps buffers at twice `net.core.wmem_max` and `net.core.rmem_max`. Sent datagrams are not charged to
/// the container.
const MAX_BUFFER_SIZE: usize = 8 << 20;
/// Each listening socket may queue this fraction of the memory budget.
const LISTEN_BUFFER_DIVISOR: usize = 16;

/// The sockets of all open listeners, oldest first.
static OPEN_LISTENERS: WeakList<ListeningSockets> = WeakList::new();

/// Binds `count` sockets to one address. The kernel delivers all datagrams from a given client to the same
/// socket.
///
/// Fails if another socket is listening on the address, unless it belongs to a listener that is handing the
/// address over. Remaining sessions of a closed listener, possibly in another process, are not affected.
pub(super) fn bind(address: &Address, count: usize) -> io::Result<(Vec<UdpSocket>, SocketAddr)> {
    let Some(address) = address.ip() else {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "UDP listeners cannot use Unix socket addresses",
        ));
    };
    match bind_group(address, count, false) {
        Err(error)
            if error.kind() == io::ErrorKind::AddrInUse
                && open_sockets::is_address_available(address).unwrap_or(false) =>
        {
            bind_group(address, count, true)
        }
        result => result,
    }
}

/// Binds an `SO_REUSEPORT` group. The first socket is bound exclusively, so that binding fails if another
/// process owns the address. The others join it afterwards.
fn bind_group(
    address: SocketAddr,
    count: usize,
    has_old_sessions: bool,
) -> io::Result<(Vec<UdpSocket>, SocketAddr)> {
    let first = new_listening_socket(address, has_old_sessions)?;
    first.set_reuse_port(HandoverGuard::is_address_being_handed_over(&address.into(), true))?;
    first.bind(&address.into())?;
    first.set_reuse_port(true)?;
    let first = UdpSocket::from(first);
    let address = first.local_addr()?;
    if has_old_sessions && !address.ip().is_unspecified() {
        preserve_routing_to_connected_sockets(address)?;
    }
    let mut sockets = vec![first];
    for _ in 1..count {
        let other = new_listening_socket(address, has_old_sessions)?;
        other.set_reuse_port(true)?;
        other.bind(&address.into())?;
        sockets.push(other.into());
    }
    set_reuse_address(&sockets, false)?;
    Ok((sockets, address))
}

fn new_listening_socket(address: SocketAddr, has_old_sessions: bool) -> io::Result<Socket> {
    let socket = new_socket(address, (BUDGET.capacity() / LISTEN_BUFFER_DIVISOR).min(MAX_BUFFER_SIZE))?;
    if address.ip().is_unspecified() {
        options::enable_pktinfo(&socket, address.is_ipv6())?;
    }
    socket.set_reuse_address(has_old_sessions)?;
    Ok(socket)
}

/// Keeps a new `SO_REUSEPORT` group from receiving the datagrams of existing sessions.
///
/// Before Linux 6.13, a group bound to a specific address receives every datagram for it, even one that
/// matches a connected socket outside the group. Briefly connecting one member of the group turns that
/// behavior off.
fn preserve_routing_to_connected_sockets(address: SocketAddr) -> io::Result<()> {
    let connected = new_listening_socket(address, true)?;
    connected.set_reuse_port(true)?;
    connected.bind(&address.into())?;
    connected.connect(&address.into())
}

/// Sets `SO_REUSEADDR` on `sockets`, which controls whether per-client sockets can bind to the same address.
fn set_reuse_address(sockets: &[UdpSocket], shared: bool) -> io::Result<()> {
    sockets.iter().try_for_each(|socket| SockRef::from(socket).set_reuse_address(shared))
}

/// Handles to the sockets of an open listener. They are used to hand its address over to another listener.
pub(super) struct ListeningSockets {
    address: Address,
    sockets: Vec<UdpSocket>,
    /// Number of draining listeners that are handing this address over to a new listener. `SO_REUSEADDR`
    /// stays enabled until all of them have finished.
    listeners_releasing_address: Mutex<usize>,
}

impl ListeningSockets {
    pub(super) fn register(sockets: &[UdpSocket], address: SocketAddr) -> io::Result<Arc<Self>> {
        let sockets = sockets.iter().map(UdpSocket::try_clone).collect::<io::Result<_>>()?;
        let this = Arc::new(Self {
            address: address.into(),
            sockets,
            listeners_releasing_address: Mutex::default(),
        });
        OPEN_LISTENERS.push(&this);
        Ok(this)
    }

    /// Starts handing this address over, and returns the newer listeners that will take it. Enables
    /// `SO_REUSEADDR` on every socket that listens on the address, so that the remaining sessions can bind
    /// their own sockets to it.
    pub(super) fn begin_address_handover(&self) -> SuccessorListeners {
        let overlaps = |other: &Arc<Self>| other.address.conflicts_with(&self.address);
        let listening: Vec<Arc<Self>> = OPEN_LISTENERS.live_values().into_iter().filter(overlaps).collect();
        listening.iter().for_each(|other| other.set_address_reuse(true));
        let newer = listening.iter().skip_while(|other| !std::ptr::eq(&***other, self)).skip(1);
        SuccessorListeners(newer.map(Arc::downgrade).collect())
    }

    fn set_address_reuse(&self, shared: bool) {
        let mut releasing = self.listeners_releasing_address.lock();
        *releasing = if shared { *releasing + 1 } else { releasing.saturating_sub(1) };
        // Several listeners may need `SO_REUSEADDR` at once. Set it only for the first of them, and clear it
        // only when the last one is done.
        if *releasing != usize::from(shared) {
            return;
        }
        if let Err(error) = set_reuse_address(&self.sockets, shared) {
            tracing::debug!(address = %self.address, shared, %error, "failed to set SO_REUSEADDR on listening sockets");
        }
    }
}

/// The newer listeners that are taking over an address from a draining listener. Dropping this value clears
/// `SO_REUSEADDR` on their sockets, which gives them exclusive use of the address.
pub(super) struct SuccessorListeners(Vec<Weak<ListeningSockets>>);

impl SuccessorListeners {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Drop for SuccessorListeners {
    fn drop(&mut self) {
        self.0.iter().filter_map(Weak::upgrade).for_each(|listening| listening.set_address_reuse(false));
    }
}

/// Opens a socket on the listener's address that is connected to one client, whose datagrams then bypass the
/// listening sockets. Datagrams from other clients may arrive before the socket is connected.
pub(super) fn open_per_client_socket(
    local: SocketAddr,
    client: SocketAddr,
    enable_pktinfo: bool,
) -> io::Result<UdpSocket> {
    let socket = new_socket(local, BUDGET.initial_size())?;
    if enable_pktinfo {
        options::enable_pktinfo(&socket, local.is_ipv6())?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&local.into())?;
    socket.connect(&client.into())?;
    Ok(socket.into())
}

/// Opens a UDP socket and connects it to a backend. The kernel then drops datagrams from other senders, but
/// some may already have been queued.
pub(super) fn connect_to_backend(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = new_socket(address, BUDGET.initial_size())?;
    socket.connect(&address.into())?;
    Ok(socket.into())
}

fn new_socket(address: SocketAddr, receive_buffer_size: usize) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // `::` accepts IPv4 too, whatever the host's default (`net.ipv6.bindv6only`) is.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    // The kernel doubles both values.
    socket.set_recv_buffer_size(receive_buffer_size / 2)?;
    socket.set_send_buffer_size(MAX_BUFFER_SIZE / 2)?;
    if let Err(error) = options::enable_gro(&socket) {
        tracing::debug!(%error, "failed to enable UDP GRO");
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use sidecar_net::ListenerEndpoint;

    fn loopback() -> Address {
        ([127, 0, 0, 1], 0).into()
    }

    #[test]
    fn binds_one_socket_per_worker() {
        let (sockets, address) = bind(&loopback(), 3).unwrap();
        assert_eq!(sockets.len(), 3);
        assert!(sockets.iter().all(|socket| socket.local_addr().unwrap() == address));
        assert_ne!(address.port(), 0);
    }

    #[test]
    fn bind_fails_if_address_in_use() {
        let (_sockets, address) = bind(&loopback(), 2).unwrap();
        assert_eq!(bind(&address.into(), 2).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let other = UdpSocket::bind("127.0.0.1:0").unwrap();
        let in_use = other.local_addr().unwrap();
        for shared in [false, true] {
            SockRef::from(&other).set_reuse_address(shared).unwrap();
            assert_eq!(bind(&in_use.into(), 2).unwrap_err().kind(), io::ErrorKind::AddrInUse, "{shared}");
        }
    }

    #[test]
    fn client_socket_survives_new_listener() {
        let (old_sockets, address) = bind(&loopback(), 2).unwrap();
        let [client, other] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let connect =
            |client: &UdpSocket| open_per_client_socket(address, client.local_addr().unwrap(), false);
        assert_eq!(connect(&client).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        set_reuse_address(&old_sockets, true).unwrap();
        let session = connect(&client).unwrap();
        drop(old_sockets);
        let (next, _) = bind(&address.into(), 3).unwrap();
        assert!(connect(&other).is_err(), "the new listener must not share the address");
        client.send_to(b"client", address).unwrap();
        other.send_to(b"other", address).unwrap();
        let received = |socket: &UdpSocket| {
            let mut buffer = [0; 9];
            socket.recv(&mut buffer).ok().map(|length| buffer[..length].to_vec())
        };
        let mut session_datagrams = Vec::new();
        let mut listener_datagrams = Vec::new();
        let start = Instant::now();
        while session_datagrams.len() + listener_datagrams.len() < 2
            && start.elapsed() < Duration::from_secs(10)
        {
            session_datagrams.extend(received(&session));
            listener_datagrams.extend(next.iter().filter_map(received));
        }
        assert_eq!(
            (session_datagrams, listener_datagrams),
            (vec![b"client".to_vec()], vec![b"other".to_vec()])
        );
        assert_eq!(bind(&address.into(), 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn address_stays_shared_until_last_release() {
        let (one, first) = bind(&loopback(), 1).unwrap();
        let second = SocketAddr::from(([127, 0, 0, 2], first.port()));
        let (two, _) = bind(&second.into(), 1).unwrap();
        let closing = [first, second].map(|address| ListenerEndpoint {
            name: "a".into(),
            address: address.into(),
            is_udp: true,
        });
        let handover = HandoverGuard::new(closing);
        let (next, wildcard) = bind(&SocketAddr::from(([0; 4], first.port())).into(), 1).unwrap();
        drop(handover);
        let [one, two, _next] = [(one, first), (two, second), (next, wildcard)]
            .map(|(sockets, address)| ListeningSockets::register(&sockets, address).unwrap());
        let one = one.begin_address_handover();
        let two = two.begin_address_handover();
        let session = |port: u16| open_per_client_socket(second, ([127, 0, 0, 1], port).into(), false);
        drop(one);
        assert!(session(1).is_ok(), "the second listener is still releasing the address");
        drop(two);
        assert!(session(2).is_err());
    }
}
