//! Handles the start of a PostgreSQL connection: encryption requests, the TLS handshake if the listener
//! terminates TLS, and finally either a StartupMessage, which is forwarded unchanged, or a CancelRequest.
//!
//! Nothing is read past the end of a message, so plaintext sent after an SSLRequest can never be mistaken for
//! data received over TLS.

use std::{io, time::Duration};

use crds::config::{PlainTextPolicy, TcpListener, TcpProtocol};
use sidecar_net::{
    Socket, Stream,
    postgres::{
        CancelKey, INITIAL_HEADER_LEN, InitialMessage, InitialMessageError, SSL_ACCEPTED, SSL_REJECTED,
        fatal_error_response,
    },
    tls::TlsServer,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

/// Time allowed for a client to send its StartupMessage or CancelRequest.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for sending an ErrorResponse to a client.
const ERROR_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of startup messages from a client: a GSSENCRequest, an SSLRequest, and then a
/// StartupMessage or CancelRequest.
const MAX_STARTUP_MESSAGES: usize = 3;

/// SQLSTATE `invalid_authorization_specification`.
const SQLSTATE_NOT_AUTHORIZED: &str = "28000";
const SQLSTATE_CANNOT_CONNECT_NOW: &str = "57P03";

/// How a listener negotiates TLS with PostgreSQL clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TlsNegotiation {
    /// Whether TLS starts after an SSLRequest, rather than with the first byte.
    tls_starts_after_ssl_request: bool,
    /// Whether clients that do not request TLS are accepted.
    pub(super) allows_plaintext: bool,
    /// Whether the sidecar uses its own TLS connection to the backends. If so, a client's TLS cannot be
    /// passed through.
    uses_backend_tls: bool,
}

/// A client's request after the handshake: a backend connection, or cancellation of a query.
pub(super) enum ClientRequest {
    Connect(ClientStartup),
    Cancel(CancelKey),
}

/// The data read from a client before a backend is chosen.
#[derive(Default)]
pub(super) struct ClientStartup {
    pub(super) startup: StartupBytes,
    /// Whether the client uses the PostgreSQL protocol, and so understands an ErrorResponse.
    pub(super) speaks_postgres: bool,
    /// The client's TLS server name, if the listener routes by SNI.
    pub(super) server_name: Option<String>,
}

/// Bytes already read from the client that must be forwarded to the backend.
#[derive(Default)]
pub(super) struct StartupBytes {
    pub(super) bytes: Vec<u8>,
    /// Whether the bytes may only be sent to one backend. Replaying them is unsafe, because the first backend
    /// may have acted on them without responding.
    pub(super) is_replay_unsafe: bool,
    /// Whether the bytes are an SSLRequest, which the backend must answer.
    pub(super) requests_tls: bool,
}

impl TlsNegotiation {
    /// Returns `None` if the listener's protocol is not PostgreSQL.
    pub(super) fn from_config(config: &TcpListener) -> Option<Self> {
        let tls = config.tls.as_ref();
        config.effective_protocol().map(|TcpProtocol::Postgres| Self {
            tls_starts_after_ssl_request: tls.is_some_and(|tls| tls.start_tls.is_some()),
            allows_plaintext: tls.is_some_and(|tls| tls.plain_text == PlainTextPolicy::Allow),
            uses_backend_tls: config.backend_tls.is_some(),
        })
    }

    /// Negotiates TLS and reads the client's request. `tls` is the listener's TLS configuration.
    pub(super) async fn accept(
        self,
        socket: Socket,
        tls: Option<&TlsServer>,
    ) -> io::Result<(Stream, ClientRequest)> {
        with_startup_timeout(async {
            let client = match tls {
                Some(server) if !self.tls_starts_after_ssl_request => server.accept(socket).await?,
                _ => socket.into(),
            };
            self.read_request(client, tls).await
        })
        .await
    }

    async fn read_request(
        self,
        mut client: Stream,
        tls: Option<&TlsServer>,
    ) -> io::Result<(Stream, ClientRequest)> {
        for _ in 0..MAX_STARTUP_MESSAGES {
            let mut header = [0; INITIAL_HEADER_LEN];
            client.read_exact(&mut header).await?;
            client = match (InitialMessage::parse(header)?, client, tls) {
                (InitialMessage::SslRequest, Stream::Plain(mut socket), Some(server)) => {
                    socket.write_all(&[SSL_ACCEPTED]).await?;
                    server.accept(socket).await?
                }
                (InitialMessage::DirectTls, Stream::Plain(socket), Some(server)) => {
                    server.accept_with_prefix(&header, socket).await?
                }
                // Pass the TLS negotiation through to the backend without decrypting it.
                (InitialMessage::SslRequest, client @ Stream::Plain(_), None) if !self.uses_backend_tls => {
                    return Ok((client, ClientRequest::connect(header.to_vec(), true, true)));
                }
                (InitialMessage::DirectTls, client @ Stream::Plain(_), None) if !self.uses_backend_tls => {
                    return Ok((client, ClientRequest::connect(header.to_vec(), false, false)));
                }
                (InitialMessage::SslRequest | InitialMessage::GssRequest, mut client, _) => {
                    decline_encryption(&mut client).await?;
                    client
                }
                (InitialMessage::Cancel(length), mut client, _) => {
                    let mut key = vec![0; length];
                    client.read_exact(&mut key).await?;
                    let key = CancelKey::parse(&key)
                        .ok_or(InitialMessageError::InvalidLength(INITIAL_HEADER_LEN + length))?;
                    return Ok((client, ClientRequest::Cancel(key)));
                }
                (InitialMessage::Startup(body_len), mut client, _) => {
                    // Buffer the whole message so that it can be replayed to another backend.
                    let mut startup = header.to_vec();
                    startup.resize(INITIAL_HEADER_LEN + body_len, 0);
                    client.read_exact(&mut startup[INITIAL_HEADER_LEN..]).await?;
                    if tls.is_some() && !client.is_tls() && !self.allows_plaintext {
                        let message =
                            "the sidecar's listener requires TLS: connect with sslmode=require or stricter";
                        send_error(&mut client, SQLSTATE_NOT_AUTHORIZED, message).await;
                        return Err(io::Error::new(io::ErrorKind::InvalidData, "client did not request TLS"));
                    }
                    return Ok((client, ClientRequest::connect(startup, false, true)));
                }
                (InitialMessage::DirectTls, ..) => return Err(InitialMessageError::NotPostgres.into()),
            };
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "client sent too many encryption requests"))
    }
}

impl ClientRequest {
    fn connect(bytes: Vec<u8>, requests_tls: bool, speaks_postgres: bool) -> Self {
        let startup = StartupBytes { bytes, is_replay_unsafe: false, requests_tls };
        Self::Connect(ClientStartup { startup, speaks_postgres, server_name: None })
    }
}

/// Declines the client's SSLRequest because its backend does not support TLS, then reads the next request.
pub(super) async fn continue_without_tls(mut client: Stream) -> io::Result<(Stream, ClientRequest)> {
    with_startup_timeout(async {
        decline_encryption(&mut client).await?;
        let request = TlsNegotiation {
            tls_starts_after_ssl_request: false,
            allows_plaintext: true,
            uses_backend_tls: true,
        }
        .read_request(client, None)
        .await;
        request.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), ClientDisconnected),
            _ => error,
        })
    })
    .await
}

/// Returns `true` if the client disconnected after TLS was declined, without sending another request.
pub(super) fn is_client_disconnect(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<ClientDisconnected>())
}

#[derive(Debug, thiserror::Error)]
#[error("client disconnected after TLS was declined")]
struct ClientDisconnected;

async fn with_startup_timeout<T>(request: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "no StartupMessage within 10 s");
    timeout(STARTUP_TIMEOUT, request).await.map_err(timed_out)?
}

async fn decline_encryption(client: &mut Stream) -> io::Result<()> {
    client.write_all(&[SSL_REJECTED]).await?;
    client.flush().await
}

/// Sends an ErrorResponse to a client for which no backend is available. `reason` is human-readable.
pub(super) async fn send_unavailable(client: &mut Stream, listener: &str, reason: &str) {
    let message = format!("no server is reachable through the sidecar's listener {listener}: {reason}");
    send_error(client, SQLSTATE_CANNOT_CONNECT_NOW, &message).await;
}

async fn send_error(client: &mut Stream, code: &str, message: &str) {
    let sent = timeout(ERROR_RESPONSE_TIMEOUT, async {
        client.write_all(&fatal_error_response(code, message)).await?;
        client.shutdown().await
    });
    if !matches!(sent.await, Ok(Ok(()))) {
        tracing::debug!("failed to send ErrorResponse to client");
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;

    use super::*;

    fn negotiation(allows_plaintext: bool) -> TlsNegotiation {
        TlsNegotiation { tls_starts_after_ssl_request: true, allows_plaintext, uses_backend_tls: false }
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_startup_hits_timeout() {
        for startup in [&b""[..], b"\0\0\0", b"\0\0\0\x10\x04\xd2\x16\x2e\0\0"] {
            let (mut client, socket) = UnixStream::pair().unwrap();
            client.write_all(startup).await.unwrap();
            let error = negotiation(true).accept(Socket::Unix(socket), None).await.err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{startup:?}");
        }
    }

    #[tokio::test]
    async fn rejects_repeated_encryption_requests() {
        let (mut client, socket) = UnixStream::pair().unwrap();
        client.write_all(&b"\0\0\0\x08\x04\xd2\x16\x30".repeat(5)).await.unwrap();
        let error = negotiation(true).accept(Socket::Unix(socket), None).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let mut responses = Vec::new();
        let _ = client.read_to_end(&mut responses).await;
        assert_eq!(responses, b"NNN");
    }
}
