//! An HTTPS server for HTTP/1.1 and HTTP/2 that drains in-flight requests on shutdown.
//!
//! No client can starve the others: a connection must send its first request promptly, and connections per
//! address are limited. The webhook and the identity endpoint use separate listeners, so neither can exhaust
//! the other's connections.

mod peers;

use std::{
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    middleware::{self, Next},
};
use futures::TryFutureExt;
use hyper::{
    Request, Version,
    body::Incoming,
    header::{self, HeaderValue},
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::graceful::GracefulConnection,
};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::danger::ClientCertVerifier,
};
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use tracing::{debug, warn};

use peers::{ConnectionSlot, PerIpLimiter};

const ALPN_H2: &[u8] = b"h2";

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// An HTTP/2 connection is closed if a ping is not acknowledged within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay after an accept error, such as too many open files, that would otherwise recur immediately.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);

/// Listen backlog, capped by `net.core.somaxconn`. A rollout can make a thousand sidecars connect at the same
/// time. With tokio's default of 128, the excess would be dropped and would retry seconds later or never.
const LISTEN_BACKLOG: u32 = 4096;

/// Opens a listening socket. A socket on `[::]` also accepts IPv4 connections.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let address = effective_bind_address(address, TcpSocket::new_v6().is_ok());
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // Override the node's default (`net.ipv6.bindv6only`).
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Replaces `[::]` with `0.0.0.0` if the kernel has no IPv6 support.
fn effective_bind_address(address: SocketAddr, has_ipv6: bool) -> SocketAddr {
    match address.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6 {
        true => (Ipv4Addr::UNSPECIFIED, address.port()).into(),
        false => address,
    }
}

/// Builds a TLS 1.2 and 1.3 server configuration. ALPN offers HTTP/2 first, which API servers prefer.
pub fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    client_verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(crate::crypto::provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(client_verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN_H2.to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Per-listener limits that keep one client from starving the others.
#[derive(Debug, Clone, Copy)]
pub struct ServerLimits {
    /// Maximum number of concurrent connections. Further ones wait in the listen backlog.
    pub max_connections: usize,
    /// Maximum number of concurrent connections from one IP address. Further ones are closed.
    pub max_connections_per_ip: usize,
    /// Maximum number of concurrent requests on one HTTP/2 connection.
    pub max_concurrent_streams: u32,
    /// Maximum unread bytes buffered per connection. This also limits the size of an HTTP/1.1 request head.
    pub max_buffer_bytes: u32,
    /// How long a new connection may take to send its first request. Legitimate clients send one immediately.
    pub first_request_timeout: Duration,
    /// How long a connection may be idle between requests.
    pub idle_timeout: Duration,
    /// Age at which an HTTP/2 connection is shut down gracefully, so that idle ones do not stay open forever.
    /// The client then reconnects.
    pub max_connection_age: Duration,
    /// How long in-flight requests may delay the graceful shutdown of a connection.
    pub drain_timeout: Duration,
    /// Replaces these limits for an HTTP/2 client once it has presented a certificate. Such connections are
    /// counted separately, and are closed if there are too many.
    pub authenticated: Option<&'static ServerLimits>,
}

/// Request extension that holds the client's TLS certificate.
#[derive(Debug, Clone)]
pub struct PeerCertificate(pub CertificateDer<'static>);

/// Request extension for gracefully closing the HTTP/2 connection that carried the request. The client then
/// reconnects, possibly to another replica. For HTTP/1.1, use `Connection: close` instead.
#[derive(Debug, Clone, Default)]
pub struct ConnectionCloser(CancellationToken);

impl ConnectionCloser {
    /// Starts a graceful shutdown, which lets in-flight requests finish.
    pub(crate) fn close_gracefully(&self) {
        self.0.cancel();
    }

    /// Waits until the connection starts to shut down, for any reason.
    pub(crate) async fn closing(&self) {
        self.0.cancelled().await;
    }
}

impl ServerLimits {
    /// Limits for the webhook. API servers call webhooks over HTTP/1.1, so each in-flight admission needs a
    /// connection. An API server makes up to 200 by default, and three API servers may share one proxy
    /// address.
    ///
    /// The idle timeout exceeds the API server's 90 s, so that the API server closes idle connections first.
    /// Otherwise a request could race with our close and fail the pod's creation.
    pub const WEBHOOK: Self = Self {
        max_connections: 1024,
        max_connections_per_ip: 640,
        max_concurrent_streams: 256,
        max_buffer_bytes: 128 << 10,
        first_request_timeout: Duration::from_secs(10),
        idle_timeout: Duration::from_secs(150),
        max_connection_age: Duration::from_secs(3600),
        drain_timeout: Duration::from_secs(30),
        authenticated: None,
    };

    /// Limits for the identity endpoint, which each sidecar calls about once a day. All sidecars on a node
    /// may share one address. Excess connections after a rollout wait in the listen backlog, where they do
    /// not delay in-flight requests.
    pub const IDENTITY: Self = Self {
        max_connections: 256,
        max_connections_per_ip: 128,
        max_concurrent_streams: 4,
        max_buffer_bytes: 16 << 10,
        first_request_timeout: Duration::from_secs(5),
        idle_timeout: Duration::from_secs(10),
        max_connection_age: Duration::from_secs(60),
        drain_timeout: Duration::from_secs(30),
        authenticated: Some(&Self::LOOKUP),
    };

    /// Limits for address lookups, which share the identity endpoint's port. Each meshed sidecar holds one
    /// connection with one stream.
    const LOOKUP: Self = Self {
        max_concurrent_streams: 2,
        max_connection_age: Duration::from_secs(24 * 3600),
        drain_timeout: Duration::from_secs(5),
        ..Self::RELAY
    };

    /// Limits for the relay. Each sidecar holds one connection, which carries one watch for its configuration
    /// and one per Service. It reconnects after renewing its certificate.
    pub const RELAY: Self = Self {
        max_connections: 20_000,
        max_connections_per_ip: 1024,
        max_concurrent_streams: 256,
        max_buffer_bytes: 16 << 10,
        first_request_timeout: Duration::from_secs(5),
        idle_timeout: Duration::from_secs(60),
        max_connection_age: Duration::from_secs(4 * 3600),
        drain_timeout: Duration::from_secs(660),
        authenticated: None,
    };
}

/// Adds `Connection: close` to HTTP/1.1 responses once `draining` is canceled, so that a client's next
/// request does not race with the close. HTTP/2 uses GOAWAY instead.
pub(crate) fn with_connection_close(router: Router, draining: CancellationToken) -> Router {
    router.layer(middleware::from_fn(move |request: axum::extract::Request, next: Next| {
        let draining = draining.clone();
        let is_h1 = request.version() < Version::HTTP_2;
        async move {
            let mut response = next.run(request).await;
            if is_h1 && draining.is_cancelled() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        }
    }))
}

/// Serves until `shutdown` is canceled, then drains in-flight requests for at most `grace`. Each new
/// connection uses the latest `tls` configuration.
pub async fn serve(
    limits: ServerLimits,
    listener: TcpListener,
    tls: Arc<ArcSwap<ServerConfig>>,
    router: Router,
    shutdown: CancellationToken,
    grace: Duration,
) {
    let permits = Arc::new(Semaphore::new(limits.max_connections));
    let peers = PerIpLimiter::new(limits.max_connections_per_ip);
    let authenticated = limits.authenticated.map(|limits| Arc::new(AuthenticatedPool::new(limits)));
    let mut connections = JoinSet::new();
    while let Some((stream, address, permit)) =
        shutdown.run_until_cancelled(accept(&listener, &permits)).await
    {
        while connections.try_join_next().is_some() {}
        let Some(slot) = peers.try_acquire(address) else {
            debug!(%address, "rejected connection: this address already has {} open", limits.max_connections_per_ip);
            continue;
        };
        let acceptor = TlsAcceptor::from(tls.load_full());
        let router = router.clone();
        let shutdown = shutdown.clone();
        let authenticated = authenticated.clone();
        connections.spawn(async move {
            let mut _guards = (permit, slot);
            let mut limits = &limits;
            // The handshake and the stream are large. Boxing keeps copies of them out of this long-lived task.
            let handshake = Box::pin(timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream).map_ok(Box::new)));
            let Ok(Ok(stream)) = handshake.await else {
                debug!("TLS handshake failed or timed out");
                return;
            };
            if let Some(pool) = authenticated.filter(|_| is_authenticated_http2(&stream)) {
                let Some((permit, slot)) = pool.try_acquire(address) else {
                    debug!(%address, "rejected connection: too many sidecars are connected");
                    return;
                };
                _guards = (Some(permit), slot);
                limits = pool.limits;
            }
            serve_tls_connection(stream, address, router, limits, shutdown).await;
        });
    }
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    if timeout(grace, finished).await.is_err() {
        warn!(
            connections = connections.len(),
            "grace period expired; closing connections with requests still in flight"
        );
    }
    connections.shutdown().await;
}

/// Counts the connections to which [`ServerLimits::authenticated`] applies.
struct AuthenticatedPool {
    limits: &'static ServerLimits,
    permits: Arc<Semaphore>,
    peers: PerIpLimiter,
}

impl AuthenticatedPool {
    fn new(limits: &'static ServerLimits) -> Self {
        let permits = Arc::new(Semaphore::new(limits.max_connections));
        Self { limits, permits, peers: PerIpLimiter::new(limits.max_connections_per_ip) }
    }

    fn try_acquire(&self, address: IpAddr) -> Option<(OwnedSemaphorePermit, ConnectionSlot)> {
        Some((Arc::clone(&self.permits).try_acquire_owned().ok()?, self.peers.try_acquire(address)?))
    }
}

fn is_authenticated_http2(stream: &TlsStream<TcpStream>) -> bool {
    let session = stream.get_ref().1;
    session.alpn_protocol() == Some(ALPN_H2) && session.peer_certificates().is_some()
}

/// Serves one connection using the protocol negotiated by ALPN, and adds the peer address to each request as
/// an extension.
async fn serve_tls_connection(
    stream: Box<TlsStream<TcpStream>>,
    address: IpAddr,
    router: Router,
    limits: &ServerLimits,
    shutdown: CancellationToken,
) {
    let session = stream.get_ref().1;
    let is_h2 = session.alpn_protocol() == Some(ALPN_H2);
    let peer = session.peer_certificates().and_then(<[_]>::first);
    let peer = peer.map(|certificate| PeerCertificate(certificate.clone().into_owned()));
    let request_seen = CancellationToken::new();
    let end = ConnectionCloser::default();
    let on_request = request_seen.clone();
    let closer = end.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        on_request.cancel();
        request.extensions_mut().insert(closer.clone());
        request.extensions_mut().insert(ConnectInfo(address));
        if let Some(peer) = &peer {
            request.extensions_mut().insert(peer.clone());
        }
        Box::pin(router.clone().oneshot(request.map(Body::new)))
    });
    let stream = TokioIo::new(stream);
    let serving = async {
        if is_h2 {
            let end = async {
                drop(timeout(limits.max_connection_age, shutdown.run_until_cancelled(end.closing())).await);
                end.close_gracefully();
            };
            drive_connection(Box::pin(http2_builder(limits).serve_connection(stream, service)), end, limits)
                .await
        } else {
            // HTTP/1.1 connections are not closed at a maximum age, because a new request could race with the
            // close. They are closed by the idle timeout instead.
            let connection = http1_builder(limits).serve_connection(stream, service);
            drive_connection(Box::pin(connection), shutdown.cancelled(), limits).await
        }
    };
    let no_first_request = async {
        if timeout(limits.first_request_timeout, request_seen.cancelled()).await.is_ok() {
            pending().await
        }
    };
    tokio::select! {
        result = serving => if let Err(error) = result {
            debug!(%error, "connection closed with an error");
        },
        () = no_first_request => debug!("closing connection: no request received"),
    }
}

/// Drives a connection to completion. Once `shutdown` completes, in-flight requests get `drain_timeout` to
/// finish.
async fn drive_connection<C: GracefulConnection>(
    mut connection: Pin<Box<C>>,
    shutdown: impl Future<Output = ()>,
    limits: &ServerLimits,
) -> Result<(), C::Error> {
    tokio::select! {
        result = connection.as_mut() => return result,
        () = shutdown => connection.as_mut().graceful_shutdown(),
    }
    timeout(limits.drain_timeout, connection).await.unwrap_or(Ok(()))
}

fn http1_builder(limits: &ServerLimits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    let buffer = usize::try_from(limits.max_buffer_bytes).unwrap_or(usize::MAX);
    builder.timer(TokioTimer::new()).header_read_timeout(limits.idle_timeout).max_buf_size(buffer);
    builder
}

fn http2_builder(limits: &ServerLimits) -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.max_concurrent_streams)
        .initial_connection_window_size(limits.max_buffer_bytes)
        .initial_stream_window_size(limits.max_buffer_bytes)
        .keep_alive_interval(limits.idle_timeout)
        .keep_alive_timeout(PING_TIMEOUT);
    builder
}

/// Waits for a connection permit, then accepts the next connection.
async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> (TcpStream, IpAddr, Option<OwnedSemaphorePermit>) {
    let permit = permits.clone().acquire_owned().await.ok();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                if let Err(error) = stream.set_nodelay(true) {
                    debug!(%error, "failed to set TCP_NODELAY; the peer has probably disconnected");
                }
                return (stream, peer.ip().to_canonical(), permit);
            }
            Err(error) => {
                warn!(%error, "failed to accept connection");
                sleep(ACCEPT_ERROR_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn wildcard_listener_is_dual_stack() {
        let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let listener = listen(any).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        let (_, peer) = listener.accept().await.unwrap();
        assert_eq!(peer.ip().to_canonical(), Ipv4Addr::LOCALHOST);
        assert_eq!(effective_bind_address(any, true), any);
        assert_eq!(effective_bind_address(any, false), SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let loopback = SocketAddr::from((Ipv6Addr::LOCALHOST, 0));
        assert_eq!(
            effective_bind_address(loopback, false),
            loopback,
            "a specific IPv6 address has no fallback"
        );
    }

    #[tokio::test]
    async fn backlog_holds_connection_burst() {
        let allowed = fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let count = allowed.trim().parse().unwrap_or(0).min(1_000);
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        for number in 1..=count {
            let connected = timeout(Duration::from_secs(20), TcpStream::connect(address)).await;
            waiting.push(
                connected
                    .unwrap_or_else(|_| panic!("connection {number} did not fit in the backlog"))
                    .unwrap(),
            );
        }
    }
}
