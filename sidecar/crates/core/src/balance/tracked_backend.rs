//! The balancer task's state for one backend: health, ejection and slow start. It is kept for as long as
//! discovery lists the backend's address in its site.

use std::sync::Arc;

use crds::{config::BackendProtocol, units::Address};
use sidecar_net::{
    mesh::{TunnelClient, TunnelPeer, TunnelTarget},
    tls::{TlsClient, TlsPeer},
};
use tokio::time::{Duration, Instant};

use super::{
    Backend, Endpoint, HealthChecks, HealthStatus, SiteInput,
    cause::CheckFailure,
    check::HealthCheckConfig,
    checks::CheckSubscription,
    ejection::{EjectionConfig, EjectionState},
    member::BackendSnapshot,
    outcome::LatencyEstimate,
    shared::SharedBalancerState,
    watcher::{CheckObservers, HealthReport, HealthVerdict},
};

/// Slow start raises the weight in steps of this size.
const SLOW_START_STEP_PERCENT: u32 = 5;
const SLOW_START_MIN_PERCENT: u32 = 10;

/// The identity of a backend. If its host name, TLS settings or protocol change, none of its state can be
/// reused.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct BackendKey {
    pub(super) site: Arc<str>,
    address: Address,
    alternate_addresses: Option<Arc<[Address]>>,
    host: Option<Arc<str>>,
    tls: Option<Arc<TlsClient>>,
    protocol: Option<BackendProtocol>,
    /// The `Host` to send in requests to the backend.
    host_override: Option<Arc<str>>,
    /// The pod is part of the identity, because a tunnel leads to one particular pod.
    tunnel_target: Option<TunnelTarget>,
}

impl BackendKey {
    pub(super) fn new(
        site: &Arc<str>,
        endpoint: &Endpoint,
        input: &SiteInput,
        check_config: Option<&Arc<HealthCheckConfig>>,
        host_override: Option<&Arc<str>>,
        tunnel_target: Option<TunnelTarget>,
    ) -> Self {
        // The host name is part of the backend's identity only if TLS verifies it.
        let verified =
            input.tls.is_some() || check_config.is_some_and(|check_config| check_config.tls.is_some());
        let host = endpoint.host.clone().filter(|_| verified);
        Self {
            site: Arc::clone(site),
            address: endpoint.address.clone(),
            alternate_addresses: endpoint.alternate_addresses.clone(),
            host,
            tls: input.tls.clone(),
            protocol: input.protocol,
            host_override: host_override.cloned(),
            tunnel_target,
        }
    }
}

/// The initial state of a new backend.
pub(super) struct BackendInit<'a> {
    /// The health status until the first check.
    pub(super) health: HealthStatus,
    pub(super) shared: &'a Arc<SharedBalancerState>,
    /// When slow start begins, or `None` for the initial backends of a site.
    pub(super) slow_start_since: Option<Instant>,
    /// The latency to assume until the first response, or 0 if unknown.
    pub(super) latency_micros: u64,
    pub(super) tunnels: Option<&'a Arc<TunnelClient>>,
}

/// A listener's health-check settings, and the observers that receive the check results.
pub(super) struct CheckContext<'a> {
    pub(super) listener: &'a str,
    pub(super) checks: &'a HealthChecks,
    pub(super) observers: &'a CheckObservers,
    /// `None` if health checks are disabled.
    pub(super) config: Option<&'a Arc<HealthCheckConfig>>,
}

pub(super) struct TrackedBackend<D> {
    pub(super) backend: Arc<Backend<D>>,
    health: HealthStatus,
    check_failure: Option<CheckFailure>,
    failing_since: Option<Instant>,
    ejection: EjectionState,
    /// When the backend entered rotation. Cleared once slow start has finished.
    slow_start_since: Option<Instant>,
    /// The percentage of its weight that the backend had in the last picker.
    weight_percent: u32,
    /// The configured weight.
    weight: u32,
    terminating: bool,
    check_config: Option<Arc<HealthCheckConfig>>,
    subscription: Option<CheckSubscription>,
}

impl<D: Default + Send + Sync + 'static> TrackedBackend<D> {
    /// Creates the backend. Its health checks start with the first call to [`update`](Self::update).
    pub(super) fn new(key: &BackendKey, endpoint: &Endpoint, init: &BackendInit<'_>) -> Self {
        let peer = |client| TlsPeer::new(Arc::clone(client), &endpoint.address, endpoint.host.as_deref());
        let backend = Backend::new(
            Arc::clone(&key.site),
            key.address.clone(),
            key.tls.as_ref().map(peer),
            Arc::clone(init.shared),
            LatencyEstimate::from_micros(init.latency_micros),
        );
        let mut backend = backend.with_alternate_addresses(key.alternate_addresses.clone());
        backend.host = endpoint.host.clone();
        backend.host_override = key.host_override.clone();
        backend.protocol = key.protocol;
        let tunnel = init.tunnels.zip(key.tunnel_target.clone());
        backend.tunnel = tunnel.map(|(client, target)| TunnelPeer::new(Arc::clone(client), target));
        Self {
            backend: Arc::new(backend.with_initial_health(init.health)),
            health: init.health,
            check_failure: None,
            failing_since: None,
            ejection: EjectionState::default(),
            slow_start_since: init.slow_start_since,
            weight_percent: 100,
            weight: 1,
            terminating: false,
            check_config: None,
            subscription: None,
        }
    }

    /// Applies the latest endpoint data and health-check configuration.
    pub(super) fn update(&mut self, endpoint: &Endpoint, context: &CheckContext<'_>) {
        (self.weight, self.terminating) = (endpoint.weight, endpoint.terminating);
        self.backend.set_weight(endpoint.weight);
        self.backend.set_pod_name(endpoint.pod_name.clone());
        if self.check_config.as_ref() == context.config {
            return;
        }
        match context.config {
            None => {
                self.reset_health(HealthStatus::Unknown);
                self.backend.clear_last_resort_flags();
            }
            // The new check requires a different replication role, so the server's earlier health status no
            // longer applies.
            Some(new) if new.requires_new_replication_role(self.check_config.as_deref()) => {
                self.reset_health(HealthStatus::Pending);
            }
            Some(_) => {}
        }
        self.check_config = context.config.cloned();
        let subscribe =
            |check_config| context.checks.subscribe(&self.backend, check_config, context.observers);
        let (subscription, last_verdict) = context.config.map(subscribe).unzip();
        self.subscription = subscription;
        if let Some(verdict) = last_verdict.flatten() {
            self.apply_verdict(verdict, context.listener);
        }
    }

    /// Discards the result of the last check and sets the status to `health`.
    fn reset_health(&mut self, health: HealthStatus) {
        self.health = health;
        self.check_failure = None;
        self.backend.set_health(health);
    }
}

impl<D> TrackedBackend<D> {
    pub(super) fn record_report(&mut self, report: HealthReport, listener: &str) {
        // Ignore a queued report from an earlier subscription.
        if self.subscription.as_ref().is_some_and(|check| check.id == report.subscription_id) {
            self.apply_verdict(report.verdict, listener);
        }
    }

    fn apply_verdict(&mut self, verdict: HealthVerdict, listener: &str) {
        let site = &self.backend.site;
        let backend = &self.backend.address;
        let failure = verdict.check_failure.as_ref().map_or("none", |failure| failure.error.as_str());
        let previous = self.health;
        let current = verdict.health;
        let has_recovered = previous.is_down() && current.is_usable();
        match (previous.is_down(), current.is_down()) {
            (false, true) => tracing::warn!(listener, %site, %backend, failure, "backend is down"),
            _ if current.is_denied() => {
                tracing::info!(listener, %site, %backend, failure, "backend cannot be checked");
            }
            (true, false) => tracing::info!(listener, %site, %backend, "backend is up again"),
            _ => tracing::debug!(listener, %site, %backend, failure, "health check completed"),
        }
        self.backend.set_health(current);
        self.health = current;
        self.check_failure = verdict.check_failure;
        if has_recovered {
            // The backend has just recovered, so discard the request failures from before its outage.
            self.uneject(Instant::now(), true);
        } else if previous == HealthStatus::Pending {
            // Slow start begins when the backend first receives traffic.
            self.slow_start_since = self.slow_start_since.map(|_| Instant::now());
        }
    }

    pub(super) fn is_ejected(&self) -> bool {
        self.ejection.is_ejected()
    }

    /// Returns `true` if the backend can receive traffic, ignoring ejection.
    pub(super) fn is_usable(&self) -> bool {
        self.health.is_usable() && self.weight > 0 && !self.terminating
    }

    pub(super) fn eject(&mut self, config: &EjectionConfig, now: Instant, listener: &str) {
        let failures = self.backend.failure_streak.failures();
        let seconds = self.ejection.eject(config, now).as_secs();
        self.backend.eject();
        let site = &self.backend.site;
        let backend = &self.backend.address;
        tracing::warn!(listener, %site, %backend, failures, seconds, "backend ejected after consecutive request failures");
    }

    /// Ends any ejection and clears the failure history. Restarts slow start if the backend was ejected or
    /// `slow_start` is set.
    pub(super) fn uneject(&mut self, now: Instant, slow_start: bool) {
        let was_ejected = self.ejection.clear();
        self.backend.uneject();
        if slow_start || was_ejected {
            self.slow_start_since = Some(now);
        }
    }

    /// Returns when the ejection expires or the next slow-start step is due, whichever is first. `window` is
    /// the slow-start window.
    pub(super) fn next_deadline(&self, slow_start_window: Duration) -> Option<Instant> {
        let step = self.slow_start_since.map(|since| {
            since
                + slow_start_window
                    * (self.weight_percent / SLOW_START_STEP_PERCENT + 1)
                    * SLOW_START_STEP_PERCENT
                    / 100
        });
        [self.ejection.ejected_until(), step].into_iter().flatten().min()
    }

    /// Handles expired timers. Returns `true` if the picker must be rebuilt.
    pub(super) fn process_timers(
        &mut self,
        now: Instant,
        slow_start_window: Duration,
        listener: &str,
    ) -> bool {
        if self.ejection.uneject_if_expired(now) {
            self.backend.uneject();
            self.slow_start_since = Some(now);
            let site = &self.backend.site;
            let backend = &self.backend.address;
            tracing::info!(listener, %site, %backend, "ejection expired; backend is back in rotation");
            return true;
        }
        slow_start_percent(self.slow_start_since, slow_start_window, now) != self.weight_percent
    }

    /// Advances slow start and returns the backend's state for the next picker.
    pub(super) fn snapshot(&mut self, slow_start_window: Duration, now: Instant) -> BackendSnapshot<D> {
        self.weight_percent = slow_start_percent(self.slow_start_since, slow_start_window, now);
        if self.weight_percent == 100 && self.health != HealthStatus::Pending {
            self.slow_start_since = None;
        }
        let is_failing = self.health.is_down() || self.is_ejected();
        self.failing_since = is_failing.then_some(self.failing_since.unwrap_or(now));
        BackendSnapshot {
            failing_since: self.failing_since,
            backend: Arc::clone(&self.backend),
            health: self.health,
            check_failure: self.check_failure.clone(),
            ejected: self.is_ejected(),
            weight: self.weight * self.weight_percent,
        }
    }
}

/// Returns the percentage of its weight that a backend gets. During slow start it rises in steps from 10 to
/// 100.
fn slow_start_percent(since: Option<Instant>, window: Duration, now: Instant) -> u32 {
    let Some(since) = since.filter(|_| !window.is_zero()) else { return 100 };
    let elapsed = now.saturating_duration_since(since);
    let percent = elapsed.as_millis() * 100 / window.as_millis().max(1);
    (u32::try_from(percent).unwrap_or(100) / SLOW_START_STEP_PERCENT * SLOW_START_STEP_PERCENT)
        .clamp(SLOW_START_MIN_PERCENT, 100)
}

#[cfg(test)]
mod tests {
    use crds::config::HealthCheck;

    use super::*;
    use crate::balance::{check::CheckTransport, health::DownReason};

    #[test]
    fn slow_start_ramps_weight_in_steps() {
        let window = Duration::from_secs(30);
        let since = Instant::now();
        for (seconds, percent) in [(0, 10), (3, 10), (6, 20), (17, 55), (29, 95), (30, 100), (90, 100)] {
            assert_eq!(
                slow_start_percent(Some(since), window, since + Duration::from_secs(seconds)),
                percent
            );
        }
        assert_eq!(slow_start_percent(None, window, since), 100);
        assert_eq!(slow_start_percent(Some(since), Duration::ZERO, since), 100);
    }

    fn endpoint(host: Option<&str>) -> Endpoint {
        Endpoint { host: host.map(Into::into), ..Endpoint::new("127.0.0.1:1".parse::<Address>().unwrap()) }
    }

    fn site_input() -> SiteInput {
        let (_, backends) = tokio::sync::watch::channel(Arc::default());
        SiteInput { name: "s".into(), backends, tls: None, protocol: None }
    }

    fn tracked_backend(check_config: &Arc<HealthCheckConfig>, health: HealthStatus) -> TrackedBackend<()> {
        let init = BackendInit {
            health,
            shared: &Arc::default(),
            slow_start_since: Some(Instant::now()),
            latency_micros: 0,
            tunnels: None,
        };
        let endpoint = endpoint(None);
        let key = BackendKey::new(&"s".into(), &endpoint, &site_input(), Some(check_config), None, None);
        let mut tracked = TrackedBackend::new(&key, &endpoint, &init);
        update(&mut tracked, Some(check_config));
        tracked
    }

    fn update(tracked: &mut TrackedBackend<()>, check_config: Option<&Arc<HealthCheckConfig>>) {
        let observers = CheckObservers { reports: tokio::sync::mpsc::channel(1).0, on_check: None };
        let checks = HealthChecks::default();
        let context =
            CheckContext { listener: "test", checks: &checks, observers: &observers, config: check_config };
        tracked.update(&endpoint(None), &context);
    }

    fn server_check(check: &str, tls: Option<Arc<TlsClient>>) -> Arc<HealthCheckConfig> {
        let transport = CheckTransport { tls, ..CheckTransport::default() };
        Arc::new(HealthCheckConfig::for_l4(&serde_yaml::from_str(check).unwrap(), transport))
    }

    /// Returns a report for the backend's current subscription.
    fn report(tracked: &TrackedBackend<()>, health: HealthStatus) -> HealthReport {
        let subscription = tracked.subscription.as_ref().unwrap().id;
        HealthReport {
            backend_id: tracked.backend.id,
            subscription_id: subscription,
            verdict: HealthVerdict { health, check_failure: None },
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_start_waits_for_first_health_check() {
        let check_config = Arc::new(HealthCheckConfig::for_http(&HealthCheck::default(), false));
        let mut tracked = tracked_backend(&check_config, HealthStatus::Pending);
        let window = Duration::from_secs(30);
        let later = Instant::now() + 2 * window;
        assert!(!tracked.snapshot(window, later).health.is_usable());
        tracked.record_report(report(&tracked, HealthStatus::Up), "test");
        assert_eq!(tracked.snapshot(window, Instant::now()).weight, SLOW_START_MIN_PERCENT);
        assert_eq!(tracked.backend.last_downtime(), None, "the backend was never down");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_start_restarts_after_recovery() {
        let check_config = Arc::new(HealthCheckConfig::for_http(&HealthCheck::default(), false));
        let mut tracked = tracked_backend(&check_config, HealthStatus::Unknown);
        let window = Duration::from_secs(30);
        tokio::time::advance(window).await;
        assert_eq!(tracked.snapshot(window, Instant::now()).weight, 100);
        for condition in [HealthStatus::Down(DownReason::CheckFailed), HealthStatus::Up] {
            tracked.record_report(report(&tracked, condition), "test");
        }
        assert_eq!(tracked.snapshot(window, Instant::now()).weight, SLOW_START_MIN_PERCENT);
    }

    #[tokio::test(start_paused = true)]
    async fn only_role_change_resets_health() {
        let role = HealthStatus::Pending;
        for (before, after, expected) in [
            ("{}", "{postgres: {role: Primary}}", role),
            ("{postgres: {}}", "{postgres: {role: Primary}}", role),
            ("{postgres: {role: Replica}}", "{postgres: {role: Primary}}", role),
            ("{postgres: {role: Replica}}", "{redis: {role: Replica}}", role),
            ("{postgres: {role: Primary}}", "{interval: 9s, postgres: {role: Primary}}", HealthStatus::Up),
            ("{redis: {role: Master}}", "{redis: {role: Master, passwordFile: /p}}", HealthStatus::Up),
            ("{redis: {role: Master}}", "{redis: {}}", HealthStatus::Up),
        ] {
            let old = server_check(before, None);
            let new = server_check(after, None);
            let mut tracked = tracked_backend(&old, HealthStatus::Pending);
            tracked.record_report(report(&tracked, HealthStatus::Up), "test");
            update(&mut tracked, Some(&new));
            assert_eq!((tracked.health, tracked.backend.health()), (expected, expected), "{before} {after}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ignores_reports_from_replaced_health_check() {
        let old = server_check("{}", None);
        let new = server_check("{redis: {role: Master}}", None);
        let mut tracked = tracked_backend(&old, HealthStatus::Unknown);
        let stale = report(&tracked, HealthStatus::Up);
        update(&mut tracked, Some(&new));
        tracked.record_report(stale, "test");
        assert_eq!(tracked.health, HealthStatus::Pending);
        tracked.record_report(report(&tracked, HealthStatus::Up), "test");
        assert_eq!(tracked.health, HealthStatus::Up);
        let stale = report(&tracked, HealthStatus::Down(DownReason::CheckFailed));
        update(&mut tracked, None);
        tracked.record_report(stale, "test");
        assert_eq!(tracked.health, HealthStatus::Unknown);
    }

    #[test]
    fn key_includes_host_only_with_tls() {
        let key = |host, input: &SiteInput, check_config: &Arc<HealthCheckConfig>| {
            BackendKey::new(&"s".into(), &endpoint(Some(host)), input, Some(check_config), None, None)
        };
        let client = || Some(Arc::new(TlsClient::load(&serde_yaml::from_str("{}").unwrap()).unwrap()));
        let plain = server_check("{}", None);
        let with_tls = server_check("{}", client());
        let over_tls = SiteInput { tls: client(), ..site_input() };
        assert!(key("a", &site_input(), &plain) == key("b", &site_input(), &plain));
        assert!(key("a", &site_input(), &with_tls) != key("b", &site_input(), &with_tls));
        assert!(key("a", &over_tls, &plain) != key("b", &over_tls, &plain));
        assert!(key("a", &site_input(), &with_tls) == key("a", &site_input(), &with_tls));
    }
}
