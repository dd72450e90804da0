//! A listener's load balancing configuration in runtime form.

use std::{sync::Arc, time::Duration};

use crds::config::{
    BalanceAlgorithm, HttpListener, HttpRoute, L4BalanceAlgorithm, OutlierDetection, TcpListener,
    TrafficDistribution, UdpListener,
};
use sidecar_net::{proxy_protocol, tls::TlsClient};

use super::{
    HealthStatus,
    check::{CheckTransport, HealthCheckConfig},
    ejection::EjectionConfig,
    method::LbAlgorithm,
};

/// All settings that determine which backend gets a request, apart from the backends themselves.
#[derive(Debug, Clone, PartialEq, getset::WithSetters)]
pub struct BalancerConfig {
    pub(super) algorithm: LbAlgorithm,
    /// The lowercase name of the header whose value is hashed.
    pub(super) hash_header: Option<Arc<str>>,
    pub(super) hashes_path: bool,
    /// The slow-start window. Zero disables slow start.
    pub(super) slow_start: Duration,
    pub(super) traffic_distribution: TrafficDistribution,
    /// Whether the answers show the load of a preferred zone, which those of a TCP or UDP backend do not.
    pub(super) spills_by_load: bool,
    pub(super) ejection: EjectionConfig,
    pub(super) limits: ConcurrencyLimits,
    pub(super) panic_mode: bool,
    /// Whether any route sends its requests to a specific site.
    pub(super) has_site_routes: bool,
    /// The version of the listener's routes that belongs to this configuration. It lets a request use routes
    /// and sites from the same configuration during a reload.
    #[getset(set_with = "pub")]
    pub(super) route_generation: u64,
    /// Whether any requests use failover order instead of being routed to a specific site.
    pub(super) uses_failover: bool,
    /// Whether the listener can work without a live backend. If so, losing all backends is not logged.
    pub(super) allows_no_live_backend: bool,
    /// Names of the sites that are excluded from failover and only reachable through a route.
    route_only_sites: Arc<[String]>,
    /// The health status of a backend until its first check.
    pub(super) initial_health: HealthStatus,
    /// Two health checks: one for every site except the last, and one for the last site. `None` if checks are
    /// disabled.
    health_checks: Option<[Arc<HealthCheckConfig>; 2]>,
    /// Pairs of site name and the `Host` to send to that site's backends.
    host_overrides: Arc<[(String, Arc<str>)]>,
}

/// Per-backend concurrency limits. `usize::MAX` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConcurrencyLimits {
    pub(super) max_requests: usize,
    pub(super) max_connections: usize,
    pub(super) max_pending_connections: usize,
}

impl BalancerConfig {
    /// Sets whether the listener can work without a live backend.
    #[must_use]
    pub fn with_no_live_backend_allowed(self, backends_optional: bool) -> Self {
        Self { allows_no_live_backend: backends_optional, ..self }
    }

    /// Returns the health check for a site's backends, or `None` if checks are disabled.
    pub(super) fn health_check(&self, is_last_site: bool) -> Option<&Arc<HealthCheckConfig>> {
        self.health_checks.as_ref().map(|checks| &checks[usize::from(is_last_site)])
    }

    /// Returns the `Host` to send to a site's backends, if one is configured.
    pub(super) fn host_override(&self, site: &str) -> Option<&Arc<str>> {
        self.host_overrides.iter().find(|(name, _)| name == site).map(|(_, host)| host)
    }

    /// Returns `true` if the site takes part in failover.
    pub(super) fn is_failover_site(&self, site: &str) -> bool {
        !self.uses_failover || !self.route_only_sites.iter().any(|name| name == site)
    }

    /// Sets the version of the listener's routes that belongs to this configuration, so that a request can
    /// use matching routes and sites during a reload.
    #[must_use]
    /// Returns `true` if backends are picked by a hash of the client's address.
    pub(super) fn hashes_source_ip(&self) -> bool {
        self.algorithm == LbAlgorithm::RingHash && self.hash_header.is_none() && !self.hashes_path
    }

    /// Returns `true` if picks depend on latency.
    pub(super) fn uses_latency(&self) -> bool {
        self.algorithm == LbAlgorithm::PeakEwma
    }
}

impl From<&HttpListener> for BalancerConfig {
    fn from(listener: &HttpListener) -> Self {
        let settings = &listener.settings;
        let health = &settings.health;
        let limits = &settings.backend_limits;
        let hosts = listener.sites.iter().filter_map(|site| {
            let host: Arc<str> = site.settings.host.as_deref()?.into();
            Some((site.name.clone(), host))
        });
        let route_only = listener.sites.iter().filter(|site| site.settings.only_by_route);
        let needs_failover = |route: &HttpRoute| {
            route.backend_refs.is_empty()
                && route.filters.iter().all(|filter| filter.request_redirect.is_none())
        };
        Self {
            host_overrides: hosts.collect(),
            route_only_sites: route_only.map(|site| site.name.clone()).collect(),
            algorithm: settings.balance.into(),
            hash_header: settings.hash_header.as_ref().map(|name| name.to_ascii_lowercase().into()),
            hashes_path: settings.balance == BalanceAlgorithm::PathHash,
            slow_start: settings.slow_start.map_or(Duration::ZERO, |window| window.as_std()),
            traffic_distribution: settings.traffic_distribution,
            spills_by_load: true,
            ejection: (&settings.outlier_detection).into(),
            limits: ConcurrencyLimits {
                max_requests: limit_or_max(limits.max_requests),
                max_connections: limit_or_max(limits.max_connections),
                max_pending_connections: limit_or_max(limits.max_pending),
            },
            panic_mode: health.panic,
            route_generation: 0,
            has_site_routes: listener
                .routes
                .iter()
                .any(|route| !route.backend_refs.is_empty() || route.mirrors().next().is_some()),
            uses_failover: listener.routes.is_empty() || listener.routes.iter().any(needs_failover),
            allows_no_live_backend: listener.sites.is_empty(),
            // Without checks, a pending backend would never become healthy.
            initial_health: if health.enabled { health.initial.into() } else { HealthStatus::Unknown },
            health_checks: health
                .enabled
                .then(|| [false, true].map(|last| Arc::new(HealthCheckConfig::for_http(health, last)))),
        }
    }
}

impl BalancerConfig {
    /// Builds the configuration for a TCP listener. Each connection counts as an in-flight request.
    /// `health_check_tls` overrides the TLS configuration for health checks.
    pub fn for_tcp(listener: &TcpListener, health_check_tls: Option<Arc<TlsClient>>) -> Self {
        let settings = &listener.settings;
        let preface = settings.proxy_protocol.send.map(|version| proxy_protocol::encode(version, None));
        let transport = CheckTransport {
            tls: health_check_tls,
            connection_preface: preface.unwrap_or_default(),
            backend_uses_udp: false,
        };
        let check = &listener.health;
        let check_config = Arc::new(HealthCheckConfig::for_l4(check, transport));
        Self {
            slow_start: settings.slow_start.map_or(Duration::ZERO, |window| window.as_std()),
            ejection: (&settings.outlier_detection).into(),
            limits: ConcurrencyLimits {
                max_requests: limit_or_max(settings.backend_limits.max_connections),
                ..ConcurrencyLimits::UNLIMITED
            },
            panic_mode: check.panic,
            // If the check requires a replication role, hold back traffic until the first check passes.
            // Sending requests to a server with the wrong role is harmful.
            initial_health: if check_config.checks_replication_role() && check.enabled {
                HealthStatus::Pending
            } else {
                HealthStatus::Unknown
            },
            health_checks: check.enabled.then(|| [Arc::clone(&check_config), check_config]),
            ..Self::l4_defaults(settings.balance, settings.traffic_distribution)
        }
    }

    /// Builds the configuration for a UDP listener. Each session counts as an in-flight request. A backend
    /// that refuses datagrams is ejected with the default outlier settings, because that may be the only
    /// health signal. `health_check_tls` applies to health checks.
    pub fn for_udp(listener: &UdpListener, health_check_tls: Option<Arc<TlsClient>>) -> Self {
        let transport =
            CheckTransport { tls: health_check_tls, connection_preface: Vec::new(), backend_uses_udp: true };
        let health = listener.health.as_ref().filter(|check| check.enabled);
        let check_config = health.map(|check| Arc::new(HealthCheckConfig::for_l4(check, transport)));
        Self {
            ejection: (&OutlierDetection::default()).into(),
            panic_mode: listener.health.as_ref().is_none_or(|check| check.panic),
            health_checks: check_config.map(|check_config| [Arc::clone(&check_config), check_config]),
            ..Self::l4_defaults(listener.settings.balance, listener.settings.traffic_distribution)
        }
    }

    fn l4_defaults(balance: L4BalanceAlgorithm, distribution: TrafficDistribution) -> Self {
        Self {
            algorithm: balance.into(),
            hash_header: None,
            hashes_path: false,
            slow_start: Duration::ZERO,
            traffic_distribution: distribution,
            spills_by_load: false,
            ejection: EjectionConfig::default(),
            limits: ConcurrencyLimits::UNLIMITED,
            panic_mode: true,
            has_site_routes: false,
            route_generation: 0,
            uses_failover: true,
            allows_no_live_backend: false,
            initial_health: HealthStatus::Unknown,
            health_checks: None,
            host_overrides: Arc::default(),
            route_only_sites: Arc::default(),
        }
    }
}

impl ConcurrencyLimits {
    const UNLIMITED: Self =
        Self { max_requests: usize::MAX, max_connections: usize::MAX, max_pending_connections: usize::MAX };
}

fn limit_or_max(limit: Option<u32>) -> usize {
    limit.map_or(usize::MAX, |limit| limit.max(1) as usize)
}
