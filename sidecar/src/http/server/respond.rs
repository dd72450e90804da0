//! One request, whichever protocol it came in: filters -> route -> cache or backend -> the response.

use std::{future::poll_fn, io, pin::pin, rc::Rc, task::Poll};

use crds::config::DownAnswer;
use http2::Reason;
use tokio::time::Instant;

use super::{
    goodbye::Next,
    mirror, relay,
    revocation::RevocationWatch,
    worker::{HttpWorker, Inflight, Scratch},
};
use crate::http::{
    cache,
    filters::{AdmittedRequest, Filters, Passing, Response, Step, access_log::RequestLog},
    message::{BadRequest, Edits, GrpcStatus, Method, RequestHead, Version},
    metrics::Guard,
    reply::{self, OwnResponse, Refusal},
    route::{Destination, RequestView, Route, Routed},
    stream::Upload,
    upstream::{Call, Client, NoResponse, forward},
};

impl Client {
    /// Responds to a request, of which as much as can be understood is in `scratch`.
    pub(super) async fn serve(
        &mut self,
        worker: &Rc<HttpWorker>,
        scratch: &mut Scratch,
        read: Result<(), BadRequest>,
    ) -> Next {
        match read {
            Ok(()) => self.respond(worker, scratch).await,
            Err(bad) => {
                scratch.request.keep_alive = false;
                self.refuse_unread(worker, Some(&scratch.request), bad).await
            }
        }
    }

    /// Refuses what cannot be forwarded. None where nothing is known of it.
    pub(super) async fn refuse_unread(
        &mut self,
        worker: &HttpWorker,
        request: Option<&RequestHead>,
        bad: BadRequest,
    ) -> Next {
        tracing::debug!(listener = %worker.listener(), %bad, "a request was refused");
        if bad == BadRequest::TooLarge {
            worker.upstream.guards().report(Guard::HeaderSize, self.context.peer.describe());
        }
        let filters = worker.filters();
        let _log = RequestLog::begin(&worker.state, &filters, &self.context, request);
        self.refuse(worker, request.unwrap_or(&RequestHead::default()), &bad.into(), true).await
    }

    async fn respond(&mut self, worker: &Rc<HttpWorker>, scratch: &mut Scratch) -> Next {
        let Scratch { request, response, changes } = scratch;
        let (request, filters, settings) = (&*request, worker.filters(), worker.settings());
        let generation = worker.access_generation();
        self.timeouts = settings.timeouts;
        self.timeouts.pings_extend_idle &= request.is_grpc_call;
        self.cancels = settings.cancels;
        self.due = settings.timeouts.total.map(|total| Instant::now() + total);
        let mut log = RequestLog::begin(&worker.state, &filters, &self.context, Some(request));
        let mut upload = Upload::new(request, &self.stream, settings.max_body);
        let peer = Rc::clone(&self.context.peer);
        let about = (&worker.state, &*worker.upstream, &*worker.tls);
        let mut passing = Passing::new(request, &peer, &settings, about, changes, log.started());
        let stopped = loop {
            match filters.request(&mut passing) {
                Step::Continue => break None,
                Step::Respond(response) => break Some(response),
                Step::Wait(needed) => needed.await,
            }
        };
        self.context.origin.set(passing.origin);
        log.belongs_to(passing.trace);
        if let Some(response) = stopped {
            log.ends(false);
            let unread = !upload.discard(&mut self.stream);
            return match response {
                Response::Refusal(refusal) => self.refuse(worker, request, &refusal, unread).await,
                Response::Own(response) => self.reply(worker, request, &response, unread).await,
            };
        }
        let admitted = AdmittedRequest {
            request,
            peer: &peer,
            origin: passing.origin,
            proxied: passing.is_proxied == Some(true),
            has_user: passing.user.is_some(),
        };
        let grant = passing.grant;
        let routed = match self.route(worker, &filters, request, passing.user, &changes.extra) {
            Ok(Destination::Backends(routed)) => routed,
            Ok(Destination::Elsewhere(route, response)) => {
                log.ends(false);
                log.takes(route.name());
                route.responded(None, response.status.as_u16());
                let unread = !upload.discard(&mut self.stream);
                return self.reply(worker, request, &response, unread).await;
            }
            Ok(Destination::Nowhere(route, place, refusal)) => {
                log.ends(false);
                log.takes(route.name());
                route.responded(Some(place), refusal.status().as_u16());
                let unread = !upload.discard(&mut self.stream);
                return self.refuse(worker, request, &refusal, unread).await;
            }
            Err(refusal) => {
                log.ends(false);
                let unread = !upload.discard(&mut self.stream);
                return self.refuse(worker, request, &refusal, unread).await;
            }
        };
        if let Some(route) = routed.route {
            log.takes(route.name());
        }
        let headers = routed.route.map(Route::request);
        if let Some(headers) = headers {
            headers.apply(&mut changes.extra);
        }
        let inflight = Inflight::start(worker, log.started());
        let call = Call {
            request,
            edits: Edits {
                without: &changes.without,
                removed: filters.removed(request),
                replaced: headers.map_or(&[], |headers| &headers.removed),
                claims: changes.claims,
                extra: &changes.extra,
                signed: None,
                host: routed.route.and_then(Route::host),
                path: routed.path.as_deref(),
            },
            resumes: None,
            site: routed.site,
            once: false,
            retry: routed.route.map_or(&filters.retry, Route::retry),
            signers: filters.signers(),
        };
        if let Some(route) = routed.route.filter(|route| !route.mirrors().is_empty()) {
            mirror::begin(worker, &filters, route, self, &mut upload, &call);
        }
        // Responses for one user bypass the cache.
        let logged_in = self.private.is_some();
        let private = logged_in || request.connection_auth;
        let caching = filters.caching().filter(|_| routed.is_cacheable(request));
        let cached = caching.and_then(|caching| Some((caching, caching.classify(request, private)?)));
        let next = {
            let mut forwarding = pin!(async {
                let outcome = match cached {
                    None => forward(&worker.upstream, self, &mut upload, &call, response).await,
                    Some(cached) => {
                        Box::pin(cache::forward(&worker.upstream, self, &mut upload, call, response, cached))
                            .await
                    }
                };
                match outcome {
                    Ok(exchange) => {
                        if let Some(headers) = routed.route.map(Route::response) {
                            response.edit(&headers.removed, &headers.lines);
                        }
                        if !changes.response.is_empty() {
                            response.edit(&[], changes.response.as_bytes());
                        }
                        relay::relay(worker, self, &mut upload, exchange, inflight, &call, response).await
                    }
                    Err(NoResponse::Gone) => Next::Gone,
                    Err(NoResponse::Reset(reason)) => {
                        self.context.caused_by("BackendBroke");
                        self.context
                            .grpc_status
                            .set(request.is_grpc_call.then(|| GrpcStatus::from_reset(reason)));
                        self.stream.transport.reset(reason);
                        // A route counts it like the 502 that an HTTP/1.1 client gets.
                        if !request.is_grpc_call {
                            routed.responded(502);
                        }
                        Next::Abort
                    }
                    Err(NoResponse::Refused(refusal)) => {
                        tracing::debug!(listener = %worker.listener(), %refusal, "responding instead of a backend");
                        drop(inflight);
                        let is_endless = matches!(&refusal, Refusal::BadRequest(bad) if bad.hides_end());
                        // A login that is lost is lost for the client too.
                        let close = is_endless || !upload.discard(&mut self.stream) || logged_in;
                        self.refuse(worker, request, &refusal, close).await
                    }
                }
            });
            let mut revocation = RevocationWatch::new(worker, admitted, grant, generation);
            poll_fn(|context| match forwarding.as_mut().poll(context) {
                Poll::Ready(next) => Poll::Ready(Some(next)),
                Poll::Pending => revocation.poll(context).map(|()| None),
            })
            .await
        };
        let next = match next {
            Some(next) => next,
            None => Box::pin(self.revoke(worker, request, upload.bytes())).await,
        };
        if let Some(status) = self.context.effective_status() {
            routed.responded(status);
        }
        log.ends(matches!(next, Next::Gone));
        next
    }

    /// Finds out where a request goes, and what times it has by that. `user` has sent it; the filters have added these lines.
    fn route<'a>(
        &mut self,
        worker: &HttpWorker,
        filters: &'a Filters,
        request: &RequestHead,
        user: Option<Rc<str>>,
        added: &[u8],
    ) -> Result<Destination<'a>, Refusal> {
        let picker = &worker.upstream.backends().picker;
        let Some(routes) = filters.routes_of(picker.routing()) else {
            return Ok(Destination::Backends(Routed::default()));
        };
        let random = |below| worker.upstream.random(below);
        let request = RequestView { head: request, user: user.as_deref(), reserved: filters.claims(), added };
        let destination =
            routes.route(&request, self.context.origin.get().secure, |site| picker.serves(site), random)?;
        if let Destination::Backends(Routed { route: Some(route), .. }) = &destination {
            let timeouts = route.timeouts(self.timeouts);
            if timeouts.total != self.timeouts.total {
                self.due = timeouts.total.map(|total| Instant::now() + total);
            }
            self.timeouts = timeouts;
        }
        Ok(destination)
    }

    /// Ends a request in progress whose client is no longer allowed.
    async fn revoke(&mut self, worker: &HttpWorker, request: &RequestHead, received: u64) -> Next {
        tracing::debug!(listener = %worker.listener(), "ending a request of a client that is no longer allowed");
        self.context.caused_by("Revoked");
        if self.context.status.get().is_none() {
            self.context.moved(received, 0);
            return self.refuse(worker, request, &Refusal::Forbidden { token: false }, true).await;
        }
        self.context.grpc_status.set(request.is_grpc_call.then_some(GrpcStatus::CANCELLED));
        self.stream.transport.reset(Reason::CANCEL);
        Next::Abort
    }

    /// Responds when no backend could, or when the request is invalid.
    async fn refuse(
        &mut self,
        worker: &HttpWorker,
        request: &RequestHead,
        refusal: &Refusal,
        unread: bool,
    ) -> Next {
        if matches!(refusal, Refusal::BadRequest(BadRequest::ChunkMetadata)) {
            worker.upstream.guards().report(Guard::ChunkMetadata, self.context.peer.describe());
        }
        let down = refusal.blames_backends() && worker.settings().down_answer == DownAnswer::BackendDown;
        let mut response =
            refusal.response(down.then(|| request.path().split(|byte| *byte == b'?').next()).flatten());
        worker.counters.refused(refusal.cause(), response.status);
        self.context.caused_by(refusal.cause().name());
        // Of a request that is none, nothing is known.
        if !matches!(refusal, Refusal::BadRequest(_)) && request.is_grpc() {
            response.content_type = reply::GRPC;
            self.context.grpc_status.set(Some(reply::grpc_status(response.status)));
        }
        if let Some(client) = self.context.peer.shown().filter(|_| self.context.is_unprocessed.get()) {
            response.fields.extend([reply::UNPROCESSED, ": ", client, "\r\n"]);
        }
        self.reply(worker, request, &response, unread).await
    }

    /// Sends a response of the sidecar. `unread`: the client may still be sending.
    async fn reply(
        &mut self,
        worker: &HttpWorker,
        request: &RequestHead,
        response: &OwnResponse,
        unread: bool,
    ) -> Next {
        let close = unread || !request.keep_alive || self.is_draining(worker);
        let connection = match (close, request.version) {
            (true, _) => Some("close"),
            (false, Version::Http10) => Some("keep-alive"),
            (false, Version::Http11) => None,
        };
        self.context.responded(response.status.as_u16());
        let mut text = Vec::new();
        let body = reply::write(response, &mut text, request.method == Method::Head, connection);
        self.context.sent.set(body as u64);
        if self.stream.write_text(&text, request).is_err() {
            return Next::Gone;
        }
        // What was sent before it may still be on its way, on the same connection or on other streams of it.
        self.alarm.set_after(self.timeouts.idle);
        let sent = poll_fn(|context| {
            if let Poll::Ready(sent) = self.stream.poll_send(context, &[]) {
                return Poll::Ready(sent.map(drop));
            }
            self.alarm.poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
        });
        match (sent.await, close, unread) {
            (Err(_), ..) => Next::Gone,
            (Ok(()), false, _) => Next::Request,
            (Ok(()), true, false) => Next::Close,
            (Ok(()), true, true) => Next::Linger,
        }
    }
}
