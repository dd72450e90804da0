//! Request mirroring. A mirrored request never delays the original, is never retried, and carries no
//! credentials unless the route allows it. Its outcome is only counted.

use std::{future::pending, rc::Rc, time::Duration};

use sidecar_core::balance::SiteId;
use sidecar_http_types::{message::RequestEdits, peer::DownstreamPeer};
use tokio::{sync::oneshot, time::timeout};

use super::{
    relay::discard_response,
    worker::{HttpWorker, RequestBuffers, WorkerFilters},
};
use crate::{
    context::RequestContext,
    downstream::Downstream,
    metrics::MirrorResult,
    route::Mirror,
    settings::Timeouts,
    sign::Caller,
    stream::{BodyTap as _, MirrorFanout, MirroredBody, RequestUpload, Transport},
    upstream::{UpstreamRequest, forward},
};

/// Maximum number of in-flight mirrored requests per worker.
const MAX_INFLIGHT_MIRRORS: usize = 256;

/// Total timeout of a mirrored request.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(60);

/// Headers that carry client credentials, in addition to those that the listener's own authentication reads.
const CREDENTIAL_HEADERS: [&str; 4] =
    ["authorization", "cookie", "proxy-authorization", "x-forwarded-access-token"];

/// The body, target site and settings of a mirrored request. The request head is kept separately by the task
/// that sends it.
struct MirrorRequest {
    body: MirroredBody,
    /// Resolves when the body is complete, or fails if it is interrupted.
    body_done: oneshot::Receiver<()>,
    site: SiteId,
    /// The listener's filters, which know the credential headers to strip from the mirrored request. `None`
    /// if credentials are mirrored too.
    filters_for_stripping_credentials: Option<WorkerFilters>,
    timeouts: Timeouts,
    peer: Rc<DownstreamPeer>,
    caller: Caller,
}

/// Spawns a mirrored request for each of `mirrors` that samples it. The body is copied to them as it is sent to the
/// primary backend.
pub(super) fn spawn_mirrors(
    worker: &Rc<HttpWorker>,
    filters: &WorkerFilters,
    mirrors: &[Mirror],
    client: &Downstream,
    upload: &mut RequestUpload,
    upstream_request: &UpstreamRequest<'_>,
) {
    // Upgrades and connection-based authentication are tied to one connection, so they cannot be mirrored.
    if upstream_request.request.requests_upgrade || upstream_request.request.uses_connection_auth {
        return;
    }
    let mut mirroring = MirrorFanout::new(&worker.mirrors.buffer_usage);
    let is_sampled = |mirror: &&Mirror| mirror.should_mirror(|bound| worker.upstream.random_below(bound));
    for mirror in mirrors.iter().filter(is_sampled) {
        if worker.mirrors.count_in_flight() >= MAX_INFLIGHT_MIRRORS {
            worker.counters.record_mirror(MirrorResult::Skipped);
            continue;
        }
        let mut buffers = worker.acquire_buffers();
        // Drop `Expect`, because the primary backend decides when the body is sent.
        let removed: Vec<&str> =
            upstream_request.edits.omitted_headers.iter().copied().chain(["expect"]).collect();
        let copy = upstream_request.request.copy_to(
            &mut buffers.request,
            RequestEdits { omitted_headers: &removed, ..upstream_request.edits },
        );
        if copy.is_err() {
            worker.release_buffers(buffers);
            worker.counters.record_mirror(MirrorResult::Failed);
            continue;
        }
        let (body, body_done) = mirroring.add_mirror();
        let mirror_request = MirrorRequest {
            body,
            body_done,
            site: mirror.site,
            filters_for_stripping_credentials: (!mirror.includes_credentials)
                .then(|| WorkerFilters::clone(filters)),
            timeouts: Timeouts { first_byte: MIRROR_TIMEOUT, total: None, ..client.deadlines.timeouts },
            peer: Rc::clone(&client.context.peer),
            caller: upstream_request.caller.clone(),
        };
        let mut tasks = worker.mirrors.tasks.borrow_mut();
        let worker = Rc::clone(worker);
        tasks.spawn_local(async move {
            let sending = timeout(MIRROR_TIMEOUT, Box::pin(mirror_request.send(&worker, &mut buffers)));
            let is_sent = sending.await.unwrap_or_default();
            worker.release_buffers(buffers);
            worker.counters.record_mirror(if is_sent { MirrorResult::Sent } else { MirrorResult::Failed });
        });
    }
    if mirroring.is_active() {
        upload.add_tap(Box::new(mirroring));
    }
}

impl MirrorRequest {
    /// Sends the request and discards the response. Returns `true` if a complete response was received.
    async fn send(self, worker: &Rc<HttpWorker>, buffers: &mut RequestBuffers) -> bool {
        let RequestBuffers { request, response, .. } = buffers;
        let request = &*request;
        let transport = Transport::Mirrored(Box::new(self.body));
        let context = RequestContext::for_peer(self.peer);
        let mut client = Downstream::new(self.timeouts, transport, context);
        let mut upload = RequestUpload::new(request, &client.stream, u64::MAX);
        let edits = self.filters_for_stripping_credentials.as_ref().map(|filters| RequestEdits {
            omitted_headers: &CREDENTIAL_HEADERS,
            stripped_headers: filters.credential_headers(),
            ..RequestEdits::default()
        });
        let filters = worker.filters();
        let signers = filters.signers.as_ref();
        let upstream_request = UpstreamRequest {
            request,
            edits: edits.unwrap_or_default(),
            resume: None,
            site: Some(self.site),
            at_most_once: true,
            retry_policy: &filters.retry,
            signers,
            caller: &self.caller,
        };
        let sending = async {
            let exchange =
                forward(&worker.upstream, &mut client, None, &mut upload, &upstream_request, response)
                    .await
                    .ok()?;
            exchange.record_status(response.status);
            discard_response(&mut client, &mut upload, exchange, response).await.then_some(())
        };
        let body_aborted = async {
            if self.body_done.await.is_ok() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            sent = sending => sent.is_some(),
            () = body_aborted => false,
        }
    }
}
