//! Outbound connections over TCP or Unix sockets, with optional TLS. If a server has several addresses, the
//! first one to accept is used.

use std::{io, iter, net::IpAddr, path::Path, sync::Arc, time::Duration};

use crds::{mesh::EdgeProtocol, units::Address};
use futures::{StreamExt, stream::FuturesUnordered};
use rustix::net::SocketAddrUnix;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    time::{Instant, sleep, timeout_at},
};

use super::{
    HopChain, Socket as Connected, Stream,
    connect_tcp::{TcpOptions, connect_tcp},
    hop_chain::{ConnectionSource, is_local_listener},
    mesh::{
        AddressPeers, MAX_CONNECT_TIME, TunnelCall, TunnelProtocol, TunnelRoute, TunnelTarget,
        connect_outcome,
    },
    tls::TlsPeer,
};

/// Delay before the next address of a server is tried, as recommended by RFC 8305.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Delay before retrying a Unix socket whose backlog is full.
const FULL_BACKLOG_RETRY_DELAY: Duration = Duration::from_millis(2);

/// A server's addresses and connection options.
#[derive(Clone, Copy, derive_ctor::ctor)]
pub struct ConnectTarget<'a> {
    pub address: &'a Address,
    /// Further addresses of the same server, tried in order.
    #[ctor(default)]
    pub alternate_addresses: &'a [Address],
    /// The TLS settings, or `None` for plaintext.
    pub tls: Option<&'a TlsPeer>,
    /// Whether to start TLS immediately, skipping protocol-specific negotiation such as PostgreSQL's
    /// `SSLRequest`. An HTTP health check of a database needs this.
    #[ctor(default)]
    pub direct_tls: bool,
    /// The host name that the address was resolved from, if any.
    #[ctor(default)]
    pub host: Option<&'a str>,
    /// The listeners that the connection has already passed through, for loop detection.
    #[ctor(default)]
    pub hops: Option<&'a Arc<HopChain>>,
    /// Set if the server may have to be reached through a mesh tunnel.
    #[ctor(default)]
    pub tunnel: Option<TunnelRoute<'a>>,
    /// Whether the connection needs socket options of its own, so that it cannot share a tunnel.
    #[ctor(default)]
    pub needs_own_socket: bool,
    /// Whether a reachable sidecar gets [`MAX_CONNECT_TIME`] to connect to its application, whose backlog may be full.
    #[ctor(default)]
    pub awaits_late_accept: bool,
    /// The source address that a server on this pod's IP sees. Set it only if the pod has the mesh's inbound
    /// rules, because the connection would otherwise go to that address.
    #[ctor(default)]
    pub as_caller: Option<IpAddr>,
}

impl<'a> ConnectTarget<'a> {
    /// Connects from the IP address of a caller of the mesh, unless the server is a listener of this process.
    /// Loop detection recognizes those connections by their real source.
    pub fn on_behalf_of(self, caller: Option<IpAddr>) -> Self {
        Self { as_caller: caller.filter(|_| !is_local_listener(self.address, false)), ..self }
    }

    /// Keeps the connection out of the mesh's statistics.
    pub fn for_health_check(self) -> Self {
        Self { tunnel: self.tunnel.map(|route| TunnelRoute { is_health_check: true, ..route }), ..self }
    }

    fn port(&self) -> u16 {
        self.address.ip().map_or(0, |address| address.port())
    }
}

/// Connects to a server, over TLS if configured. Fails with [`io::ErrorKind::TimedOut`] if the server does
/// not respond within `limit`. [Keepalive](Connected::enable_keepalive) is not enabled.
///
/// `alpn` lists the protocols to offer, in order of preference. `preface` is sent first, before any TLS
/// handshake.
pub async fn connect(
    target: ConnectTarget<'_>,
    alpn: &[&[u8]],
    preface: &[u8],
    limit: Duration,
) -> io::Result<Stream> {
    let deadline = Instant::now() + limit;
    let timeout_error = |message: &str| {
        io::Error::new(io::ErrorKind::TimedOut, format!("{message} within {} ms", limit.as_millis()))
    };
    let connect_directly = || async {
        let connecting = async {
            match target.alternate_addresses {
                [] => connect_address(target.address, target, false).await,
                _ => connect_any(target, false).await,
            }
        };
        timeout_at(deadline, connecting).await.map_err(|_| timeout_error("no response to connect"))?
    };
    let mut socket = match target.tunnel {
        None => connect_directly().await?,
        Some(route) => {
            // The caller's own TLS hides the requests from the peer's sidecar.
            let is_visible_http = route.protocol == EdgeProtocol::Http && target.tls.is_none();
            let protocol = if is_visible_http { TunnelProtocol::Http } else { TunnelProtocol::Opaque };
            let counted_as = (!route.is_health_check).then_some(route.protocol);
            let call = TunnelCall {
                port: target.port(),
                protocol,
                counted_as,
                may_share: !target.needs_own_socket,
                reply_deadline: target.awaits_late_accept.then(|| Instant::now() + MAX_CONNECT_TIME),
                deadline,
            };
            Box::pin(route.peer.connect(call, connect_directly)).await?
        }
    };
    if !preface.is_empty() {
        let written = timeout_at(deadline, socket.write_all(preface)).await;
        written.map_err(|_| timeout_error("the server did not accept the PROXY protocol header"))??;
    }
    match target.tls {
        Some(peer) => timeout_at(deadline, peer.handshake(socket, alpn, target.direct_tls))
            .await
            .map_err(|_| timeout_error("TLS: the handshake did not complete"))?,
        None => Ok(socket.into()),
    }
}

/// Like [`connect`], for the sidecar's own requests. They take a tunnel if both ends are in a mesh.
pub async fn connect_via_mesh(target: ConnectTarget<'_>, limit: Duration) -> io::Result<Stream> {
    let peer = AddressPeers::installed().zip(target.address.ip());
    let peer = peer.map(|(peers, address)| peers.get(TunnelTarget::for_address(address)));
    let protocol = EdgeProtocol::Tcp;
    let tunnel = peer.as_ref().map(|peer| TunnelRoute { peer, protocol, is_health_check: false });
    let result = connect(ConnectTarget { tunnel, ..target }, &[], &[], limit).await;
    // Servers outside the mesh would look like the application's dependencies.
    if let Some(peer) = peer.filter(|peer| !peer.is_direct()) {
        peer.record(protocol, &connect_outcome(&result).into());
    }
    result
}

/// Checks whether a server is listening, without completing the TCP handshake: the SYN-ACK is answered with a
/// reset. The application never sees a connection, which matters because databases count aborted connections
/// as errors.
pub async fn probe_half_open(target: ConnectTarget<'_>, limit: Duration) -> io::Result<()> {
    let deadline = Instant::now() + limit;
    let connect_directly = || async {
        timeout_at(deadline, connect_any(target, true)).await.map_err(|_| io::ErrorKind::TimedOut)?
    };
    let call = TunnelCall {
        port: target.port(),
        protocol: TunnelProtocol::Probe,
        counted_as: None,
        may_share: true,
        reply_deadline: None,
        deadline,
    };
    let socket = match target.tunnel {
        None => connect_directly().await?,
        Some(route) => Box::pin(route.peer.connect(call, connect_directly)).await?,
    };
    match socket {
        Connected::Tcp(stream) => SockRef::from(&stream).set_linger(Some(Duration::ZERO)),
        Connected::Unix(_) | Connected::Tunnel(_) | Connected::Plaintext(_) => Ok(()),
    }
}

/// Connects to one address. `probe_only` means that no data will be sent.
async fn connect_address(
    address: &Address,
    target: ConnectTarget<'_>,
    probe_only: bool,
) -> io::Result<Connected> {
    let ConnectTarget { hops, as_caller, .. } = target;
    match address {
        Address::Ip(ip) => {
            let options = TcpOptions { hops, delays_ack: probe_only, as_caller, is_shared_tunnel: false };
            connect_tcp(*ip, options).await.map(Connected::Tcp)
        }
        Address::Unix(path) => connect_unix(address, path, hops).await.map(Connected::Unix),
    }
}

/// Connects to the first address that accepts.
async fn connect_any(target: ConnectTarget<'_>, probe_only: bool) -> io::Result<Connected> {
    let addresses = iter::once(target.address).chain(target.alternate_addresses);
    let attempts = addresses.map(|address| connect_address(address, target, probe_only)).collect();
    first_to_connect(attempts).await
}

/// Returns the first connection that opens, or the last error. The next attempt starts when the previous one fails
/// or is slow to respond (Happy Eyeballs, RFC 8305).
pub(crate) async fn first_to_connect<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut remaining = attempts.into_iter();
    let mut attempts = FuturesUnordered::new();
    attempts.push(remaining.next().ok_or_else(|| io::Error::other("the name has no address"))?);
    loop {
        let last_error = tokio::select! {
            biased;
            Some(result) = attempts.next() => match result {
                Ok(socket) => return Ok(socket),
                Err(error) => Some(error),
            },
            () = sleep(CONNECTION_ATTEMPT_DELAY), if remaining.len() > 0 => None,
        };
        match (remaining.next(), last_error) {
            (Some(next), _) => attempts.push(next),
            (None, Some(error)) if attempts.is_empty() => return Err(error),
            (None, _) => {}
        }
    }
}

/// Connects to a Unix socket, retrying while its backlog is full. Unlike with TCP, a non-blocking connect
/// fails immediately in that case.
async fn connect_unix(
    address: &Address,
    path: &Path,
    hops: Option<&Arc<HopChain>>,
) -> io::Result<UnixStream> {
    loop {
        let connected = match hops {
            None => UnixStream::connect(path).await,
            Some(hops) => connect_unix_with_hops(address, path, hops),
        };
        match connected {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(FULL_BACKLOG_RETRY_DELAY).await,
            connected => return connected,
        }
    }
}

/// Connects to a Unix socket from an abstract address that the kernel assigns. If the server is a listener of
/// this process, it uses that address to look up `hops`.
fn connect_unix_with_hops(address: &Address, path: &Path, hops: &Arc<HopChain>) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new_unnamed())?;
    let connect = || socket.connect(&SockAddr::unix(path)?);
    let source = || {
        let name = socket.local_addr()?.as_abstract_namespace().map(<[u8]>::to_vec);
        name.map(ConnectionSource::Unix).ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    };
    hops.connect(address, connect, source)?.keep_registered();
    UnixStream::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;
    use crate::{BoundSocket, Keepalive, bind};

    /// Returns an address that refuses connections, and the socket that keeps other tests from taking it.
    fn closed_address() -> (Address, TcpSocket) {
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
        (reservation.local_addr().unwrap().into(), reservation)
    }

    #[tokio::test]
    async fn closed_port_refuses_connection() {
        let (address, _reservation) = closed_address();
        let error =
            connect(ConnectTarget::new(&address, None), &[], &[], Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn falls_back_to_alternate_addresses() {
        let listening = bind(&([127, 0, 0, 1], 0).into()).unwrap();
        let open = listening.address().unwrap();
        let (closed, _reservation) = closed_address();
        let (also_closed, _other_reservation) = closed_address();
        for (address, alternate_addresses) in [
            (&open, vec![closed.clone()]),
            (&closed, vec![open.clone()]),
            (&closed, vec![also_closed.clone(), open.clone()]),
        ] {
            let target = ConnectTarget {
                alternate_addresses: &alternate_addresses,
                ..ConnectTarget::new(address, None)
            };
            let stream = connect(target, &[], &[], Duration::from_secs(5)).await.unwrap();
            assert_eq!(stream.peer_address(), open.ip());
        }
        let target =
            ConnectTarget { alternate_addresses: &[also_closed], ..ConnectTarget::new(&closed, None) };
        let error = connect(target, &[], &[], Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn half_open_probe_is_never_accepted() {
        let (address, _reservation) = closed_address();
        let limit = Duration::from_secs(5);
        let BoundSocket::Tcp(listener) = bind(&address).unwrap() else { panic!("not TCP") };
        for _ in 0..50 {
            probe_half_open(ConnectTarget::new(&address, None), limit).await.unwrap();
        }
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(listener);
        let error = probe_half_open(ConnectTarget::new(&address, None), limit).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn keepalive_is_off_until_enabled() {
        let listening = bind(&([127, 0, 0, 1], 0).into()).unwrap();
        let address = listening.address().unwrap();
        let stream =
            connect(ConnectTarget::new(&address, None), &[], &[], Duration::from_secs(5)).await.unwrap();
        let Connected::Tcp(socket) = stream.socket() else { panic!("not TCP") };
        let socket = SockRef::from(socket);
        assert!(socket.tcp_nodelay().unwrap(), "TCP_NODELAY should be set");
        assert!(!socket.keepalive().unwrap());
        stream.socket().enable_keepalive(&Keepalive::default()).unwrap();
        assert!(socket.keepalive().unwrap());
    }
}
