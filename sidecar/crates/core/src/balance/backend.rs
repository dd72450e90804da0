//! Per-backend state that worker threads share: health, in-flight requests and connection limits. All mutable
//! state that requests use is atomic.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize,
            Ordering::{self, SeqCst},
        },
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use crds::{config::BackendProtocol, diagnosis::OutcomeCounters, mesh::EdgeProtocol, units::Address};
use parking_lot::Mutex;
use sidecar_net::{
    ConnectTarget, HopChain, ListenerEndpoint, ReplyHistory, is_local_address,
    mesh::{TunnelPeer, TunnelRoute},
    tls::TlsPeer,
};
use tokio::{sync::Notify, time::timeout};

use super::{
    HealthStatus, Liveness, LivenessState,
    downtime::Downtime,
    feedback::Answers,
    outcome::{AttemptOutcome, FailureStreak, LatencyEstimate, SessionHash},
    shared::SharedBalancerState,
    subscribers::{self, CheckResult, HealthCheckTarget},
    zone::PERMILLE,
};

static NEXT_BACKEND_ID: AtomicU64 = AtomicU64::new(1);

/// How long a request at the connection limit waits for another thread to close an idle connection and so
/// free a slot.
const IDLE_CONNECTION_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// One backend of a site. `D` holds the protocol-specific metrics.
#[derive(getset::CopyGetters)]
pub struct Backend<D> {
    /// Unique ID. Never reused, even if the same address is removed and added again.
    pub id: u64,
    pub site: Arc<str>,
    pub address: Address,
    /// The formatted address, cached because it is written often.
    pub address_label: Box<str>,
    /// Other addresses of the same server.
    pub alternate_addresses: Option<Arc<[Address]>>,
    /// Whether the backend is on this host or in this pod, and so could be one of this process's listeners.
    #[getset(get_copy = "pub")]
    is_on_this_host: bool,
    /// The host name that resolved to this address, if any.
    pub host: Option<Arc<str>>,
    /// Replaces the client's `Host` in requests to this backend.
    pub host_override: Option<Arc<str>>,
    /// The TLS peer to connect to, or `None` for plaintext.
    pub tls: Option<TlsPeer>,
    /// Set in a meshed pod for the backends of Services.
    pub tunnel: Option<Arc<TunnelPeer>>,
    /// The upstream HTTP protocol. `None` for a non-HTTP backend, or to keep the version that each client uses.
    pub protocol: Option<BackendProtocol>,
    pub metrics: D,
    /// How the calls ended whose last attempt went to this backend.
    pub calls: OutcomeCounters,
    in_flight: AtomicUsize,
    /// Number of connections, including pending ones.
    connections: AtomicUsize,
    /// Number of connections that are still being established.
    pending_connections: AtomicUsize,
    /// Number of requests that are blocked by the connection limit until an idle connection is closed.
    connection_slot_waiters: AtomicUsize,
    /// Set if a connection attempt has failed since the last successful health check. The backend is then
    /// picked only if no other is available.
    recent_connect_failure: AtomicBool,
    /// Set if the last health check found the server at its connection limit.
    server_at_connection_limit: AtomicBool,
    pub liveness: LivenessState,
    health: AtomicU8,
    downtime: Downtime,
    /// Triggers an immediate health check. Empty if the backend has never had a check.
    check_trigger: ArcSwapOption<Notify>,
    last_check: LastCheckResult,
    pub(super) failure_streak: FailureStreak,
    pub(super) latency: LatencyEstimate,
    pub(super) answers: Answers,
    shared: Arc<SharedBalancerState>,
    /// The configured weight.
    weight: AtomicU32,
    ejected: AtomicBool,
    ejection_count: AtomicU64,
    /// The pod that has this address, for metrics. It changes when a new pod reuses the address.
    pod_name: Mutex<Option<Arc<str>>>,
}

/// Counts a request as waiting for a connection slot until dropped.
struct SlotWaiterGuard<'a, D>(&'a Backend<D>);

/// Counts a request as in flight until dropped.
#[derive(getset::Getters)]
pub struct InFlightGuard<D> {
    #[getset(get = "pub")]
    backend: Arc<Backend<D>>,
    /// Set while the request awaits its response head, or lingers.
    period: Option<u32>,
}

/// Counts a connection as pending. Dropping it releases the slot.
pub struct PendingConnectionGuard<D>(OpenConnectionGuard<D>);

/// Counts a connection as open until dropped.
pub struct OpenConnectionGuard<D>(Arc<Backend<D>>);

impl<D: Default> Backend<D> {
    /// Creates a backend. `latency` is the estimate to use until the backend first responds.
    pub(super) fn new(
        site: Arc<str>,
        address: Address,
        tls: Option<TlsPeer>,
        shared: Arc<SharedBalancerState>,
        latency: LatencyEstimate,
    ) -> Self {
        Self {
            id: NEXT_BACKEND_ID.fetch_add(1, Ordering::Relaxed),
            site,
            address_label: address.to_string().into(),
            is_on_this_host: is_on_this_host(&address),
            address,
            alternate_addresses: None,
            host: None,
            host_override: None,
            tls,
            tunnel: None,
            protocol: None,
            metrics: D::default(),
            calls: OutcomeCounters::default(),
            in_flight: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            pending_connections: AtomicUsize::new(0),
            connection_slot_waiters: AtomicUsize::new(0),
            recent_connect_failure: AtomicBool::new(false),
            server_at_connection_limit: AtomicBool::new(false),
            liveness: LivenessState::default(),
            health: AtomicU8::new(HealthStatus::Unknown.to_u8()),
            downtime: Downtime::new(Instant::now()),
            check_trigger: ArcSwapOption::empty(),
            last_check: LastCheckResult::default(),
            failure_streak: FailureStreak::default(),
            latency,
            answers: Answers::default(),
            shared,
            weight: AtomicU32::new(1),
            ejected: AtomicBool::new(false),
            ejection_count: AtomicU64::new(0),
            pod_name: Mutex::default(),
        }
    }

    /// Creates a stand-in for requests that this backend refers to `host`. It has the same ID, so that its attempts
    /// count towards a request's limits, but its failures do not affect this backend's health.
    pub fn for_other_host(&self, host: &str, addresses: &[Address]) -> Option<Self> {
        let (address, alternates) = addresses.split_first()?;
        let tls = self.tls.as_ref().map(|peer| TlsPeer::for_host(Arc::clone(peer.client()), host));
        let shared = Arc::clone(&self.shared);
        let backend =
            Self::new(Arc::clone(&self.site), address.clone(), tls, shared, LatencyEstimate::default())
                .with_alternate_addresses(Some(alternates.into()));
        Some(Self { id: self.id, host: Some(host.into()), protocol: self.protocol, ..backend })
    }

    /// Sets the other addresses of the same server.
    pub(super) fn with_alternate_addresses(self, alternate_addresses: Option<Arc<[Address]>>) -> Self {
        let alternates = alternate_addresses.as_deref().unwrap_or_default();
        let is_local = self.is_on_this_host || alternates.iter().any(is_on_this_host);
        Self { alternate_addresses, is_on_this_host: is_local, ..self }
    }

    /// Sets the health status that applies until the first check.
    pub(super) fn with_initial_health(self, health: HealthStatus) -> Self {
        Self { health: AtomicU8::new(health.to_u8()), ..self }
    }
}

impl<D> Backend<D> {
    /// Returns the addresses and TLS settings for a connection that carries `protocol`.
    pub fn target(&self, protocol: EdgeProtocol) -> ConnectTarget<'_> {
        let alternate_addresses = self.alternate_addresses.as_deref().unwrap_or_default();
        ConnectTarget {
            alternate_addresses,
            tunnel: self.tunnel.as_ref().map(|peer| TunnelRoute { peer, protocol, is_health_check: false }),
            ..ConnectTarget::new(&self.address, self.tls.as_ref())
        }
    }

    /// Like [`target`](Self::target), for a connection that has already passed through the listeners in
    /// `hops`.
    pub fn target_with_hops<'a>(
        &'a self,
        protocol: EdgeProtocol,
        hops: &'a Arc<HopChain>,
    ) -> ConnectTarget<'a> {
        ConnectTarget { hops: self.is_on_this_host.then_some(hops), ..self.target(protocol) }
    }

    /// Returns the listener in `hops` that this backend points to, if any.
    pub fn find_target_listener_in_hops<'a>(&self, hops: &'a HopChain) -> Option<&'a ListenerEndpoint> {
        let mut addresses = std::iter::once(&self.address)
            .chain(self.alternate_addresses.iter().flat_map(|alternates| alternates.iter()));
        self.is_on_this_host.then(|| addresses.find_map(|address| hops.find(address))).flatten()
    }

    /// Returns the number of in-flight requests across all workers.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the load that picks compare.
    #[inline]
    pub(super) fn load(&self) -> u64 {
        self.in_flight() as u64 + u64::from(self.answers.outrun_load())
    }

    /// Counts a request as in flight until the returned guard is dropped.
    pub fn start_request(self: &Arc<Self>) -> InFlightGuard<D> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlightGuard { backend: Arc::clone(self), period: Some(self.answers.lingering.add(false)) }
    }

    /// Records the outcome of one attempt, without locking. `latency` is the time until the response headers
    /// or the failure.
    ///
    /// A connect failure deprioritizes the backend until a health check passes. A lost connection or a
    /// timeout triggers a health check.
    pub fn record_outcome(&self, outcome: AttemptOutcome, latency: Duration) {
        self.record_session_outcome(outcome, latency, None);
    }

    /// Like [`record_outcome`](Self::record_outcome), for a request that may belong to a sticky session.
    pub fn record_session_outcome(
        &self,
        outcome: AttemptOutcome,
        latency: Duration,
        session: Option<SessionHash>,
    ) {
        self.answers.record(outcome, latency);
        match outcome {
            AttemptOutcome::ClientAborted => return,
            AttemptOutcome::Success | AttemptOutcome::ClientError | AttemptOutcome::Outrun => {
                if outcome != AttemptOutcome::Outrun {
                    self.failure_streak.record_success(&self.shared.failure_streak_clock);
                }
                if self.shared.uses_latency() && outcome != AttemptOutcome::ClientError {
                    self.latency.record_success(latency);
                }
                return;
            }
            AttemptOutcome::ConnectFailed => self.record_connect_failure(),
            AttemptOutcome::ConnectionLost | AttemptOutcome::TimedOut => self.trigger_check(),
            AttemptOutcome::Unavailable | AttemptOutcome::Throttled => {
                self.answers.rejected_at.store(self.in_flight(), Ordering::Relaxed);
            }
            AttemptOutcome::ServerError => {}
        }
        if outcome != AttemptOutcome::Throttled {
            self.shared.report_failure_streak(
                self.failure_streak.record_failure(&self.shared.failure_streak_clock, session),
            );
        }
        if self.shared.uses_latency() {
            self.latency.record_failure(latency);
        }
    }

    /// Records an ICMP error, and avoids a backend that keeps failing for a few seconds. Outlier detection alone
    /// would wait for another backend to succeed, which a one-way protocol never shows.
    pub fn record_rejected_datagram(&self) {
        self.record_outcome(AttemptOutcome::ConnectionLost, Duration::ZERO);
        if self.failure_streak.failures() >= self.shared.failure_threshold() {
            self.liveness.set(Liveness::Unreachable, Instant::now());
        }
    }

    /// Deprioritizes the backend after a connect failure and triggers a health check. Does nothing if health
    /// checks are disabled, because only a passing check restores the backend's priority.
    fn record_connect_failure(&self) {
        if self.shared.checks_enabled() && !self.recent_connect_failure.swap(true, Ordering::Relaxed) {
            self.trigger_check();
        }
    }

    /// Triggers an immediate health check, for a failure that may or may not be the backend's fault.
    pub fn trigger_check(&self) {
        if let Some(trigger) = &*self.check_trigger.load() {
            trigger.notify_one();
        }
    }

    /// Triggers an immediate health check. Pass the returned sequence number to
    /// [`check_result_since`](Self::check_result_since) to get the result.
    pub fn trigger_check_and_get_sequence(&self) -> u64 {
        let sequence = subscribers::last_check_sequence();
        self.trigger_check();
        sequence
    }

    /// Returns the result of the latest health check, or `None` until a check that started after `sequence`
    /// has finished.
    pub fn check_result_since(&self, sequence: u64) -> Option<CheckResult> {
        self.last_check.since(sequence)
    }

    /// Returns `true` if the latest health check failed, even if too few have failed to mark the backend as down.
    pub(crate) fn failed_last_check(&self) -> bool {
        matches!(self.check_result_since(0), Some(CheckResult::Refused | CheckResult::Failed))
    }

    /// Returns whether this or another backend of the listener has replied to a TCP or UDP client.
    pub fn replies(&self) -> &ReplyHistory {
        &self.shared.replies
    }

    /// Returns `true` if the last health check found the server at its connection limit.
    pub(super) fn is_server_full(&self) -> bool {
        self.server_at_connection_limit.load(Ordering::Relaxed)
    }

    pub fn checks_enabled(&self) -> bool {
        self.shared.checks_enabled()
    }

    pub(crate) fn has_recent_connect_failure(&self) -> bool {
        self.recent_connect_failure.load(Ordering::Relaxed)
    }

    /// Returns `true` if the backend should be picked only when no site has another.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.has_recent_connect_failure() || self.liveness.is(Liveness::Unreachable)
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.liveness.is(Liveness::Hung)
    }

    /// Returns `true` if the backend should be picked only when its site has no other.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.is_unreachable() || self.is_server_full() || self.is_hung()
    }

    pub fn health(&self) -> HealthStatus {
        HealthStatus::from_u8(self.health.load(Ordering::Relaxed))
    }

    /// Returns the configured weight. A backend with weight 0 gets no new requests.
    pub fn weight(&self) -> u32 {
        self.weight.load(Ordering::Relaxed)
    }

    /// Returns the share of picks for which the backend is a candidate. It is below 1 while its answers are worse than
    /// those of the others.
    pub fn acceptance(&self) -> f64 {
        self.answers.acceptance() as f64 / PERMILLE as f64
    }

    /// Returns the name of the backend's pod, if it was discovered through a Service.
    pub fn pod_name(&self) -> Option<Arc<str>> {
        self.pod_name.lock().clone()
    }

    /// Returns `true` while outlier detection has ejected the backend.
    pub fn is_ejected(&self) -> bool {
        self.ejected.load(Ordering::Relaxed)
    }

    /// Returns how many times the backend has been ejected.
    pub(crate) fn ejection_count(&self) -> u64 {
        self.ejection_count.load(Ordering::Relaxed)
    }

    /// Returns the total time that the backend has been down.
    pub(crate) fn downtime(&self) -> Duration {
        self.downtime.total(Instant::now())
    }

    /// Returns the duration of the current or most recent outage, or `None` if the backend has never been
    /// down.
    pub(crate) fn last_downtime(&self) -> Option<Duration> {
        self.downtime.last_outage(Instant::now())
    }

    /// Clears the flags that make the backend a last resort: a recent connect failure, and a server at its
    /// connection limit.
    pub(super) fn clear_last_resort_flags(&self) {
        self.recent_connect_failure.store(false, Ordering::Relaxed);
        self.server_at_connection_limit.store(false, Ordering::Relaxed);
    }

    /// Sets the handle that [`trigger_check`](Self::trigger_check) notifies.
    pub(super) fn set_check_trigger(&self, trigger: &Arc<Notify>) {
        self.check_trigger.store(Some(Arc::clone(trigger)));
    }

    pub(super) fn set_health(&self, health: HealthStatus) {
        self.health.store(health.to_u8(), Ordering::Relaxed);
        self.downtime.set_down(health.is_down(), Instant::now());
    }

    pub(super) fn set_weight(&self, weight: u32) {
        self.weight.store(weight, Ordering::Relaxed);
    }

    pub(super) fn set_pod_name(&self, name: Option<Arc<str>>) {
        *self.pod_name.lock() = name;
    }

    pub(super) fn eject(&self) {
        self.ejected.store(true, Ordering::Relaxed);
        self.ejection_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the ejection, and forgets the failures.
    pub(super) fn uneject(&self) {
        self.answers.reset();
        self.failure_streak.reset();
        self.ejected.store(false, Ordering::Relaxed);
    }
}

impl<D: Send + Sync> HealthCheckTarget for Backend<D> {
    fn id(&self) -> u64 {
        self.id
    }

    fn site(&self) -> &str {
        &self.site
    }

    fn has_recent_connect_failure(&self) -> bool {
        self.has_recent_connect_failure()
    }

    fn clear_connect_failure(&self) {
        self.recent_connect_failure.store(false, Ordering::Relaxed);
    }

    fn record_check(&self, sequence: u64, result: CheckResult) {
        self.last_check.record(sequence, result);
        self.server_at_connection_limit.store(result == CheckResult::ServerFull, Ordering::Relaxed);
    }
}

/// The result of the last finished health check: its sequence number in the upper bits, and the result in
/// the lowest two.
#[derive(Debug, Default)]
struct LastCheckResult(AtomicU64);

impl LastCheckResult {
    fn record(&self, sequence: u64, result: CheckResult) {
        self.0.store(sequence << 2 | result as u64, Ordering::Relaxed);
    }

    /// Returns the result of the last check, if it started after `sequence`.
    fn since(&self, sequence: u64) -> Option<CheckResult> {
        use CheckResult::{Failed, Passed, Refused, ServerFull};
        let last = self.0.load(Ordering::Relaxed);
        (last >> 2 > sequence).then_some([Passed, ServerFull, Refused, Failed][last as usize & 3])
    }
}

fn is_on_this_host(address: &Address) -> bool {
    address.ip().is_none_or(|address| is_local_address(address.ip().to_canonical()))
}

impl<D> InFlightGuard<D> {
    /// Records that the response head has arrived. A body of known length is work until it ends, and a stream is not.
    #[inline]
    pub fn record_head(&mut self, is_stream: bool) {
        let lingering = &self.backend.answers.lingering;
        self.period.inspect(|&period| lingering.remove(period));
        self.period = is_stream.then(|| lingering.add(true));
    }
}

impl<D> Drop for InFlightGuard<D> {
    fn drop(&mut self) {
        self.record_head(false);
        self.backend.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Enforces the connection limits.
///
/// Each thread has its own pool of idle connections, which count toward the limit. A request that is blocked
/// by the limit asks other threads to close an idle connection.
impl<D> Backend<D> {
    /// Reserves a slot for a new connection. Returns `None` if the backend is at its limit of total or
    /// pending connections.
    pub fn try_reserve_connection(self: &Arc<Self>) -> Option<PendingConnectionGuard<D>> {
        let open = OpenConnectionGuard::new(self, self.shared.max_connections())?;
        PendingConnectionGuard::new(open, self.shared.max_pending_connections())
    }

    /// Returns the number of open and pending connections across all workers.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Reserves a slot for a new connection. If the backend is at its connection limit and some connections
    /// are idle, waits for another thread to close one.
    pub async fn reserve_by_closing_idle_connection(self: &Arc<Self>) -> Option<PendingConnectionGuard<D>> {
        let _waiting = SlotWaiterGuard::new(self);
        let slots = &self.shared.idle_connection_signals;
        let connecting = async {
            loop {
                let mut freed = pin!(slots.connection_slot_freed.notified());
                freed.as_mut().enable();
                let connecting = self.try_reserve_connection();
                if connecting.is_some() || !self.has_evictable_connection() {
                    return connecting;
                }
                slots.close_requested.notify_waiters();
                freed.await;
            }
        };
        timeout(IDLE_CONNECTION_CLOSE_TIMEOUT, connecting).await.ok().flatten()
    }

    /// Returns `true` if the backend is at its connection limit and a request is waiting for a free slot.
    pub fn has_request_waiting_for_connection(&self) -> bool {
        self.connection_slot_waiters.load(SeqCst) > 0 && self.is_at_connection_limit()
    }

    /// Returns `true` if the connection limit is reached and some connection is not serving a request.
    fn has_evictable_connection(&self) -> bool {
        self.is_at_connection_limit()
            && self.connections() + self.connection_slot_waiters.load(SeqCst) > self.in_flight()
    }

    fn is_at_connection_limit(&self) -> bool {
        self.connections.load(SeqCst) >= self.shared.max_connections()
    }

    pub(super) fn max_connections(&self) -> usize {
        self.shared.max_connections()
    }
}

impl<'a, D> SlotWaiterGuard<'a, D> {
    fn new(backend: &'a Backend<D>) -> Self {
        backend.connection_slot_waiters.fetch_add(1, SeqCst);
        Self(backend)
    }
}

impl<D> Drop for SlotWaiterGuard<'_, D> {
    fn drop(&mut self) {
        self.0.connection_slot_waiters.fetch_sub(1, SeqCst);
    }
}

impl<D> PendingConnectionGuard<D> {
    fn new(open: OpenConnectionGuard<D>, limit: usize) -> Option<Self> {
        // Increment before comparing, so that two workers cannot both take the last slot.
        let full = open.0.pending_connections.fetch_add(1, Ordering::Relaxed) >= limit;
        let guard = Self(open);
        (!full).then_some(guard)
    }

    /// Marks the connection as established. It counts as open until the returned guard is dropped.
    pub fn into_established(self) -> OpenConnectionGuard<D> {
        let backend = Arc::clone(&self.0.0);
        backend.connections.fetch_add(1, Ordering::Relaxed);
        OpenConnectionGuard(backend)
    }
}

impl<D> Drop for PendingConnectionGuard<D> {
    fn drop(&mut self) {
        self.0.0.pending_connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<D> OpenConnectionGuard<D> {
    fn new(backend: &Arc<Backend<D>>, limit: usize) -> Option<Self> {
        // Check the limit before incrementing. An increment that is undone afterward would look to other
        // threads like a connection being closed.
        let increment = |count| (count < limit).then_some(count + 1);
        backend.connections.try_update(SeqCst, SeqCst, increment).ok()?;
        Some(Self(Arc::clone(backend)))
    }
}

impl<D> Drop for OpenConnectionGuard<D> {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, SeqCst);
        if self.0.connection_slot_waiters.load(SeqCst) > 0 {
            self.0.shared.idle_connection_signals.connection_slot_freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::BalancerConfig;

    fn backend(limits: &str) -> Arc<Backend<()>> {
        let listener = format!("{{name: a, port: 1, sites: [], backendLimits: {limits}}}");
        let listener: crds::config::HttpListener = serde_yaml::from_str(&listener).unwrap();
        let shared = Arc::<SharedBalancerState>::default();
        shared.apply_config(&BalancerConfig::from(&listener));
        Arc::new(Backend::new(
            "s".into(),
            "10.0.0.1:80".parse().unwrap(),
            None,
            shared,
            LatencyEstimate::default(),
        ))
    }

    #[test]
    fn limits_open_and_pending_connections() {
        let backend = backend("{maxConnections: 3, maxPending: 2}");
        let first = backend.try_reserve_connection().unwrap();
        let second = backend.try_reserve_connection().unwrap();
        assert!(backend.try_reserve_connection().is_none(), "two connections are pending");
        let first = first.into_established();
        let third = backend.try_reserve_connection().unwrap();
        assert_eq!(backend.connections(), 3);
        let second = second.into_established();
        assert!(backend.try_reserve_connection().is_none(), "three connections are counted");
        drop((second, third));
        assert_eq!(backend.connections(), 1);
        assert!(backend.try_reserve_connection().is_some());
        drop(first);
        assert_eq!((backend.connections(), backend.pending_connections.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn aborts_and_throttling_are_not_failures() {
        let backend = backend("{}");
        for outcome in [
            AttemptOutcome::ServerError,
            AttemptOutcome::ConnectFailed,
            AttemptOutcome::ConnectionLost,
            AttemptOutcome::TimedOut,
        ] {
            backend.record_outcome(outcome, Duration::ZERO);
        }
        assert_eq!(backend.failure_streak.failures(), 4);
        for _ in 0..100 {
            backend.record_outcome(AttemptOutcome::ClientAborted, Duration::ZERO);
            backend.record_outcome(AttemptOutcome::Throttled, Duration::ZERO);
        }
        assert_eq!(backend.failure_streak.failures(), 4);
        backend.record_outcome(AttemptOutcome::Success, Duration::ZERO);
        assert_eq!(backend.failure_streak.failures(), 0);
    }
}
