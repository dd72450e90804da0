//! Ineffective routes, filters and retries, and sites that get no requests.

use crds::config::{
    CookieLifetimeType, HttpListener, HttpMethod, HttpRoute, OnSiteDown, PathMatchType, RequestRedirect,
    RetryPolicy, RouteFilter, RouteFilterType, SessionPersistenceType, ShadowedMatchDetector,
};

use crate::field_scope::FieldScope;

const NO_RETRIES: &str = "with attempts: 0";

pub(super) fn check_routes(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    check_site_usage(listener, scope);
    let retries = &listener.settings.retries;
    let overrides = |retry: &RetryPolicy| retry.attempts > Some(0) || retry.methods.is_some();
    if !listener.routes.iter().flat_map(|route| &route.retry).any(overrides) {
        let scope = &mut scope.field("retries");
        check_retry(&retries.policy, &RetryPolicy::default(), scope);
        if retries.policy.attempts == Some(0) {
            scope.report_unused(&[("slow", retries.slow)], NO_RETRIES, "raise attempts");
        }
    }
    let mut earlier_matches = ShadowedMatchDetector::default();
    for (index, route) in listener.routes.iter().enumerate() {
        let scope = &mut scope.list_item("routes", index);
        check_matches(route, &mut earlier_matches, scope);
        check_split(route, scope);
        check_forwarding(listener, route, scope);
        check_filters(listener, &route.filters, scope);
        for (index, backend) in route.backend_refs.iter().enumerate() {
            check_filters(listener, &backend.filters, &mut scope.list_item("backendRefs", index));
        }
    }
}

/// Returns `true` if the route sends its requests to the listener's sites in failover order.
pub(super) fn uses_failover(route: &HttpRoute) -> bool {
    route.backend_refs.is_empty() && !redirects(&route.filters)
}

fn redirects(filters: &[RouteFilter]) -> bool {
    filters.iter().any(|filter| filter.request_redirect.is_some())
}

fn check_site_usage(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let routes = &listener.routes;
    let has_failover = routes.is_empty() || routes.iter().any(uses_failover);
    let backends = routes.iter().flat_map(|route| &route.backend_refs).map(|backend| &backend.name);
    let mirrors = routes.iter().flat_map(HttpRoute::mirrors).map(|mirror| &mirror.backend_ref.name);
    let named: Vec<&String> = backends.chain(mirrors).collect();
    // A listener needs a site even if it only redirects, and Services in routes inherit the first one's settings.
    let needs_first_site = named.is_empty()
        || routes.iter().flat_map(|route| &route.backend_refs).any(|backend| backend.port.is_some());
    let has_no_default = has_failover && listener.sites.iter().all(|site| site.settings.only_by_route);
    for (index, site) in listener.sites.iter().enumerate() {
        let mut scope = scope.list_item("sites", index);
        let is_unnamed = !named.contains(&&site.name);
        if has_no_default {
            let message = "no site is left for requests that no backendRefs assign";
            scope.field("onlyByRoute").report(message, "remove it from one site");
        } else if is_unnamed && has_failover && site.settings.only_by_route {
            let remedy = "add the site to a route's backendRefs, or remove the field";
            scope.field("onlyByRoute").report("the site gets no requests, because no route names it", remedy);
        } else if is_unnamed && !has_failover && (index > 0 || !needs_first_site) {
            let remedy = "add it to a route's backendRefs, or add a route without backendRefs";
            scope.report(
                "the site gets no requests, because no route names it or uses the failover order",
                remedy,
            );
        }
    }
}

fn check_retry(retry: &RetryPolicy, inherited: &RetryPolicy, scope: &mut FieldScope<'_>) {
    fn has_items<T>(list: Option<&Vec<T>>) -> bool {
        list.is_some_and(|list| !list.is_empty())
    }
    let codes = ("codes", has_items(retry.codes.as_ref()));
    if retry.attempts.or(inherited.attempts) == Some(0) {
        let fields = [
            codes,
            ("grpcCodes", has_items(retry.grpc_codes.as_ref())),
            ("methods", has_items(retry.methods.as_ref())),
            ("backoff", retry.backoff.is_some()),
        ];
        scope.report_unused(&fields, NO_RETRIES, "raise attempts");
    } else if retry.methods.as_ref().or(inherited.methods.as_ref()).is_some_and(Vec::is_empty)
        && !has_items(retry.grpc_codes.as_ref().or(inherited.grpc_codes.as_ref()))
    {
        scope.report_unused(&[codes], "because methods is empty", "list the methods to retry");
    }
}

fn check_matches(route: &HttpRoute, earlier: &mut ShadowedMatchDetector, scope: &mut FieldScope<'_>) {
    for (index, earlier_route) in earlier.add_route(route) {
        let message = format!("unreachable, because the earlier route {earlier_route:?} has the same match");
        let remedy = "remove it, or make the matches different";
        match route.matches.is_empty() {
            true => scope.report(message, remedy),
            false => scope.list_item("matches", index).report(message, remedy),
        }
    }
    for (index, matcher) in route.matches.iter().enumerate() {
        let mut scope = scope.list_item("matches", index);
        if matcher.grpc_method.is_some() && matcher.method.is_some_and(|method| method != HttpMethod::Post) {
            scope
                .field("method")
                .report("matches no gRPC call, because those use POST", "remove method or grpcMethod");
        }
        if matcher.path.kind != PathMatchType::RegularExpression && matcher.path.value.contains('?') {
            scope
                .field("path.value")
                .report("a path with a query never matches", "move the query to queryParams");
        }
    }
}

fn check_split(route: &HttpRoute, scope: &mut FieldScope<'_>) {
    let backends = &route.backend_refs;
    if backends.len() < 2 {
        let is_ignored = |action| backends.is_empty() || action == OnSiteDown::UseOthers;
        let fields = [
            ("splitBy", route.split_by.is_some()),
            ("onSiteDown", route.on_site_down.is_some_and(is_ignored)),
        ];
        scope.report_unused(&fields, "with fewer than two backendRefs", "list the sites in backendRefs");
    }
    if !backends.is_empty() && backends.iter().all(|backend| backend.weight == 0) {
        scope.field("backendRefs").report("every weight is 0, so all requests fail", "raise a weight");
    }
    let has_baseline = backends.iter().any(|backend| !backend.canary && backend.weight > 0);
    for (index, backend) in backends.iter().enumerate() {
        let mut scope = scope.list_item("backendRefs", index);
        if !has_baseline {
            let remedy = "send some requests to a site that is not a canary";
            let fields = [("canary", backend.canary)];
            scope.report_unused(&fields, "without a stable site to compare with", remedy);
        }
        if backend.port.is_none() && backend.namespace.is_some() {
            scope.field("namespace").report("has no effect on a site", "remove it");
        }
    }
}

fn check_forwarding(listener: &HttpListener, route: &HttpRoute, scope: &mut FieldScope<'_>) {
    let timeouts = &route.timeouts;
    if redirects(&route.filters) {
        let fields = [
            ("timeouts", timeouts.request.or(timeouts.backend_request).is_some()),
            ("retry", route.retry.is_some()),
            ("sessionPersistence", route.session_persistence.is_some()),
        ];
        let condition = "on a redirect, which reaches no backend";
        return scope.report_unused(&fields, condition, "remove the redirect");
    }
    if let Some(retry) = &route.retry {
        check_retry(retry, &listener.settings.retries.policy, &mut scope.field("retry"));
    }
    let total = timeouts.request.or(listener.settings.timeouts.total);
    if total.is_some_and(|total| !total.as_std().is_zero()) {
        let fields = [
            ("timeouts.backendRequest", timeouts.backend_request > total),
            ("retry.backoff", route.retry.as_ref().is_some_and(|retry| retry.backoff >= total)),
        ];
        scope.report_unused(&fields, "because the whole request times out first", "raise timeouts.request");
    }
    if let Some(session) = &route.session_persistence
        && session.kind == SessionPersistenceType::Header
    {
        let fields = [("cookieConfig", session.cookie_config.lifetime_type != CookieLifetimeType::default())];
        scope.field("sessionPersistence").report_unused(&fields, "with type: Header", "set type: Cookie");
    }
}

fn check_filters(listener: &HttpListener, filters: &[RouteFilter], scope: &mut FieldScope<'_>) {
    for (index, filter) in filters.iter().enumerate() {
        let mut scope = scope.list_item("filters", index);
        let headers = filter.request_header_modifier.as_ref().or(filter.response_header_modifier.as_ref());
        let rewrite = filter.url_rewrite.as_ref();
        if headers.is_some_and(|edit| edit.set.is_empty() && edit.add.is_empty() && edit.remove.is_empty())
            || rewrite.is_some_and(|rewrite| rewrite.hostname.is_none() && rewrite.path.is_none())
        {
            scope.report("the filter changes nothing", "set one of its fields, or remove it");
        } else if headers.is_some() && redirects(filters) {
            scope.report("header modifiers have no effect on a redirect", "remove one of the two filters");
        }
        if let Some(RequestRedirect { scheme: None, hostname: None, path: None, port: None, .. }) =
            filter.request_redirect
        {
            scope
                .field("requestRedirect")
                .report("redirects each URL to itself", "set scheme, hostname, path or port");
        }
        if let Some(mirror) = &filter.request_mirror
            && mirror.backend_ref.port.is_none()
            && mirror.backend_ref.namespace.is_some()
        {
            scope.field("requestMirror.backendRef.namespace").report("has no effect on a site", "remove it");
        }
        if filter.cors.as_ref().is_some_and(|cors| cors.allow_origins.is_empty()) {
            scope.field("cors").report("allows no origin", "set allowOrigins");
        } else if filter.kind == RouteFilterType::Cors && rejects_preflights(listener) {
            let message = "authentication rejects preflight requests, which have no credentials";
            scope.field("cors").report(message, "add {method: OPTIONS} to authentication.public");
        }
    }
}

fn rejects_preflights(listener: &HttpListener) -> bool {
    listener.authentication.as_ref().is_some_and(|settings| {
        let proxy = settings.oidc.as_ref().and_then(|oidc| oidc.oauth2_proxy());
        settings.external.is_none()
            && !settings.client_certificates
            && proxy.is_none_or(|proxy| proxy.skip_routes.is_empty())
            && settings.public.iter().all(|public| match public.method {
                Some(method) => method != HttpMethod::Options,
                None => public.path.kind == PathMatchType::Exact,
            })
    })
}
