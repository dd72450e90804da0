//! Serves the tunnels of other sidecars.
//!
//! The application is dialed at the address on which the tunnel arrived, which is the pod's IP. A port that is
//! bound to the loopback address therefore stays private.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use crds::{config::MeshProtocol, mesh::EdgeProtocol, units::Address};
use sidecar_l4_proxy::relay;
use sidecar_net::{
    AcceptedConnection, ConnectTarget, ConnectionPermit, Socket, Stream, connect,
    mesh::{CallOutcome, Caller, TunnelHeader, TunnelProtocol, TunnelReply, TunnelRequest, carries_http},
    probe_half_open,
};

use super::{MeshState, WrittenListener, handles::ListenerKey};

/// Shorter than the connect timeout of the mesh's clients, so that they learn the reason.
const APPLICATION_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// An accepted tunnel and its connection to the application.
type Connections = (Socket, Stream, ConnectionPermit);

/// Where a tunnel leads.
enum Delivery {
    /// A listener of the configuration has the port.
    Written(WrittenListener),
    Http,
    Opaque,
    /// No Service declares the protocol, so the first bytes decide.
    Detect,
}

pub(super) async fn serve(state: Arc<MeshState>, accepted: AcceptedConnection) {
    let Ok((Socket::Tcp(socket), permit)) = accepted.register() else { return };
    let (Ok(local), Ok(peer)) = (socket.local_addr(), socket.peer_addr()) else { return };
    // Boxed, so that a long connection does not keep the memory of its handshake.
    let opened = Box::pin(async {
        let request = state.server.accept(socket).await?;
        let application = SocketAddr::new(local.ip().to_canonical(), request.header.port);
        let connections = open(&state, request, application, permit).await?;
        io::Result::Ok(connections.map(|connections| (application.port(), connections)))
    });
    match opened.await {
        Ok(Some((port, (tunnel, application, _permit)))) => tokio::select! {
            () = relay(tunnel.into(), application) => {}
            // From then on, the application may trust the identity header on this port.
            () = state.wait_until_declared_http(port) => {}
        },
        Ok(None) => {}
        Err(error) => {
            // A client that only connects and leaves is usually a port scanner or a TCP probe.
            let is_disconnect =
                matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
            if !is_disconnect && state.log_throttle.should_log() {
                tracing::warn!(%peer, %error, "failed to accept a mesh tunnel");
            }
        }
    }
}

/// Answers a request. Returns both connections if their bytes must be relayed.
async fn open(
    state: &MeshState,
    request: TunnelRequest,
    application: SocketAddr,
    permit: ConnectionPermit,
) -> io::Result<Option<Connections>> {
    if let Some(reply) = reply_without_application(state, &request) {
        return request.finish(reply).await.map(|()| None);
    }
    let address = Address::from(application);
    let delivery = choose_delivery(state, &address, &request);
    let is_http =
        matches!(delivery, Delivery::Http | Delivery::Written(WrittenListener { is_http: true, .. }));
    let caller = match state
        .server
        .authorize(&request, if is_http { EdgeProtocol::Http } else { EdgeProtocol::Tcp })
    {
        Ok(caller) => caller,
        Err(caller) => {
            record(&caller, true);
            return request.finish(TunnelReply::Denied).await.map(|()| None);
        }
    };
    let target = ConnectTarget::new(&address, None);
    let is_listening = || async { probe_half_open(target, APPLICATION_CONNECT_TIMEOUT).await.is_ok() };
    if request.header.protocol == TunnelProtocol::Probe {
        let reply = if is_listening().await { TunnelReply::Accepted } else { TunnelReply::ApplicationDown };
        return request.finish(reply).await.map(|()| None);
    }
    // HTTP listeners count each request themselves. A tunnel that they cannot take is simply closed, which
    // happens only during a reload or a shutdown.
    match delivery {
        Delivery::Written(listener) => {
            if !is_http {
                record(&caller, false);
            }
            let tunnel = request.accept(caller).await?;
            drop(listener.feeder.feed(AcceptedConnection::from_registered(tunnel, permit)).await);
            return Ok(None);
        }
        Delivery::Http => {
            let key = ListenerKey::Inbound(application);
            if is_listening().await && state.handles.get(&key).await.is_some() {
                let tunnel = request.accept(caller).await?;
                drop(state.handles.feed(&key, AcceptedConnection::from_registered(tunnel, permit)).await);
                return Ok(None);
            }
        }
        Delivery::Opaque | Delivery::Detect => {
            if let Ok(server) = connect(target, &[], &[], APPLICATION_CONNECT_TIMEOUT).await {
                record(&caller, false);
                let header = request.header.clone();
                let connections = (request.accept(caller).await?, server, permit);
                return Ok(match delivery {
                    Delivery::Detect => divert_http(state, &header, application, connections).await,
                    _ => Some(connections),
                });
            }
        }
    }
    record(&caller, true);
    request.finish(TunnelReply::ApplicationDown).await.map(|()| None)
}

/// Passes a tunnel to the HTTP listener if it turns out to carry HTTP, and otherwise returns the connections.
async fn divert_http(
    state: &MeshState,
    header: &TunnelHeader,
    application: SocketAddr,
    (mut socket, mut server, permit): Connections,
) -> Option<Connections> {
    let Socket::Tunnel(tunnel) = &mut socket else { return None };
    match carries_http(tunnel, &mut server).await {
        Ok(false) => return Some((socket, server, permit)),
        Ok(true) => {
            // After an orderly close, the application might take an incomplete line for a request.
            server.reset_on_drop();
            drop(server);
            state.server.count_as_http(tunnel, header);
            let connection = AcceptedConnection::from_registered(socket, permit);
            drop(state.handles.feed(&ListenerKey::Inbound(application), connection).await);
        }
        Err(_) => {
            server.reset_on_drop();
            Stream::from(socket).reset_on_drop();
        }
    }
    None
}

/// Returns the reply to a request that does not concern this pod's application.
fn reply_without_application(state: &MeshState, request: &TunnelRequest) -> Option<TunnelReply> {
    let header = &request.header;
    let uids = header.pod_uid.as_ref().zip(state.options.pod_uid.as_ref());
    match header.port {
        _ if uids.is_some_and(|(expected, actual)| expected != actual) => Some(TunnelReply::WrongPod),
        0 if header.protocol == TunnelProtocol::Probe => Some(TunnelReply::Accepted),
        port if port == 0 || state.options.is_sidecar_port(port) => Some(TunnelReply::ApplicationDown),
        _ => None,
    }
}

fn choose_delivery(state: &MeshState, application: &Address, request: &TunnelRequest) -> Delivery {
    let written = state.written_listeners.read();
    if let Some(listener) = written.iter().find(|listener| listener.endpoint.is_reachable_at(application)) {
        return Delivery::Written(listener.clone());
    }
    match state.declared_protocol(request.header.port) {
        MeshProtocol::Http => Delivery::Http,
        MeshProtocol::Opaque => Delivery::Opaque,
        // The caller's label can save the detection, but can never avoid the HTTP listener.
        MeshProtocol::Detect if request.header.protocol == TunnelProtocol::Http => Delivery::Http,
        MeshProtocol::Detect => Delivery::Detect,
    }
}

fn record(caller: &Caller, has_failed: bool) {
    caller.edge().record(&CallOutcome {
        has_failed,
        is_denied: caller.is_denied(),
        ..CallOutcome::default()
    });
}
