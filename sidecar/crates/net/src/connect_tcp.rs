//! Opens one TCP connection.

use std::{io, net::SocketAddr, sync::Arc};

use crds::units::Address;
use socket2::{Domain, Protocol, Socket, Type};

use super::{AsyncTcpStream, HopChain, hop_chain::ConnectionSource};

pub(crate) async fn connect_tcp(
    address: &Address,
    ip: SocketAddr,
    hops: Option<&Arc<HopChain>>,
    probe_only: bool,
) -> io::Result<AsyncTcpStream> {
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(ip), kind, Some(Protocol::TCP))?;
    if probe_only {
        // Delay the final ACK of the TCP handshake, so that the probe can reset the connection before the
        // server's application accepts it.
        socket.set_tcp_quickack(false)?;
    } else {
        socket.set_tcp_nodelay(true)?;
    }
    let connect = || AsyncTcpStream::start_connect(&socket, ip);
    let registration = match hops {
        None => connect().map(|()| None)?,
        Some(hops) => {
            let source = || {
                let local = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
                Ok(ConnectionSource::tcp(local, ip.port()))
            };
            Some(hops.connect(address, connect, source)?)
        }
    };
    let connected = AsyncTcpStream::finish_connect(socket).await?;
    if let Some(registration) = registration {
        registration.keep_registered();
    }
    Ok(connected)
}
