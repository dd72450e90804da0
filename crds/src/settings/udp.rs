//! UDP listener and session settings.

use std::num::NonZeroU32;

use schemars::Schema;
use serde_json::json;

use super::{
    CaptureFields, ConnectionLog, L4BalanceAlgorithm, L4Site, MAX_SITES, SettingsTypes, TrafficDistribution,
    check_types, is_default, loopback,
};
use crate::{
    listener::{ListenerKind, ListenerView},
    schema,
    units::{Address, Duration, ListenAddress},
};

/// Upper bound on a UDP listener's `maxSessions`.
pub(crate) const MAX_SESSIONS: u32 = 1 << 20;

const DEFAULT_MAX_SESSIONS: NonZeroU32 = NonZeroU32::new(16_384).unwrap();
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(60);

/// A local address whose UDP datagrams are proxied to backends.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "UdpListener", transform = |schema: &mut Schema| F::require_fields(schema, &["port"]), extend("x-kubernetes-validations" = [schema::no_address_when_intercepting_rule(), schema::service_excludes_hostnames_rule(), json!({
    "rule": "has(self.port) != has(self.service)",
    "message": "port is required, unless service is set, which includes a port",
    "refusedIf": "not exactly one of `port` and `service` is set",
}), json!({
    "rule": "!has(self.sites) || !has(self.backends) || size(self.backends) == 0",
    "message": "backends cannot be used with sites: move the backends into a site",
    "refusedIf": "both `backends` and `sites` are set",
}), json!({
    "rule": "has(self.backends) || has(self.sites) || has(self.service) || has(self.hostnames)",
    "message": "sites or backends is required unless service or hostnames is set",
    "refusedIf": "none of `backends`, `sites`, `service` and `hostnames` is set",
}), check_types::rule_rejecting_tcp_only_health_checks()]))]
#[derive(derive_ctor::ctor)]
pub struct UdpListener<F: SettingsTypes> {
    /// Name of the listener in logs, metrics and errors.
    #[schemars(length(min = 1, max = 63), transform = F::constrain_name_schema)]
    #[ctor(into)]
    pub name: String,

    #[serde(flatten)]
    #[ctor(default)]
    pub names: F::Names,

    /// IP address to listen on. `127.0.0.1` serves only local clients, such as the application, and `0.0.0.0`
    /// also serves remote clients.
    #[serde(default = "loopback")]
    #[schemars(transform = F::constrain_ip_address_schema)]
    #[ctor(expr(loopback()))]
    pub address: ListenAddress,

    /// Port to listen on. In a policy, omit it if `service` is set.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,

    /// Backend sources, balanced as one set. Defaults to the captured Service or host.
    #[schemars(length(min = 1, max = F::MAX_BACKEND_SOURCES), transform = schema::atomic_list)]
    pub backends: Vec<F::Backend>,

    /// Sites in failover order, instead of `backends`. The first site with a healthy backend receives all new
    /// sessions. Set `health` too, so that the sidecar can tell when a site is down.
    #[schemars(length(min = F::MIN_SITES_AND_ROUTES, max = MAX_SITES), transform = schema::map_list("name"))]
    #[ctor(default)]
    pub sites: Vec<L4Site<F>>,

    /// Active health checks for each backend: a datagram, or a TCP or HTTP check on `port`. Disabled by
    /// default. UDP alone does not reveal whether a server is listening.
    #[ctor(default)]
    pub health: Option<F::ServerCheck>,

    #[serde(flatten)]
    #[ctor(default)]
    pub settings: UdpSettings,
}

/// Load balancing, limit and logging settings of a UDP listener.
#[apply(api_object_with_defaults)]
pub struct UdpSettings {
    /// Load balancing algorithm for client sessions. LeastConnections treats each session as a connection.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub balance: L4BalanceAlgorithm,

    /// Whether to prefer backends in the pod's zone. Auto follows the Service's trafficDistribution.
    /// PreferSameZone always prefers them, and None ignores zones.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub traffic_distribution: TrafficDistribution,

    /// Idle timeout of a session, which pins a client's datagrams to one backend.
    #[serde(skip_serializing_if = "is_default_session_timeout")]
    #[schemars(!skip_serializing_if, extend("x-kubernetes-validations" = [json!({
        "rule": "self.matches('[1-9]')",
        "message": "sessionTimeout must be longer than zero",
        "refusedIf": "it is zero",
    })]))]
    #[educe(Default = DEFAULT_SESSION_TIMEOUT)]
    pub session_timeout: Duration,

    /// Maximum concurrent sessions. At the limit, each new session evicts the longest-idle one.
    #[serde(skip_serializing_if = "is_default_sessions")]
    #[schemars(!skip_serializing_if, range(min = 1, max = MAX_SESSIONS))]
    #[educe(Default = DEFAULT_MAX_SESSIONS)]
    pub max_sessions: NonZeroU32,

    /// Logs one line to standard output when a session ends. Disabled by default.
    pub access_log: Option<ConnectionLog>,
}

impl<F: SettingsTypes> UdpListener<F> {
    pub fn socket_address(&self) -> Address {
        self.address.with_port(self.port)
    }

    /// Returns every list of backends: the listener's own, and those of its sites.
    pub fn backend_sets_mut(&mut self) -> impl Iterator<Item = &mut Vec<F::Backend>> {
        [&mut self.backends].into_iter().chain(self.sites.iter_mut().map(|site| &mut site.backends))
    }

    /// Returns a view of this listener, given its index among the UDP listeners.
    pub fn view(&self, index: usize) -> ListenerView<'_, F::Backend> {
        ListenerView {
            kind: ListenerKind::Udp,
            index,
            name: &self.name,
            address: &self.address,
            port: self.port,
            is_captured: self.names.is_captured(),
            backends: L4Site::backend_sets(&self.sites, &self.backends).collect(),
            site_count: self.sites.len(),
        }
    }
}

fn is_default_sessions(sessions: &NonZeroU32) -> bool {
    *sessions == DEFAULT_MAX_SESSIONS
}

fn is_default_session_timeout(timeout: &Duration) -> bool {
    *timeout == DEFAULT_SESSION_TIMEOUT
}
