//! Handles one request, independent of the HTTP version: runs the filters, matches a route, fetches a
//! response from the cache or a backend, and relays it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::Poll,
};

use http::StatusCode;
use http2::Reason;
use sidecar_auth::AuthMethod;
use sidecar_base::housekeeping::record_activity;
use sidecar_http_types::{
    message::{BadRequest, Framing, GrpcStatus, RequestEdits, RequestHead, ResponseHead},
    peer::DownstreamPeer,
    reply::{LocalReply, Rejection},
};

use super::{
    causes,
    connection::{NextAction, ServerConnection},
    mirror, overload, paired, relay,
    revocation::RevocationWatch,
    worker::{HttpWorker, InflightRequest, RequestBuffers, WorkerFilters},
};
use crate::{
    cache,
    filters::{
        AuthorizedRequest, FilterAction, FilterContext, FilterResponse, Filters, HeaderChanges,
        access_log::RequestLog, mesh_access,
    },
    metrics::ProtectiveLimit,
    route::{CorsPolicy, RequestView, Route, RouteDecision, RoutedRequest},
    settings::ListenerSettings,
    sign::Caller,
    stream::RequestUpload,
    upstream::{ForwardError, Result, UpstreamExchange, UpstreamRequest, forward},
};

/// The state that all phases of one request share.
struct RequestHandler<'a> {
    worker: &'a Rc<HttpWorker>,
    connection: &'a mut ServerConnection,
    filters: &'a WorkerFilters,
    request: &'a RequestHead,
    upload: RequestUpload,
    /// Writes the access log entry when it is dropped.
    log: RequestLog<'a>,
    /// Whether the client had a pinned backend connection when the request started.
    had_pinned_connection: bool,
}

/// The filters' results for a request that they accepted.
struct FilteredRequest<'a> {
    authorized: AuthorizedRequest<'a>,
    user: Option<Rc<str>>,
    auth_method: Option<AuthMethod>,
}

/// Responds to the request in `buffers`, which is only partially parsed if `parse_result` is an error.
pub(super) async fn serve(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
    parse_result: Result<(), BadRequest>,
) -> NextAction {
    match parse_result {
        Ok(()) if overload::must_reject(worker, connection, &buffers.request) => {
            Box::pin(reject_overloaded(worker, connection, &mut buffers.request)).await
        }
        Ok(()) => handle_request(worker, connection, buffers).await,
        Err(error) => {
            buffers.request.keep_alive = false;
            reject_malformed(worker, connection, Some(&buffers.request), error).await
        }
    }
}

/// Rejects a malformed request. `request` is `None` if nothing could be parsed.
pub(super) async fn reject_malformed(
    worker: &HttpWorker,
    connection: &mut ServerConnection,
    request: Option<&RequestHead>,
    bad: BadRequest,
) -> NextAction {
    tracing::debug!(listener = %worker.listener_name(), %bad, "rejected malformed request");
    if bad == BadRequest::HeadTooLarge {
        connection.report_violation(worker, ProtectiveLimit::HeaderSize);
    }
    let filters = worker.filters();
    let _log = RequestLog::start(&worker.filter_state, &filters, &connection.downstream.context, request);
    let rejection = mesh_access::reject_malformed(&connection.downstream.context, bad);
    let empty = RequestHead::default();
    let cors = request.and_then(|request| find_cors(worker, &filters, request, &[]));
    let request = request.unwrap_or(&empty);
    let reply = with_cors(connection.record_rejection(worker, request, &rejection), cors, request);
    connection.send_reply(worker, request, &reply, true).await
}

/// Responds with 503 and closes an HTTP/1 connection. A calling sidecar can send the request to another pod.
async fn reject_overloaded(
    worker: &HttpWorker,
    connection: &mut ServerConnection,
    request: &mut RequestHead,
) -> NextAction {
    request.keep_alive = false;
    let filters = worker.filters();
    let _log =
        RequestLog::start(&worker.filter_state, &filters, &connection.downstream.context, Some(request));
    connection.downstream.context.is_unprocessed.set(true);
    let reply = connection.record_rejection(worker, request, &Rejection::Overloaded);
    let reply = with_cors(reply, find_cors(worker, &filters, request, &[]), request);
    connection.send_reply(worker, request, &reply, request.framing != Framing::None).await
}

/// Takes a valid request through its phases: filters, routing, fetching a response, and relaying it.
async fn handle_request(
    worker: &Rc<HttpWorker>,
    connection: &mut ServerConnection,
    buffers: &mut RequestBuffers,
) -> NextAction {
    let RequestBuffers { request, response, changes } = buffers;
    mesh_access::decline_optional_upgrade(&connection.downstream.context.peer, request);
    let filters = worker.filters();
    let caller = match filters.signers.as_ref().filter(|signers| signers.distinguishes_callers()) {
        Some(signers) => Box::pin(signers.identify(request)).await,
        None => Ok(Caller::Anonymous),
    };
    let request = &*request;
    let settings = worker.settings();
    let generation = worker.auth_generation();
    let peer = Rc::clone(&connection.downstream.context.peer);
    if !peer.mesh_caller.as_ref().is_some_and(|caller| caller.is_health_check()) {
        record_activity();
    }
    let mut handler = RequestHandler::new(worker, connection, &filters, &settings, request);

    let filtered = handler.run_filters(&peer, &settings, changes).await;
    let caller = caller.as_ref().map_err(|refusal| FilterResponse::Rejection((*refusal).into()));
    let (filtered, caller) = match filtered.and_then(|filtered| Ok((filtered, caller?))) {
        Ok(accepted) => accepted,
        Err(local) => {
            let reply = handler.build_local_reply(local, changes);
            return handler.respond_locally(&reply).await;
        }
    };
    let routed = match handler.route(filtered.user, changes) {
        Ok(routed) => routed,
        Err(reply) => return handler.respond_locally(&reply).await,
    };

    let inflight = InflightRequest::start(worker, handler.log.started_at);
    let upstream_request =
        build_upstream_request(&filters, request, caller, &routed, changes, peer.is_paired);
    handler.start_mirrors(&routed, &upstream_request);
    let next = {
        let mut forwarding = pin!(async {
            match handler.fetch(&routed, &upstream_request, response).await {
                Ok(exchange) if handler.must_reject_download(response) => {
                    drop((exchange, inflight));
                    handler.report_failure(&ForwardError::Rejected(Rejection::Overloaded), &routed).await
                }
                Ok(exchange) => {
                    if let Some(route) = routed.route {
                        handler.apply_route_to_response(route, &routed, &exchange, response);
                    }
                    if !changes.response_headers.is_empty() {
                        response.edit_headers(&[], changes.response_headers.as_bytes());
                    }
                    handler.relay(exchange, inflight, &upstream_request, response).await
                }
                Err(failure) => {
                    drop(inflight);
                    handler.report_failure(&failure, &routed).await
                }
            }
        });
        let mut revocation =
            RevocationWatch::new(worker, filtered.authorized, filtered.auth_method, generation);
        poll_fn(|context| match forwarding.as_mut().poll(context) {
            Poll::Ready(next) => Poll::Ready(Some(next)),
            Poll::Pending => revocation.poll(context).map(|()| None),
        })
        .await
    };
    let next = match next {
        Some(next) => next,
        None => Box::pin(handler.terminate_revoked(&routed)).await,
    };

    if handler.connection.downstream.has_closed_early {
        handler.connection.downstream.settle_early_close(matches!(next, NextAction::Disconnected));
    }
    if let Some(status) = handler.connection.downstream.context.effective_status() {
        routed.record_completion(status, handler.log.started_at);
    }
    handler.log.finish(matches!(next, NextAction::Disconnected));
    next
}

impl<'a> RequestHandler<'a> {
    /// Starts the request's deadlines and its access log entry.
    fn new(
        worker: &'a Rc<HttpWorker>,
        connection: &'a mut ServerConnection,
        filters: &'a WorkerFilters,
        settings: &ListenerSettings,
        request: &'a RequestHead,
    ) -> Self {
        let client = &mut connection.downstream;
        client.deadlines.start_request(&settings.timeouts, request.is_grpc_call);
        client.cancel_on_half_close = settings.cancel_on_half_close;
        Self {
            log: RequestLog::start(&worker.filter_state, filters, &client.context, Some(request)),
            upload: RequestUpload::new(request, &client.stream, settings.max_body_bytes),
            had_pinned_connection: connection.pinned_backend.is_some(),
            worker,
            connection,
            filters,
            request,
        }
    }

    /// Runs the listener's filters. Returns `Err` with the response of the filter that stops the request.
    async fn run_filters(
        &mut self,
        peer: &'a DownstreamPeer,
        settings: &ListenerSettings,
        changes: &mut HeaderChanges,
    ) -> Result<FilteredRequest<'a>, FilterResponse> {
        let worker_state = (&self.worker.filter_state, &*self.worker.upstream, &*self.worker.tls);
        let mut filter_context =
            FilterContext::new(self.request, peer, settings, worker_state, changes, self.log.started_at);
        let local_response = loop {
            match self.filters.on_request(&mut filter_context) {
                FilterAction::Continue => break None,
                FilterAction::Respond(response) => break Some(response),
                FilterAction::Wait(future) => future.await,
            }
        };
        self.connection.downstream.context.original_client.set(filter_context.original_client);
        self.connection.downstream.context.is_mesh_denied.set(filter_context.is_mesh_denied);
        self.log.trace = filter_context.trace;
        if let Some(response) = local_response {
            return Err(response);
        }
        let authorized = AuthorizedRequest {
            request: self.request,
            peer,
            original_client: filter_context.original_client,
            from_trusted_proxy: filter_context.from_trusted_proxy == Some(true),
            was_authenticated: filter_context.user.is_some(),
        };
        Ok(FilteredRequest { authorized, user: filter_context.user, auth_method: filter_context.auth_method })
    }

    /// Matches the request to a route, and applies that route's timeouts and request headers. Returns `Err`
    /// with a redirect or a rejection if the request is not forwarded.
    fn route(
        &mut self,
        user: Option<Rc<str>>,
        changes: &mut HeaderChanges,
    ) -> Result<RoutedRequest<'a>, LocalReply> {
        let upstream = &self.worker.upstream;
        let picker = &upstream.backends().picker;
        let Some(routes) = self.filters.routes_for_generation(picker.route_generation()) else {
            return Ok(RoutedRequest::default());
        };
        let client = &mut self.connection.downstream;
        let view = RequestView {
            head: self.request,
            user: user.as_deref(),
            identity_headers: self.filters.identity_headers(),
            added_header_lines: &changes.added_headers,
        };
        let random = |bound| upstream.random_below(bound);
        match routes.route(&view, &client.context, picker, random) {
            Ok(RouteDecision::Forward(routed)) => {
                if let (Some(route), Some(filters)) = (routed.route, routed.filters) {
                    self.log.route = Some(route.name());
                    client.deadlines.override_timeouts(route.override_timeouts(client.deadlines.timeouts));
                    filters.request_edits.apply_to_header_lines(&mut changes.added_headers);
                }
                Ok(routed)
            }
            Ok(RouteDecision::Respond(route, index, response)) => {
                self.log.route = Some(route.name());
                route.record_response(index, response.status.as_u16());
                Err(response)
            }
            Ok(RouteDecision::InvalidSite(route, index, rejection)) => {
                self.log.route = Some(route.name());
                route.record_response(Some(index), rejection.status().as_u16());
                Err(self.build_rejection(&rejection, route.filters_for_site(Some(index)).cors.as_ref()))
            }
            Err(rejection) => Err(self.build_local_reply(FilterResponse::Rejection(rejection), changes)),
        }
    }

    fn start_mirrors(&mut self, routed: &RoutedRequest<'_>, upstream_request: &UpstreamRequest<'_>) {
        if let Some(filters) = routed.filters.filter(|filters| !filters.mirrors.is_empty()) {
            mirror::spawn_mirrors(
                self.worker,
                self.filters,
                &filters.mirrors,
                &self.connection.downstream,
                &mut self.upload,
                upstream_request,
            );
        }
    }

    /// Gets a response from the cache or from a backend, and leaves its head in `response`.
    async fn fetch(
        &mut self,
        routed: &RoutedRequest<'_>,
        upstream_request: &UpstreamRequest<'_>,
        response: &mut ResponseHead,
    ) -> Result<UpstreamExchange> {
        // Responses that are specific to an authenticated connection bypass the cache.
        let is_user_specific = self.had_pinned_connection || self.request.uses_connection_auth;
        let caching = self.filters.cache().filter(|_| routed.should_use_cache(self.request));
        let cached = caching.and_then(|caching| {
            let context = &self.connection.downstream.context;
            Some((caching, caching.classify(self.request, is_user_specific, context)?))
        });
        let upstream = &self.worker.upstream;
        let upload = &mut self.upload;
        let ServerConnection { downstream, pinned_backend: pinned, .. } = &mut *self.connection;
        let Some((cache, request)) = cached else {
            return forward(upstream, downstream, pinned.take(), upload, upstream_request, response).await;
        };
        let mut origin_result = None;
        if cache.expects_too_small(&request, self.request) {
            let result =
                forward(upstream, downstream, pinned.take(), upload, upstream_request, response).await;
            if result.is_ok() && cache.record_if_too_small(&downstream.context, response) {
                return result;
            }
            origin_result = Some(Box::new(result));
        }
        // Another member would not know the route's own retries.
        let has_own_retries = !upstream_request.retry_policy.has_same_settings(&self.filters.retry);
        let group = self.worker.group_client().filter(|_| !has_own_retries);
        let call =
            cache::CacheCall { cache, group, listener: Rc::clone(self.filters) as _, request, origin_result };
        pin_in_place(|| {
            cache::forward(upstream, downstream, pinned, upload, *upstream_request, response, call)
        })
        .await
    }

    fn must_reject_download(&self, response: &ResponseHead) -> bool {
        !self.connection.downstream.context.peer.is_passed_through.get()
            && overload::must_reject_download(self.worker, self.request, response)
    }

    /// Applies the route's response filters and its per-try timeout to a response that has started.
    fn apply_route_to_response(
        &mut self,
        route: &Route,
        routed: &RoutedRequest<'_>,
        exchange: &UpstreamExchange,
        response: &mut ResponseHead,
    ) {
        let client = &mut self.connection.downstream;
        routed.edit_response(
            self.request,
            &client.context,
            &self.worker.upstream.backends().picker,
            response,
        );
        // An upgrade is a complete response, however long the connection then stays open.
        if let Some(limit) = route.attempt_timeout().filter(|_| response.status != 101)
            && let Some(sent_at) = exchange.sent_at()
        {
            client.deadlines.limit_final_attempt(sent_at, limit);
        }
    }

    /// Sends the response to the client. This is not an `async fn`, because the future of an `async fn` would
    /// hold a second copy of `exchange`.
    fn relay(
        &mut self,
        exchange: UpstreamExchange,
        inflight: InflightRequest,
        upstream_request: &UpstreamRequest<'_>,
        response: &mut ResponseHead,
    ) -> impl Future<Output = NextAction> {
        relay::relay_response(
            self.worker,
            self.connection,
            &mut self.upload,
            exchange,
            inflight,
            upstream_request,
            response,
        )
    }

    /// Builds the reply to a request that was stopped before a site was selected.
    #[cold]
    fn build_local_reply(&self, response: FilterResponse, changes: &HeaderChanges) -> LocalReply {
        let cors = find_cors(self.worker, self.filters, self.request, &changes.added_headers);
        match response {
            FilterResponse::Local(reply) => {
                self.connection.downstream.context.explain(causes::for_local_endpoint(reply.status));
                with_cors(reply, cors, self.request)
            }
            // A browser hides the status of a failed preflight. Answering it costs no more than rejecting it,
            // and lets the page see the 429 of the request that follows.
            FilterResponse::Rejection(rejection) => cors
                .filter(|_| rejection.status() == StatusCode::TOO_MANY_REQUESTS)
                .and_then(|cors| cors.answer_preflight(self.request))
                .unwrap_or_else(|| self.build_rejection(&rejection, cors)),
        }
    }

    /// Counts a rejection, and returns its reply.
    fn build_rejection(&self, rejection: &Rejection, cors: Option<&CorsPolicy>) -> LocalReply {
        with_cors(self.connection.record_rejection(self.worker, self.request, rejection), cors, self.request)
    }

    /// Ends a request that a filter or a route has answered without a backend.
    async fn respond_locally(&mut self, reply: &LocalReply) -> NextAction {
        self.log.finish(false);
        let has_unread_body = !self.upload.discard(&mut self.connection.downstream.stream);
        self.connection.send_reply(self.worker, self.request, reply, has_unread_body).await
    }

    /// Ends a request for which [`Self::fetch`] got no response.
    async fn report_failure(&mut self, failure: &ForwardError, routed: &RoutedRequest<'_>) -> NextAction {
        let request = self.request;
        let client = &mut self.connection.downstream;
        match failure {
            ForwardError::ClientDisconnected
                if client.context.is_unprocessed.get() && client.context.peer.retries_unprocessed =>
            {
                Box::pin(paired::report_unprocessed(client)).await
            }
            ForwardError::ClientDisconnected => NextAction::Disconnected,
            &ForwardError::Reset(reason) => {
                client.context.record_failure("BackendBroke");
                client.context.grpc_status.set(request.is_grpc_call.then(|| GrpcStatus::from_reset(reason)));
                client.stream.transport.reset(reason);
                // Count a 502 in the route's metrics, because that is the status that an HTTP/1.1 client
                // would get for this failure.
                if !request.is_grpc_call {
                    routed.record_response(502);
                }
                NextAction::Abort
            }
            ForwardError::Rejected(refusal) => {
                tracing::debug!(listener = %self.worker.listener_name(), %refusal, "sending local error reply");
                client.check_for_early_close();
                // A client's connection ends with its pinned backend connection.
                let close = refusal.is_body_end_unknown()
                    || !self.upload.discard(&mut client.stream)
                    || self.had_pinned_connection;
                let reply = self.build_rejection(refusal, routed.cors());
                self.connection.send_reply(self.worker, request, &reply, close).await
            }
        }
    }

    /// Terminates an in-flight request whose client is no longer authorized.
    async fn terminate_revoked(&mut self, routed: &RoutedRequest<'_>) -> NextAction {
        let Self { worker, request, .. } = *self;
        tracing::debug!(listener = %worker.listener_name(), "terminating request: client is no longer authorized");
        let client = &mut self.connection.downstream;
        client.context.record_failure("Revoked");
        if client.context.status.get().is_none() {
            client.context.record_body_bytes(self.upload.bytes_sent(), 0);
            let reply = self.build_rejection(&Rejection::Forbidden { has_token: false }, routed.cors());
            return self.connection.send_reply(worker, request, &reply, true).await;
        }
        client.context.grpc_status.set(request.is_grpc_call.then_some(GrpcStatus::CANCELLED));
        client.stream.transport.reset(Reason::CANCEL);
        NextAction::Abort
    }
}

/// Returns the CORS filter of the route that a request would have taken.
fn find_cors<'a>(
    worker: &HttpWorker,
    filters: &'a Filters,
    head: &RequestHead,
    added_header_lines: &[u8],
) -> Option<&'a CorsPolicy> {
    let routes = filters.routes_for_generation(worker.upstream.backends().picker.route_generation())?;
    let view =
        RequestView { head, user: None, identity_headers: filters.identity_headers(), added_header_lines };
    Some(routes.find_cors(&view)?.policy)
}

fn with_cors(mut reply: LocalReply, cors: Option<&CorsPolicy>, request: &RequestHead) -> LocalReply {
    if let Some(cors) = cors {
        cors.edit_local_reply(request, &mut reply);
    }
    reply
}

/// Builds the upstream request, with the edits from the filters and the route.
fn build_upstream_request<'a>(
    filters: &'a Filters,
    request: &'a RequestHead,
    caller: &'a Caller,
    routed: &'a RoutedRequest<'_>,
    changes: &'a HeaderChanges,
    at_most_once: bool,
) -> UpstreamRequest<'a> {
    UpstreamRequest {
        request,
        edits: RequestEdits {
            omitted_headers: &changes.removed_headers,
            stripped_headers: filters.headers_to_strip(request),
            route_edited_headers: routed.filters.map_or(&[], |filters| &filters.request_edits.removed),
            forwarded_policy: changes.forwarding_policy,
            extra_lines: &changes.added_headers,
            signature_lines: None,
            host: routed.filters.and_then(|filters| filters.host_rewrite.as_deref()),
            path: routed.path.as_deref(),
        },
        resume: None,
        site: routed.site,
        at_most_once,
        retry_policy: routed.route.map_or(&filters.retry, |route| &route.retry),
        signers: filters.signers.as_ref(),
        caller,
    }
}

/// Constructs a future directly on the heap. [`Box::pin`] would build it on the stack and then copy it.
pub(super) fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
