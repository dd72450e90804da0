//! Finds HTTP in an inbound tunnel that its caller has labeled as opaque.
//!
//! Unlike [`detect`](super::detect), this has no timeout that a caller could wait out. An incomplete first line
//! is passed on to the application, which cannot act on it as HTTP, so no other protocol is delayed.

use std::{future::poll_fn, io, pin::Pin};

use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

use super::{
    Tunnel,
    detect::{Detection, classify, is_settings_frame},
    header_scan::ClientIdScan,
};
use crate::{
    Socket, Stream,
    buffer::{Buffer, SMALL_BUFFER_SIZE},
};

/// The size of a TLS record, so that a first message is not split.
const MAX_FIRST_LINE_LEN: usize = SMALL_BUFFER_SIZE;

enum Content {
    Http,
    /// A request that some servers accept and the HTTP proxy does not, such as CONNECT or one with bare line
    /// feeds.
    UnsupportedHttp,
    Opaque,
}

/// What a tunnel turns out to carry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inspection {
    /// The tunnel is rewound to its start. If the application has part of the first line, its connection is unusable.
    Http { has_forwarded: bool },
    /// Both connections are ready to be relayed.
    Opaque,
    /// The caller has left without a word, as a sidecar does when its silent client turns out to speak HTTP.
    Empty,
}

/// Waits until either side reveals the protocol. Fails if that is not HTTP, and the caller may only send requests
/// by then.
pub async fn inspect(tunnel: &mut Tunnel, application: &mut Stream) -> io::Result<Inspection> {
    let mut received = Vec::new();
    let mut forwarded = 0;
    let content = loop {
        let server = application.as_tcp().ok_or(io::ErrorKind::Unsupported)?;
        let count = tokio::select! {
            biased;
            count = read_more(tunnel, &mut received) => count?,
            is_http2 = server.peek(is_settings_frame) => {
                break if is_http2? { Content::Http } else { Content::Opaque };
            }
        };
        if received.is_empty() {
            return Ok(Inspection::Empty);
        }
        if let Some(content) = classify_first_line(&received) {
            break content;
        }
        if !may_stay_unparsed(tunnel) {
            break Content::Http;
        }
        // After a failed write, the relay still delivers what the application has sent.
        if count == 0 || application.write_all(&received[forwarded..]).await.is_err() {
            break Content::Opaque;
        }
        forwarded = received.len();
    };
    let is_http = matches!(content, Content::Http);
    if !is_http {
        let is_allowed = may_stay_unparsed(tunnel);
        if let Some(caller) = tunnel.caller().filter(|caller| caller.request_rules().is_some()) {
            caller.log_denial(format_args!("use anything but HTTP"), !is_allowed);
        }
        is_allowed.ok_or(io::ErrorKind::PermissionDenied)?;
    }
    if matches!(content, Content::UnsupportedHttp) {
        tunnel.forbid_client_id_header();
    }
    tunnel.put_back(if is_http { &received } else { &received[forwarded..] });
    Ok(if is_http { Inspection::Http { has_forwarded: forwarded > 0 } } else { Inspection::Opaque })
}

/// Returns `true` if bytes may pass without being parsed. From then on, rules that need parsing revoke the caller.
fn may_stay_unparsed(tunnel: &Tunnel) -> bool {
    tunnel.caller().is_none_or(|caller| caller.try_stop_parsing())
}

/// Appends to a first line, and holds no buffer while the caller is silent.
async fn read_more(tunnel: &mut Tunnel, received: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| {
        let mut buffer = Buffer::acquire(MAX_FIRST_LINE_LEN);
        let mut spare = ReadBuf::new(&mut buffer.spare_mut()[received.len()..]);
        let read = Pin::new(&mut *tunnel).poll_read(context, &mut spare);
        received.extend_from_slice(spare.filled());
        read.map_ok(|()| spare.filled().len())
    })
    .await
}

/// Waits for a tunnel's first bytes, and returns `false` if they cannot be a request.
pub async fn may_start_request(tunnel: &mut Tunnel) -> io::Result<bool> {
    tunnel.peek(may_be_http).await
}

/// Prepares to relay the rest of a client's HTTP connection unparsed, starting with the bytes in `buffered`.
/// Returns `false` if that would let the client evade the access rules or choose its identity.
pub fn try_stop_parsing(client: &mut Stream, buffered: &[u8]) -> bool {
    let Some(caller) = client.mesh_caller().cloned() else { return true };
    let slot = match client {
        Stream::Plain(Socket::Tunnel(tunnel)) => &mut tunnel.client_id_scan,
        Stream::Plain(Socket::Plaintext(connection)) => &mut connection.client_id_scan,
        _ => return false,
    };
    let mut scan = ClientIdScan::default();
    let is_allowed = !scan.finds_header(buffered) && caller.try_stop_parsing();
    *slot = is_allowed.then_some(scan);
    is_allowed
}

pub(super) fn may_be_http(bytes: &[u8]) -> bool {
    !matches!(classify_first_line(bytes), Some(Content::Opaque))
}

/// Returns `None` if more bytes are needed. Accepts request lines as leniently as RFC 9112 lets a server.
fn classify_first_line(bytes: &[u8]) -> Option<Content> {
    let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let text = &bytes[bytes.iter().take_while(|byte| is_space(byte)).count()..];
    let line_end = text.iter().position(|byte| *byte == b'\n');
    let mut words = text[..line_end.unwrap_or(text.len())].split(is_space).filter(|word| !word.is_empty());
    let method = words.next().unwrap_or_default();
    if !method.iter().all(u8::is_ascii_graphic) {
        return Some(Content::Opaque);
    }
    if line_end.is_none() {
        return (bytes.len() >= MAX_FIRST_LINE_LEN).then_some(Content::UnsupportedHttp);
    }
    let has_version = words.any(|word| word.get(..5).is_some_and(|name| name.eq_ignore_ascii_case(b"HTTP/")));
    Some(match has_version {
        true if method == b"PRI" || classify(bytes) == Detection::Http => Content::Http,
        true => Content::UnsupportedHttp,
        false => Content::Opaque,
    })
}
