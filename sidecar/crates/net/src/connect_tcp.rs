//! Opens one TCP connection.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crds::{mesh::kernel::SocketPriority, units::Address};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::{
    AsyncTcpStream, HopChain, Keepalive,
    hop_chain::ConnectionSource,
    local_address::{cached_source_address_for, is_remote_target},
    memory::{BUDGET, MAX_INITIAL_SIZE},
    socket_buffers::{limit_initial_receive_buffer, tunnel_initial_size},
};

/// The kernel rules reset a connection as a caller if its ports collide with a real connection to that caller.
const MAX_COLLISION_RETRIES: usize = 2;

#[derive(Clone, Copy, Default)]
pub struct TcpOptions<'a> {
    pub(crate) hops: Option<&'a Arc<HopChain>>,
    /// Holds back the last ACK of the handshake, so that the server accepts the connection only together with
    /// its first bytes, or never if it is reset.
    pub(crate) delays_ack: bool,
    /// The source address that a server on this pod's IP sees.
    pub(crate) as_caller: Option<IpAddr>,
    pub(crate) is_shared_tunnel: bool,
}

/// The caller must apply a timeout.
pub async fn connect_tcp(ip: SocketAddr, options: TcpOptions<'_>) -> io::Result<AsyncTcpStream> {
    let caller = options.as_caller.map(|caller| caller.to_canonical());
    let as_caller = caller.filter(|caller| *caller != ip.ip() && caller.is_ipv4() == ip.is_ipv4());
    let mut retries = if as_caller.is_some() { MAX_COLLISION_RETRIES } else { 0 };
    loop {
        match connect_once(ip, TcpOptions { as_caller, ..options }).await {
            Err(error) if retries > 0 && error.kind() == io::ErrorKind::ConnectionRefused => retries -= 1,
            result => return result,
        }
    }
}

async fn connect_once(ip: SocketAddr, options: TcpOptions<'_>) -> io::Result<AsyncTcpStream> {
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(ip), kind, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    let buffer_size = initial_buffer_size(ip.ip(), options);
    limit_initial_receive_buffer(&socket, buffer_size);
    if options.delays_ack {
        socket.set_tcp_quickack(false)?;
        // A canceled attempt must not end with a FIN, which the server would accept as an empty connection.
        socket.set_linger(Some(Duration::ZERO))?;
    }
    let destination = match options.as_caller {
        Some(caller) => {
            // The kernel rules swap the two addresses.
            socket.set_priority(SocketPriority::AsCaller as u32)?;
            // Binding reserves a port for all destinations, so leave the choice to the route where it is right.
            if cached_source_address_for(caller) != Some(ip.ip()) {
                socket.bind(&SocketAddr::new(ip.ip(), 0).into())?;
            }
            SocketAddr::new(caller, ip.port())
        }
        None => ip,
    };
    let connect = || AsyncTcpStream::start_connect(&socket, destination);
    let registration = match options.hops {
        None => connect().map(|()| None)?,
        Some(hops) => {
            let source = || {
                let local = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
                Ok(ConnectionSource::tcp(local, ip.port()))
            };
            Some(hops.connect(&Address::from(ip), connect, source)?)
        }
    };
    let connected = AsyncTcpStream::finish_connect(socket).await?;
    if options.delays_ack {
        SockRef::from(&connected).set_linger(None)?;
    }
    connected.start_with_receive_buffer(buffer_size);
    if let Some(registration) = registration {
        registration.keep_registered();
    }
    if options.as_caller.is_some() {
        // Connection tracking forgets a silent half-closed connection after a minute.
        Keepalive::MESH.enable(&connected)?;
    }
    Ok(connected)
}

fn initial_buffer_size(target: IpAddr, options: TcpOptions<'_>) -> usize {
    let local_size = BUDGET.initial_size();
    // Saves the route lookup while every socket gets the same size.
    let may_get_more = local_size < MAX_INITIAL_SIZE || options.is_shared_tunnel;
    if !may_get_more || options.as_caller.is_some() || !is_remote_target(target) {
        local_size
    } else if options.is_shared_tunnel {
        tunnel_initial_size(&BUDGET)
    } else {
        BUDGET.remote_initial_size()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        net::TcpListener,
        task::{Context, Waker},
    };

    use super::*;

    #[tokio::test]
    async fn canceled_attempt_is_not_an_empty_connection() {
        for delays_ack in [false, true] {
            let server = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = server.local_addr().unwrap();
            let options = TcpOptions { delays_ack, ..TcpOptions::default() };
            let canceled = Box::pin(connect_tcp(address, options))
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            assert!(canceled.is_pending());
            let completed = connect_tcp(address, options).await.unwrap().local_addr().unwrap();
            let first_orderly_close = loop {
                let (mut stream, client) = server.accept().unwrap();
                if stream.read(&mut [0]).is_ok() {
                    break client;
                }
            };
            assert_eq!(first_orderly_close == completed, delays_ack);
        }
    }
}
