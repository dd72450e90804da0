//! Checks each request of a caller that only the mesh's rules with `requests` admit.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
};

use crds::settings::{MeshGrpcMethod, MeshRequestMatch, PublicRequest};
use sidecar_http_types::{
    message::{BadRequest, Method, RequestHead},
    peer::DownstreamPeer,
    reply::Rejection,
};
use sidecar_net::mesh::RequestRules;

use super::{FilterAction, FilterContext, FilterState};
use crate::{context::RequestContext, route::RequestMatcher};

/// The compiled form of each list of rules that is in use.
#[derive(Default)]
pub(super) struct MatcherCache(RefCell<Vec<(Weak<[MeshRequestMatch]>, MeshMatcher)>>);

pub(crate) struct MeshMatcher {
    http: RequestMatcher,
    /// Each gRPC method, with the other fields of its rule.
    grpc: Vec<(MeshGrpcMethod, RequestMatcher)>,
}

pub(super) fn on_request(context: &mut FilterContext<'_>) -> FilterAction<'static> {
    let Some(rules) = context.peer.request_rules() else { return FilterAction::Continue };
    if context.state.mesh_matchers.allows(&rules, context.request) {
        return FilterAction::Continue;
    }
    context.is_mesh_denied = true;
    deny(context.peer, &rules).map_or(FilterAction::Continue, FilterAction::reject)
}

/// Returns `true` if the current rules reject a request that is in flight.
pub(crate) fn is_revoked(state: &FilterState, peer: &DownstreamPeer, request: &RequestHead) -> bool {
    let unmatched = peer.request_rules().filter(|rules| !state.mesh_matchers.allows(rules, request));
    unmatched.is_some_and(|rules| deny(peer, &rules).is_some())
}

/// Returns the rejection of a request that cannot be parsed, and that therefore matches no rule.
pub(crate) fn reject_malformed(context: &RequestContext, error: BadRequest) -> Rejection {
    let rules = context.peer.request_rules();
    context.is_mesh_denied.set(rules.is_some());
    let denial = rules.and_then(|rules| deny(&context.peer, &rules));
    denial.filter(|_| error == BadRequest::ConnectUnsupported).unwrap_or(Rejection::BadRequest(error))
}

/// Ignores an offer to switch to TLS, which would hide the later requests from the rules.
#[inline]
pub(crate) fn decline_optional_upgrade(peer: &DownstreamPeer, request: &mut RequestHead) {
    if request.requests_upgrade && peer.request_rules().is_some() {
        request.requests_upgrade = request.needs_upgrade();
    }
}

/// Logs a denial, and returns its rejection if the rules are enforced.
fn deny(peer: &DownstreamPeer, rules: &RequestRules) -> Option<Rejection> {
    let caller = peer.mesh_caller.as_ref()?;
    caller.log_denial(format_args!("send a request that its rules do not list"), rules.is_enforced);
    rules.is_enforced.then(|| Rejection::MeshDenied {
        attempts: format!("no rule in mesh.allow lets {caller} send this request"),
    })
}

impl MatcherCache {
    fn allows(&self, rules: &RequestRules, request: &RequestHead) -> bool {
        let mut matchers = self.0.borrow_mut();
        let cached = matchers
            .iter()
            .position(|(source, _)| std::ptr::addr_eq(source.as_ptr(), Arc::as_ptr(&rules.matches)));
        let index = cached.unwrap_or_else(|| {
            matchers.retain(|(source, _)| source.strong_count() > 0);
            matchers.push((Arc::downgrade(&rules.matches), MeshMatcher::new(&rules.matches)));
            matchers.len() - 1
        });
        matchers[index].1.matches(request)
    }
}

impl MeshMatcher {
    pub(crate) fn new(rules: &[MeshRequestMatch]) -> Self {
        let http_fields = |rule: &MeshRequestMatch| PublicRequest {
            path: rule.path.clone().unwrap_or_default(),
            method: rule.method,
        };
        // Validation reports an invalid regular expression. Here it only matches nothing.
        let compile = |rules: &[PublicRequest]| RequestMatcher::new(rules, "requests", &mut Vec::new());
        let http: Vec<_> = rules.iter().filter(|rule| rule.grpc_method.is_none()).map(http_fields).collect();
        let grpc =
            rules.iter().filter_map(|rule| Some((rule.grpc_method.clone()?, compile(&[http_fields(rule)]))));
        Self { http: compile(&http), grpc: grpc.collect() }
    }

    pub(crate) fn matches(&self, request: &RequestHead) -> bool {
        // Protocols such as h2c and SPDY carry further requests, which could not be checked.
        if request.requests_upgrade && !request.offers_only_websocket()
            || request.needs_h2c_upgrade()
            || request.method == Method::Connect
        {
            return false;
        }
        self.http.covers(request)
            || self.grpc.iter().any(|(method, others)| is_call_to(method, request) && others.covers(request))
    }
}

fn is_call_to(expected: &MeshGrpcMethod, request: &RequestHead) -> bool {
    let method = request
        .path()
        .strip_prefix(b"/")
        .and_then(|path| path.strip_prefix(expected.service.as_bytes())?.strip_prefix(b"/"));
    let is_expected = |method: &[u8]| match &expected.method {
        Some(name) => method == name.as_bytes(),
        None => !method.is_empty() && method.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'),
    };
    method.is_some_and(is_expected) && request.method() == b"POST" && request.is_grpc()
}
