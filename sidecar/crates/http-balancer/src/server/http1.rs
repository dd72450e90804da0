//! Serves an HTTP/1.1 client connection, one request at a time.

use std::rc::Rc;

use crds::mesh::MeshListenerName;
use sidecar_http_types::message::BadRequest;

use super::{
    connection::{NextAction, ServerConnection},
    paired, pass_through,
    respond::{self, pin_in_place},
    worker::{HttpWorker, RequestBuffers},
};

/// Serves requests sequentially until the connection must close.
pub(super) async fn serve(worker: &Rc<HttpWorker>, connection: &mut ServerConnection) -> NextAction {
    loop {
        if !connection.wait_for_request(worker).await {
            return Box::pin(paired::end_idle(connection)).await;
        }
        let mut buffers = worker.acquire_buffers();
        // Boxed so that an idle connection does not hold the memory that a request needs.
        let next = pin_in_place(|| serve_request(worker, connection, &mut buffers)).await;
        worker.release_buffers(buffers);
        if !matches!(next, NextAction::KeepAlive) {
            return next;
        }
    }
}

async fn serve_request(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
) -> NextAction {
    let head = connection.read_head(worker, &mut buffers.request).await;
    if connection.downstream.context.peer.may_pass_through
        && head.map_or(true, |length| length.is_some() && buffers.request.is_changed_by_forwarding())
        && connection.downstream.try_pass_through()
    {
        return Box::pin(pass_through::serve(worker, connection, buffers)).await;
    }
    let head = head.map_err(|error| explain(worker, connection.downstream.stream.input()).unwrap_or(error));
    let parse_result = match head {
        Ok(Some(length)) => {
            connection.downstream.stream.consume(length);
            if buffers.request.has_connection_to_preserve()
                && MeshListenerName::parse(&worker.upstream.listener).is_some()
            {
                buffers.request.preserve_connection(connection.downstream.stream.is_tunnel());
            }
            Ok(())
        }
        Ok(None) => {
            tracing::debug!(listener = %worker.listener_name(), "incomplete request head");
            return Box::pin(paired::end_idle(connection)).await;
        }
        Err(error) if buffers.request.parse_partial(connection.downstream.stream.input()) => Err(error),
        Err(error) => return respond::reject_malformed(worker, connection, None, error).await,
    };
    respond::serve(worker, connection, buffers, parse_result).await
}

/// Names a protocol that is not HTTP. This is also logged, because such a client does not show the reply.
fn explain(worker: &HttpWorker, bytes: &[u8]) -> Option<BadRequest> {
    BadRequest::for_other_protocol(bytes).inspect(|error| {
        if !worker.has_logged_other_protocol.replace(true) {
            tracing::warn!(listener = %worker.listener_name(), "{error}");
        }
    })
}
