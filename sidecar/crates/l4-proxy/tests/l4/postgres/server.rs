//! A mock PostgreSQL server that echoes after the startup exchange, with matching client helpers and a test
//! certificate.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};
use tokio_util::task::AbortOnDropHandle;

use crate::support::with_step_timeout;

pub(super) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
pub(super) const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];
pub(super) const CANCEL_REQUEST: [u8; 8] = [0, 0, 0, 16, 0x04, 0xd2, 0x16, 0x2e];
pub(super) const STARTUP_MESSAGE: &[u8] = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";

/// The DNS name in the test certificate.
pub(super) const SERVER_NAME: &str = "db.example.com";

pub(super) trait AsyncStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> AsyncStream for T {}

/// The process ID and secret key from `BackendKeyData`.
pub(super) type CancelKey = [u8; 8];

/// A self-signed certificate and its key, written to temporary files.
pub(crate) struct TlsFiles {
    directory: tempfile::TempDir,
    certificate: String,
    key: String,
}

impl TlsFiles {
    pub(crate) fn new() -> Self {
        let generated = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]).unwrap();
        let files = Self {
            directory: tempfile::tempdir().unwrap(),
            certificate: generated.cert.pem(),
            key: generated.signing_key.serialize_pem(),
        };
        std::fs::write(files.path("tls.crt"), &files.certificate).unwrap();
        std::fs::write(files.path("tls.key"), &files.key).unwrap();
        files
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        let chain = vec![CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap()];
        let config = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap());
        TlsAcceptor::from(Arc::new(config.unwrap()))
    }

    /// Performs a client handshake that verifies the server like `sslmode=verify-full`.
    pub(super) async fn client_handshake(
        &self,
        stream: TcpStream,
        alpn: &[&[u8]],
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap()).unwrap();
        let mut config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        let name = ServerName::try_from(SERVER_NAME).unwrap();
        with_step_timeout("a handshake", TlsConnector::from(Arc::new(config)).connect(name, stream)).await
    }
}

pub(super) struct MockPostgres {
    pub(super) address: SocketAddr,
    canceled: Arc<Mutex<Vec<CancelKey>>>,
    _accept_task: AbortOnDropHandle<()>,
}

impl MockPostgres {
    /// Starts a server whose secret keys contain `server_id`, while process IDs are the same on every server.
    /// If `tls` is set, it rejects plaintext connections.
    pub(super) async fn start(server_id: u8, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let canceled = Arc::<Mutex<Vec<CancelKey>>>::default();
        let shared = Arc::clone(&canceled);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let canceled = Arc::clone(&shared);
                let tls = tls.clone();
                connections.spawn(async move { serve(stream, server_id, tls, &canceled).await });
            }
        });
        Self { address, canceled, _accept_task: AbortOnDropHandle::new(task) }
    }

    /// Returns the keys of the cancel requests received so far.
    pub(super) fn canceled_keys(&self) -> Vec<CancelKey> {
        self.canceled.lock().unwrap().clone()
    }
}

async fn serve(
    mut stream: TcpStream,
    server_id: u8,
    tls: Option<TlsAcceptor>,
    canceled: &Mutex<Vec<CancelKey>>,
) -> io::Result<()> {
    let mut head = [0; 8];
    stream.read_exact(&mut head).await?;
    match (head, tls) {
        (SSL_REQUEST, Some(tls)) => {
            stream.write_all(b"S").await?;
            let mut stream = tls.accept(stream).await?;
            stream.read_exact(&mut head).await?;
            run_session(stream, head, server_id, canceled).await
        }
        (SSL_REQUEST, None) => {
            stream.write_all(b"N").await?;
            stream.read_exact(&mut head).await?;
            run_session(stream, head, server_id, canceled).await
        }
        (_, Some(_)) => Ok(()),
        (_, None) => run_session(stream, head, server_id, canceled).await,
    }
}

async fn run_session(
    mut stream: impl AsyncStream,
    head: [u8; 8],
    server_id: u8,
    canceled: &Mutex<Vec<CancelKey>>,
) -> io::Result<()> {
    static NEXT_SESSION_ID: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);
    if head == CANCEL_REQUEST {
        let mut key = CancelKey::default();
        stream.read_exact(&mut key).await?;
        canceled.lock().unwrap().push(key);
        return Ok(());
    }
    stream.read_exact(&mut vec![0; STARTUP_MESSAGE.len() - head.len()]).await?;
    assert_eq!(head, STARTUP_MESSAGE[..8]);
    let session_id = NEXT_SESSION_ID.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let key = [0, 0, 0, 7, server_id, server_id, server_id, session_id];
    stream.write_all(&login_response(key)).await?;
    stream.flush().await?;
    let (mut read, mut write) = split(stream);
    copy(&mut read, &mut write).await?;
    write.shutdown().await
}

/// Returns the messages that a server sends after a successful login.
pub(super) fn login_response(key: CancelKey) -> Vec<u8> {
    let messages = [
        &b"R\0\0\0\x08\0\0\0\0"[..],
        b"S\0\0\0\x11TimeZone\0UTC\0",
        &[&b"K\0\0\0\x0c"[..], &key].concat(),
        b"Z\0\0\0\x05I",
    ];
    messages.concat()
}

/// Performs the client side of the startup exchange and returns the session's cancel key.
pub(super) async fn start_session(stream: &mut impl AsyncStream) -> io::Result<CancelKey> {
    stream.write_all(STARTUP_MESSAGE).await?;
    stream.flush().await?;
    loop {
        let kind = with_step_timeout("a message", stream.read_u8()).await?;
        let length = with_step_timeout("the message length", stream.read_u32()).await?;
        let mut body = vec![0; length as usize - 4];
        with_step_timeout("the message body", stream.read_exact(&mut body)).await?;
        match kind {
            b'K' => {
                let key = body.try_into().unwrap();
                with_step_timeout("ReadyForQuery", stream.read_exact(&mut [0; 6])).await?;
                return Ok(key);
            }
            b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).into_owned())),
            _ => {}
        }
    }
}

/// Sends an `SSLRequest` or `GSSENCRequest` and returns the one-byte reply.
pub(super) async fn negotiate(stream: &mut TcpStream, request: [u8; 8]) -> u8 {
    stream.write_all(&request).await.unwrap();
    with_step_timeout("a reply", stream.read_u8()).await.unwrap()
}

/// Sends `bytes` and returns `true` if they are echoed back unchanged.
pub(super) async fn is_echoed(stream: &mut impl AsyncStream, bytes: &[u8]) -> bool {
    stream.write_all(bytes).await.unwrap();
    stream.flush().await.unwrap();
    let mut echoed = vec![0; bytes.len()];
    with_step_timeout("an echo", stream.read_exact(&mut echoed)).await.unwrap();
    echoed == bytes
}

/// Sends a cancel request on a fresh connection and waits for it to close.
pub(super) async fn send_cancel(stream: &mut impl AsyncStream, key: CancelKey) {
    stream.write_all(&[CANCEL_REQUEST, key].concat()).await.unwrap();
    stream.flush().await.unwrap();
    let mut reply = Vec::new();
    let _ = with_step_timeout("EOF", stream.read_to_end(&mut reply)).await;
    assert!(reply.is_empty(), "a cancel request should get no reply");
}
