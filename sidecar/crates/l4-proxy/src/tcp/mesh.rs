//! The TCP proxy's part in the mesh: counts its calls, and returns silent clients that turn out to speak HTTP.

use std::sync::Arc;

use crds::mesh::EdgeProtocol;
use sidecar_core::balance::Backend;
use sidecar_net::{
    AcceptedConnection, ConnectionPermit, HttpReturn, Stream,
    mesh::{CallOutcome, detect},
};

use super::counters::BackendCounters;

/// Waits until either side speaks, and returns `true` if the client has started an HTTP request.
pub(super) async fn speaks_http(client: &Stream, server: &mut Stream) -> bool {
    let (Some(client), Stream::Plain(server)) = (client.as_tcp(), server) else { return false };
    detect::is_http_once_either_speaks(client, server).await
}

pub(super) fn return_client(mesh: HttpReturn, client: Stream, permit: ConnectionPermit) {
    if let Stream::Plain(socket) = client {
        // This fails only while the mesh shuts down.
        let _ = mesh.send(AcceptedConnection::from_registered(socket, permit));
    }
}

pub(super) fn record_call(backend: Option<&Arc<Backend<BackendCounters>>>, has_failed: bool) {
    if let Some(peer) = backend.and_then(|backend| backend.tunnel.as_ref()) {
        peer.record(EdgeProtocol::Tcp, &CallOutcome { has_failed, ..CallOutcome::default() });
    }
}
