//! Serves the connections to this pod: the tunnels of other sidecars and, where kernel rules redirect the
//! application's ports, plaintext callers too.
//!
//! The application is dialed at the address that the caller used, which is the pod's IP. A port that is bound to
//! the loopback address therefore stays private.

mod application;
mod redirected;
mod tunnel;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use crds::{config::MeshProtocol, mesh::MeshCapture};
use futures::FutureExt;
use sidecar_l4_proxy::relay;
use sidecar_net::{
    AcceptedConnection, AsyncTcpStream, ConnectionPermit, Socket, is_local_address,
    mesh::{CallAddresses, InboundTunnel, TunnelReply},
    to_canonical_address,
};
use tokio_util::task::TaskTracker;

use self::application::{Connections, written_listener};
use super::MeshState;

/// The work that remains for a connection that no listener has taken.
enum Opened {
    Relay(Connections),
    SharedTunnel(InboundTunnel, ConnectionPermit),
}

pub(super) async fn serve(state: Arc<MeshState>, accepted: AcceptedConnection) {
    let Ok((Socket::Tcp(socket), permit)) = accepted.register() else { return };
    let Ok(peer) = socket.peer_addr().map(to_canonical_address) else { return };
    // Boxed, so that a long connection does not keep the memory of its handshake.
    let opened = Box::pin(open(&state, socket, peer, permit)).await;
    match opened {
        Ok(Some(Opened::Relay(connections))) => relay_to_application(&state, connections).await,
        Ok(Some(Opened::SharedTunnel(tunnel, permit))) => serve_streams(&state, tunnel, peer, permit).await,
        Ok(None) => {}
        Err(error) => log_error(&state, peer, &error),
    }
}

/// Runs a task for each connection in a shared tunnel.
async fn serve_streams(
    state: &Arc<MeshState>,
    tunnel: InboundTunnel,
    peer: SocketAddr,
    permit: ConnectionPermit,
) {
    let tasks = TaskTracker::new();
    let served = state.server.serve(tunnel, |request| {
        let Some(permit) = permit.try_fork() else {
            // A shared tunnel takes a reply without waiting.
            return drop(request.finish(TunnelReply::Overloaded).now_or_never());
        };
        let state = Arc::clone(state);
        tasks.spawn_local(async move {
            // A stream fails only if its caller has left or its tunnel has failed.
            let Ok(Some(connections)) = Box::pin(tunnel::open(&state, request, permit)).await else { return };
            relay_to_application(&state, connections).await;
        });
    });
    // A pod that vanishes leaves its tunnels to time out.
    if let Err(error) = served.await
        && error.raw_os_error().is_none()
    {
        log_error(state, peer, &error);
    }
    tasks.close();
    tasks.wait().await;
}

async fn relay_to_application(state: &MeshState, (client, application, _permit): Connections) {
    let is_tunnel = client.as_tunnel().is_some();
    let port = client.local_address().map_or(0, |address| address.port());
    tokio::select! {
        () = relay(client.into(), application, None) => {}
        // From then on, the application may trust the identity header on this port.
        () = state.wait_until_declared_http(port), if is_tunnel => {}
    }
}

fn log_error(state: &MeshState, peer: SocketAddr, error: &io::Error) {
    // A client that only connects and leaves is usually a port scanner or a TCP probe.
    let is_disconnect = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
    if !is_disconnect && state.log_throttle.should_log() {
        tracing::warn!(%peer, %error, "failed to accept a mesh tunnel");
    }
}

/// Resets the open tunnels that may no longer continue. Call this periodically.
pub(super) fn verify_open_tunnels(state: &MeshState) {
    state.server.verify_open_tunnels(|address| {
        written_listener(state, address).is_none()
            && state.declared_protocol(address.port()) == MeshProtocol::Http
    });
}

async fn open(
    state: &MeshState,
    socket: AsyncTcpStream,
    source: SocketAddr,
    permit: ConnectionPermit,
) -> io::Result<Option<Opened>> {
    let local = to_canonical_address(socket.local_addr()?);
    let destination = match state.options.capture {
        MeshCapture::Transparent => socket.original_destination().map_or(local, to_canonical_address),
        _ => local,
    };
    let ip = destination.ip();
    // The rules rewrite a packet before the kernel would drop it for its destination.
    if ip != local.ip() && (ip.is_loopback() || ip.is_unspecified() || !is_local_address(ip)) {
        return Err(io::Error::other(format!("{ip} is not an address of this pod")));
    }
    if let Some(group) = written_listener(state, destination).filter(|listener| listener.is_cache_group) {
        drop(group.feeder.feed(AcceptedConnection::from_registered(Socket::Tcp(socket), permit)).await);
        return Ok(None);
    }
    let keeps_source = source.ip() != ip && is_routable(source.ip()) && state.keeps_caller_address();
    let addresses = CallAddresses { source, destination, keeps_source };
    match destination.port() == local.port() {
        true => tunnel::accept(state, socket, addresses, false, permit).await,
        false => redirected::open(state, socket, addresses, permit).await,
    }
}

fn is_routable(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}
