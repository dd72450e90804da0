//! Serves a connection from another member of the cache group. It reaches only the cache, because the member has
//! already run the filters and routes for its client.

use std::{future::poll_fn, pin::pin, rc::Rc, sync::atomic::Ordering::Relaxed, task::Poll, time::Instant};

use sidecar_http_types::{
    message::{Framing, RequestEdits},
    peer::DownstreamPeer,
    reply::Rejection,
};
use sidecar_net::AcceptedConnection;

use super::{
    connection::{NextAction, ServerConnection},
    relay::relay_response,
    worker::{HttpWorker, InflightRequest, RequestBuffers},
};
use crate::{
    cache::{
        self,
        group::{Lookup, MEMBER_HEADERS, MemberError, Reply},
    },
    context::{CLIENT_GONE, RequestContext},
    downstream::Downstream,
    metrics::HandshakeKind,
    sign::Caller,
    stream::RequestUpload,
    upstream::{ForwardError, UpstreamRequest},
};

/// Further reads go to the next member, which spreads a popular object. Each read holds TLS and body buffers.
const MAX_CONCURRENT_READS: usize = 128;

pub(super) async fn serve(worker: Rc<HttpWorker>, accepted: AcceptedConnection) {
    let Some(mut connection) = Box::pin(establish(&worker, accepted)).await else { return };
    let authorization = Rc::clone(&connection.downstream.context.peer.cert_authorization);
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let _waker_guard = worker.register_waker(&waker);
    let _admission_guard = worker.client_cert_authorizations.register(&authorization, &waker);
    let mut serving = pin!(async {
        let mut next = NextAction::KeepAlive;
        while matches!(next, NextAction::KeepAlive) && wait_for_request(&worker, &mut connection).await {
            let mut buffers = worker.acquire_buffers();
            next = Box::pin(serve_request(&worker, &mut connection, &mut buffers)).await;
            worker.release_buffers(buffers);
        }
        connection.close(next).await;
    });
    poll_fn(
        |context| if authorization.must_close() { Poll::Ready(()) } else { serving.as_mut().poll(context) },
    )
    .await;
}

async fn establish(worker: &HttpWorker, accepted: AcceptedConnection) -> Option<ServerConnection> {
    let (socket, permit) = accepted.register().ok()?;
    let filters = worker.filters();
    let tls = &filters.cache_group.as_ref()?.tls;
    let policy = tls.client_policy().id();
    let report = |error: &MemberError| {
        if *error != MemberError::OtherAccount && worker.failed_handshakes.record(HandshakeKind::Tls) {
            tracing::warn!(listener = %worker.listener_name(), %error, "TLS handshake on the cache group's port failed");
        }
    };
    let stream = tls.accept(socket).await.inspect_err(report).ok()?;
    let peer = DownstreamPeer::new(&stream, stream.peer_address(), None, Some(policy));
    let client =
        Downstream::new(worker.settings().timeouts, stream.into(), RequestContext::for_peer(Rc::new(peer)));
    Some(ServerConnection::new(client, Some(permit)))
}

/// Gives up as soon as a drain starts. Unlike a client, a member loses nothing if its request crosses the close.
async fn wait_for_request(worker: &HttpWorker, connection: &mut ServerConnection) -> bool {
    let mut waiting = pin!(connection.wait_for_request(worker));
    poll_fn(|context| if worker.is_draining() { Poll::Ready(false) } else { waiting.as_mut().poll(context) })
        .await
}

async fn serve_request(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
) -> NextAction {
    let Ok(Some(length)) = connection.read_head(worker, &mut buffers.request).await else {
        return NextAction::Disconnected;
    };
    connection.downstream.stream.consume(length);
    connection.downstream.context.clear();
    let is_busy = worker.counters.inflight_requests.load(Relaxed) >= MAX_CONCURRENT_READS;
    let filters = worker.filters();
    let peer = connection.downstream.context.peer.identity.as_ref();
    if filters.cache_group.as_ref().is_some_and(|group| !group.tls.admits(peer)) {
        return NextAction::Disconnected;
    }
    let group = filters.cache_group.as_ref().filter(|group| group.id.matches(&buffers.request));
    let reply = match (group, Lookup::parse(&buffers.request)) {
        (None, _) => Reply::OtherGroup,
        (Some(group), Some(lookup)) if lookup.asks_for_authorization() => group.answer(lookup).await,
        _ if is_busy || connection.is_draining(worker) => Reply::Declined,
        (Some(group), Some(lookup)) => group.answer(lookup).await,
        (Some(_), None) => match serve_read(worker, connection, buffers).await {
            Some(next) => return next,
            None => Reply::Declined,
        },
    };
    let request = &buffers.request;
    let zone = group.and_then(|group| group.zones.configured_zone.as_deref());
    let reply = reply.to_local_reply(group.and_then(|group| group.disk_id()), zone);
    connection.send_reply(worker, request, &reply, request.framing != Framing::None).await
}

/// Returns `None` if the other member should do the read itself.
async fn serve_read(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
) -> Option<NextAction> {
    let RequestBuffers { request, response, .. } = buffers;
    let filters = worker.filters();
    let group = filters.cache_group.as_ref()?;
    let classified = group.classify(request, &connection.downstream.context)?;
    if let Some(members) = worker.group_client() {
        members.ask_vouchers(&classified, request).await;
    }
    let cached = cache::CacheCall {
        cache: &group.cache,
        group: None,
        listener: Rc::clone(&filters) as _,
        request: classified,
        origin_result: None,
    };
    let client = &mut connection.downstream;
    client.deadlines.start_request(&worker.settings().timeouts, false);
    client.cancel_on_half_close = true;
    let started_at = Instant::now();
    let inflight = InflightRequest::start(worker, started_at);
    let upload = &mut RequestUpload::new(request, &client.stream, 0);
    let signature = group.relayed_signature(request);
    let read = UpstreamRequest {
        request,
        edits: RequestEdits {
            omitted_headers: &MEMBER_HEADERS,
            signature_lines: signature.as_deref(),
            ..RequestEdits::default()
        },
        resume: None,
        site: None,
        at_most_once: false,
        retry_policy: &filters.retry,
        signers: filters.signers.as_ref(),
        caller: &Caller::Anonymous,
    };
    let next = match cache::forward(&worker.upstream, client, &mut None, upload, read, response, cached).await
    {
        Ok(exchange) => relay_response(worker, connection, upload, exchange, inflight, &read, response).await,
        Err(ForwardError::ClientDisconnected) => {
            client.context.record_failure(CLIENT_GONE);
            NextAction::Disconnected
        }
        // The origin has the request, and the client would wait as long again.
        Err(ForwardError::Rejected(timeout @ Rejection::TimedOut { .. }))
            if !client.context.is_unprocessed.get() =>
        {
            connection.reject(worker, request, &timeout, false).await
        }
        Err(ForwardError::Rejected(_) | ForwardError::Reset(_)) => return None,
    };
    filters.record_group_read(&connection.downstream.context, request, started_at);
    Some(next)
}
