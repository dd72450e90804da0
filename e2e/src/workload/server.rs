//! A minimal HTTP/1.1 and HTTP/2 server with optional TLS. On shutdown, it stops accepting and lets in-flight
//! requests finish.

use std::{
    convert::Infallible,
    future::Future,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use anyhow::Context;
use bytes::Bytes;
use http::{Request, Response};
use hyper::{
    body::{Body, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::{conn::auto, graceful::GracefulShutdown},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Timeout for draining in-flight requests on shutdown, and for TLS handshakes.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

pub(super) async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
}

/// Listens on all addresses of both IP families, or on those of IPv4 if the kernel has no IPv6 support.
pub(super) async fn listen_on_all(port: u16) -> anyhow::Result<TcpListener> {
    match TcpSocket::new_v6() {
        Ok(_) => listen((Ipv6Addr::UNSPECIFIED, port).into()).await,
        Err(_) => listen((Ipv4Addr::UNSPECIFIED, port).into()).await,
    }
}

pub(super) async fn serve<H, F, B>(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    stop: CancellationToken,
    handler: H,
) where
    H: Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let graceful = GracefulShutdown::new();
    loop {
        let stream = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    super::log_progress(&format!("cannot accept: {error}"));
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            },
            () = stop.cancelled() => break,
        };
        let _ = stream.set_nodelay(true);
        let watcher = graceful.watcher();
        let handler = handler.clone();
        let tls = tls.clone();
        tokio::spawn(async move {
            match tls {
                None => serve_connection(stream, watcher, handler).await,
                Some(acceptor) => {
                    if let Ok(Ok(stream)) = timeout(GRACE_PERIOD, acceptor.accept(stream)).await {
                        serve_connection(stream, watcher, handler).await;
                    }
                }
            }
        });
    }
    drop(listener);
    if timeout(GRACE_PERIOD, graceful.shutdown()).await.is_err() {
        super::log_progress("some requests did not end in time");
    }
}

async fn serve_connection<S, H, F, B>(stream: S, watcher: hyper_util::server::graceful::Watcher, handler: H)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    H: Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let service = service_fn(move |request| {
        let response = handler(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let builder = auto::Builder::new(TokioExecutor::new());
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    // Ignore errors from clients that disconnect.
    let _ = watcher.watch(connection).await;
}
