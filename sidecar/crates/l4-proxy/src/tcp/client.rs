//! Handles one downstream connection from accept to close: terminates TLS if configured, connects to a
//! backend and runs the session. If the backend disconnects before any bytes are exchanged, another one is
//! tried.

use std::{future::poll_fn, io, rc::Rc, task::Poll, time::Duration};

use sidecar_net::{
    AcceptedConnection, ConnectionPermit, Stream,
    mesh::detect::FirstMessage,
    postgres::{CancelKey, INITIAL_HEADER_LEN, SSL_REJECTED},
    proxy_protocol::{self, ProxiedAddresses},
    tls::{BufferedHello, ClientAuthorization},
};

use super::{
    cancel,
    connect::{BackendConnection, ConnectRace, TriedBackends},
    counters::FailureCause,
    mesh, outcome,
    postgres::{self, ClientRequest, ClientStartup, StartupBytes},
    record::AccessLogRecorder,
    session::{AfterSessionAction, PendingHandshakeData, Session, SessionError},
    settings::ConnectionSettings,
    waiting::WaitingClient,
    worker::TcpWorker,
};

/// Size in bytes of an SSLRequest, and of the server response that declines it.
const DECLINED_SSL_REQUEST_EXCHANGE_SIZES: (u64, u64) = (INITIAL_HEADER_LEN as u64, 1);

/// Serves a connection until it closes.
pub(super) async fn serve(worker: Rc<TcpWorker>, mut accepted: AcceptedConnection) {
    if accepted.permit.check_overload() {
        outcome::record_failure(&worker, &mut TriedBackends::default(), FailureCause::Overloaded, false);
        return accepted.reset();
    }
    let mut http_return = accepted.take_http_return();
    let _guard = worker.track_connection();
    let settings = worker.settings();
    let record = AccessLogRecorder::new(&worker, settings.access_log.as_ref());
    let policy = settings.client_policy().map(|policy| policy.id());
    let (mut client, request, addresses, slot) = match handshake(&worker, &settings, accepted, &record).await
    {
        Ok(opened) => opened,
        Err(error) => return record_handshake_error(&worker, &record, &error),
    };
    let ClientStartup { mut startup, mut speaks_postgres, server_name: name } = match request {
        ClientRequest::Connect(opening) => opening,
        ClientRequest::Cancel(key) => {
            return record.finish(handle_cancel(&worker, &settings, &record, addresses, &key).await);
        }
    };
    let is_health_check = client.mesh_caller().is_some_and(|caller| caller.is_health_check());
    let mut tried = TriedBackends::default();
    let Some(worker) = worker.for_server_name(name.as_deref()) else {
        tracing::debug!(listener = %worker.listener_name, name, "no route matches the client's server name");
        record.set_outcome(outcome::record_failure(
            &worker,
            &mut tried,
            FailureCause::NoRoute,
            is_health_check,
        ));
        record.finish(Some(FailureCause::NoRoute));
        worker.counters.record_failure(FailureCause::NoRoute);
        return client.reset_on_drop();
    };
    drop(name);
    let admission = ClientAuthorization::new(client.peer_certificates(), policy);
    let _admitted =
        poll_fn(|context| Poll::Ready(worker.authenticated_clients.register(&admission, context.waker())))
            .await;
    let hops = slot.hops.as_ref();
    // The bytes that the client and the backend each sent during the handshake, before proxying starts.
    let mut handshake_bytes = (0, 0);
    loop {
        // A CancelRequest must not wait in the queue, but it can only be recognized after the SSLRequest is
        // answered. If this client would be queued and the servers are known to decline TLS, decline it here
        // and read the client's next message.
        if startup.requests_tls
            && worker.cancel_keys.servers_likely_decline_tls()
            && !worker.has_free_backend()
        {
            match Box::pin(postgres::continue_without_tls(client)).await {
                Ok((stream, ClientRequest::Connect(opening))) => {
                    (client, startup, speaks_postgres) = (stream, opening.startup, opening.speaks_postgres);
                    handshake_bytes = DECLINED_SSL_REQUEST_EXCHANGE_SIZES;
                    record.set_transferred_bytes(handshake_bytes);
                }
                Ok((_, ClientRequest::Cancel(key))) => {
                    return record.finish(handle_cancel(&worker, &settings, &record, addresses, &key).await);
                }
                Err(error) => return record_handshake_error(&worker, &record, &error),
            }
        }
        // The connect future is large. Box it so that its memory is freed once the connection is established.
        let connection = Box::pin(async {
            let mesh_call = client.mesh_caller().map(|caller| *caller.addresses());
            let mut waiting = WaitingClient::new(&mut client, &startup, speaks_postgres);
            ConnectRace::new(&worker, &settings, addresses, hops, startup.requests_tls, mesh_call, &mut tried)
                .connect(&mut waiting)
                .await
        })
        .await;
        let mut connection = match connection {
            Ok(connection) => connection,
            Err(cause) => {
                // The HTTP listener can tell the client why its call fails.
                if let Some(http_return) = http_return
                    && Box::pin(mesh::starts_request(&client, tried.was_denied())).await
                {
                    mesh::return_client(http_return, client, slot);
                    return record.finish(None);
                }
                record.set_outcome(outcome::record_failure(&worker, &mut tried, cause, is_health_check));
                record.set_backend(tried.last.as_ref(), tried.attempts);
                record.finish(Some(cause));
                worker.record_rejection(cause);
                let picker = worker.picker();
                if !speaks_postgres {
                    return client.reset_on_drop();
                }
                let reason = picker.unavailable_message.trim_end();
                return postgres::send_unavailable(&mut client, &worker.listener_name, reason).await;
            }
        };
        let backend = connection.in_flight.backend();
        let _open = backend.tunnel.as_ref().and_then(|peer| peer.track_plaintext(connection.stream.socket()));
        if let Some(http_return) = http_return.take() {
            match Box::pin(mesh::first_message(&client, &mut connection.stream)).await {
                FirstMessage::Http => {
                    release_backend(&worker, connection);
                    mesh::return_client(http_return, client, slot);
                    return record.finish(None);
                }
                FirstMessage::ServerGreeting => drop(http_return.send(None)),
                FirstMessage::Other => {}
            }
        }
        record.set_backend(Some(backend), tried.attempts);
        record.mark_connected();
        if let Some(response) = connection.ssl_request_response {
            worker.cancel_keys.record_tls_response(response);
        }
        let start = match connection.ssl_request_response {
            None => PendingHandshakeData::Startup(startup),
            Some(SSL_REJECTED) => {
                handshake_bytes = DECLINED_SSL_REQUEST_EXCHANGE_SIZES;
                connection.in_flight.backend().metrics.record_bytes(handshake_bytes.0, handshake_bytes.1);
                record.set_transferred_bytes(handshake_bytes);
                match Box::pin(postgres::continue_without_tls(client)).await {
                    Ok((stream, ClientRequest::Connect(opening))) => {
                        (client, speaks_postgres) = (stream, opening.speaks_postgres);
                        PendingHandshakeData::Startup(opening.startup)
                    }
                    Ok((_, ClientRequest::Cancel(key))) => {
                        release_backend(&worker, connection);
                        return record
                            .finish(handle_cancel(&worker, &settings, &record, addresses, &key).await);
                    }
                    Err(error) => {
                        release_backend(&worker, connection);
                        return record_handshake_error(&worker, &record, &error);
                    }
                }
            }
            Some(response) => {
                handshake_bytes = (DECLINED_SSL_REQUEST_EXCHANGE_SIZES.0, 0);
                connection.in_flight.backend().metrics.record_bytes(handshake_bytes.0, handshake_bytes.1);
                PendingHandshakeData::TlsPassthrough(response)
            }
        };
        let mut session =
            Session::new(&worker, &record, &settings, &mut client, start, handshake_bytes, connection);
        // A server that only receives may shut down its side at once.
        if !speaks_postgres && worker.picker().backends.len() == 1 || settings.is_mesh {
            session.allow_eof_without_data();
        }
        let result = session.run(&admission).await;
        if result == Err(SessionError::Failed(FailureCause::Idle)) {
            tracing::info!(listener = %worker.listener_name, idle = ?settings.idle_timeout, "closed idle connection after timeouts.idle");
        }
        match session.finish(result) {
            AfterSessionAction::Retry(bytes) => startup = bytes,
            AfterSessionAction::Reset(relay) => {
                // After an idle timeout, or if the client is no longer authorized, reset immediately instead
                // of first delivering pending data.
                let reset_now =
                    matches!(result, Err(SessionError::Failed(FailureCause::Idle | FailureCause::Revoked)));
                let idle = if reset_now { Duration::ZERO } else { settings.idle_timeout };
                return Box::pin(relay.reset(idle)).await;
            }
            AfterSessionAction::Done => return,
        }
    }
}

/// Closes a backend connection that is no longer needed and wakes a queued client.
fn release_backend(worker: &TcpWorker, connection: BackendConnection<'_>) {
    drop(connection);
    worker.queue.wake_one();
}

/// Records a failed client handshake. Disconnecting after TLS was declined is not a failure: libpq does that
/// with `sslmode=require`.
fn record_handshake_error(worker: &TcpWorker, record: &AccessLogRecorder<'_>, error: &io::Error) {
    tracing::debug!(listener = %worker.listener_name, %error, "client handshake failed");
    if postgres::is_client_disconnect(error) {
        return record.finish(None);
    }
    record.finish(Some(FailureCause::Handshake));
    worker.counters.record_failure(FailureCause::Handshake);
    worker.counters.calls.record_handshake_error(error, worker.settings().tls.as_deref());
}

/// Performs the downstream handshake: reads the PROXY protocol header, then negotiates TLS, either directly
/// or after an SSLRequest.
async fn handshake(
    worker: &TcpWorker,
    settings: &ConnectionSettings,
    accepted: AcceptedConnection,
    record: &AccessLogRecorder<'_>,
) -> io::Result<(Stream, ClientRequest, Option<ProxiedAddresses>, ConnectionPermit)> {
    let (mut socket, slot) = accepted.register()?;
    socket.reset_if_killed();
    record.set_client_address(|| socket.peer_address());
    let addresses = if settings.accept_proxy_protocol {
        proxy_protocol::read(&mut socket).await?
    } else if settings.send_proxy_protocol.is_some() || worker.picker().hashes_source_ip() {
        ProxiedAddresses::from_socket(&socket)
    } else {
        None
    };
    if let Some(addresses) = addresses {
        record.set_client_address(|| Some(addresses.source));
    }
    let (client, request) = match (settings.postgres, settings.tls.as_deref()) {
        (Some(negotiation), tls) => Box::pin(negotiation.accept(socket, tls)).await?,
        (None, Some(server)) => {
            (Box::pin(server.accept(socket)).await?, ClientRequest::Connect(ClientStartup::default()))
        }
        (None, None) if settings.route_by_sni => {
            let BufferedHello { bytes, is_exactly_one_hello: is_single, server_name: name } =
                Box::pin(BufferedHello::read(&mut socket)).await?;
            let startup = StartupBytes { bytes, is_replay_unsafe: !is_single, requests_tls: false };
            (
                socket.into(),
                ClientRequest::Connect(ClientStartup { startup, speaks_postgres: false, server_name: name }),
            )
        }
        (None, None) => (socket.into(), ClientRequest::Connect(ClientStartup::default())),
    };
    record.set_tls_info(&client);
    Ok((client, request, addresses, slot))
}

/// Forwards a client's CancelRequest and returns the failure cause, if any. Like a PostgreSQL server, it
/// sends no response; the connection is simply closed afterwards.
async fn handle_cancel(
    worker: &TcpWorker,
    settings: &ConnectionSettings,
    record: &AccessLogRecorder<'_>,
    addresses: Option<ProxiedAddresses>,
    key: &CancelKey,
) -> Option<FailureCause> {
    let listener = &worker.listener_name;
    let Some(backend) = worker.cancel_keys.backend_for_key(key) else {
        tracing::debug!(%listener, "cancel request matches no connection on this listener");
        worker.counters.record_failure(FailureCause::Cancel);
        return Some(FailureCause::Cancel);
    };
    record.set_backend(Some(&backend), 1);
    let preface = settings.send_proxy_protocol.map(|version| proxy_protocol::encode(version, addresses));
    let result = Box::pin(cancel::forward_cancel_request(
        &backend,
        key,
        &preface.unwrap_or_default(),
        settings.connect_timeout,
    ))
    .await;
    worker.queue.wake_one();
    let error = result.err()?;
    tracing::debug!(%listener, backend = %backend.address, %error, "failed to forward cancel request");
    worker.counters.record_failure(FailureCause::Cancel);
    Some(FailureCause::Cancel)
}
