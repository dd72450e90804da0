//! The admin server. It serves `/live`, `/ready`, `/metrics` and `/status` on the pod's address for the
//! kubelet, Prometheus and the operator. `/quit`, the only endpoint that changes state, is restricted to
//! processes in the pod.
//!
//! Each connection serves one request. Connections are limited in number and duration, so that idle clients
//! cannot make the kubelet's probes time out. The application's probes have their own limits.

mod caller;
mod credentials;
pub(crate) mod health;
mod respond;

use std::{io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

pub(crate) use self::health::RejectedListener;
pub use self::health::{LifecyclePhase, SidecarHealth};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
pub use respond::AdminEndpoints;
use sidecar_net::{HopChain, ListenerEndpoint};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::caller::AdminCaller;

/// Maximum concurrent admin connections. This is enough for probes and scrapers, and bounds memory use.
const MAX_CONNECTIONS: usize = 64;
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum lifetime of a connection, even if it is active.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed `accept`, for example when file descriptors are exhausted.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);

/// An error starting the admin server.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(
        "failed to serve /live, /ready and /metrics on {address} ({source}); free the port, or set --admin-address"
    )]
    Bind { address: SocketAddr, source: io::Error },
}

/// The admin HTTP server, bound to its address.
pub struct AdminServer {
    listener: TcpListener,
    /// The bound address, with the actual port if port 0 was requested.
    pub address: SocketAddr,
    /// Registers the admin port for loop detection. As a result, the sidecar's listeners record each
    /// connection that they forward to this port. The admin server uses those records to tell forwarded
    /// clients from local processes.
    _loop_detection_registration: Arc<HopChain>,
}

impl AdminServer {
    pub fn bind(address: SocketAddr) -> Result<Self, AdminError> {
        let bind_error = |source| AdminError::Bind { address, source };
        let listener = sidecar_net::bind_ip(address).and_then(TcpListener::from_std).map_err(bind_error)?;
        let address = listener.local_addr().map_err(bind_error)?;
        let registration = HopChain::register_listener(ListenerEndpoint {
            name: "admin".into(),
            address: address.into(),
            is_udp: false,
        });
        Ok(Self { listener, address, _loop_detection_registration: registration })
    }

    /// Accepts connections until `stop` is canceled.
    pub async fn serve(self, endpoints: Arc<AdminEndpoints>, tasks: TaskTracker, stop: CancellationToken) {
        let connection_limit = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let permit = connection_limit.clone().acquire_owned();
            let accepted = stop.run_until_cancelled(async { (permit.await, self.listener.accept().await) });
            match accepted.await {
                Some((Ok(permit), Ok((stream, peer)))) => {
                    let caller = AdminCaller::classify(peer, self.address.port());
                    let connection = serve_connection(stream, caller, endpoints.clone(), permit);
                    tasks.spawn(stop.clone().run_until_cancelled_owned(connection));
                }
                Some((_, Err(error))) => {
                    tracing::warn!(%error, "failed to accept admin connection");
                    time::sleep(ACCEPT_ERROR_DELAY).await;
                }
                Some((Err(_), _)) | None => return,
            }
        }
    }
}

async fn serve_connection(
    stream: TcpStream,
    caller: AdminCaller,
    endpoints: Arc<AdminEndpoints>,
    permit: OwnedSemaphorePermit,
) {
    let probe_started = Notify::new();
    let peer_ip = stream.peer_addr().ok().map(|peer| peer.ip().to_canonical());
    let service = service_fn(|request| {
        let endpoints = &endpoints;
        let probe_started = &probe_started;
        async move {
            let Some(probe) = endpoints.app_probes.find(&request) else {
                return Ok(endpoints.serve(&request, caller).await);
            };
            probe_started.notify_one();
            let as_caller = peer_ip.filter(|_| endpoints.keeps_caller_address());
            let outcome = probe.respond(request.headers(), as_caller).await;
            outcome.map(|(status, body)| respond::text_response(status, body))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .keep_alive(false)
        .max_buf_size(16 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = &mut connection => result,
        () = time::sleep(CONNECTION_TIMEOUT) => return,
        () = probe_started.notified() => {
            // A slow application must not make the sidecar's own probes wait.
            drop(permit);
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "admin connection closed with an error");
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn held_connections_block_probes_only_briefly() {
        let server = AdminServer::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = server.address;
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let endpoints = AdminEndpoints::new(Arc::new(SidecarHealth::new()), Registry::default());
        tasks.spawn(server.serve(Arc::new(endpoints), tasks.clone(), stop.clone()));
        let mut held = Vec::new();
        for index in 0..MAX_CONNECTIONS {
            let mut stream = TcpStream::connect(address).await.unwrap();
            // Half of the clients stay silent. The others send one request and keep the connection open.
            if index % 2 == 0 {
                stream.write_all(b"GET /live HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
            }
            held.push(stream);
        }
        let mut probe = TcpStream::connect(address).await.unwrap();
        probe.write_all(b"GET /live HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut response = Vec::new();
        time::timeout(HEADER_READ_TIMEOUT * 3, probe.read_to_end(&mut response)).await.unwrap().unwrap();
        assert!(response.starts_with(b"HTTP/1.1 200 OK"), "{}", String::from_utf8_lossy(&response));
        drop(held);
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }
}
