//! Asks the kernel about the other end of a connection within this network namespace. This needs no privileges;
//! see sock_diag(7).

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use crds::mesh::kernel::SocketPriority;
use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with},
};
use socket2::SockRef;

use crate::{AsyncTcpStream, Socket};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const ALL_STATES: [u8; 4] = [0xff; 4];
const ANY_INTERFACE: [u8; 4] = [0; 4];
const INET_DIAG_NOCOOKIE: [u8; 8] = [0xff; 8];
const TCP_FIN_WAIT2: u8 = 5;
const TCP_LISTEN: u8 = 10;

/// The length of an `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_LEN: u32 = 72;
/// The length of an `nlmsghdr` and an `inet_diag_msg`, and the offsets of their fields.
const RESPONSE_LEN: usize = 88;
const TYPE_OFFSET: usize = 4;
const STATE_OFFSET: usize = 17;
const RECEIVE_QUEUE_OFFSET: usize = 72;
const INODE_OFFSET: usize = 84;

/// Returns `true` if the peer is local and has closed its socket, as opposed to shutting down its write side.
pub fn has_closed(socket: &Socket) -> bool {
    match socket {
        // Such a socket has sent all its data and belongs to no process.
        Socket::Tcp(stream) => describe_peer(stream)
            .is_ok_and(|peer| peer[STATE_OFFSET] == TCP_FIN_WAIT2 && peer[INODE_OFFSET..] == [0; 4]),
        Socket::Unix(stream) => send(stream, &[], SendFlags::NOSIGNAL) == Err(Errno::PIPE),
        Socket::Tunnel(_) | Socket::Plaintext(_) => false,
    }
}

/// Returns the number of bytes that the peer has received but not read yet, or `None` if it is not a local TCP socket.
pub fn unread_bytes(socket: &Socket) -> Option<u32> {
    let Socket::Tcp(stream) = socket else { return None };
    describe_peer(stream).ok()?[RECEIVE_QUEUE_OFFSET..].first_chunk().copied().map(u32::from_ne_bytes)
}

/// Returns the local and remote address of the peer's socket, allowing for the pod's redirect rules.
fn addresses_seen_by_peer(stream: &AsyncTcpStream) -> io::Result<(SocketAddr, SocketAddr)> {
    let local = stream.local_addr()?;
    let peer = stream.peer_addr()?;
    if SockRef::from(stream).priority()? == SocketPriority::AsCaller as u32 {
        return Ok(((local.ip(), peer.port()).into(), (peer.ip(), local.port()).into()));
    }
    // For a connection that this process has opened, the original destination is the peer.
    Ok((peer, stream.original_destination().ok().filter(|dialed| *dialed != peer).unwrap_or(local)))
}

/// Returns the kernel's description of the peer's socket.
fn describe_peer(stream: &AsyncTcpStream) -> io::Result<[u8; RESPONSE_LEN]> {
    let (local, remote) = addresses_seen_by_peer(stream)?;
    let family = if local.ip().to_canonical().is_ipv4() { AF_INET } else { AF_INET6 };
    let request = [
        &REQUEST_LEN.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // The sequence number and the sender's ID are not needed.
        &[0; 8],
        &[family, IPPROTO_TCP, 0, 0],
        &ALL_STATES,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded_octets(local.ip()),
        &padded_octets(remote.ip()),
        &ANY_INTERFACE,
        &INET_DIAG_NOCOOKIE,
    ];
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::SOCK_DIAG))?;
    // The kernel queues its response before this call returns.
    send(&kernel, &request.concat(), SendFlags::empty())?;
    let mut response = [0; RESPONSE_LEN];
    recv(&kernel, &mut response[..], RecvFlags::empty())?;
    // Without such a connection, the kernel describes a socket that listens on the same port.
    let is_found = response[TYPE_OFFSET..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && response[STATE_OFFSET] != TCP_LISTEN;
    if is_found { Ok(response) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn padded_octets(address: IpAddr) -> [u8; 16] {
    match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn counts_bytes_that_peer_has_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(&[0; 1000]).unwrap();
        server.set_nonblocking(true).unwrap();
        let socket = Socket::Tcp(AsyncTcpStream::from_std(server).unwrap());
        for unread in [600, 200] {
            client.read_exact(&mut [0; 400]).unwrap();
            assert_eq!(unread_bytes(&socket), Some(unread));
        }
    }
}
