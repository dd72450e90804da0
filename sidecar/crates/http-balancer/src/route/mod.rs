//! HTTP routing: matches a request to a route, which yields either a redirect or a site and the edits to
//! apply. Performs no I/O.
//!
//! A request that matches no route is never sent to a backend.

mod canary;
mod candidates;
mod cors;
mod cors_routes;
mod counters;
mod edits;
mod filter_set;
mod matches;
mod mirror;
mod path;
mod redirect;
mod session;
mod split;
mod table;
mod view;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crds::{
    config::{BackendRef, BackendSource, HttpListener, HttpRoute, RouteTimeouts},
    diagnosis::{Code, SidecarProblem},
};
use sidecar_base::{clock::since_epoch, problem::Problem};
use sidecar_core::balance::{BackendPicker, Cause, SiteId};
use sidecar_http_types::{
    message::{Method, RequestHead, ResponseHead},
    reply::{LocalReply, Rejection},
};

pub(super) use self::{
    cors::CorsPolicy, counters::RouteCounters, matches::RequestMatcher, mirror::Mirror, view::RequestView,
};
use self::{
    filter_set::FilterSet,
    session::{Session, SessionPolicy},
    split::{SiteEligibility, TrafficSplit},
    table::{MatchedRoute, RouteTable},
};
use super::{
    context::{HasBackend, RequestContext},
    metrics::BackendCounters,
    retry::RetryPolicy,
    settings::{Timeouts, TotalTimeoutSetting},
};

/// A very long timeout that replaces a configured timeout of `0s`, which means no timeout.
const UNLIMITED_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A listener's routes from one version of the configuration. Routes refer to sites, so they take effect
/// together with the sites of the same version.
#[derive(Debug)]
pub(super) struct RoutingSnapshot {
    pub(super) generation: u64,
    pub(super) routes: Option<ListenerRoutes>,
}

/// The routes of a listener.
#[derive(Debug)]
pub(super) struct ListenerRoutes {
    listener: String,
    table: RouteTable,
    routes: Vec<Route>,
    has_cors: bool,
}

/// A CORS filter, and the route and site that have it.
#[derive(Clone, Copy)]
pub(super) struct MatchedCors<'a> {
    pub(super) policy: &'a CorsPolicy,
    route_index: usize,
    site_index: Option<usize>,
}

/// A compiled routing rule.
#[derive(Debug)]
pub(super) struct Route {
    split: TrafficSplit,
    /// Whether requests for a site that is down go to the route's other sites.
    skips_down_sites: bool,
    /// The route's own filters.
    filters: FilterSet,
    /// One entry per item of the route's `backendRefs`.
    sites: Vec<SiteId>,
    /// The filters of each site that has its own, combined with those of the route.
    site_filters: Vec<Option<Box<FilterSet>>>,
    /// For each site, the error message if its backend reference is invalid.
    site_errors: Vec<Option<String>>,
    session_policy: Option<SessionPolicy>,
    timeouts: RouteTimeouts,
    pub(super) retry: RetryPolicy,
    counters: Arc<RouteCounters>,
}

/// The outcome of routing a request.
pub(super) enum RouteDecision<'a> {
    Forward(RoutedRequest<'a>),
    /// A redirect or the response to a CORS preflight request, with the index of the selected site, if any.
    Respond(&'a Route, Option<usize>, LocalReply),
    /// The selected site, given by its index in the route, is invalid.
    InvalidSite(&'a Route, usize, Rejection),
}

/// The routing result for a request that is forwarded to a backend.
#[derive(Default)]
pub(super) struct RoutedRequest<'a> {
    /// `None` if the listener has no routes.
    pub(super) route: Option<&'a Route>,
    /// The filters of the route and of the selected site.
    pub(super) filters: Option<&'a FilterSet>,
    /// The only site that may serve the request. If `None`, the listener's failover order applies.
    pub(super) site: Option<SiteId>,
    /// Index of the site within the route.
    site_index: Option<usize>,
    /// The path and query to send upstream, if they differ from the client's.
    pub(super) path: Option<Vec<u8>>,
}

impl RoutingSnapshot {
    /// Compiles a listener's routes. Returns `None` if neither this configuration nor the previous one has
    /// any. Fails with all problems found, with field paths relative to the listener.
    pub(super) fn new(config: &HttpListener, previous: Option<&Self>) -> Result<Option<Self>, Vec<Problem>> {
        static NEXT_GENERATION: AtomicU64 = AtomicU64::new(1);
        let previous = previous.and_then(|previous| previous.routes.as_ref());
        let routes = ListenerRoutes::new(config, previous)?;
        let is_needed = routes.is_some() || previous.is_some();
        Ok(is_needed.then(|| Self { generation: NEXT_GENERATION.fetch_add(1, Ordering::Relaxed), routes }))
    }
}

impl ListenerRoutes {
    /// Compiles a listener's routes, reusing the counters of `previous`. Returns `None` if there are no
    /// routes. Fails with all problems found, with field paths relative to the listener.
    fn new(config: &HttpListener, previous: Option<&Self>) -> Result<Option<Self>, Vec<Problem>> {
        if config.routes.is_empty() {
            return Ok(None);
        }
        let mut problems = Vec::new();
        let table = RouteTable::new(&config.routes, &mut problems);
        let routes = config.routes.iter().map(|route| {
            let counters = previous.and_then(|previous| previous.reusable_counters(route));
            let site_errors =
                route.backend_refs.iter().map(|backend| site_error(config, &backend.name)).collect();
            let retry = RetryPolicy::new(config, route.retry.as_ref());
            Route::new(route, retry, site_errors, counters)
        });
        let routes: Vec<Route> = routes.collect();
        problems.is_empty().ok_or(problems)?;
        let has_cors = routes.iter().any(|route| route.cors_policies().next().is_some());
        Ok(Some(Self { listener: config.name.clone(), table, routes, has_cors }))
    }

    /// Matches a request to a route and selects its destination. If the request continues a session, its
    /// backend is recorded in `context`. `random(n)` must return a number below `n`.
    pub(super) fn route(
        &self,
        request: &RequestView<'_>,
        context: &RequestContext,
        picker: &BackendPicker<BackendCounters>,
        random: impl FnOnce(usize) -> usize,
    ) -> Result<RouteDecision<'_>, Rejection> {
        let head = request.head;
        let (raw_path, query) = path::split_target(head.path());
        // `OPTIONS *` addresses the whole server.
        let path = path::normalize(if raw_path.is_empty() || raw_path == b"*" { b"/" } else { raw_path });
        let matched = self.table.find(request, &path, query);
        if self.has_cors
            && let Some(decision) = self.answer_unroutable_preflight(request, matched)
        {
            return Ok(decision);
        }
        let MatchedRoute { route_index, prefix_len } =
            matched.ok_or_else(|| Rejection::NoRoute { listener: self.listener.clone() })?;
        let route = &self.routes[route_index];
        let site_index = match route.find_session(request, picker) {
            Some(Session { site_index, backend_id }) => {
                context.session_backend_id.set(Some(backend_id));
                site_index
            }
            None if route.sites.is_empty() => None,
            None => Some(
                route
                    .select_site(request, picker, random)
                    .ok_or_else(|| self.zero_weight_error(route, context))?,
            ),
        };
        let filters = route.filters_for_site(site_index);
        if let Some(reply) = filters.cors.as_ref().and_then(|cors| cors.answer_preflight(head)) {
            return Ok(RouteDecision::Respond(route, site_index, reply));
        }
        if let Some(redirect) = &filters.redirect {
            let is_tls = context.original_client.get().is_tls;
            let mut reply = redirect.build_response(head, is_tls, &path, prefix_len);
            filters.cors.iter().for_each(|cors| cors.edit_local_reply(head, &mut reply));
            return Ok(RouteDecision::Respond(route, site_index, reply));
        }
        filters.request_edits.check_signature(head)?;
        let path = match &filters.path_rewrite {
            Some(edit) => Some(edit.apply(head, &path, prefix_len)),
            None => {
                self.path_may_escape_route(request, raw_path, route_index).then(|| [&*path, query].concat())
            }
        };
        if path.is_some() && head.signature().covers_target() {
            return Err(Rejection::SignedHeaderConflict { field: "the path".to_owned() });
        }
        if let Some(site_index) = site_index
            && let Some(reason) = route.site_errors[site_index].clone()
        {
            let listener = self.listener.clone();
            let name = route.name().to_owned();
            let rejection = Rejection::InvalidRoute { listener, route: name, reason };
            return Ok(RouteDecision::InvalidSite(route, site_index, rejection));
        }
        let site = site_index.map(|index| route.sites[index]);
        let filters = Some(filters);
        Ok(RouteDecision::Forward(RoutedRequest { route: Some(route), filters, site, site_index, path }))
    }

    /// Answers a preflight that would not reach the CORS filter of the request that it announces.
    fn answer_unroutable_preflight(
        &self,
        request: &RequestView<'_>,
        matched: Option<MatchedRoute>,
    ) -> Option<RouteDecision<'_>> {
        cors::requested_method(request.head)?;
        let MatchedCors { policy, route_index, site_index } = self.find_cors(request)?;
        let route = &self.routes[route_index];
        let has_destination = route.sites.is_empty() || !route.split.is_empty();
        if has_destination && matched.is_some_and(|matched| matched.route_index == route_index) {
            return None;
        }
        Some(RouteDecision::Respond(route, site_index, policy.answer_preflight(request.head)?))
    }

    /// Returns the CORS filter for a request that has no site yet. If several may apply, one that allows the
    /// request is preferred.
    pub(super) fn find_cors(&self, request: &RequestView<'_>) -> Option<MatchedCors<'_>> {
        if !self.has_cors {
            return None;
        }
        let possible = cors_routes::find_possible_routes(&self.table, request).into_iter();
        let filters = possible.flat_map(|route_index| {
            let policies = self.routes[route_index].cors_policies();
            policies.map(move |(site_index, policy)| MatchedCors { policy, route_index, site_index })
        });
        filters.min_by_key(|cors| !cors.policy.allows(request.head))
    }

    /// Returns `true` if a backend could interpret `path` as one that does not belong to this route.
    fn path_may_escape_route(&self, request: &RequestView<'_>, path: &[u8], route: usize) -> bool {
        let (_, query) = path::split_target(request.head.path());
        let is_same = |path: &Vec<u8>| {
            self.table.find(request, path, query).is_some_and(|matched| matched.route_index == route)
        };
        path::has_dots_or_fragment(path) && !path::possible_server_interpretations(path).iter().all(is_same)
    }

    fn zero_weight_error(&self, route: &Route, context: &RequestContext) -> Rejection {
        let message =
            format!("route {}: every site has weight 0, so none can receive requests", route.name());
        let reasons = format!("{message}\n");
        context.explain(Some(Cause::new(Code::NoBackends, message, "give one of its backendRefs a weight")));
        Rejection::NoBackend { listener: self.listener.clone(), reasons }
    }

    /// Returns the counters of each route.
    pub(super) fn all_counters(&self) -> impl Iterator<Item = &RouteCounters> {
        self.routes.iter().map(|route| &*route.counters)
    }

    /// Returns `true` if any route mirrors requests.
    pub(super) fn has_mirrors(&self) -> bool {
        self.routes.iter().any(|route| {
            let of_sites = route.site_filters.iter().flatten().map(Box::as_ref);
            of_sites.chain([&route.filters]).any(|filters| !filters.mirrors.is_empty())
        })
    }

    /// Returns a problem for each canary that is currently withdrawn from traffic because of its failure
    /// rate.
    pub(super) fn problems(&self, subject: &str) -> impl Iterator<Item = SidecarProblem> {
        self.all_counters().flat_map(move |route| {
            let withdrawn = route.sites().filter(|site| site.is_withdrawn() == Some(true));
            withdrawn.map(move |site| {
                let listener = &self.listener;
                let route = &route.name;
                let site = &site.name;
                let message = format!(
                    "listener {listener}: canary {site} of route {route} has a higher failure rate than \
                     the other sites and is temporarily withdrawn"
                );
                SidecarProblem::new(
                    Code::CanaryWithdrawn,
                    subject,
                    message,
                    "see the canary's log, or roll it back",
                )
            })
        })
    }

    fn reusable_counters(&self, route: &HttpRoute) -> Option<Arc<RouteCounters>> {
        let mut counters = self.routes.iter().map(|route| &route.counters);
        counters.find(|counters| counters.is_reusable_for(route)).map(Arc::clone)
    }
}

impl Route {
    fn new(
        config: &HttpRoute,
        retry: RetryPolicy,
        site_errors: Vec<Option<String>>,
        counters: Option<Arc<RouteCounters>>,
    ) -> Self {
        let site_filters = |backend: &BackendRef| {
            let combined = config.filters.iter().chain(&backend.filters);
            (!backend.filters.is_empty()).then(|| Box::new(FilterSet::new(combined)))
        };
        Self {
            split: TrafficSplit::new(config),
            skips_down_sites: config.fails_over_to_other_sites(),
            filters: FilterSet::new(&config.filters),
            sites: config.backend_refs.iter().map(|backend| SiteId::from_name(&backend.name)).collect(),
            site_filters: config.backend_refs.iter().map(site_filters).collect(),
            site_errors,
            session_policy: config
                .session_persistence
                .as_ref()
                .map(|session| SessionPolicy::new(config, session)),
            timeouts: config.timeouts.clone(),
            retry,
            counters: counters.unwrap_or_else(|| Arc::new(RouteCounters::new(config))),
        }
    }

    pub(super) fn filters_for_site(&self, site_index: Option<usize>) -> &FilterSet {
        site_index.and_then(|index| self.site_filters[index].as_deref()).unwrap_or(&self.filters)
    }

    /// Returns the CORS filter of each site with the site's index, or the route's own if it names no sites.
    fn cors_policies(&self) -> impl Iterator<Item = (Option<usize>, &CorsPolicy)> {
        let indices = (0..self.sites.len()).map(Some).chain(self.sites.is_empty().then_some(None));
        indices.filter_map(|index| Some((index, self.filters_for_site(index).cors.as_ref()?)))
    }

    /// Returns the session that the request continues. A session ends if its canary is withdrawn.
    fn find_session(
        &self,
        request: &RequestView<'_>,
        picker: &BackendPicker<BackendCounters>,
    ) -> Option<Session> {
        let session = self.session_policy.as_ref()?.find(request, &self.sites, picker, since_epoch())?;
        session.site_index.is_none_or(|index| !self.counters.is_canary_withdrawn(index)).then_some(session)
    }

    /// Selects a site by weight and returns its index. Returns `None` if all weights are zero.
    fn select_site(
        &self,
        request: &RequestView<'_>,
        picker: &BackendPicker<BackendCounters>,
        random: impl FnOnce(usize) -> usize,
    ) -> Option<usize> {
        let eligibility = |index: usize| {
            if self.skips_down_sites && !picker.is_site_available(self.sites[index]) {
                SiteEligibility::Down
            } else if self.counters.is_canary_withdrawn(index) {
                SiteEligibility::Withdrawn
            } else {
                SiteEligibility::Healthy
            }
        };
        self.split.select(request, eligibility, random)
    }

    pub(super) fn name(&self) -> &str {
        &self.counters.name
    }

    /// Applies the route's timeouts on top of the listener's.
    pub(super) fn override_timeouts(&self, mut timeouts: Timeouts) -> Timeouts {
        let RouteTimeouts { request, backend_request } = &self.timeouts;
        if let Some(total) = request {
            timeouts.total = Some(total.as_std()).filter(|total| !total.is_zero());
            timeouts.total_setting = TotalTimeoutSetting::RouteRequest;
        }
        if let Some(limit) = backend_request.map(|limit| limit.as_std()) {
            timeouts.first_byte = if limit.is_zero() { UNLIMITED_TIMEOUT } else { limit };
            (timeouts.always_retry_slow_responses, timeouts.fail_on_first_byte_timeout) = (true, true);
        }
        timeouts
    }

    /// Returns the time allowed for one attempt, up to the end of its response.
    pub(super) fn attempt_timeout(&self) -> Option<Duration> {
        self.timeouts.backend_request.map(|limit| limit.as_std()).filter(|limit| !limit.is_zero())
    }

    pub(super) fn record_response(&self, site_index: Option<usize>, status: u16) {
        if let (Some(pause), Some(site_index)) =
            (self.counters.record_response(site_index, status), site_index)
        {
            let route = self.name();
            let site = self.counters.site_name(site_index);
            tracing::warn!(
                route,
                site,
                ?pause,
                "canary withdrawn: its failure rate is higher than that of the other sites"
            );
        }
    }
}

impl RoutedRequest<'_> {
    pub(super) fn cors(&self) -> Option<&CorsPolicy> {
        self.filters?.cors.as_ref()
    }

    /// Records the status of the response in the route's counters.
    pub(super) fn record_response(&self, status: u16) {
        if let Some(route) = self.route {
            route.record_response(self.site_index, status);
        }
    }

    /// Records the status and duration of a request that began at `started_at`.
    pub(super) fn record_completion(&self, status: u16, started_at: Instant) {
        if let Some(route) = self.route {
            route.record_response(self.site_index, status);
            // The lifetime of an upgraded connection is not a latency.
            if status != 101 {
                route.counters.record_duration(self.site_index, started_at.elapsed());
            }
        }
    }

    /// Applies the filters to the response, and starts a session if the request did not continue one.
    pub(super) fn edit_response(
        &self,
        request: &RequestHead,
        context: &RequestContext,
        picker: &BackendPicker<BackendCounters>,
        response: &mut ResponseHead,
    ) {
        let (Some(route), Some(filters)) = (self.route, self.filters) else { return };
        response.edit_headers(&filters.response_edits.removed, &filters.response_edits.lines);
        if let Some(policy) = &route.session_policy
            && context.session_backend_id.get().is_none()
            && let Some(backend) = context.backend.borrow().as_deref().map(HasBackend::backend)
        {
            let request = RequestView::unauthenticated(request);
            let sites = (&route.sites[..], self.site_index);
            let is_tls = context.original_client.get().is_tls;
            let line = policy.start(&request, backend, sites, picker, is_tls, since_epoch());
            response.edit_headers(&[], line.as_bytes());
        }
        if let Some(cors) = &filters.cors {
            cors.edit_response(request, response);
        }
    }

    /// Returns `true` if the request must go through the cache. Writes always do, because they invalidate
    /// cached data. All routes share one cache, so a read uses it only if its route cannot affect the
    /// response.
    pub(super) fn should_use_cache(&self, request: &RequestHead) -> bool {
        let is_plain =
            |filters: &FilterSet| filters.host_rewrite.is_none() && filters.request_edits.is_empty();
        request.method == Method::Other
            || self.site.is_none() && self.path.is_none() && self.filters.is_none_or(is_plain)
    }
}

/// Returns the reason a site's backend reference is invalid, if it is.
fn site_error(listener: &HttpListener, site: &str) -> Option<String> {
    let site = listener.sites.iter().find(|other| other.name == site)?;
    site.backends.iter().find_map(|backend| match &backend.source {
        BackendSource::Unresolved(unresolved) if unresolved.invalid => Some(unresolved.message.clone()),
        _ => None,
    })
}
