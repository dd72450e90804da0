//! Tells tunnels from other callers on the application's ports, without consuming any of their bytes.

use std::{io, time::Duration};

use rustls::server::Acceptor;
use tokio::time::{Instant, sleep};

use super::{
    SAME_PORT_ALPN, SHARED_ALPN,
    detect::{self, Detection, FirstMessage, REQUEST_LINE_TIMEOUT, classify_greeting},
    inspect::may_be_http,
};
use crate::{AsyncTcpStream, Stream, buffer::SMALL_BUFFER_SIZE};

/// How long the rest of a ClientHello may take, which allows for several retransmissions.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Peeked bytes keep the socket readable, so the rest of a message has to be polled for.
const POLL_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));
const HANDSHAKE_RECORD: u8 = 0x16;
const CLIENT_HELLO: u8 = 1;

/// The protocol with which a caller opens its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opening {
    Tunnel,
    Http,
    /// The start of a request line, or of another protocol's command.
    PartialLine,
    /// Bytes in which a server might still find a request, such as those after a PROXY protocol header.
    UnsupportedHttp,
    Opaque,
}

/// Waits until the peer sends data or closes the connection.
pub async fn wait_until_readable(socket: &AsyncTcpStream) -> io::Result<()> {
    socket.peek(|_| ()).await
}

/// Waits until a server speaks or closes the connection.
pub async fn wait_for_greeting(server: &Stream) -> io::Result<FirstMessage> {
    server.as_tcp().ok_or(io::ErrorKind::Unsupported)?.peek(classify_greeting).await
}

/// Classifies a connection that is [readable](wait_until_readable).
pub async fn read_opening(client: &AsyncTcpStream) -> io::Result<Opening> {
    let started = Instant::now();
    loop {
        match client.peek(classify).await? {
            None if started.elapsed() < HELLO_TIMEOUT => {}
            Some(Opening::PartialLine) if started.elapsed() < REQUEST_LINE_TIMEOUT => {}
            opening => return Ok(opening.unwrap_or(Opening::Opaque)),
        }
        sleep(started.elapsed().clamp(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1)).await;
    }
}

/// Classifies the first bytes, where none means EOF. Returns `None` for an incomplete ClientHello.
pub(super) fn classify(bytes: &[u8]) -> Option<Opening> {
    if bytes.first() == Some(&HANDSHAKE_RECORD) {
        return offers_tunnel(bytes).map(|offers| if offers { Opening::Tunnel } else { Opening::Opaque });
    }
    let is_proxied = bytes.starts_with(b"PROXY ") || bytes.starts_with(ppp::v2::PROTOCOL_PREFIX);
    Some(match detect::classify(bytes) {
        Detection::Http => Opening::Http,
        Detection::Undecided => Opening::PartialLine,
        Detection::Opaque if is_proxied || may_be_http(bytes) => Opening::UnsupportedHttp,
        Detection::Opaque => Opening::Opaque,
    })
}

fn offers_tunnel(bytes: &[u8]) -> Option<bool> {
    // Other protocols can start with the same byte, for example in a length, and must not have to wait.
    let is_hello = bytes.get(1).is_none_or(|major| *major == 3)
        && bytes.get(2).is_none_or(|minor| (1..=3).contains(minor))
        && bytes.get(5).is_none_or(|message| *message == CLIENT_HELLO);
    if !is_hello {
        return Some(false);
    }
    let mut acceptor = Acceptor::default();
    let mut rest = bytes;
    while matches!(acceptor.read_tls(&mut rest), Ok(1..)) {
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let hello = accepted.client_hello();
                let mut offered = hello.alpn().into_iter().flatten();
                return Some(offered.any(|name| [SHARED_ALPN, SAME_PORT_ALPN].contains(&name)));
            }
            Err(_) => return Some(false),
        }
    }
    (bytes.len() >= SMALL_BUFFER_SIZE).then_some(false)
}
