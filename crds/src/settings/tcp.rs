//! TCP listener settings.

use std::num::NonZeroU32;

use serde_json::json;

use super::{
    CaptureFields, ConnectionLog, L4BalanceAlgorithm, L4Site, MAX_SITES, OutlierDetection, SettingsTypes,
    TcpBackendLimits, TcpBackendTlsSettings, TcpKeepAlive, TcpListenerTlsSettings, TcpProtocol, TcpTimeouts,
    TrafficDistribution, check_types, is_default, loopback,
};
use crate::{
    listener::{ListenerKind, ListenerView},
    schema,
    units::{Address, Duration, ListenAddress, ServerNamePattern},
};

/// Maximum number of routes per TCP listener.
pub(crate) const MAX_TCP_ROUTES: u32 = 16;
pub(crate) const MAX_SERVER_NAMES: u32 = 16;

const DEFAULT_CONNECT_TRIES: NonZeroU32 = NonZeroU32::new(3).unwrap();

/// A local address whose TCP connections are proxied unchanged to backends.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "TcpListener", extend("x-kubernetes-validations" = [schema::port_required_rule(), schema::no_address_when_intercepting_rule(), schema::service_excludes_hostnames_rule(), json!({
    "rule": "!has(self.tls) || !has(self.tls.plainText) || self.tls.plainText == 'Refuse' || has(self.tls.startTls)",
    "message": "plainText needs startTls: set it too, or remove plainText",
    "refusedIf": "`tls.plainText` is `Allow` and `tls.startTls` is missing",
}), json!({
    "rule": "!has(self.rebalance) || self.balance != 'SourceHash'",
    "message": "rebalance cannot be used with balance: SourceHash, which pins each client to a backend",
    "refusedIf": "`rebalance` is set with `balance: SourceHash`",
}), json!({
    "rule": "!has(self.routes) || self.routes.all(r, r.serverNames.all(n, self.routes.exists_one(q, n in q.serverNames)))",
    "message": "a server name must not be in two routes: keep it in one of them",
    "refusedIf": "two routes have the same server name",
}), check_types::rule_rejecting_udp_only_health_checks(), json!({
    "rule": "!has(self.sites) || !has(self.backends) || size(self.backends) == 0",
    "message": "backends cannot be used with sites: move the backends into a site",
    "refusedIf": "both `backends` and `sites` are set",
}), json!({
    "rule": "has(self.routes) || has(self.sites) || has(self.service) || has(self.hostnames) || size(self.backends) > 0",
    "message": "sites, backends or routes are required",
    "refusedIf": "none of `backends`, `sites`, `routes`, `service` and `hostnames` is set",
}), json!({
    "rule": "!has(self.backendTls) || !has(self.backendTls.identity) || has(self.backendTls.identity.accounts) || (has(self.sites) ? self.sites.all(s, s.backends.all(b, has(b.service))) : self.backends.all(b, has(b.service)))",
    "message": "backendTls.identity.accounts is required for backends given by addresses or dns",
    "refusedIf": "`backendTls.identity.accounts` is missing and a backend is given by `addresses` or `dns`",
}), json!({
    "rule": "!has(self.routes) || !(has(self.tls) || has(self.backendTls) || has(self.protocol) || has(self.rebalance))",
    "message": "routes cannot be used with tls, backendTls, protocol or rebalance: remove these, or routes",
    "refusedIf": "`routes` is set with `tls`, `backendTls`, `protocol` or `rebalance`",
})]))]
#[derive(derive_ctor::ctor)]
pub struct TcpListener<F: SettingsTypes> {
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

    /// Terminates client TLS. If unset, traffic passes through unchanged, encrypted or not.
    #[ctor(default)]
    pub tls: Option<TcpListenerTlsSettings<F::ListenerTls>>,

    /// Routes connections by TLS server name (SNI), without terminating TLS.
    #[schemars(
        length(min = F::MIN_SITES_AND_ROUTES, max = MAX_TCP_ROUTES),
        transform = schema::map_list("name"),
    )]
    #[ctor(default)]
    pub routes: Vec<TcpRoute<F>>,

    /// Backend sources, balanced as one set. If routes are set, these backends serve clients that match no
    /// route or do not use TLS; if there are no backends, such clients are disconnected. Defaults to the
    /// captured Service or host, if any.
    #[schemars(!skip_serializing_if, length(max = F::MAX_BACKEND_SOURCES), transform = schema::atomic_list)]
    pub backends: Vec<F::Backend>,

    /// Sites in failover order, instead of `backends`. The first site with a healthy backend receives all new
    /// connections.
    #[schemars(length(min = F::MIN_SITES_AND_ROUTES, max = MAX_SITES), transform = schema::map_list("name"))]
    #[ctor(default)]
    pub sites: Vec<L4Site<F>>,

    /// Originates TLS to the backends and verifies their certificates on behalf of the application. If unset,
    /// traffic passes through unchanged.
    #[ctor(default)]
    pub backend_tls: Option<TcpBackendTlsSettings<F::BackendTls>>,

    /// Active health checks for each backend. Defaults to a TCP connect every 5s, over TLS if backendTls is
    /// set.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[ctor(default)]
    pub health: F::ServerCheck,

    #[serde(flatten)]
    #[ctor(default)]
    pub settings: TcpSettings,
}

/// Backends for connections with a matching TLS server name.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "TcpRoute")]
pub struct TcpRoute<F: SettingsTypes> {
    /// Name of the route in logs and metrics.
    #[schemars(
        length(min = 1, max = 63),
        transform = F::constrain_name_schema,
        extend("x-kubernetes-validations" = [json!({
            "rule": "self != 'all'",
            "message": "\"all\" is reserved for connections without a route: choose another name",
            "refusedIf": "it is `all`, which is reserved for connections without a route",
        })]),
    )]
    pub name: String,

    /// Server names to match, such as `a.example.com`, or `*.example.com` for all subdomains. Exact names win
    /// over wildcards, and longer wildcards over shorter ones. Names must be unique across routes.
    #[schemars(length(min = 1, max = MAX_SERVER_NAMES), transform = schema::set_list)]
    #[serde_with(skip_apply)]
    pub server_names: Vec<ServerNamePattern>,

    /// Backend sources, balanced as one set.
    #[schemars(length(min = 1, max = F::MAX_BACKEND_SOURCES_PER_L4_GROUP), transform = schema::atomic_list)]
    #[serde_with(skip_apply)]
    pub backends: Vec<F::Backend>,
}

/// Load balancing, limit and logging settings of a TCP listener.
#[apply(api_object_with_defaults)]
pub struct TcpSettings {
    /// Application protocol to inspect. If unset, traffic is not inspected. With Postgres, cancel requests
    /// reach the server that runs the query. Setting `startTls` implies this field.
    pub protocol: Option<TcpProtocol>,

    /// Load balancing algorithm. LeastConnections picks the backend with the fewest connections relative to
    /// its weight. TwoChoices picks the less loaded of two random backends. RoundRobin rotates through all
    /// backends. Random picks a backend at random. SourceHash hashes the client address.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub balance: L4BalanceAlgorithm,

    /// Time over which a new or recovered backend ramps up from 10% to its full share of new connections.
    /// Disabled by default.
    pub slow_start: Option<Duration>,

    /// Whether to prefer backends in the pod's zone. Auto follows the Service's trafficDistribution.
    /// PreferSameZone always prefers them, and None ignores zones.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub traffic_distribution: TrafficDistribution,

    /// Passive health checks. Temporarily ejects a backend after consecutive failures while other backends
    /// succeed. A failure is a connection that is refused, or dropped before the backend's first byte.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub outlier_detection: OutlierDetection,

    /// Concurrency limits per backend, for this sidecar. Clients are queued if all backends are at their
    /// limit.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub backend_limits: TcpBackendLimits,

    /// Connection timeouts.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub timeouts: TcpTimeouts,

    /// TCP keepalive: detects dead peers on idle connections.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub keep_alive: TcpKeepAlive,

    /// Number of backends to try before disconnecting the client. Backends that refuse the connection or are
    /// unroutable do not count. With several sites, the limit applies only to the last healthy one.
    #[serde(skip_serializing_if = "is_default_tries")]
    #[schemars(!skip_serializing_if, range(min = 1, max = 100))]
    #[educe(Default = DEFAULT_CONNECT_TRIES)]
    pub connect_tries: NonZeroU32,

    /// How to handle open connections to a backend that is marked down. Keep leaves them open. Close closes
    /// them, so that clients reconnect to another backend.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_backend_down: OnBackendDown,

    /// When a backend joins or recovers, closes excess connections to other backends, longest idle first, so
    /// that clients reconnect. If unset, existing connections stay where they are.
    pub rebalance: Option<Rebalance>,

    /// PROXY protocol settings. Proxies use this protocol to pass on the client address.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub proxy_protocol: ProxyProtocol,

    /// Logs one line to standard output when a connection ends. Disabled by default.
    pub access_log: Option<ConnectionLog>,
}

impl<F: SettingsTypes> TcpListener<F> {
    pub fn socket_address(&self) -> Address {
        self.address.with_port(self.port.unwrap_or_default())
    }

    /// Returns the application protocol, whether set by `protocol` or implied by `startTls`.
    pub fn effective_protocol(&self) -> Option<TcpProtocol> {
        let downstream = self.tls.as_ref().and_then(|tls| tls.start_tls);
        let upstream = self.backend_tls.as_ref().and_then(|tls| tls.start_tls);
        self.settings.protocol.or(downstream).or(upstream)
    }

    /// Returns `true` if there are backends or sites for the clients that match no route.
    pub fn has_default_backends(&self) -> bool {
        !self.backends.is_empty() || !self.sites.is_empty()
    }

    /// Returns every list of backends: the listener's own, and those of its sites and routes.
    pub fn backend_sets_mut(&mut self) -> impl Iterator<Item = &mut Vec<F::Backend>> {
        let sites = self.sites.iter_mut().map(|site| &mut site.backends);
        let routes = self.routes.iter_mut().map(|route| &mut route.backends);
        [&mut self.backends].into_iter().chain(sites).chain(routes)
    }

    /// Returns a view of this listener, given its index among the TCP listeners.
    pub fn view(&self, index: usize) -> ListenerView<'_, F::Backend> {
        let routes = self.routes.iter().map(|route| route.backends.as_slice());
        ListenerView {
            kind: ListenerKind::Tcp,
            index,
            name: &self.name,
            address: &self.address,
            port: self.port.unwrap_or_default(),
            is_captured: self.names.is_captured(),
            backends: L4Site::backend_sets(&self.sites, &self.backends).chain(routes).collect(),
            site_count: self.sites.len(),
        }
    }
}

fn is_default_tries(tries: &NonZeroU32) -> bool {
    *tries == DEFAULT_CONNECT_TRIES
}

/// Whether open connections are kept or closed when their backend is marked down.
#[apply(api_enum_with_default)]
pub enum OnBackendDown {
    #[default]
    Keep,
    Close,
}

/// When a backend joins or recovers, closes excess connections to other backends, longest idle first. Clients
/// such as connection pools then reconnect. Only enough connections are closed to give the new backend its
/// fair share.
#[apply(api_object_with_defaults)]
#[derive(Copy)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.quiet.matches('[1-9]')",
    "message": "quiet must be longer than zero",
    "refusedIf": "`quiet` is zero",
})]))]
pub struct Rebalance {
    /// Maximum connections that each sidecar closes per second.
    #[schemars(range(min = 1, max = 1_000))]
    #[educe(Default = NonZeroU32::MIN)]
    pub connections_per_second: NonZeroU32,

    /// Minimum idle time before rebalancing closes a connection. To avoid interrupting a query, the last data
    /// must have come from the backend. Closing rolls back an open transaction, so set this above the longest
    /// pause within a transaction.
    #[educe(Default = Duration::from_secs(5))]
    pub quiet: Duration,
}

/// PROXY protocol settings, for passing the client address between proxies.
#[apply(api_object_with_defaults)]
#[derive(Copy)]
pub struct ProxyProtocol {
    /// Requires a PROXY protocol v1 or v2 header and closes connections without one. Clients can claim any
    /// address, so use it only if nothing but a proxy can reach the listener.
    pub accept: bool,

    /// PROXY protocol version to send to backends, before any TLS handshake. If unset, they see the sidecar's
    /// address.
    pub send: Option<ProxyProtocolVersion>,
}

/// A PROXY protocol version. V1 is text, and V2 is binary.
#[apply(api_enum)]
pub enum ProxyProtocolVersion {
    V1,
    V2,
}
