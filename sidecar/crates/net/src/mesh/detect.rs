//! Detects whether a connection carries HTTP, without consuming any of its bytes. Anything in doubt is treated
//! as opaque, which works for every protocol.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::{AsyncTcpStream, Socket};

/// How long an incomplete request line may take to arrive.
pub(super) const REQUEST_LINE_TIMEOUT: Duration = Duration::from_millis(250);
/// Peeked bytes keep the socket readable, so the rest of a request line has to be polled for.
const REQUEST_LINE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const HTTP2_PREFACE_LINE: &[u8] = b"PRI * HTTP/2.0\r\n";
const HTTP2_FRAME_HEADER_LEN: usize = 9;
const MAX_METHOD_LEN: usize = 24;

/// What the first bytes of a client reveal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    Http,
    Opaque,
    /// More bytes are needed.
    Undecided,
}

/// How a connection whose client was silent has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstMessage {
    /// A request, or the SETTINGS that HTTP/2 servers may send first.
    Http,
    ServerGreeting,
    Other,
}

/// Classifies a new connection. The result is `Undecided` only if the client has sent nothing yet.
pub async fn detect(client: &AsyncTcpStream, silence_timeout: Duration) -> Detection {
    match timeout(silence_timeout, client.peek(classify)).await {
        Ok(Ok(detection @ (Detection::Http | Detection::Opaque))) => detection,
        Ok(_) => detect_when_readable(client).await,
        Err(_) => Detection::Undecided,
    }
}

/// Waits until either side of a silent connection speaks or closes.
pub async fn first_message(client: &AsyncTcpStream, server: &mut Socket) -> FirstMessage {
    let greeting = async {
        match server {
            Socket::Tcp(server) => server.peek(classify_greeting).await,
            Socket::Tunnel(tunnel) => tunnel.peek(classify_greeting).await,
            Socket::Plaintext(_) => Ok(FirstMessage::Other),
            Socket::Unix(server) => server.readable().await.map(|()| FirstMessage::Other),
        }
    };
    tokio::select! {
        biased;
        _ = client.peek(|_| ()) => match detect_when_readable(client).await {
            Detection::Http => FirstMessage::Http,
            Detection::Opaque | Detection::Undecided => FirstMessage::Other,
        },
        greeting = greeting => greeting.unwrap_or(FirstMessage::Other),
    }
}

pub(super) fn classify_greeting(bytes: &[u8]) -> FirstMessage {
    if is_settings_frame(bytes) {
        FirstMessage::Http
    } else if bytes.is_empty() || bytes.starts_with(b"HTTP/") {
        // The server has stopped waiting for a request.
        FirstMessage::Other
    } else {
        FirstMessage::ServerGreeting
    }
}

async fn detect_when_readable(client: &AsyncTcpStream) -> Detection {
    let started = Instant::now();
    loop {
        match client.peek(classify).await {
            Ok(Detection::Http) => return Detection::Http,
            Ok(Detection::Undecided) if started.elapsed() < REQUEST_LINE_TIMEOUT => {
                sleep(REQUEST_LINE_POLL_INTERVAL).await;
            }
            _ => return Detection::Opaque,
        }
    }
}

/// Classifies the first bytes of a client, where none means EOF. CONNECT is opaque, because the HTTP proxy
/// does not serve it.
pub(super) fn classify(bytes: &[u8]) -> Detection {
    let method_len =
        bytes.iter().take_while(|byte| byte.is_ascii_uppercase() || b"-_".contains(byte)).count();
    let (method, rest) = bytes.split_at(method_len);
    if method.is_empty() || method.len() > MAX_METHOD_LEN || rest.first().is_some_and(|byte| *byte != b' ') {
        return Detection::Opaque;
    }
    let Some(line_end) = rest.iter().position(u8::is_ascii_control) else { return Detection::Undecided };
    let (line, ending) = rest.split_at(line_end);
    let is_http1 = matches!(
        line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..],
        [[], [_, ..], b"HTTP/1.0" | b"HTTP/1.1"]
    );
    let is_http2 = HTTP2_PREFACE_LINE.strip_suffix(b"\r\n") == Some(&bytes[..method_len + line_end]);
    match ending {
        _ if !(is_http1 && method != b"CONNECT" || is_http2) => Detection::Opaque,
        [b'\r'] => Detection::Undecided,
        [b'\r', b'\n', ..] => Detection::Http,
        _ => Detection::Opaque,
    }
}

pub(super) fn is_settings_frame(bytes: &[u8]) -> bool {
    const SETTINGS: u8 = 4;
    const SETTING_LEN: u8 = 6;
    matches!(bytes.first_chunk::<HTTP2_FRAME_HEADER_LEN>(),
        Some([0, 0, length, SETTINGS, 0, 0, 0, 0, 0]) if length % SETTING_LEN == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_first_bytes() {
        let cases: [(&[u8], Detection); 16] = [
            (b"GET / HTTP/1.1\r\nHost: a\r\n", Detection::Http),
            (b"VERSION-CONTROL /caf\xc3\xa9?a=b HTTP/1.0\r\n", Detection::Http),
            (b"OPTIONS * HTTP/1.1\r\n", Detection::Http),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", Detection::Http),
            (b"GE", Detection::Undecided),
            (b"POST /upload HTTP/1.1\r", Detection::Undecided),
            (b"", Detection::Opaque),
            (b"CONNECT db:5432 HTTP/1.1\r\n", Detection::Opaque),
            (b"OPTIONS rtsp://camera RTSP/1.0\r\n", Detection::Opaque),
            (b"GET / HTTP/1.1\n", Detection::Opaque),
            (b"GET key\r\n", Detection::Opaque),
            (b"PING\r\n", Detection::Opaque),
            (b"*1\r\n$4\r\nPING\r\n", Detection::Opaque),
            (b"\x16\x03\x01\x02\x00", Detection::Opaque),
            (b"\0\0\0\x08\x04\xd2\x16\x2f", Detection::Opaque),
            (b"AMQP\0\0\x09\x01", Detection::Opaque),
        ];
        for (bytes, expected) in cases {
            assert_eq!(classify(bytes), expected, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn recognizes_settings_frame() {
        assert!(is_settings_frame(b"\0\0\x06\x04\0\0\0\0\0\0\x05\0\0\x40\0"));
        assert!(!is_settings_frame(b"\x4a\0\0\0\x0a8.0.36\0"));
        assert!(!is_settings_frame(b"220 mail ESMTP\r\n"));
    }
}
