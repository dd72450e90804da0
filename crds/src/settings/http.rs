//! HTTP listeners and their sites.

use schemars::Schema;
use serde_json::json;

use super::{
    AccessLog, AwsSigv4Settings, BackendDownResponse, BackendLimits, BalanceAlgorithm, CaptureFields,
    HEADER_PATTERN, HOST_PATTERN, HealthCheck, Hedging, Http2Settings, HttpRoute, HttpTimeouts,
    MAX_RATE_LIMITS, MinioCompatEndpoints, OnClientClose, OutlierDetection, RateLimit, RetrySettings,
    SettingsTypes, TrafficDistribution, is_default, loopback,
};
use crate::{
    listener::{ListenerKind, ListenerView},
    schema,
    units::{Address, ByteSize, Duration, IpNetwork, ListenAddress},
};

pub(crate) const MAX_SITES: u32 = 8;
pub(crate) const MAX_TRUSTED_PROXIES: u32 = 32;

/// The CEL equivalent of
/// [`AuthenticationSettings::identifies_clients`](super::AuthenticationSettings::identifies_clients), for a
/// listener.
const CEL_HAS_CLIENT_IDENTITY: &str = "(has(self.authentication) && (has(self.authentication.apiKeys) || has(self.authentication.jwt) || has(self.authentication.basic) || has(self.authentication.oidc) || self.authentication.clientCertificates || (has(self.authentication.external) && has(self.authentication.external.responseHeaders) && self.authentication.external.responseHeaders.size() > 0)))";

/// A local address on which the sidecar accepts HTTP requests, and the sites that serve them.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "HttpListener", transform = |schema: &mut Schema| F::require_fields(schema, &["sites"]), extend("x-kubernetes-validations" = [json!({
    "rule": "(self.balance == 'HeaderHash') == has(self.hashHeader)",
    "message": "balance: HeaderHash needs hashHeader, and hashHeader needs balance: HeaderHash",
    "refusedIf": "`balance: HeaderHash` is set without `hashHeader`, or the reverse",
}), schema::port_required_rule(), schema::no_address_when_intercepting_rule(), schema::service_excludes_hostnames_rule(), json!({
    "rule": "has(self.backends) || has(self.sites) || has(self.service) || has(self.hostnames)",
    "message": "backends or sites is required unless service or hostnames is set",
    "refusedIf": "none of `backends`, `sites`, `service` and `hostnames` is set",
}), json!({
    "rule": "!has(self.backends) || !has(self.sites)",
    "message": "backends cannot be combined with sites: move the backends into a site",
    "refusedIf": "both `backends` and `sites` are set",
}), json!({
    "rule": "!has(self.authentication) || !self.authentication.clientCertificates || (has(self.tls) && (has(self.tls.clientCa) || has(self.tls.identity)))",
    "message": "authentication.clientCertificates needs tls.clientCa or tls.identity",
    "refusedIf": "`authentication.clientCertificates` is set without `tls.clientCa` or `tls.identity`",
}), json!({
    "rule": format!("!has(self.rateLimits) || self.rateLimits.all(l, l.scope != 'User') || {CEL_HAS_CLIENT_IDENTITY}"),
    "message": "a rate limit with scope: User needs authentication that identifies users: add it, or set external.responseHeaders",
    "refusedIf": "a rate limit has `scope: User`, and `authentication` is missing or only has `external` without `responseHeaders`",
}), json!({
    "rule": format!("!has(self.routes) || !self.routes.exists(r, has(r.splitBy) && has(r.splitBy.user)) || {CEL_HAS_CLIENT_IDENTITY}"),
    "message": "a route with splitBy.user needs authentication that identifies users: add it, or set external.responseHeaders",
    "refusedIf": "a route has `splitBy.user`, and `authentication` is missing or only has `external` without `responseHeaders`",
}), json!({
    "rule": "!has(self.routes) || self.routes.all(r, !has(r.backendRefs) || r.backendRefs.all(b, has(b.port) || (!has(b.__namespace__) && has(self.sites) && self.sites.exists(s, s.name == b.name))))",
    "message": "each of a route's backendRefs must name one of the listener's sites, or a Service with its port",
    "refusedIf": "one of `backendRefs` has no `port` and names no site of the listener",
})]))]
#[derive(derive_ctor::ctor)]
pub struct HttpListener<F: SettingsTypes> {
    /// Name of the listener in logs, metrics and errors.
    #[schemars(length(min = 1, max = 63), transform = F::constrain_name_schema)]
    #[ctor(into)]
    pub name: String,

    #[serde(flatten)]
    #[ctor(default)]
    pub names: F::Names,

    /// Address to listen on. `127.0.0.1` serves only local clients, such as the application, and `0.0.0.0`
    /// also serves remote clients. `unix:/path` is a Unix socket; in a policy, it must be under one of
    /// `injection.volumeMounts`.
    #[serde(default = "loopback")]
    #[schemars(transform = F::constrain_listen_address_schema)]
    #[ctor(expr(loopback()))]
    pub address: ListenAddress,

    /// Port to listen on. Omit it for a Unix socket, and in a policy if `service` is set. Port 15470 is
    /// reserved.
    #[schemars(
        range(min = 1, max = 65535),
        extend("x-kubernetes-validations" = [schema::no_admin_port_rule()])
    )]
    #[ctor(expr(u16 -> Some(port)))]
    pub port: Option<u16>,

    /// Terminates TLS on this listener. If unset, it serves plaintext.
    #[ctor(default)]
    pub tls: Option<F::ListenerTls>,

    #[serde(flatten)]
    #[ctor(default)]
    pub shorthand: F::HttpShorthand,

    /// Sites in failover order. The first site with a healthy backend receives all traffic. Defaults to the
    /// captured Service or host.
    #[schemars(length(min = F::MIN_SITES_AND_ROUTES, max = MAX_SITES), transform = schema::map_list("name"))]
    pub sites: Vec<Site<F>>,

    /// Rules that match requests, modify them and choose their sites. A request that matches no route
    /// gets 404. If empty, all requests go to the sites in failover order.
    #[schemars(
        length(min = F::MIN_SITES_AND_ROUTES, max = F::MAX_HTTP_ROUTES),
        transform = schema::map_list("name")
    )]
    #[ctor(default)]
    pub routes: Vec<HttpRoute>,

    #[serde(flatten)]
    #[ctor(default)]
    pub settings: HttpSettings,

    /// Traces each request using W3C Trace Context. If unset, trace headers are forwarded unchanged.
    #[ctor(default)]
    pub tracing: Option<F::Tracing>,

    /// Authenticates and authorizes clients. If unset, all clients are allowed.
    #[ctor(default)]
    pub authentication: Option<F::Authentication>,

    /// Caches responses on local disk, in a nearby S3 bucket, or both. `{}` uses 1Gi of disk. Normally, each
    /// request still goes to a backend for authorization and revalidation.
    #[ctor(default)]
    pub cache: Option<F::Cache>,
}

/// A group of backends that fail over together.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "Site", extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.tls) || !has(self.tls.identity) || has(self.tls.identity.accounts) || self.backends.all(b, has(b.service))",
    "message": "tls.identity.accounts is required for backends given by addresses or dns",
    "refusedIf": "`tls.identity.accounts` is missing and a backend is given by `addresses` or `dns`",
})]))]
pub struct Site<F: SettingsTypes> {
    /// Name of the site in logs, metrics and errors.
    #[schemars(length(min = 1, max = 63), transform = F::constrain_name_schema)]
    pub name: String,

    /// Sources of the site's backends. Requests are balanced across all of them.
    #[schemars(length(min = 1, max = F::MAX_BACKEND_SOURCES), transform = schema::atomic_list)]
    #[serde_with(skip_apply)]
    pub backends: Vec<F::Backend>,

    /// Uses TLS for requests and health checks to the backends. If unset, they use plaintext.
    pub tls: Option<F::BackendTls>,

    #[serde(flatten)]
    pub settings: SiteSettings,

    /// Signs requests to the backends with AWS Signature Version 4, using this site's credentials, so that
    /// the application needs none.
    pub aws_sigv4: Option<AwsSigv4Settings<F::AwsKeys>>,
}

/// Load balancing, limit and logging settings of an HTTP listener.
#[apply(api_object_with_defaults)]
pub struct HttpSettings {
    /// Active health checks for the backends of all sites. Defaults to a TCP connect every 5s.
    pub health: HealthCheck,

    /// Load balancing algorithm. LeastRequest picks two random backends and uses the one with fewer in-flight
    /// requests. Adaptive also avoids backends that answer more slowly than the others. PeakEwma weights the count by
    /// recent latency. RoundRobin rotates through backends. Random picks a backend at random. HeaderHash hashes the
    /// value of `hashHeader` (sticky sessions) and uses LeastRequest if the header is missing. PathHash hashes the path
    /// without its query, which suits backends that are caches.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub balance: BalanceAlgorithm,

    /// Header to hash with `balance: HeaderHash`, such as `X-Tenant`.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub hash_header: Option<String>,

    /// Time over which a new or recovered backend ramps up from 10% to its full share of requests. Disabled
    /// by default.
    pub slow_start: Option<Duration>,

    /// Whether to prefer backends in the pod's zone. Auto follows the Service's trafficDistribution.
    /// PreferSameZone always prefers them, and None ignores zones. The zone comes from the pod label
    /// `topology.kubernetes.io/zone`, set by Kubernetes 1.35 and later.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub traffic_distribution: TrafficDistribution,

    /// Passive health checks. Temporarily ejects a backend after consecutive failures while others in its
    /// site succeed.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub outlier_detection: OutlierDetection,

    /// Concurrency limits per backend, for this sidecar. A backend at its limit is skipped. If all backends
    /// are full, requests immediately get 503 with Retry-After.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub backend_limits: BackendLimits,

    /// Request timeouts. Except for `total`, they do not expire while a body is still being transferred.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub timeouts: HttpTimeouts,

    /// Which requests are retried, how many times and after what delay. If any field except `slow` is set, a
    /// retry may reuse the same backend when no other is available. The retry budget still applies.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub retries: RetrySettings,

    /// Sends a late request to a second backend too, and uses the first answer. `{}` turns it on. Defaults to on for
    /// a listener that has a `cache` or signs for S3, and otherwise off.
    pub hedging: Option<Hedging>,

    /// Stream limits, flow-control windows and keepalive of HTTP/2 connections, from clients and to backends.
    /// Changes apply to new connections.
    #[serde(skip_serializing_if = "is_default")]
    pub http2: Http2Settings,

    /// How to handle a request whose client has half-closed the connection. Answer sends the response, for
    /// clients that half-close to end their requests. Cancel aborts the request, which saves backend work if
    /// the client has disconnected.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_client_close: OnClientClose,

    /// Appends the client address to X-Forwarded-For, and sets X-Real-IP, X-Forwarded-Host and
    /// X-Forwarded-Proto if missing. For loopback clients such as the application, the pod IP is used.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub forwarded_headers: bool,

    /// Networks of trusted proxies, such as an ingress controller. Their X-Forwarded-For and
    /// X-Forwarded-Proto headers determine the client address and scheme for rate limits, logs and backends.
    /// If forwardedHeaders is set, these headers are removed from untrusted requests.
    #[schemars(length(max = MAX_TRUSTED_PROXIES), transform = schema::atomic_list)]
    pub trusted_proxies: Vec<IpNetwork>,

    /// PROXY protocol settings. Load balancers use this protocol to pass on the client address.
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_protocol: HttpProxyProtocol,

    /// Response sent when no backend can serve a request. Text is a 502, 503 or 504 with a plain-text
    /// explanation. BackendDown is a 502 with an S3 XML error and `Retry-After: 120`, as in MinIO's sidekick.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub down_answer: BackendDownResponse,

    /// Built-in endpoints compatible with MinIO's sidekick load balancer.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub sidekick: MinioCompatEndpoints,

    /// Logs one line per request to standard output. Disabled by default.
    pub access_log: Option<AccessLog>,

    /// Maximum request body size, such as `10Mi`; 0 allows no body. A larger body gets 413. The request is
    /// rejected immediately if Content-Length exceeds the limit, and is otherwise aborted mid-stream.
    /// Defaults to unlimited.
    pub max_body_size: Option<ByteSize>,

    /// Request rate limits. A request that exceeds any of them gets 429.
    #[schemars(length(max = MAX_RATE_LIMITS), transform = schema::map_list("name"))]
    pub rate_limits: Vec<RateLimit>,
}

/// PROXY protocol settings of an HTTP listener, which can accept the header but not send it.
#[apply(api_object)]
#[derive(Copy, Default)]
pub struct HttpProxyProtocol {
    /// Requires a PROXY protocol v1 or v2 header and closes connections without one. The client address in
    /// the header is trusted if the sender is in trustedProxies. If trustedProxies is unset, any client can
    /// claim any address.
    pub accept: bool,
}

impl<F: SettingsTypes> HttpListener<F> {
    pub fn socket_address(&self) -> Address {
        self.address.with_port(self.port.unwrap_or_default())
    }

    /// Returns a view of this listener, given its index among the HTTP listeners.
    pub fn view(&self, index: usize) -> ListenerView<'_, F::Backend> {
        let shorthand = Some(F::shorthand_backends(&self.shorthand)).filter(|backends| !backends.is_empty());
        ListenerView {
            kind: ListenerKind::Http,
            index,
            name: &self.name,
            address: &self.address,
            port: self.port.unwrap_or_default(),
            is_captured: self.names.is_captured(),
            backends: self.sites.iter().map(|site| site.backends.as_slice()).chain(shorthand).collect(),
            site_count: self.sites.len(),
        }
    }
}

impl<F: SettingsTypes> Site<F> {
    /// Creates a plaintext site with default settings.
    pub fn new(name: impl Into<String>, backends: Vec<F::Backend>) -> Self {
        Self { name: name.into(), backends, tls: None, settings: SiteSettings::default(), aws_sigv4: None }
    }
}

/// How requests are sent to a site's backends.
#[apply(api_object_with_defaults)]
pub struct SiteSettings {
    /// Protocol used with the backends. Http1 is HTTP/1.1. Http2 is HTTP/2, with prior knowledge over
    /// plaintext; over TLS, backends must negotiate h2 through ALPN. Auto uses the backend's preference over
    /// TLS and HTTP/1.1 over plaintext. Defaults to `Http1`, unless `appProtocol` indicates HTTP/2. In a
    /// policy, if all backends are Service ports whose `appProtocol` is `kubernetes.io/h2c`, `h2c`, `http2`
    /// or `grpc`, the default is Http2 over plaintext and Auto over TLS. With Http1 or Auto, gRPC calls still
    /// try HTTP/2 and fall back to HTTP/1.1. WebSocket upgrades always use HTTP/1.1. Listeners always accept
    /// both protocols from clients.
    pub protocol: Option<BackendProtocol>,

    /// Overrides the `Host` header in requests and health checks. If a request's signature covers `Host`, as
    /// in S3, the original value is kept.
    #[schemars(length(min = 1, max = 259), regex(pattern = HOST_PATTERN))]
    pub host: Option<String>,

    /// Excludes the site from the failover order, so that it serves only routes that reference it.
    #[serde(skip_serializing_if = "is_default")]
    pub only_by_route: bool,
}

/// The HTTP version used with a site's backends.
#[apply(api_enum_with_default)]
pub enum BackendProtocol {
    #[default]
    Http1,
    Http2,
    Auto,
}
