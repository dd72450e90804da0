//! Serves the application's connections: balances those to a Service, tunnels those to a pod of a headless
//! Service, and passes all others through.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use crds::{config::MeshProtocol, names::MESH_REDIRECT_PORT};
use sidecar_l4_proxy::relay;
use sidecar_net::{
    AcceptedConnection, AsyncTcpStream, ConnectTarget, ConnectionPermit, Keepalive, Socket, Stream, connect,
    mesh::{
        OpenEdgeGuard,
        detect::{Detection, detect},
    },
};
use tokio::sync::oneshot;

use super::{
    MeshState,
    directory::{Directory, ServicePort},
    handles::ListenerKey,
};

/// The application already counts as connected, so its own connect timeout cannot apply.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn serve(state: Arc<MeshState>, accepted: AcceptedConnection) {
    let Ok((Socket::Tcp(client), permit)) = accepted.register() else { return };
    let destination = match find_destination(&client) {
        Ok(destination) => destination,
        Err(error) => return reset(client.into(), &error),
    };
    let directory = state.directory();
    if let Some((target, protocol)) = directory.find_service(destination).cloned() {
        drop(directory);
        return Box::pin(balance(&state, target, protocol, client, permit)).await;
    }
    let connected = tokio::select! {
        connected = Box::pin(connect_to(&state, directory, destination, &client)) => connected,
        () = client.wait_for_error() => return,
    };
    match connected {
        Ok((server, _open)) => relay(client.into(), server).await,
        Err(error) => reset(client.into(), &error),
    }
}

/// Returns the address that the application connected to.
fn find_destination(client: &AsyncTcpStream) -> io::Result<SocketAddr> {
    let local = client.local_addr()?;
    if local.port() != MESH_REDIRECT_PORT {
        return Ok(local);
    }
    match client.original_destination()? {
        original if original == local => Err(io::Error::other("the connection was not redirected")),
        original => Ok(original),
    }
}

async fn resolve_protocol(protocol: MeshProtocol, client: &AsyncTcpStream) -> Detection {
    match protocol {
        MeshProtocol::Detect => detect(client).await,
        MeshProtocol::Http => Detection::Http,
        MeshProtocol::Opaque => Detection::Opaque,
    }
}

/// Passes a connection to the Service's HTTP or TCP listener. A silent client goes to the TCP listener, which
/// connects to a backend and returns the client if the first bytes are HTTP after all.
async fn balance(
    state: &MeshState,
    target: ServicePort,
    protocol: MeshProtocol,
    client: AsyncTcpStream,
    permit: ConnectionPermit,
) {
    let detection = resolve_protocol(protocol, &client).await;
    let (http_return, returned) = oneshot::channel();
    let http_return = (detection == Detection::Undecided).then_some(http_return);
    let mut connection = AcceptedConnection::with_http_return(Socket::Tcp(client), permit, http_return);
    if detection != Detection::Http {
        feed(state, &ListenerKey::Tcp(target.clone()), connection).await;
        let Ok(returned) = returned.await else { return };
        connection = returned;
    }
    feed(state, &ListenerKey::Http(target), connection).await;
}

async fn feed(state: &MeshState, key: &ListenerKey, connection: AcceptedConnection) {
    if let Err(connection) = state.handles.feed(key, connection).await
        && let Ok((client, _)) = connection.register()
    {
        reset(client.into(), &io::Error::other(format!("{key} is not available")));
    }
}

/// Connects to an address that is not a Service's. Also returns a guard that counts the connection as open.
async fn connect_to(
    state: &MeshState,
    directory: Arc<Directory>,
    destination: SocketAddr,
    client: &AsyncTcpStream,
) -> io::Result<(Stream, Option<OpenEdgeGuard>)> {
    if destination.ip().is_loopback() {
        // This is the sidecar's own address for a captured name, so connecting to it would loop.
        return Err(io::Error::other("the Service has just left the mesh"));
    }
    let pod = match state.options.is_sidecar_port(destination.port()) {
        true => None,
        false => directory.find_pod(destination, &state.client).await,
    };
    let (server, open) = match pod {
        Some((peer, protocol)) => {
            let is_http = resolve_protocol(protocol, client).await == Detection::Http;
            let socket = peer.connect_for_relay(is_http, CONNECT_TIMEOUT).await?;
            let open = peer.track_plaintext(&socket);
            (socket.into(), open)
        }
        None => {
            (connect(ConnectTarget::new(&destination.into(), None), &[], &[], CONNECT_TIMEOUT).await?, None)
        }
    };
    // The application's own keepalive probes reach only the sidecar.
    Stream::socket(&server).enable_keepalive(&Keepalive::default())?;
    Ok((server, open))
}

fn reset(mut client: Stream, error: &io::Error) {
    tracing::debug!(%error, "failed to forward an outbound connection");
    client.reset_on_drop();
}
