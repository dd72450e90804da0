//! HTTP listener routes, modeled on Gateway API's HTTPRoute so that rules are portable between the two.

use serde_json::json;

use super::{
    MAX_SITES, PathMatchType, PathModifierType, RequestMirror, RetryPolicy, RouteFilter, RouteFilterType,
    RouteMatch, SessionPersistence, default_weight, is_default,
};
use crate::{schema, units::Duration};

/// Maximum number of matches per route. The same limit applies to filters.
pub(crate) const MAX_MATCHES_PER_ROUTE: u32 = 8;
/// Maximum weight of a route's backend, the same as in Gateway API.
pub(crate) const MAX_BACKEND_REF_WEIGHT: u32 = 1_000_000;

/// A routing rule. If several routes match, the most specific wins: exact path, then regular expression, then
/// longest prefix, then gRPC method, then method, then most headers, then most query parameters, then list
/// order. A request that matches no route gets 404.
#[apply(api_object)]
#[derive(Default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.filters) || !self.filters.exists(f, f.type == 'RequestRedirect') || !has(self.backendRefs)",
    "message": "backendRefs cannot be used with a RequestRedirect, which sends nothing to backends: remove one of them",
    "refusedIf": "`backendRefs` is set with a `RequestRedirect`",
}), json!({
    "rule": "!has(self.filters) || ['RequestHeaderModifier', 'ResponseHeaderModifier', 'RequestRedirect', 'URLRewrite', 'CORS'].all(t, self.filters.filter(f, f.type == t).size() < 2)",
    "message": "a route must not have two filters of the same type: merge them into one",
    "refusedIf": "`filters` has two entries of the same type, other than `RequestMirror`",
}), json!({
    "rule": "!has(self.filters) || !(self.filters.exists(f, f.type == 'RequestRedirect') && self.filters.exists(f, f.type in ['URLRewrite', 'RequestMirror']))",
    "message": "a redirected request reaches no backend, and must be neither rewritten nor mirrored: remove one of the two filters",
    "refusedIf": "`filters` has a `RequestRedirect`, and a `URLRewrite` or `RequestMirror`",
}), json!({
    "rule": "!has(self.filters) || !self.filters.exists(f, (has(f.urlRewrite) && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch)) || (has(f.requestRedirect) && has(f.requestRedirect.path) && has(f.requestRedirect.path.replacePrefixMatch))) || !has(self.matches) || self.matches.all(m, !has(m.path) || !has(m.path.type) || m.path.type == 'PathPrefix')",
    "message": "replacePrefixMatch needs matches of type PathPrefix, because it replaces the matched prefix",
    "refusedIf": "`replacePrefixMatch` is set and a match is not of type `PathPrefix`",
})]))]
pub struct HttpRoute {
    /// Name of the route in logs, metrics and errors.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Match conditions. A request must satisfy at least one. Defaults to all requests.
    #[schemars(length(min = 1, max = MAX_MATCHES_PER_ROUTE), transform = schema::atomic_list)]
    pub matches: Vec<RouteMatch>,

    /// Filters that modify or redirect requests, or modify responses.
    #[schemars(length(min = 1, max = MAX_MATCHES_PER_ROUTE), transform = schema::atomic_list)]
    pub filters: Vec<RouteFilter>,

    /// Sites and Services to split requests among. Each request is assigned to one of them by weight, and its
    /// retries stay there. Defaults to the listener's sites, in failover order.
    #[schemars(length(min = 1, max = MAX_SITES), transform = schema::atomic_list)]
    pub backend_refs: Vec<BackendRef>,

    /// How to handle requests for a site with no healthy backend. Fail returns 503. UseOthers sends them to
    /// the route's other sites by weight. Defaults to Fail, or UseOthers if `splitBy` is set.
    pub on_site_down: Option<OnSiteDown>,

    /// Makes the split sticky: requests with the same authenticated user, header value or cookie value go to
    /// the same site. Requests without one are split randomly. Weight changes move as few users as possible.
    pub split_by: Option<SplitBy>,

    /// Keeps each client on one backend, by means of a cookie or header that the sidecar sets.
    pub session_persistence: Option<SessionPersistence>,

    /// Timeouts for this route, overriding the listener's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: RouteTimeouts,

    /// Retry policy for this route. Unset fields come from the listener's `retries`. If any field is set, a
    /// retry may reuse the same backend when no other is available. The retry budget still applies.
    pub retry: Option<RetryPolicy>,
}

impl HttpRoute {
    /// Returns `true` if traffic is split by authenticated user.
    pub fn splits_by_user(&self) -> bool {
        self.split_by.as_ref().is_some_and(|split_by| split_by.user)
    }

    /// Returns `true` if requests for a site with no healthy backend go to the route's other sites. This is
    /// the default if `splitBy` is set.
    pub fn fails_over_to_other_sites(&self) -> bool {
        let default = if self.split_by.is_some() { OnSiteDown::UseOthers } else { OnSiteDown::Fail };
        self.on_site_down.unwrap_or(default) == OnSiteDown::UseOthers
    }

    /// Returns the filters of the route, followed by those of each of its backends.
    fn all_filters(&self) -> impl Iterator<Item = &RouteFilter> {
        self.filters.iter().chain(self.backend_refs.iter().flat_map(|backend| &backend.filters))
    }

    /// Returns the request mirrors of the route and of its backends.
    pub fn mirrors(&self) -> impl Iterator<Item = &RequestMirror> {
        self.all_filters().filter_map(|filter| filter.request_mirror.as_ref())
    }

    /// Like [`Self::mirrors`], for changing them.
    pub fn mirrors_mut(&mut self) -> impl Iterator<Item = &mut RequestMirror> {
        let of_backends = self.backend_refs.iter_mut().flat_map(|backend| &mut backend.filters);
        self.filters.iter_mut().chain(of_backends).filter_map(|filter| filter.request_mirror.as_mut())
    }

    /// Validates the route's own filter at `index`. If it is invalid, returns an error message and a
    /// suggested fix.
    pub fn describe_invalid_filter(&self, index: usize) -> Option<(&'static str, &'static str)> {
        let is_redirect = self.filters[index].kind == RouteFilterType::RequestRedirect;
        self.describe_invalid_filter_in(&self.filters, index).or_else(|| {
            (is_redirect && !self.backend_refs.is_empty())
                .then_some(("a redirected request reaches no backend", "remove backendRefs, or this filter"))
        })
    }

    /// Like [`Self::describe_invalid_filter`], for any list of filters that applies to this route, such as
    /// that of a backend.
    pub fn describe_invalid_filter_in(
        &self,
        filters: &[RouteFilter],
        index: usize,
    ) -> Option<(&'static str, &'static str)> {
        let filter = &filters[index];
        let is_set = [
            (RouteFilterType::RequestHeaderModifier, filter.request_header_modifier.is_some()),
            (RouteFilterType::ResponseHeaderModifier, filter.response_header_modifier.is_some()),
            (RouteFilterType::RequestRedirect, filter.request_redirect.is_some()),
            (RouteFilterType::UrlRewrite, filter.url_rewrite.is_some()),
            (RouteFilterType::RequestMirror, filter.request_mirror.is_some()),
            (RouteFilterType::Cors, filter.cors.is_some()),
        ];
        if is_set.iter().any(|(kind, is_set)| *is_set != (*kind == filter.kind)) {
            return Some((
                "a filter must set exactly the field that matches its type",
                "change the type or the field",
            ));
        }
        let is_mirror = filter.kind == RouteFilterType::RequestMirror;
        if !is_mirror && filters[..index].iter().any(|other| other.kind == filter.kind) {
            return Some(("the list has another filter of this type", "merge them into one"));
        }
        if let Some(mirror) = &filter.request_mirror {
            let share = mirror.effective_fraction();
            if mirror.percent.is_some() && mirror.fraction.is_some() || share.numerator > share.denominator {
                return Some((
                    "the share of mirrored requests is invalid",
                    "set either percent or fraction, to at most 100%",
                ));
            }
        }
        let redirects = filters.iter().any(|other| other.kind == RouteFilterType::RequestRedirect);
        if redirects && (is_mirror || filter.kind == RouteFilterType::UrlRewrite) {
            return Some(("a redirected request reaches no backend", "remove this filter, or the redirect"));
        }
        self.describe_invalid_path_modifier(filter)
    }

    fn describe_invalid_path_modifier(&self, filter: &RouteFilter) -> Option<(&'static str, &'static str)> {
        let redirect = filter.request_redirect.as_ref().and_then(|redirect| redirect.path.as_ref());
        let path = filter.url_rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()).or(redirect)?;
        let actual = [path.replace_full_path.is_some(), path.replace_prefix_match.is_some()];
        let expected = [PathModifierType::ReplaceFullPath, PathModifierType::ReplacePrefixMatch]
            .map(|kind| path.kind == kind);
        if actual != expected {
            return Some((
                "path must set exactly the field that matches its type",
                "change the type or the field",
            ));
        }
        let is_prefix_match = |route_match: &RouteMatch| route_match.path.kind == PathMatchType::PathPrefix;
        (path.replace_prefix_match.is_some() && !self.matches.iter().all(is_prefix_match)).then_some((
            "replacePrefixMatch replaces the matched prefix, but a match is not of type PathPrefix",
            "use replaceFullPath, or only matches of type PathPrefix",
        ))
    }
}

/// A site of the listener or a Service, with its weight in the route.
#[apply(api_object)]
pub struct BackendRef {
    /// Name of the site, or of a Service if `port` is set.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Port number of the Service (policies only). Requests to the Service use the settings of the listener's
    /// first site, and the listener's health checks. If that site sets no `protocol`, the port's
    /// `appProtocol` applies.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Namespace of the Service. Defaults to the namespace of the listener's `service`, or else of the
    /// policy. A namespace other than the policy's must allow access with the `sidecar.io/export-to`
    /// annotation.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,

    /// Share of requests relative to the route's other sites, regardless of how many backends each has. A
    /// site with weight 0 gets no requests. Defaults to `1`.
    #[serde(default = "default_weight", skip_serializing_if = "super::backend::is_default_weight")]
    #[schemars(range(max = MAX_BACKEND_REF_WEIGHT))]
    pub weight: u32,

    /// Pauses traffic to this site if it fails significantly more often than the route's other sites. The
    /// first pause lasts 5 minutes, and later pauses are longer. Each sidecar decides independently.
    pub canary: bool,

    /// Filters for the requests that are assigned to this entry. They apply after those of the route.
    #[schemars(length(min = 1, max = MAX_MATCHES_PER_ROUTE), transform = schema::atomic_list)]
    pub filters: Vec<RouteFilter>,
}

impl BackendRef {
    /// Creates a reference to a site of the listener.
    pub fn for_site(name: String, weight: u32) -> Self {
        Self { name, port: None, namespace: None, weight, canary: false, filters: Vec::new() }
    }
}

/// How a route handles requests for a site with no healthy backend.
#[apply(api_enum)]
pub enum OnSiteDown {
    Fail,
    UseOthers,
}

/// The key for sticky traffic splitting. Exactly one field must be set.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.user) ? !has(self.header) && !has(self.cookie) : has(self.header) != has(self.cookie)",
    "message": "exactly one of user, header and cookie is required",
    "refusedIf": "not exactly one of `user`, `header` and `cookie` is set",
})]))]
pub struct SplitBy {
    /// If `true`, requests with the same authenticated client name go to the same site.
    #[schemars(extend("enum" = [true]))]
    pub user: bool,

    /// Name of a header, such as `X-User`.
    #[schemars(length(min = 1, max = 128), regex(pattern = super::HEADER_PATTERN))]
    pub header: Option<String>,

    /// Name of a cookie that the application sets.
    #[schemars(length(min = 1, max = 128), regex(pattern = super::HEADER_PATTERN))]
    pub cookie: Option<String>,
}

impl SplitBy {
    /// Returns `true` if exactly one field is set.
    pub fn has_exactly_one_key(&self) -> bool {
        let keys = [self.user, self.header.is_some(), self.cookie.is_some()];
        keys.iter().filter(|is_set| **is_set).count() == 1
    }
}

/// Timeouts for a route, overriding the listener's. `0s` disables a timeout.
#[apply(api_object_with_defaults)]
pub struct RouteTimeouts {
    /// Timeout for the entire request, including retries and bodies. Defaults to the listener's
    /// `timeouts.total`.
    pub request: Option<Duration>,

    /// Per-try timeout, until the end of the response. If the response has not started, requests that are
    /// safe to retry go to another backend, and others get 504. Otherwise, the response is aborted.
    pub backend_request: Option<Duration>,
}
