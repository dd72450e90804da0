//! Serves a connection that was sent to one of the application's ports. It is either a tunnel, or a caller without
//! an identity.

use std::{io, time::Duration};

use crds::{diagnosis::Outcome, mesh::EdgeProtocol};
use sidecar_net::{
    AcceptedConnection, AsyncTcpStream, ConnectionPermit, Socket, Stream,
    mesh::{
        Admission, CallAddresses, connect_outcome,
        detect::FirstMessage,
        sniff::{Opening, read_opening, wait_for_greeting, wait_until_readable},
    },
};
use tokio::time::timeout;

use super::{
    Opened,
    application::{self, Delivery},
    tunnel,
};
use crate::{
    MeshState,
    server_first::{CalledPort, SILENCE_TIMEOUT},
};

/// How long to wait for a caller that has to speak first.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn open(
    state: &MeshState,
    client: AsyncTcpStream,
    addresses: CallAddresses,
    mut permit: ConnectionPermit,
) -> io::Result<Option<Opened>> {
    let (opening, server) = wait_for_opening(state, &client, &addresses).await?;
    if opening == Some(Opening::Tunnel) {
        drop(server);
        return tunnel::accept(state, client, addresses, true, permit).await;
    }
    let admission = state.server.plaintext_admission(&addresses);
    if admission == Admission::Nothing {
        state.server.reject_plaintext(&client, &addresses);
        return Ok(None);
    }
    let delivery = Delivery::for_address(state, addresses.destination);
    let is_http = match (&delivery, opening) {
        (Delivery::Written(listener), _) => listener.is_http,
        (Delivery::Opaque, _) | (_, None | Some(Opening::Opaque)) => false,
        (_, Some(Opening::Http)) | (Delivery::Http, Some(Opening::PartialLine)) => true,
        _ => admission == Admission::HttpOnly,
    };
    let protocol = if is_http { EdgeProtocol::Http } else { EdgeProtocol::Tcp };
    let Some(mut client) = state.server.admit_plaintext(client, addresses, protocol) else { return Ok(None) };
    match (delivery, opening) {
        (Delivery::Written(listener), _) => {
            if !is_http {
                client.caller.record_connection(Outcome::Success);
            }
            drop(
                listener
                    .feeder
                    .feed(AcceptedConnection::from_registered(Socket::Plaintext(client), permit))
                    .await,
            );
            return Ok(None);
        }
        // Even if the port is declared as HTTP, because such callers know nothing of the mesh.
        _ if is_http => permit.may_pass_through = true,
        _ if permit.check_overload() => {
            client.caller.record_connection(Outcome::Refused);
            Stream::from(Socket::Plaintext(client)).reset_on_drop();
            return Ok(None);
        }
        (Delivery::Opaque, _) | (Delivery::Detect, None | Some(Opening::Opaque)) => {}
        _ => client.forbid_client_id_header(),
    }
    let server = match server {
        Some(server) => server,
        None => application::connect(&addresses).await,
    };
    if !is_http || server.is_err() {
        client.caller.record_connection(connect_outcome(&server));
    }
    let client = Socket::Plaintext(client);
    match server {
        Ok(server) if is_http => {
            application::serve_http(state, addresses.destination, (client, server, permit), false).await;
            Ok(None)
        }
        Ok(server) => Ok(Some(Opened::Relay((client, server, permit)))),
        Err(error) => {
            tracing::debug!(address = %addresses.destination, %error, "failed to connect to the application");
            Stream::from(client).reset_on_drop();
            Ok(None)
        }
    }
}

/// Returns the client's protocol, or `None` if it waits for the server. Also returns the connection to the
/// application, if one was needed to find that out.
async fn wait_for_opening(
    state: &MeshState,
    client: &AsyncTcpStream,
    addresses: &CallAddresses,
) -> io::Result<(Option<Opening>, Option<io::Result<Stream>>)> {
    let port = CalledPort::Inbound { caller: addresses.source.ip(), port: addresses.destination.port() };
    if let Some(opening) = opening_within(client, state.server_first.silence_timeout(port)).await? {
        return Ok((Some(opening), None));
    }
    let is_restricted = state.server.plaintext_admission(addresses) != Admission::Any;
    let delivery = Delivery::for_address(state, addresses.destination);
    let is_client_first = match &delivery {
        Delivery::Written(listener) => listener.is_http || listener.has_tls,
        Delivery::Http => true,
        Delivery::Opaque | Delivery::Detect => false,
    };
    if (is_client_first || is_restricted)
        && let Some(opening) = opening_within(client, FIRST_BYTES_TIMEOUT).await?
    {
        return Ok((Some(opening), None));
    }
    if state.server.plaintext_admission(addresses) == Admission::Nothing
        || matches!(delivery, Delivery::Written(_))
    {
        return Ok((None, None));
    }
    let server = match application::connect(addresses).await {
        Ok(server) => server,
        failed => return Ok((None, Some(failed))),
    };
    // The application's own timeout ends this wait, as it would without the mesh.
    let opening = tokio::select! {
        biased;
        readable = wait_until_readable(client) => {
            state.server_first.record(port, false);
            readable.inspect_err(|_| server.socket().abort())?;
            Some(read_opening(client).await?)
        }
        greeting = wait_for_greeting(&server) => match greeting {
            // No client has to wait for that greeting, so a late tunnel can still be recognized.
            Ok(FirstMessage::Http) => opening_within(client, FIRST_BYTES_TIMEOUT).await?.or(Some(Opening::Http)),
            Ok(FirstMessage::ServerGreeting) => {
                state.server_first.record(port, true);
                None
            }
            Ok(FirstMessage::Other) => {
                (state.server.plaintext_admission(addresses) == Admission::HttpOnly).then_some(Opening::Http)
            }
            Err(error) => return Ok((None, Some(Err(error)))),
        },
        () = state.server.wait_until_rejected(addresses) => opening_within(client, SILENCE_TIMEOUT).await?,
    };
    Ok((opening, Some(Ok(server))))
}

async fn opening_within(client: &AsyncTcpStream, limit: Duration) -> io::Result<Option<Opening>> {
    let Ok(readable) = timeout(limit, wait_until_readable(client)).await else { return Ok(None) };
    readable?;
    read_opening(client).await.map(Some)
}
