//! Relays a backend's response to the client while uploading the rest of the request body.

mod parts;

use std::{
    future::poll_fn,
    io,
    rc::Rc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use http2::Reason;
use sidecar_core::balance::AttemptOutcome;
use sidecar_http_types::{
    message::{ChunkError, Framing, Method, RequestHead, ResponseHead},
    reply::RejectionCause,
};
use sidecar_net::{DeadlockWatch, Stream};

use self::parts::PartRelay;
use super::{
    connection::{NextAction, ServerConnection},
    grpc_end, paired,
    tunnel::run_tunnel,
    worker::{HttpWorker, InflightRequest},
};
use crate::{
    downstream::Downstream,
    metrics::ProtectiveLimit,
    stream::{BodyPump, BufferedStream, NextOutput, PeerReset, PumpError, RequestUpload, UploadError},
    upstream::{ProgressTracker, UpstreamExchange, UpstreamRequest},
};

/// A client that leaves after a body has stalled for this long has given up, rather than lost interest.
const MIN_STALL: Duration = Duration::from_millis(500);

/// Relays a response to the client. Its head has already been read into `response`.
pub(super) async fn relay_response(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    upload: &mut RequestUpload,
    mut exchange: UpstreamExchange,
    inflight: InflightRequest,
    upstream_request: &UpstreamRequest<'_>,
    response: &mut ResponseHead,
) -> NextAction {
    let request = upstream_request.request;
    let is_draining = connection.is_draining(worker);
    let client = &mut connection.downstream;
    if client.context.peer.is_passed_through.get() {
        return Box::pin(run_tunnel(client, exchange)).await;
    }
    exchange.record_status(response.status);
    client.context.record_status(response.status);
    if client.stream.transport.is_downstream_http2() && is_connection_auth_in_progress(request, response) {
        exchange.report_completion();
        client.stream.transport.reset(Reason::HTTP_1_1_REQUIRED);
        return NextAction::Close;
    }
    let is_transparent = client.context.peer.is_paired && !client.context.peer.retries_unprocessed;
    let framing = match response.framing {
        Framing::UntilClose if is_transparent => Framing::UntilClose,
        framing => framing.for_client(request.version),
    };
    let is_upgrade = response.status == 101;
    // With HTTP/2 on either side, connection-based authentication covers only one request.
    let should_pin = exchange.connection.is_pinned_http1() && !client.stream.transport.is_downstream_http2();
    // An upload ends with its response, and the connection with it. Only a stream is likely to outlast the upload.
    let is_stream = response.status < 300 && response.framing == Framing::Chunked;
    let close = !is_upgrade
        && (!request.keep_alive
            || should_pin && !exchange.pinned_connection_stays_open(response)
            || framing == Framing::UntilClose
            || !upload.is_complete() && (upload.is_awaiting_continue() || !is_stream)
            || is_draining);
    if is_transparent && should_pin && !close {
        response.forward_keep_alive_hint();
    }
    if client.stream.write_response(response, request, framing, close).is_err() {
        client.has_closed_early = true;
        return NextAction::Disconnected;
    }
    if is_upgrade {
        exchange.report_outcome(AttemptOutcome::Success);
        return Box::pin(run_tunnel(client, exchange)).await;
    }
    client.set_response_in_progress(true);
    if framing == Framing::UntilClose {
        client.stream.transport.reset_if_killed();
    }
    if let Some(plan) = exchange.take_plan() {
        let parts = PartRelay::new(worker, client, upload, upstream_request, response);
        return Box::pin(parts.relay(*plan, inflight, close)).await;
    }
    let download =
        BodyPump::new(response.framing, &exchange.connection.stream).with_sink(framing, &client.stream);
    let mut download = download.with_tap(exchange.take_body_tap());
    let result = transfer_bodies(client, upload, &mut download, &mut exchange, |_, _, _| false).await;
    exchange.record_body_bytes(upload, download.bytes_received());
    if exchange.is_grpc_call() {
        let status = grpc_end::final_status(&result, response, &download);
        exchange.record_grpc_status(status);
        client.context.grpc_status.set(Some(status));
    }
    match result {
        Ok(()) => {}
        Err(PumpError::Sink(error)) => {
            // A body without a length may be a stream, which pauses between its events.
            if error.kind() == io::ErrorKind::TimedOut && matches!(response.framing, Framing::Length(_)) {
                client.context.is_abandoned.set(true);
            }
            exchange.connection.stream.transport.propagate_reset(&client.stream.transport);
            return NextAction::Disconnected;
        }
        Err(error) if client.context.peer.is_paired && error.is_connection_lost() => {
            return Box::pin(paired::end_interrupted(client, exchange, &error, framing)).await;
        }
        Err(error) if request.is_grpc() && framing == Framing::Chunked => {
            if let Err(next) = grpc_end::fail_call(client, &mut download, exchange, &error) {
                return next;
            }
            return finish_response(client, &mut download, upload.is_complete(), close || should_pin).await;
        }
        Err(PumpError::ClientIdleTimeout(_)) => return NextAction::Disconnected,
        // Deliver everything that arrived, then reset to signal that the body may be incomplete.
        Err(error @ PumpError::MissingCloseNotify) => {
            exchange.report_completion();
            tracing::debug!(from = %exchange, %error, "response may be truncated");
            client.context.record_failure("BackendBroke");
            return NextAction::Abort;
        }
        Err(error @ (PumpError::TotalTimeout(_) | PumpError::TooLarge(_))) => {
            tracing::debug!(listener = %worker.listener_name(), %error, "aborting response");
            let is_too_large = matches!(error, PumpError::TooLarge(_));
            let cause = if is_too_large { RejectionCause::BodyTooLarge } else { RejectionCause::TimedOut };
            client.context.record_failure(cause.name());
            return NextAction::Abort;
        }
        Err(error) => {
            if matches!(error, PumpError::InvalidChunks(ChunkError::TooLarge)) {
                worker.upstream.limit_violations().report(ProtectiveLimit::ChunkMetadata, &exchange);
            }
            exchange.record_interruption(&error);
            // Resuming is rare. Box its future, so that it does not enlarge the future of every request.
            let parts = PartRelay::new(worker, client, upload, upstream_request, response);
            let next = Box::pin(parts.resume(exchange, &error, &mut download, inflight, close)).await;
            if let (NextAction::Abort, Some(PeerReset(reason))) = (&next, error.source_reset()) {
                client.stream.transport.reset(reason);
            }
            return next;
        }
    }
    download.finish_tap();
    if request.method == Method::Connect && response.status < 300 {
        Box::pin(finish_half_closed_stream(client, upload, &mut download, &mut exchange)).await;
    }
    // Release the backend before the client sees the end of the response. The client's next request then
    // finds the connection in the pool and the in-flight count up to date.
    inflight.finish();
    let upload_complete = upload.is_complete();
    let pinned = exchange.finish(upload_complete && response.keep_alive && !download.has_bytes_after_body());
    connection.pinned_backend = pinned.filter(|_| should_pin);
    let close = close || should_pin && connection.pinned_backend.is_none();
    finish_response(client, &mut download, upload_complete, close).await
}

/// Relays the rest of a CONNECT stream that the backend has ended in its own direction.
async fn finish_half_closed_stream(
    client: &mut Downstream,
    upload: &mut RequestUpload,
    download: &mut BodyPump,
    exchange: &mut UpstreamExchange,
) {
    let backend = &mut exchange.connection.stream;
    poll_fn(|context| {
        if !upload.is_in_progress()
            || matches!(download.poll_flush_tail(context, &mut client.stream), Poll::Ready(Err(_)))
            || upload.poll(context, &mut client.stream, backend).is_ready()
        {
            return Poll::Ready(());
        }
        backend.as_upstream_stream().map_or(Poll::Ready(()), |stream| stream.poll_failed(context))
    })
    .await;
    client.context.record_body_bytes(upload.bytes_sent(), 0);
}

/// Flushes the rest of the response and decides what happens to the connection.
async fn finish_response(
    client: &mut Downstream,
    download: &mut BodyPump,
    upload_complete: bool,
    close: bool,
) -> NextAction {
    if flush_response(client, download).await.is_err() {
        return NextAction::Disconnected;
    }
    client.set_response_in_progress(false);
    match (upload_complete, close) {
        (true, false) => NextAction::KeepAlive,
        (true, true) => NextAction::Close,
        (false, _) => NextAction::LingeringClose,
    }
}

/// Returns `true` if the backend is in the middle of an NTLM or Negotiate handshake. An HTTP/2 client cannot
/// complete such a handshake, because its requests are not pinned to one backend connection.
fn is_connection_auth_in_progress(request: &RequestHead, response: &ResponseHead) -> bool {
    request.uses_connection_auth && response.uses_connection_auth && matches!(response.status, 401 | 407)
}

/// Records the sizes of both bodies on drop, so that they are also known for an aborted request.
struct BodySizeRecorder<'a> {
    client: &'a mut Downstream,
    upload: &'a mut RequestUpload,
    download: &'a mut BodyPump,
}

impl Drop for BodySizeRecorder<'_> {
    fn drop(&mut self) {
        self.client.context.record_body_bytes(self.upload.bytes_sent(), self.download.bytes_received());
    }
}

/// Pumps both bodies until the response has been fully received from the backend, or until `should_stop` at a pause.
async fn transfer_bodies(
    client: &mut Downstream,
    upload: &mut RequestUpload,
    download: &mut BodyPump,
    exchange: &mut UpstreamExchange,
    mut should_stop: impl FnMut(&Context<'_>, &BodyPump, &BufferedStream) -> bool,
) -> Result<(), PumpError> {
    let mut transfer = BodySizeRecorder { client, upload, download };
    let mut progress = None;
    let mut deadlock = None;
    let mut stall: Option<(u64, Instant)> = None;
    let disconnected = || Poll::Ready(Err(PumpError::Sink(io::ErrorKind::ConnectionReset.into())));
    poll_fn(|context| {
        let BodySizeRecorder { client, upload, download } = &mut transfer;
        let mut too_large = None;
        if !upload.is_complete()
            && !upload.is_awaiting_continue()
            && let Poll::Ready(Err(error)) =
                upload.poll(context, &mut client.stream, &mut exchange.connection.stream)
        {
            upload.stop();
            match error {
                UploadError::TooLarge(max_bytes) => too_large = Some(max_bytes),
                UploadError::Overloaded => return disconnected(),
                UploadError::InvalidBody(_) if client.stream.transport.is_disconnected() => {
                    return disconnected();
                }
                // The request body is invalid, but the client is still connected, so keep relaying the
                // response.
                UploadError::InvalidBody(_) => {}
            }
        }
        if let Poll::Ready(result) =
            download.poll(context, &mut exchange.connection.stream, &mut client.stream)
        {
            return Poll::Ready(result);
        }
        if should_stop(context, download, &client.stream) {
            return Poll::Ready(Ok(()));
        }
        if let Some(max_bytes) = too_large {
            // Abort, because the backend may be waiting for the rest of the body and must not treat it as
            // complete.
            return Poll::Ready(Err(PumpError::TooLarge(max_bytes)));
        }
        let received = download.bytes_received();
        stall.take_if(|(offset, _)| *offset != received || download.is_blocked_on_sink(&client.stream));
        let (_, stalled_at) = *stall.get_or_insert_with(|| (received, Instant::now()));
        if poll_client_abort(client, context, upload, download).is_ready() {
            return match stalled_at.elapsed() >= MIN_STALL {
                true => Poll::Ready(Err(PumpError::Sink(io::ErrorKind::TimedOut.into()))),
                false => disconnected(),
            };
        }
        if upload.is_stopped() && exchange.connection.stream.transport.has_failed() {
            let (survivor, written) =
                (client.stream.transport.socket().map(Stream::socket), download.bytes_sent());
            let deadlock = deadlock.get_or_insert_with(|| DeadlockWatch::new(survivor, written));
            if deadlock.poll(context, survivor, written).is_ready() {
                let reset = exchange.connection.stream.transport.peer_reset_reason().map(PeerReset);
                let error = reset.map_or_else(|| io::ErrorKind::ConnectionReset.into(), io::Error::other);
                return Poll::Ready(Err(PumpError::Source(error)));
            }
        }
        client.forward_half_close(context, &mut exchange.connection.stream);
        if !download.is_blocked_on_sink(&client.stream)
            && exchange.poll_hung(context, download.bytes_received()).is_ready()
        {
            return Poll::Ready(Err(PumpError::Source(io::ErrorKind::TimedOut.into())));
        }
        let transferred = download.bytes_sent() + upload.bytes_sent();
        ready!(poll_timeout(client, context, &mut progress, transferred, Some(&exchange.connection.stream)));
        if let Some(total) = client.deadlines.expired_total_timeout() {
            return Poll::Ready(Err(PumpError::TotalTimeout(total)));
        }
        let idle = client.deadlines.timeouts.idle_timeout();
        // A client that neither reads nor sends is not a backend failure.
        let is_client_stalled = download.is_blocked_on_sink(&client.stream) || !upload.is_complete();
        Poll::Ready(Err(if is_client_stalled {
            PumpError::ClientIdleTimeout(idle)
        } else {
            PumpError::BackendIdleTimeout(idle)
        }))
    })
    .await
}

/// Reads a response to the end and discards it. Returns `false` if it is incomplete.
pub(super) async fn discard_response(
    client: &mut Downstream,
    upload: &mut RequestUpload,
    mut exchange: UpstreamExchange,
    response: &ResponseHead,
) -> bool {
    let download = BodyPump::new(response.framing, &exchange.connection.stream);
    let mut download = download.with_sink(Framing::UntilClose, &client.stream);
    let result = transfer_bodies(client, upload, &mut download, &mut exchange, |_, _, _| false).await;
    exchange.record_body_bytes(upload, download.bytes_received());
    if exchange.is_grpc_call() {
        exchange.record_grpc_status(grpc_end::final_status(&result, response, &download));
    }
    if result.is_err() {
        return false;
    }
    let reusable = upload.is_complete() && response.keep_alive && !download.has_bytes_after_body();
    drop(exchange.finish(reusable));
    true
}

/// Sends the response data that is still buffered after the backend has been released.
async fn flush_response(client: &mut Downstream, download: &mut BodyPump) -> io::Result<()> {
    let mut progress = None;
    poll_fn(|context| {
        if let Poll::Ready(result) = download.poll_flush_tail(context, &mut client.stream) {
            return Poll::Ready(result);
        }
        poll_timeout(client, context, &mut progress, download.bytes_sent(), None)
            .map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

/// Ready when the client has disconnected or canceled the request.
fn poll_client_abort(
    client: &mut Downstream,
    context: &mut Context<'_>,
    upload: &RequestUpload,
    download: &BodyPump,
) -> Poll<()> {
    if client.stream.transport_delimits_body() {
        return client.stream.transport.poll_canceled(context);
    }
    let next = if download.is_between_chunks() { NextOutput::ChunkSize } else { NextOutput::Other };
    if upload.is_in_progress() { Poll::Pending } else { client.poll_disconnected(context, true, next) }
}

/// Ready when the idle timeout or the total timeout expires. `backend` is `None` once the response has been
/// received.
fn poll_timeout(
    client: &mut Downstream,
    context: &mut Context<'_>,
    progress: &mut Option<ProgressTracker>,
    transferred: u64,
    backend: Option<&BufferedStream>,
) -> Poll<()> {
    loop {
        if progress.is_none() {
            client.deadlines.set_timer(client.deadlines.timeouts.idle);
        }
        let progress = progress.get_or_insert_with(|| ProgressTracker::new(transferred));
        ready!(client.deadlines.timer.poll(context));
        let queued = || {
            client.stream.transport.queued_bytes()
                + backend.map_or(0, |backend| backend.transport.queued_bytes())
        };
        if client.deadlines.expired_total_timeout().is_some()
            || !progress.check_progress(transferred, queued) && !client.is_exempt_from_idle_timeout(backend)
        {
            return Poll::Ready(());
        }
        client.deadlines.set_timer(client.deadlines.timeouts.idle);
    }
}
