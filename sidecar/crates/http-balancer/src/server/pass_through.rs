//! Relays a connection of the mesh as TCP, from the first request that cannot be forwarded unchanged. The mesh
//! has only guessed that the port speaks HTTP, so the application decides whether that request is valid.

use sidecar_http_types::message::{RequestEdits, RequestHead};

use super::{
    connection::{NextAction, ServerConnection},
    tunnel::run_tunnel,
    worker::{HttpWorker, RequestBuffers},
};
use crate::{
    filters::access_log::RequestLog,
    sign::Caller,
    stream::RequestUpload,
    upstream::{ForwardError, UpstreamRequest, forward},
};

/// Connects to a backend and relays the client's unconsumed bytes. All of them count as one request.
pub(super) async fn serve(
    worker: &HttpWorker,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
) -> NextAction {
    let filters = worker.filters();
    let client = &mut connection.downstream;
    let logged = buffers.request.parse_partial(client.stream.input()).then_some(&buffers.request);
    let mut log = RequestLog::start(&worker.filter_state, &filters, &client.context, logged);
    client.deadlines.start_request(&worker.settings().timeouts, false);
    let request = RequestHead::default();
    let mut upload = RequestUpload::new(&request, &client.stream, u64::MAX);
    let upstream_request = UpstreamRequest {
        request: &request,
        edits: RequestEdits::default(),
        resume: None,
        site: None,
        at_most_once: false,
        retry_policy: &filters.retry,
        signers: None,
        caller: &Caller::Anonymous,
    };
    let pinned = connection.pinned_backend.take();
    let connected =
        forward(&worker.upstream, client, pinned, &mut upload, &upstream_request, &mut buffers.response)
            .await;
    let next = match connected {
        Ok(exchange) => run_tunnel(client, exchange).await,
        Err(ForwardError::Rejected(rejection)) => connection.reject(worker, &request, &rejection, true).await,
        Err(ForwardError::Reset(_) | ForwardError::ClientDisconnected) => NextAction::Disconnected,
    };
    log.finish(false);
    next
}
