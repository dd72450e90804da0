//! The filter chain, which checks and modifies a request before it is forwarded. The order of the filters is
//! defined only here.
//!
//! [`Filters`] is an immutable snapshot that a new configuration replaces for subsequent requests. Mutable
//! per-thread state lives in [`FilterState`].

pub(super) mod access_log;
mod acme_challenge;
mod authentication;
mod body_size;
mod client_address;
mod client_id;
pub(super) mod forwarded_headers;
mod local_endpoints;
pub(super) mod mesh_access;
mod mesh_stats;
mod outcome;
mod rate_limit;
pub(super) mod sidekick_page;
pub(super) mod trace;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Instant};

pub use acme_challenge::HttpChallenge;
use arc_swap::ArcSwapOption;
use crds::config::{HttpListener, Tracing};
use futures::future::LocalBoxFuture;
use sidecar_auth::{AccessSnapshot, AuthMethod, Authenticator, CredentialStores, TokenCache};
use sidecar_base::problem::{Problem, ok_or_record};
use sidecar_core::{
    balance::{CallLog, HealthCheckEvent},
    discovery::BackendSetReceiver,
    telemetry::{log_buffer::AccessLogBuffer, log_writer::AccessLogWriter, spans::SpanExporters},
};
use sidecar_http_types::{
    message::{ForwardedHeaderPolicy, RequestHead},
    peer::{DownstreamPeer, OriginalClient},
    reply::{LocalReply, Rejection},
};
use sidecar_net::{
    mesh::EdgeCounters,
    tls::{TlsServer, TlsStore},
};

pub(super) use self::authentication::{AuthorizedRequest, Reauthorization};
use self::{
    access_log::{AccessLogger, ListenerTap, SpanExport},
    authentication::PendingDecision,
    client_address::TrustedProxies,
    local_endpoints::LocalEndpoint,
    rate_limit::RateLimits,
    trace::TraceContext,
};
use super::{
    cache::{
        CacheRegistry, HttpCacheLayer, ListenerParts,
        group::{CacheGroup, ZonePolicy},
    },
    context::RequestContext,
    metrics::WorkerCounters,
    retry::RetryPolicy,
    route::{ListenerRoutes, RequestMatcher, RoutingSnapshot},
    settings::ListenerSettings,
    sign::{FillKey, SigningServices, SiteSigners},
    upstream::Upstream,
};

/// A step in the filter chain. It runs once per request, and again each time a [`FilterAction::Wait`] that it
/// returned completes.
type Filter = for<'a> fn(&'a Filters, &mut FilterContext<'_>) -> FilterAction<'a>;

/// The filters in execution order. The first one that responds ends the chain.
const FILTER_CHAIN: [Filter; 11] = [
    |_, context| mesh_access::on_request(context),
    |filters, context| acme_challenge::on_request(&filters.acme_challenge, context),
    |filters, context| client_address::on_request(&filters.trusted_proxies, context),
    |filters, context| filters.rate_limits.on_request(context),
    |filters, context| authentication::on_request(filters, context),
    |filters, context| filters.rate_limits.on_authenticated_request(context),
    |filters, context| trace::on_request(filters.tracing.as_ref(), filters.span_export.is_some(), context),
    |_, context| local_endpoints::on_request(context),
    |_, context| body_size::on_request(context),
    |_, context| client_id::on_request(context),
    |_, context| forwarded_headers::on_request(context),
];

/// The result of running a filter.
pub(super) enum FilterAction<'a> {
    /// Pass the request, possibly modified, to the next filter.
    Continue,
    /// Stop the chain and reply without contacting a backend.
    Respond(FilterResponse),
    /// Await the future, then run the same filter again.
    Wait(LocalBoxFuture<'a, ()>),
}

/// A response that a filter sends in place of the backend's.
pub(super) enum FilterResponse {
    Rejection(Rejection),
    Local(LocalReply),
}

/// The state of one request in the filter chain.
pub(super) struct FilterContext<'a> {
    pub(super) request: &'a RequestHead,
    pub(super) peer: &'a DownstreamPeer,
    pub(super) original_client: OriginalClient,
    /// Whether the peer is a trusted proxy, or `None` if no trusted proxies are configured.
    pub(super) from_trusted_proxy: Option<bool>,
    pub(super) settings: &'a ListenerSettings,
    pub(super) state: &'a FilterState,
    pub(super) upstream: &'a Upstream,
    /// The listener's TLS configuration.
    pub(super) tls: &'a ArcSwapOption<TlsServer>,
    pub(super) changes: &'a mut HeaderChanges,
    /// When the request head was fully read.
    pub(super) started_at: Instant,
    /// The client's authenticated name.
    pub(super) user: Option<Rc<str>>,
    pub(super) auth_method: Option<AuthMethod>,
    /// Whether the request matches none of the mesh's rules for its caller.
    pub(super) is_mesh_denied: bool,
    pending_auth: Option<PendingDecision>,
    /// The request's trace context, if tracing is enabled.
    pub(super) trace: Option<TraceContext>,
    /// The built-in endpoint that the request targets, if any.
    local_endpoint: Option<LocalEndpoint>,
    /// Index of the next filter to run.
    next_filter: usize,
    /// Whether the next filter is running again because the future that it was waiting for has completed.
    is_resumed_after_wait: bool,
}

/// The header changes that filters make. Reused across requests.
#[derive(Debug, Default)]
pub(super) struct HeaderChanges {
    /// Complete header lines to add to the request.
    pub(super) added_headers: Vec<u8>,
    /// Lowercase names of the request headers to remove.
    pub(super) removed_headers: Vec<&'static str>,
    /// Which client-supplied forwarding headers are passed on.
    pub(super) forwarding_policy: ForwardedHeaderPolicy,
    /// Complete header lines to add to the response.
    pub(super) response_headers: String,
}

/// Per-thread state of a listener's filters.
#[derive(Default)]
pub(super) struct FilterState {
    pub(super) listener: Arc<str>,
    counters: Arc<WorkerCounters>,
    pub(super) log_buffer: RefCell<AccessLogBuffer>,
    /// Recently verified tokens. Cleared when the filters are replaced.
    pub(super) token_cache: RefCell<TokenCache>,
    mesh_matchers: mesh_access::MatcherCache,
    rng: RefCell<fastrand::Rng>,
}

/// Services shared by the filters of all listeners.
#[derive(Clone)]
pub struct SharedServices {
    pub log_writer: AccessLogWriter,
    pub credential_stores: CredentialStores,
    pub exporters: SpanExporters,
    pub caches: CacheRegistry,
    pub acme_challenge: HttpChallenge,
    pub signing: SigningServices,
}

/// The filters of a listener.
#[derive(Default)]
pub struct Filters {
    acme_challenge: HttpChallenge,
    access_log: Option<AccessLogger>,
    /// The access log for health checks.
    health_check_log: Option<AccessLogger>,
    tap: ListenerTap,
    tracing: Option<Tracing>,
    span_export: Option<SpanExport>,
    rate_limits: RateLimits,
    authenticator: Option<Authenticator>,
    /// Requests that need no authentication.
    public_requests: Option<RequestMatcher>,
    cache: Option<Arc<HttpCacheLayer>>,
    pub(super) cache_group: Option<Arc<CacheGroup>>,
    /// The SigV4 signers, or `None` if no site requires signing.
    pub(super) signers: Option<SiteSigners>,
    /// The retry policy for requests that match no route.
    pub(super) retry: RetryPolicy,
    pub(super) trusted_proxies: TrustedProxies,
    /// Counts the requests of a mesh Service that were not sent to any backend.
    unsent_mesh_edge: Option<Arc<EdgeCounters>>,
    /// Route tables, newest first. An older table stays in use until the backends of the newer one have been
    /// resolved.
    route_tables: Vec<Arc<RoutingSnapshot>>,
}

/// Number of older route tables to keep. They stay in use until the backends of the newer configuration have
/// been resolved.
const MAX_PREVIOUS_ROUTE_TABLES: usize = 3;

impl ListenerParts for Arc<Filters> {
    fn signers(&self) -> Option<&SiteSigners> {
        self.signers.as_ref()
    }

    fn retry_policy(&self) -> &RetryPolicy {
        &self.retry
    }
}

impl FilterAction<'_> {
    fn reject(rejection: Rejection) -> Self {
        Self::Respond(FilterResponse::Rejection(rejection))
    }
}

impl Filters {
    /// Builds the filters and loads their credentials. `previous` is the snapshot being replaced.
    pub fn new(
        config: &HttpListener,
        services: &SharedServices,
        previous: Option<&Self>,
    ) -> Result<Self, Vec<Problem>> {
        let mut problems = Vec::new();
        let export = config.tracing.as_ref().and_then(|tracing| tracing.export.as_ref());
        let exporter = export.and_then(|export| {
            ok_or_record(&mut problems, "tracing.export", services.exporters.get_or_start(export))
        });
        let authenticator = config.authentication.as_ref();
        let authenticator =
            authenticator.map(|settings| Authenticator::new(settings, &services.credential_stores));
        let authenticator = authenticator.transpose().unwrap_or_else(|errors| {
            problems.extend(errors.into_iter().map(|problem| problem.with_path_prefix("authentication")));
            None
        });
        let public = config.authentication.as_ref().map_or(&[][..], |settings| &settings.public);
        let public =
            (!public.is_empty()).then(|| RequestMatcher::new(public, "authentication.public", &mut problems));
        let previous_tables = previous.map_or(&[][..], |previous| &previous.route_tables);
        let routing = RoutingSnapshot::new(config, previous_tables.first().map(|routing| &**routing));
        let routing = routing.map_err(|errors| problems.extend(errors)).ok();
        let route_tables =
            routing.into_iter().flatten().map(Arc::new).chain(previous_tables.iter().map(Arc::clone));
        let needs_signing = config.sites.iter().any(|site| site.aws_sigv4.is_some());
        let signers = needs_signing
            .then(|| {
                SiteSigners::new(
                    config,
                    &services.signing,
                    previous.and_then(|previous| previous.signers.as_ref()),
                )
            })
            .transpose();
        let signers = signers.unwrap_or_else(|errors| {
            problems.extend(errors);
            None
        });
        let fill_key = config.cache.as_ref().and_then(|cache| cache.fill.as_ref()).and_then(|fill| {
            let key = FillKey::load(&config.name, &fill.aws_sigv4, previous.and_then(Self::fill_key));
            ok_or_record(&mut problems, "cache.fill.awsSigv4", key)
        });
        problems.is_empty().ok_or(problems)?;
        let log = config.settings.access_log.as_ref();
        Ok(Self {
            signers,
            retry: RetryPolicy::new(config, None),
            acme_challenge: services.acme_challenge.clone(),
            access_log: log
                .filter(|log| log.of.includes_requests())
                .map(|log| AccessLogger::new(log, &services.log_writer)),
            health_check_log: log
                .filter(|log| log.of.includes_health_checks())
                .map(|log| AccessLogger::new(log, &services.log_writer)),
            tap: ListenerTap::new(&services.log_writer.tap, log),
            tracing: config.tracing.clone(),
            span_export: exporter.map(|exporter| SpanExport::new(exporter, log)),
            rate_limits: RateLimits::new(
                &config.settings.rate_limits,
                previous.map(|previous| &previous.rate_limits),
            ),
            authenticator,
            public_requests: public,
            cache: open_cache(config, fill_key, &services.caches, previous),
            cache_group: None,
            unsent_mesh_edge: None,
            trusted_proxies: TrustedProxies::new(&config.settings.trusted_proxies),
            route_tables: route_tables.take(1 + MAX_PREVIOUS_ROUTE_TABLES).collect(),
        })
    }

    /// Lets the cache use its group. Fails if the group's certificate files are invalid.
    pub fn join_cache_group(
        &mut self,
        listener: &HttpListener,
        members: BackendSetReceiver,
        zone: Option<&str>,
        tls: &TlsStore,
        previous: Option<&Self>,
    ) -> Result<(), Problem> {
        let Some(cache) = &self.cache else { return Ok(()) };
        let zones = ZonePolicy::new(listener.cache_zones(), zone);
        let previous = previous.and_then(|previous| previous.cache_group.as_ref());
        self.cache_group = match previous.filter(|group| Arc::ptr_eq(&group.cache, cache)) {
            Some(unchanged) => Some(Arc::clone(unchanged)),
            None => CacheGroup::new(&listener.name, cache, members, zones, tls)?.map(Arc::new),
        };
        Ok(())
    }

    /// Counts the requests that are not sent to any backend on `edge`.
    #[must_use]
    pub fn with_unsent_mesh_edge(self, edge: Arc<EdgeCounters>) -> Self {
        Self { unsent_mesh_edge: Some(edge), ..self }
    }

    /// Runs the remaining filters until one responds or has to wait.
    pub(super) fn on_request(&self, context: &mut FilterContext<'_>) -> FilterAction<'_> {
        while let Some(filter) = FILTER_CHAIN.get(context.next_filter) {
            match filter(self, context) {
                FilterAction::Continue => {
                    (context.next_filter, context.is_resumed_after_wait) = (context.next_filter + 1, false)
                }
                FilterAction::Wait(future) => {
                    context.is_resumed_after_wait = true;
                    return FilterAction::Wait(future);
                }
                FilterAction::Respond(response) => return FilterAction::Respond(response),
            }
        }
        FilterAction::Continue
    }

    /// Returns the response cache, if one is configured.
    pub(super) fn cache(&self) -> Option<&Arc<HttpCacheLayer>> {
        self.cache.as_ref()
    }

    /// Counts a read for another sidecar on its backend and the mesh's edge. That sidecar reports its problems.
    pub(super) fn record_group_read(
        &self,
        context: &RequestContext,
        request: &RequestHead,
        started_at: Instant,
    ) {
        let call = outcome::FinishedCall::new(context, Some(request), started_at);
        mesh_stats::record(self, &call, call.record(self, &CallLog::default()));
        context.backend.take();
    }

    pub(super) fn fill_key(&self) -> Option<&Arc<FillKey>> {
        self.cache.as_ref()?.fill_key.as_ref()
    }

    /// Returns the newest routes, if the listener has any.
    pub(super) fn routes(&self) -> Option<&ListenerRoutes> {
        self.route_tables.first()?.routes.as_ref()
    }

    /// Returns the routes with this generation number, or the newest routes if it is unknown. Returns `None`
    /// for generation 0.
    pub(super) fn routes_for_generation(&self, generation: u64) -> Option<&ListenerRoutes> {
        if generation == 0 {
            return None;
        }
        let matching = self.route_tables.iter().find(|table| table.generation == generation);
        matching.or(self.route_tables.first())?.routes.as_ref()
    }

    /// Returns the generation of the newest routes, or 0 if there are none.
    pub(super) fn route_generation(&self) -> u64 {
        self.route_tables.first().map_or(0, |routing| routing.generation)
    }

    /// Passes one of the sidecar's own health checks to the access log and the tap.
    pub(super) fn log_health_check(&self, listener: &str, check: &HealthCheckEvent<'_>) {
        access_log::log_health_check(self.health_check_log.as_ref(), &self.tap, listener, check);
    }

    /// Returns the name of each rate limit and the number of requests it has rejected.
    pub(super) fn rate_limit_rejections(&self) -> impl Iterator<Item = (&str, u64)> {
        self.rate_limits.rejection_counts()
    }

    /// Returns a snapshot of the authentication settings and credentials, or `None` if the listener has no
    /// authentication.
    pub(super) fn access_snapshot(&self) -> Option<AccessSnapshot> {
        self.authenticator.as_ref().map(Authenticator::snapshot)
    }

    /// Returns the headers that carry API keys and tokens for this listener.
    pub(super) fn credential_headers(&self) -> &[String] {
        self.authenticator.as_ref().map_or(&[], |authenticator| &authenticator.credential_headers)
    }

    /// Returns the request headers that must not reach the backend.
    pub(super) fn headers_to_strip(&self, request: &RequestHead) -> &[String] {
        self.authenticator.as_ref().map_or(&[], |authenticator| authenticator.headers_to_strip(request))
    }

    /// Returns the headers that only authentication may set.
    pub(super) fn identity_headers(&self) -> &[String] {
        self.authenticator.as_ref().map_or(&[], |authenticator| &authenticator.identity_headers)
    }
}

impl<'a> FilterContext<'a> {
    pub(super) fn new(
        request: &'a RequestHead,
        peer: &'a DownstreamPeer,
        settings: &'a ListenerSettings,
        (state, upstream, tls): (&'a FilterState, &'a Upstream, &'a ArcSwapOption<TlsServer>),
        changes: &'a mut HeaderChanges,
        started_at: Instant,
    ) -> Self {
        changes.added_headers.clear();
        changes.removed_headers.clear();
        changes.forwarding_policy = ForwardedHeaderPolicy::default();
        changes.response_headers.clear();
        let local_endpoint =
            LocalEndpoint::from_request(settings.minio_sidekick_paths, request.method, request.path());
        Self {
            request,
            peer,
            original_client: peer.as_original_client(),
            from_trusted_proxy: None,
            settings,
            state,
            upstream,
            tls,
            changes,
            started_at,
            user: None,
            auth_method: None,
            is_mesh_denied: false,
            pending_auth: None,
            trace: None,
            local_endpoint,
            next_filter: 0,
            is_resumed_after_wait: false,
        }
    }
}

impl FilterState {
    pub(super) fn new(listener: Arc<str>, counters: Arc<WorkerCounters>) -> Self {
        Self { listener, counters, ..Self::default() }
    }

    /// Flushes buffered access log lines to the writer.
    pub(super) fn flush(&self) {
        self.log_buffer.borrow_mut().flush();
    }

    /// Flushes the log and clears the token cache. Called when the filters are replaced.
    pub(super) fn reset(&self) {
        self.flush();
        self.token_cache.borrow_mut().clear();
    }

    fn random_below(&self, bound: usize) -> usize {
        self.with_rng(|random| random.usize(..bound))
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
        draw(&mut self.rng.borrow_mut())
    }
}

/// Opens the cache. If its thread cannot be started, requests bypass it and go to the backends.
fn open_cache(
    config: &HttpListener,
    fill_key: Option<Arc<FillKey>>,
    caches: &CacheRegistry,
    previous: Option<&Filters>,
) -> Option<Arc<HttpCacheLayer>> {
    let settings = config.cache.as_ref()?;
    let opened = HttpCacheLayer::open(config, settings, fill_key, caches, previous.and_then(Filters::cache));
    let listener = &config.name;
    opened
        .inspect_err(|error| {
            tracing::warn!(listener, %error, "failed to start the cache thread, so caching is disabled; check the process and memory limits");
        })
        .ok()
}
