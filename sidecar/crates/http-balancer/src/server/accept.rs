//! Sets up an accepted connection: reads the PROXY protocol header, performs the TLS handshake, then serves
//! HTTP/1.1 or HTTP/2.

use std::{future::poll_fn, io, pin::pin, rc::Rc, task::Poll};

use sidecar_http_types::peer::DownstreamPeer;
use sidecar_net::{AcceptedConnection, ConnectionPermit, Stream, maybe_accept_tls, proxy_protocol};
use tokio::{task::spawn_local, time::sleep_until};

use super::{
    connection::{INITIAL_CWND_BYTES, NextAction, ServerConnection},
    http1, http2, paired,
    worker::HttpWorker,
};
use crate::{context::RequestContext, downstream::Downstream, metrics::HandshakeKind, stream::TunnelLease};

/// A connection that is ready for requests, with its peer and the permit that counts it as open.
type EstablishedConnection = (Stream, Rc<DownstreamPeer>, ConnectionPermit);

/// Serves a connection until it closes.
pub(super) async fn serve(worker: Rc<HttpWorker>, accepted: AcceptedConnection) {
    let (mut stream, peer, mut slot) = match establish(&worker, accepted).await {
        Ok(established) => established,
        Err((handshake, error)) => return report_failed_handshake(&worker, handshake, &error),
    };
    let application =
        slot.application.take().and_then(|application| worker.upstream.adopt(application.stream));
    if peer.is_paired && application.is_none() {
        return stream.reset_on_drop();
    }
    let context = RequestContext::for_peer(Rc::clone(&peer));
    let mut connection = ServerConnection::new(
        Downstream::new(worker.settings().timeouts, stream.into(), context),
        Some(slot),
    );
    connection.pinned_backend = application;
    // Register to be woken when a drain starts. Every connection does so, although only idle ones need to
    // react.
    let _waker_guard = poll_fn(|context| Poll::Ready(worker.register_waker(context.waker()))).await;
    let _admission_guard = poll_fn(|context| {
        Poll::Ready(worker.client_cert_authorizations.register(&peer.cert_authorization, context.waker()))
    })
    .await;
    let next = {
        let mut serving = pin!(async {
            match connection.detect_http2(&worker).await {
                None => Box::pin(paired::end_idle(&mut connection)).await,
                Some(false) => http1::serve(&worker, &mut connection).await,
                // Boxed so that the HTTP/2 state does not enlarge the future of HTTP/1.1 connections.
                Some(true) => Box::pin(serve_http2(&worker, &mut connection)).await,
            }
        });
        poll_fn(|context| match peer.cert_authorization.must_close() {
            true => Poll::Ready(None),
            false => serving.as_mut().poll(context).map(Some),
        })
        .await
    };
    let Some(next) = next else { return connection.downstream.stream.transport.set_reset_on_close() };
    let has_failed = matches!(next, NextAction::CloseOnProtocolError | NextAction::Abort);
    connection.pinned_backend = None;
    connection.close(next).await;
    let client = &mut connection.downstream;
    if !has_failed && (worker.is_draining() || client.stream.bytes_written() > INITIAL_CWND_BYTES) {
        // The pod's network may be torn down when this process exits, losing data still in the kernel's send
        // queue. Wait for delivery here, because a drain waits for this task.
        client.stream.transport.wait_until_acked(client.deadlines.timeouts.idle).await;
    }
    end_leases(&worker, Rc::clone(&peer));
}

async fn serve_http2(worker: &Rc<HttpWorker>, connection: &mut ServerConnection) -> NextAction {
    let client = &mut connection.downstream;
    let Some(pinned) = connection.pinned_backend.take() else {
        return http2::serve(worker, client, None).await;
    };
    match Box::pin(paired::start_http2(worker, client, *pinned)).await {
        Ok(application) => http2::serve(worker, client, Some(application)).await,
        Err(next) => next,
    }
}

/// Closes the idle connections in mesh tunnels that were opened for a client which has now left.
fn end_leases(worker: &Rc<HttpWorker>, client: Rc<DownstreamPeer>) {
    let Some(grant) = client.last_lease.get() else { return };
    let worker = Rc::downgrade(worker);
    spawn_local(async move {
        sleep_until((grant.at + TunnelLease::MIN_DURATION).into()).await;
        drop(client);
        if let Some(worker) = worker.upgrade() {
            worker.upstream.close_ended_leases();
        }
    });
}

/// Reads the PROXY protocol header and completes the TLS handshake, if the listener is configured for them.
async fn establish(
    worker: &HttpWorker,
    accepted: AcceptedConnection,
) -> Result<EstablishedConnection, (Option<HandshakeKind>, io::Error)> {
    let (mut socket, slot) = accepted.register().map_err(|error| (None, error))?;
    let mut address = socket.peer_address();
    if worker.settings().accepts_proxy_protocol {
        let addresses = Box::pin(proxy_protocol::read(&mut socket)).await;
        let addresses = addresses.map_err(|error| (Some(HandshakeKind::ProxyProtocol), error))?;
        let filters = worker.filters();
        let is_trusted = filters.trusted_proxies.is_empty() || filters.trusted_proxies.contains(address);
        address = addresses.filter(|_| is_trusted).map(|addresses| addresses.source).or(address);
    }
    let tls = worker.tls();
    let policy = tls.as_ref().and_then(|server| server.client_policy()).map(|policy| policy.id());
    let tls_result = maybe_accept_tls(socket, tls.as_deref()).await;
    let stream = tls_result.map_err(|error| (Some(HandshakeKind::Tls), error))?;
    let mut peer = DownstreamPeer::new(&stream, address, slot.hops.clone(), policy);
    // Routes have to see every request.
    peer.may_pass_through = slot.may_pass_through && worker.filters().routes().is_none();
    if let Some(application) = &slot.application {
        (peer.is_paired, peer.retries_unprocessed) = (true, application.caller_retries);
    }
    if let Some(caller) = &peer.mesh_caller {
        worker.follow_mesh_rules(caller);
    }
    Ok((stream, Rc::new(peer), slot))
}

/// Reports a connection that was closed before its first request. Client disconnects are not counted, because
/// they may be health checks.
fn report_failed_handshake(worker: &HttpWorker, handshake: Option<HandshakeKind>, error: &io::Error) {
    worker.counters.calls.record_handshake_error(error, worker.tls().as_deref());
    let is_disconnect = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
    let is_first =
        !is_disconnect && handshake.is_some_and(|handshake| worker.failed_handshakes.record(handshake));
    let listener = worker.listener_name();
    match handshake.filter(|_| is_first) {
        Some(HandshakeKind::ProxyProtocol) => tracing::warn!(
            %listener, %error,
            "closing connections that lack a PROXY protocol header; configure the load balancer to send \
             it, or remove proxyProtocol.accept"
        ),
        Some(HandshakeKind::Tls) => {
            tracing::warn!(%listener, %error, "TLS handshake failed; further failures are counted but not logged as warnings");
        }
        None => tracing::debug!(%listener, %error, "failed to set up connection"),
    }
}
