//! Binds the admin port, which the previous sidecar on the same host may still hold. A draining sidecar keeps
//! the port until its last connection closes, because the kubelet and Prometheus still poll it. The new
//! sidecar serves traffic in the meantime, and binds the port once it is free.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::admin::{AdminEndpoints, AdminError, AdminServer};

/// How long to wait for a previous sidecar that still holds the admin port to start draining.
const PORT_HANDOVER_GRACE_PERIOD: Duration = Duration::from_secs(1);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum bytes to read when probing the process that holds the port.
const MAX_RESPONSE_BYTES: u64 = 4096;

/// Starts the admin server and returns its address. Fails if the port is in use by anything other than a
/// draining sidecar.
pub(super) async fn serve(
    address: SocketAddr,
    endpoints: AdminEndpoints,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<SocketAddr, AdminError> {
    let endpoints = Arc::new(endpoints);
    let started_at = Instant::now();
    loop {
        let error = match AdminServer::bind(address) {
            Ok(server) => {
                let address = server.address;
                tasks.spawn(server.serve(endpoints, tasks.clone(), stop.clone()));
                return Ok(address);
            }
            Err(error) => error,
        };
        let AdminError::Bind { source, .. } = &error;
        if source.kind() != io::ErrorKind::AddrInUse {
            return Err(error);
        }
        if timeout(PORT_HANDOVER_GRACE_PERIOD, is_held_by_draining_sidecar(address))
            .await
            .is_ok_and(|draining| draining.unwrap_or(false))
        {
            tracing::info!(%address, "another sidecar is draining and will serve /live, /ready and /metrics until it exits");
            let deferred = serve_when_free(address, endpoints, tasks.clone(), stop.clone());
            tasks.spawn(stop.clone().run_until_cancelled_owned(deferred));
            return Ok(address);
        }
        if started_at.elapsed() >= PORT_HANDOVER_GRACE_PERIOD {
            return Err(error);
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

async fn serve_when_free(
    address: SocketAddr,
    endpoints: Arc<AdminEndpoints>,
    tasks: TaskTracker,
    stop: CancellationToken,
) {
    let server = loop {
        sleep(BIND_RETRY_INTERVAL).await;
        if let Ok(server) = AdminServer::bind(address) {
            break server;
        }
    };
    tracing::info!(%address, "now serving /live, /ready and /metrics");
    server.serve(endpoints, tasks, stop).await;
}

async fn is_held_by_draining_sidecar(address: SocketAddr) -> io::Result<bool> {
    let ips: &[IpAddr] = match address.ip() {
        // The other process may be listening on only one address family.
        ip if ip.is_unspecified() => &[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        ip => &[ip],
    };
    let addresses: Vec<SocketAddr> = ips.iter().map(|ip| SocketAddr::new(*ip, address.port())).collect();
    let mut stream = TcpStream::connect(&*addresses).await?;
    stream.write_all(b"GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
    Ok(response.ends_with(b"\r\n\r\ndraining\n"))
}
