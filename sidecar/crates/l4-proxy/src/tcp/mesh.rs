//! The TCP proxy's part in the mesh: returns silent clients that turn out to speak HTTP.

use std::time::Duration;

use sidecar_net::{
    AcceptedConnection, ConnectionPermit, HttpReturn, Stream,
    mesh::detect::{self, Detection, FirstMessage},
};

/// How long a denied client may take to send a request. One that waits for the server is reset only after that.
const DENIED_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn first_message(client: &Stream, server: &mut Stream) -> FirstMessage {
    let (Some(client), Stream::Plain(server)) = (client.as_tcp(), server) else { return FirstMessage::Other };
    server.reset_if_killed();
    detect::first_message(client, server).await
}

/// Returns `true` if a client for which there is no backend speaks HTTP. Only a denied one is waited for, because
/// any other would have been refused at once without the mesh.
pub(super) async fn starts_request(client: &Stream, is_denied: bool) -> bool {
    let Some(client) = client.as_tcp() else { return false };
    let limit = if is_denied { DENIED_REQUEST_TIMEOUT } else { Duration::ZERO };
    detect::detect(client, limit).await == Detection::Http
}

pub(super) fn return_client(mesh: HttpReturn, client: Stream, permit: ConnectionPermit) {
    if let Stream::Plain(socket) = client {
        // This fails only while the mesh shuts down.
        let _ = mesh.send(Some(AcceptedConnection::from_registered(socket, permit)));
    }
}
