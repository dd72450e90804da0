//! Serves the tunnels of other sidecars.

use std::{io, sync::Arc};

use crds::{diagnosis::Outcome, mesh::EdgeProtocol};
use sidecar_net::{
    AcceptedConnection, AsyncTcpStream, ConnectionPermit, Socket, Stream,
    mesh::{
        AcceptedTunnel, Admission, CallAddresses, Caller, Inspection, TunnelHeader, TunnelProtocol,
        TunnelReply, TunnelRequest, detect::FirstMessage, inspect, may_start_request,
        sniff::wait_for_greeting,
    },
};

use super::{
    Opened,
    application::{self, Connections, Delivery, is_listening, serve_http},
};
use crate::{MeshState, WrittenListener, handles::ListenerKey};

pub(super) async fn accept(
    state: &MeshState,
    socket: AsyncTcpStream,
    addresses: CallAddresses,
    is_redirected: bool,
    permit: ConnectionPermit,
) -> io::Result<Option<Opened>> {
    Ok(match state.server.accept(socket, addresses, is_redirected).await? {
        AcceptedTunnel::Shared(tunnel) => Some(Opened::SharedTunnel(tunnel, permit)),
        AcceptedTunnel::Dedicated(request) => open(state, request, permit).await?.map(Opened::Relay),
    })
}

/// Answers a request. Returns both connections if their bytes must be relayed.
pub(super) async fn open(
    state: &MeshState,
    request: TunnelRequest,
    mut permit: ConnectionPermit,
) -> io::Result<Option<Connections>> {
    if let Some(reply) = reply_without_application(state, &request) {
        return request.finish(reply).await.map(|()| None);
    }
    let address = request.addresses.destination;
    let label = request.header.protocol;
    let mut delivery = Delivery::for_address(state, address);
    let is_undeclared = matches!(delivery, Delivery::Detect);
    permit.may_pass_through = is_undeclared;
    // The caller's label can save the detection, but can never avoid the HTTP listener.
    if is_undeclared
        && (label == TunnelProtocol::Http || state.server.tunnel_admission(&request) == Admission::HttpOnly)
    {
        delivery = Delivery::Http;
    }
    let is_http =
        matches!(delivery, Delivery::Http | Delivery::Written(WrittenListener { is_http: true, .. }));
    let protocol = if is_http { EdgeProtocol::Http } else { EdgeProtocol::Tcp };
    let caller = match state.server.authorize(&request, protocol, is_undeclared) {
        Ok(caller) => caller,
        Err(caller) => {
            caller.record_connection(Outcome::Denied);
            return request.finish(TunnelReply::Denied).await.map(|()| None);
        }
    };
    if label == TunnelProtocol::Probe {
        let reply =
            if is_listening(address).await { TunnelReply::Accepted } else { TunnelReply::ApplicationDown };
        return request.finish(reply).await.map(|()| None);
    }
    if permit.check_overload() {
        caller.record_connection(Outcome::Refused);
        return request.finish(TunnelReply::Overloaded).await.map(|()| None);
    }
    if let Delivery::Written(listener) = delivery {
        if !is_http {
            caller.record_connection(Outcome::Success);
        }
        let tunnel = request.accept(caller).await?;
        drop(listener.feeder.feed(AcceptedConnection::from_registered(tunnel, permit)).await);
        return Ok(None);
    }
    let server = match connect_for(state, &request, is_http).await {
        Ok(server) => server,
        Err(outcome) => {
            caller.record_connection(outcome);
            return request.finish(TunnelReply::ApplicationDown).await.map(|()| None);
        }
    };
    let header = request.header.clone();
    let mut tunnel = request.accept(Arc::clone(&caller)).await?;
    if !is_http {
        if is_undeclared {
            return Ok(divert_http(state, &caller, &header, (tunnel, server, permit)).await);
        }
        caller.record_connection(Outcome::Success);
        return Ok(Some((tunnel, server, permit)));
    }
    if is_undeclared
        && label == TunnelProtocol::Opaque
        && !require_http(&caller, &mut tunnel, &server).await?
    {
        Stream::from(tunnel).reset_on_drop();
    } else {
        serve_http(state, address, (tunnel, server, permit), header.is_pooled).await;
    }
    Ok(None)
}

/// Connects to the application, unless the caller gives up first.
async fn connect_for(state: &MeshState, request: &TunnelRequest, is_http: bool) -> Result<Stream, Outcome> {
    if is_http {
        state
            .handles
            .get(&ListenerKey::Inbound(request.addresses.destination))
            .await
            .ok_or(Outcome::Refused)?;
    }
    tokio::select! {
        biased;
        () = request.wait_for_cancel() => Err(Outcome::Abandoned),
        server = application::connect(&request.addresses) => server.map_err(|_| Outcome::Refused),
    }
}

/// Waits for a caller that may only send requests. Counts a denial and returns `false` if either side starts
/// another protocol. As without the mesh, only the application limits this wait.
async fn require_http(caller: &Caller, socket: &mut Socket, server: &Stream) -> io::Result<bool> {
    let Socket::Tunnel(tunnel) = socket else { return Ok(false) };
    let is_http = tokio::select! {
        biased;
        is_http = may_start_request(tunnel) => is_http?,
        greeting = wait_for_greeting(server) => greeting.ok() != Some(FirstMessage::ServerGreeting),
    };
    if !is_http {
        caller.record_connection(Outcome::Denied);
        caller.log_denial(format_args!("use anything but HTTP"), true);
    }
    Ok(is_http)
}

/// Passes a tunnel to the HTTP listener if it turns out to carry HTTP, and otherwise returns the connections.
/// Either the requests count as calls or the connection does, never both.
async fn divert_http(
    state: &MeshState,
    caller: &Caller,
    header: &TunnelHeader,
    (mut socket, mut server, permit): Connections,
) -> Option<Connections> {
    let Socket::Tunnel(tunnel) = &mut socket else { return None };
    let mut inspected = inspect(tunnel, &mut server).await;
    if let Ok(Inspection::Http { has_forwarded: true }) = inspected {
        // After an orderly close, the application might take an incomplete line for a request.
        server.socket().abort();
        match application::connect(caller.addresses()).await {
            Ok(unused) => server = unused,
            Err(error) => inspected = Err(error),
        }
    }
    match inspected {
        Ok(Inspection::Http { .. }) => {
            state.server.count_as_http(tunnel, header);
            serve_http(state, caller.addresses().destination, (socket, server, permit), false).await;
        }
        Ok(detected) => {
            // With request rules, the protocol decides whether the call counts as denied.
            if caller.request_rules().is_none() || detected == Inspection::Opaque {
                caller.record_connection(Outcome::Success);
            }
            return Some((socket, server, permit));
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
