//! Authenticates clients and passes their identity to the backend.

use std::{
    cell::{Cell, OnceCell},
    rc::Rc,
};

use sidecar_auth::{AuthCheck, AuthContext, AuthDecision, AuthMethod, StoredSession};
use sidecar_http_types::{
    message::{RequestHead, write_header_line},
    peer::{DownstreamPeer, OriginalClient},
    reply::Rejection,
};

use super::{FilterAction, FilterContext, FilterResponse, Filters};

pub(super) type PendingDecision = Rc<AuthProgress>;

/// The results of a request's asynchronous authentication steps.
#[derive(Default)]
pub(super) struct AuthProgress {
    stored_session: OnceCell<StoredSession>,
    has_awaited_check: Cell<bool>,
    decision: Cell<Option<AuthDecision>>,
}

/// A request that has passed the filters, with everything needed to reauthorize it.
#[derive(Clone, Copy)]
pub(crate) struct AuthorizedRequest<'a> {
    pub(crate) request: &'a RequestHead,
    pub(crate) peer: &'a DownstreamPeer,
    pub(crate) original_client: OriginalClient,
    pub(crate) from_trusted_proxy: bool,
    /// Whether the client was authenticated as a user when the request began.
    pub(crate) was_authenticated: bool,
}

/// The result of reauthorizing a request.
pub(crate) enum Reauthorization {
    /// The request may continue. Holds the method that authenticated it, if any.
    Allowed(Option<AuthMethod>),
    Revoked,
}

impl AuthorizedRequest<'_> {
    /// Decides whether the request, authenticated by `method`, may continue under these filters.
    pub(crate) async fn reauthorize(self, filters: &Filters, method: Option<AuthMethod>) -> Reauthorization {
        let Self { request, peer, original_client: origin, from_trusted_proxy, was_authenticated: has_user } =
            self;
        let Some(authenticator) = &filters.authenticator else { return Reauthorization::Allowed(method) };
        let auth_context = authenticator.apply_exemptions(AuthContext {
            request,
            peer,
            original_client: origin,
            from_trusted_proxy,
            is_public: filters.public_requests.as_ref().is_some_and(|public| public.matches(request)),
            has_awaited_pending_check: false,
            stored_session: None,
        });
        // Reauthorize an authenticated user even on a path that needs no authentication, because the backend
        // may grant that user more access than an anonymous client.
        if auth_context.is_public && !has_user {
            return Reauthorization::Allowed(method);
        }
        match authenticator.reauthorize(&auth_context, method.as_ref()).await {
            None => Reauthorization::Revoked,
            method => Reauthorization::Allowed(method),
        }
    }
}

pub(super) fn on_request<'a>(filters: &'a Filters, context: &mut FilterContext<'_>) -> FilterAction<'a> {
    let Some(authenticator) = &filters.authenticator else { return FilterAction::Continue };
    if context.local_endpoint.is_some_and(super::LocalEndpoint::is_public) {
        return FilterAction::Continue;
    }
    let progress = context.pending_auth.take();
    let auth_context = authenticator.apply_exemptions(AuthContext {
        request: context.request,
        peer: context.peer,
        original_client: context.original_client,
        from_trusted_proxy: context.from_trusted_proxy == Some(true),
        is_public: filters.public_requests.as_ref().is_some_and(|public| public.matches(context.request)),
        has_awaited_pending_check: progress.as_ref().is_some_and(|progress| progress.has_awaited_check.get()),
        stored_session: progress.as_ref().and_then(|progress| progress.stored_session.get()),
    });
    if !context.is_resumed_after_wait
        && let Some(session) = authenticator.load_session(&auth_context)
    {
        let progress = Rc::clone(context.pending_auth.insert(Rc::default()));
        return FilterAction::Wait(Box::pin(async move {
            let session = session.await;
            progress.stored_session.get_or_init(|| session);
        }));
    }
    let check = match progress.as_ref().and_then(|progress| progress.decision.take()) {
        Some(decision) => AuthCheck::Ready(decision),
        None => authenticator.check(&auth_context, &mut context.state.token_cache.borrow_mut()),
    };
    let client = match check {
        AuthCheck::Ready(AuthDecision::Allow(client)) => client,
        AuthCheck::Ready(AuthDecision::Deny(rejection)) => return FilterAction::reject(rejection),
        AuthCheck::Ready(AuthDecision::Respond(response)) => {
            return FilterAction::Respond(FilterResponse::Local(response));
        }
        AuthCheck::Pending(decision) => {
            let progress = Rc::clone(context.pending_auth.insert(progress.unwrap_or_default()));
            progress.has_awaited_check.set(true);
            return FilterAction::Wait(Box::pin(async move { progress.decision.set(decision.await) }));
        }
    };
    if let Err(rejection) = authenticator.check_signed_headers(context.request, &client) {
        return FilterAction::reject(rejection);
    }
    let changes = &mut *context.changes;
    if let Some(cookies) = authenticator.upstream_cookies(context.request) {
        if context.request.signature().covers(b"cookie") {
            return FilterAction::reject(Rejection::SignedHeaderConflict { field: "Cookie".to_owned() });
        }
        changes.removed_headers.push("cookie");
        if !cookies.is_empty() {
            write_header_line(&mut changes.added_headers, "Cookie", cookies);
        }
    }
    changes.removed_headers.extend(client.replaced_header);
    changes.added_headers.extend_from_slice(client.request_headers.as_deref().unwrap_or_default());
    changes.response_headers.push_str(client.response_headers.as_deref().unwrap_or_default());
    context.user = client.name;
    context.auth_method = client.method;
    FilterAction::Continue
}
