//! Drives a health check that exchanges messages with a server. The protocol implementations are sans-I/O,
//! and all reads and writes happen here. Buffered replies are limited to [`MAX_REPLY_BYTES`].

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{ProbeError, Result};

/// Maximum number of bytes buffered for an incomplete reply. Far more than a server sends at startup.
pub(super) const MAX_REPLY_BYTES: usize = 64 << 10;

/// The next action that a session asks its driver to take.
pub(super) enum SessionStep {
    /// Read more, because the reply is incomplete.
    Read,
    Send(BytesMut),
    /// The check has passed.
    Healthy,
}

/// The client side of a protocol, as far as a health check needs it.
pub(super) trait ProbeSession {
    /// Returns the first message, which is empty if the server speaks first.
    fn opening_message(&mut self) -> Result<BytesMut>;

    /// Consumes complete messages from `received`. Called again after each send or read.
    fn receive(&mut self, received: &mut BytesMut) -> Result<SessionStep>;

    /// Returns the message to send before disconnecting from a healthy server.
    fn closing_message(&self) -> BytesMut {
        BytesMut::new()
    }
}

/// Runs a session to completion. The caller must apply a timeout.
pub(super) async fn run<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    session: &mut impl ProbeSession,
) -> Result<()> {
    let mut message = session.opening_message()?;
    let mut received = BytesMut::with_capacity(1 << 10);
    loop {
        stream.write_all(&message).await.map_err(ProbeError::ConnectionLost)?;
        stream.flush().await.map_err(ProbeError::ConnectionLost)?;
        loop {
            match session.receive(&mut received)? {
                SessionStep::Send(next) => {
                    message = next;
                    break;
                }
                SessionStep::Healthy => {
                    // The check has passed, so ignore errors while closing.
                    let _ = stream.write_all(&session.closing_message()).await;
                    let _ = stream.shutdown().await;
                    return Ok(());
                }
                SessionStep::Read if received.len() >= MAX_REPLY_BYTES => {
                    return Err(ProbeError::ResponseTooLarge);
                }
                SessionStep::Read => match stream.read_buf(&mut received).await {
                    Ok(0) => return Err(ProbeError::NoResponse),
                    Ok(_) => {}
                    Err(error) => return Err(ProbeError::ConnectionLost(error)),
                },
            }
        }
    }
}

/// Maximum number of characters of a server's message to display.
const MAX_SERVER_MESSAGE_CHARS: usize = 200;

/// Makes a server's message safe to display: redacts `secret`, replaces control characters and truncates it.
pub(super) fn sanitize_message(text: &[u8], secret: Option<&[u8]>) -> String {
    let redacted = secret.filter(|secret| !secret.is_empty()).map(|secret| redact(text, secret));
    let message = String::from_utf8_lossy(redacted.as_deref().unwrap_or(text)).into_owned();
    let message = message.trim();
    let mut truncated: String = message
        .chars()
        .take(MAX_SERVER_MESSAGE_CHARS)
        .map(|char| if char.is_control() { ' ' } else { char })
        .collect();
    if message.chars().nth(MAX_SERVER_MESSAGE_CHARS).is_some() {
        truncated.push_str("...");
    }
    truncated
}

fn redact(text: &[u8], secret: &[u8]) -> Vec<u8> {
    let mut rest = text;
    let mut result = Vec::with_capacity(text.len());
    while let Some(at) = memchr::memmem::find(rest, secret) {
        result.extend_from_slice(&rest[..at]);
        result.extend_from_slice(b"***");
        rest = &rest[at + secret.len()..];
    }
    result.extend_from_slice(rest);
    result
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use tokio::{
        io::duplex,
        time::{Instant, timeout},
    };

    use super::*;

    /// A session that sends `a` and expects `b`.
    struct TestSession;

    impl ProbeSession for TestSession {
        fn opening_message(&mut self) -> Result<BytesMut, ProbeError> {
            Ok(BytesMut::from(&b"a"[..]))
        }

        fn receive(&mut self, received: &mut BytesMut) -> Result<SessionStep, ProbeError> {
            Ok(if received.starts_with(b"b") { SessionStep::Healthy } else { SessionStep::Read })
        }

        fn closing_message(&self) -> BytesMut {
            BytesMut::from(&b"bye"[..])
        }
    }

    /// Runs a session against a server that sends one of `replies` per read and then closes. Returns the
    /// messages sent.
    pub(in crate::probe) fn exchange(
        session: &mut impl ProbeSession,
        replies: &[&[u8]],
    ) -> Result<Vec<Vec<u8>>, ProbeError> {
        let mut sent = vec![session.opening_message()?.to_vec()];
        let mut received = BytesMut::new();
        let mut replies = replies.iter();
        loop {
            match session.receive(&mut received)? {
                SessionStep::Send(message) => sent.push(message.to_vec()),
                SessionStep::Healthy => return Ok(sent),
                SessionStep::Read => match replies.next() {
                    Some(reply) => received.extend_from_slice(reply),
                    None => return Err(ProbeError::NoResponse),
                },
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_server_blocks_until_timeout() {
        let (client_io, _server_io) = duplex(64);
        let start = Instant::now();
        let limit = Duration::from_secs(2);
        assert!(timeout(limit, run(client_io, &mut TestSession)).await.is_err());
        assert_eq!(start.elapsed(), limit);
    }

    #[tokio::test]
    async fn sends_closing_message_then_eof() {
        let (client_io, mut server_io) = duplex(64);
        let server = async {
            let mut byte = [0];
            server_io.read_exact(&mut byte).await.unwrap();
            server_io.write_all(b"b").await.unwrap();
            let mut rest = Vec::new();
            server_io.read_to_end(&mut rest).await.unwrap();
            rest
        };
        let mut session = TestSession;
        let (result, rest) = tokio::join!(run(client_io, &mut session), server);
        result.unwrap();
        assert_eq!(rest, b"bye");
    }

    #[tokio::test]
    async fn fails_on_eof_or_oversized_reply() {
        let (client_io, server_io) = duplex(64);
        drop(server_io);
        assert!(matches!(
            run(client_io, &mut TestSession).await,
            Err(ProbeError::ConnectionLost(_) | ProbeError::NoResponse)
        ));
        let (client_io, mut server_io) = duplex(1 << 10);
        let endless = async { while server_io.write_all(&[b'x'; 512]).await.is_ok() {} };
        let mut session = TestSession;
        let (result, ()) = tokio::join!(run(client_io, &mut session), endless);
        assert!(matches!(result, Err(ProbeError::ResponseTooLarge)));
    }

    #[test]
    fn sanitize_truncates_and_redacts() {
        for (text, secret, expected) in [
            (&b"all good\n"[..], None, "all good"),
            (b"a\r\nb\0c\xff", None, "a  b c\u{fffd}"),
            (b"no secret, secretary", Some(&b"secret"[..]), "no ***, ***ary"),
            (b"empty", Some(b""), "empty"),
        ] {
            assert_eq!(sanitize_message(text, secret), expected);
        }
        let long = [b'x'; 300];
        assert_eq!(sanitize_message(&long, None).len(), MAX_SERVER_MESSAGE_CHARS + 3);
        let at_the_cut = [&[b'x'; MAX_SERVER_MESSAGE_CHARS - 3][..], b"secret"].concat();
        assert!(!sanitize_message(&at_the_cut, Some(b"secret")).contains("sec"));
    }
}
