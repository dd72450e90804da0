//! The task that publishes a listener's picker. It builds a new picker when backend sets, health reports,
//! failure streaks or timers change the state.
//!
//! New sites take effect only after their initial discovery has completed, so a running listener never uses
//! an incomplete backend set.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures::future::{pending, select_all};
use sidecar_net::mesh::TunnelClient;
use tokio::{
    sync::{mpsc, watch},
    time::{Duration, Instant, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    BackendPicker, BalancerConfig, Endpoint, HealthChecks, HealthStatus, SiteInput,
    ejection::EjectionCandidate,
    failover::FailoverTracker,
    member::BackendSnapshot,
    picker::SiteSnapshot,
    set::UnreachableGuard,
    shared::SharedBalancerState,
    site_startup::SiteStartup,
    tracked_backend::{BackendInit, BackendKey, CheckContext, TrackedBackend},
    watcher::{CheckObservers, HealthCheckCallback, HealthReport},
};

/// Capacity of the health report queue. Checks block while it is full.
const REPORT_QUEUE_CAPACITY: usize = 1024;
/// Picker rebuilds that take longer than this are throttled, which matters when thousands of backends recover
/// one by one. The next rebuild is delayed by [`SLOW_REBUILD_DELAY_FACTOR`] times the excess, up to
/// [`MAX_REBUILD_DELAY`].
const SLOW_REBUILD_THRESHOLD: Duration = Duration::from_millis(1);
const SLOW_REBUILD_DELAY_FACTOR: u32 = 20;
const MAX_REBUILD_DELAY: Duration = Duration::from_millis(200);
/// How often latency estimates decay when the algorithm is peak EWMA.
const LATENCY_DECAY_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a latency estimate decays to about a third. Same value as in Linkerd.
const LATENCY_DECAY_TIME: Duration = Duration::from_secs(10);

/// Watches the backend sets of a list of sites and health-checks their backends until dropped.
pub struct Balancer<D> {
    spec: watch::Sender<BalancerSpec>,
    picker: watch::Receiver<Arc<BackendPicker<D>>>,
    synced: watch::Receiver<bool>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
struct BalancerSpec {
    config: BalancerConfig,
    sites: Vec<SiteInput>,
    /// The time at which this configuration takes effect even if backend discovery has not completed.
    discovery_deadline: Instant,
}

impl<D: Default + Send + Sync + 'static> Balancer<D> {
    /// Starts a balancer on the current runtime. `listener` is its name in logs. Balancers with the same
    /// `checks` share identical health checks.
    pub fn start(
        listener: &str,
        checks: &HealthChecks,
        config: BalancerConfig,
        sites: Vec<SiteInput>,
    ) -> Self {
        Self::start_with_callback(listener, checks, config, sites, None)
    }

    /// Like [`start`](Self::start), with a callback that is invoked after each health check.
    pub fn start_with_callback(
        listener: &str,
        checks: &HealthChecks,
        config: BalancerConfig,
        sites: Vec<SiteInput>,
        on_check: Option<HealthCheckCallback>,
    ) -> Self {
        let discovery_deadline = SiteInput::initial_discovery_deadline();
        let (spec, specs) = watch::channel(BalancerSpec { config, sites, discovery_deadline });
        let (reports, queue) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        let mut balancer_task = PickerUpdateTask {
            listener: listener.to_owned(),
            spec: spec.borrow().clone(),
            shared: Arc::default(),
            backends: HashMap::new(),
            keys_by_id: HashMap::new(),
            checks: checks.clone(),
            observers: CheckObservers { reports, on_check },
            throttled_until: Instant::now(),
            next_latency_decay: Instant::now(),
            had_live_backend: None,
            failover: FailoverTracker::default(),
            site_startup: SiteStartup::default(),
            unreachable_source_guards: Vec::new(),
            picker: watch::Sender::new(Arc::default()),
            synced: watch::Sender::new(false),
        };
        balancer_task.shared.apply_config(&balancer_task.spec.config);
        balancer_task.publish_picker();
        let picker = balancer_task.picker.subscribe();
        let synced = balancer_task.synced.subscribe();
        let task = AbortOnDropHandle::new(tokio::spawn(balancer_task.run(specs, queue)));
        Self { spec, picker, synced, _task: task }
    }

    /// Replaces the configuration and sites as soon as the backends of the new sites have been discovered.
    /// Sites are matched by name.
    pub fn update(&self, config: BalancerConfig, sites: Vec<SiteInput>) {
        self.update_with_deadline(config, sites, SiteInput::initial_discovery_deadline());
    }

    /// Like [`update`](Self::update), but applies the change at `deadline` at the latest.
    pub fn update_with_deadline(&self, config: BalancerConfig, sites: Vec<SiteInput>, deadline: Instant) {
        self.spec.send_replace(BalancerSpec { config, sites, discovery_deadline: deadline });
    }
}

impl<D> Balancer<D> {
    pub fn picker(&self) -> watch::Receiver<Arc<BackendPicker<D>>> {
        self.picker.clone()
    }

    /// Returns a receiver that becomes `true` once initial discovery has completed for all sites.
    pub fn synced(&self) -> watch::Receiver<bool> {
        self.synced.clone()
    }
}

/// The background task of a [`Balancer`], which tracks backend state and publishes pickers.
struct PickerUpdateTask<D> {
    listener: String,
    spec: BalancerSpec,
    shared: Arc<SharedBalancerState>,
    backends: HashMap<BackendKey, TrackedBackend<D>>,
    /// Maps backend IDs to their keys in `backends`.
    keys_by_id: HashMap<u64, BackendKey>,
    checks: HealthChecks,
    observers: CheckObservers,
    /// Health reports and timers are deferred until this time, to throttle picker rebuilds.
    throttled_until: Instant,
    /// When latency estimates decay next.
    next_latency_decay: Instant,
    /// Whether the previous picker had a live backend, or `None` if that is not known yet.
    had_live_backend: Option<bool>,
    failover: FailoverTracker,
    site_startup: SiteStartup,
    unreachable_source_guards: Vec<UnreachableGuard>,
    picker: watch::Sender<Arc<BackendPicker<D>>>,
    synced: watch::Sender<bool>,
}

impl<D: Default + Send + Sync + 'static> PickerUpdateTask<D> {
    async fn run(
        mut self,
        mut specs: watch::Receiver<BalancerSpec>,
        mut queue: mpsc::Receiver<HealthReport>,
    ) {
        let mut next_spec: Option<BalancerSpec> = None;
        let shared = Arc::clone(&self.shared);
        loop {
            let deadline = self.next_deadline().map(|deadline| deadline.max(self.throttled_until));
            let throttled_until = self.throttled_until;
            let changed = tokio::select! {
                changed = specs.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let spec = specs.borrow_and_update().clone();
                    // If an update is already waiting for discovery, keep its deadline. Otherwise repeated
                    // updates could delay the new configuration forever.
                    let sync_deadline = next_spec.map_or(spec.discovery_deadline, |queued| queued.discovery_deadline.min(spec.discovery_deadline));
                    next_spec = Some(BalancerSpec { discovery_deadline: sync_deadline, ..spec });
                    false
                }
                () = wait_for_initial_discovery(next_spec.as_ref()) => next_spec.take().map(|spec| self.apply_spec(spec)).is_some(),
                () = wait_for_backend_set_change(&mut self.spec.sites) => true,
                Some(report) = async { sleep_until(throttled_until).await; queue.recv().await } => {
                    self.record_report(report);
                    while let Ok(report) = queue.try_recv() {
                        self.record_report(report);
                    }
                    true
                }
                () = shared.outlier_detected.notified() => self.eject_outliers(),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => self.process_timers(),
            };
            if changed {
                let started = Instant::now();
                self.publish_picker();
                self.throttled_until = Instant::now()
                    + (started.elapsed().saturating_sub(SLOW_REBUILD_THRESHOLD) * SLOW_REBUILD_DELAY_FACTOR)
                        .min(MAX_REBUILD_DELAY);
            }
        }
    }

    fn apply_spec(&mut self, spec: BalancerSpec) {
        self.shared.apply_config(&spec.config);
        if spec.config.ejection.consecutive_errors == 0 {
            for tracked in self.backends.values_mut() {
                tracked.uneject(Instant::now(), false);
            }
        }
        let names = |spec: &BalancerSpec| spec.sites.iter().map(|site| site.name.clone()).collect::<Vec<_>>();
        if names(&self.spec) != names(&spec) {
            self.failover = FailoverTracker::default();
        }
        self.spec = spec;
    }

    fn record_report(&mut self, report: HealthReport) {
        // A backend that was just removed may still have a report in the queue.
        if let Some(tracked) =
            self.keys_by_id.get(&report.backend_id).and_then(|key| self.backends.get_mut(key))
        {
            tracked.record_report(report, &self.listener);
        }
    }

    /// Returns when the next timer fires: an ejection expiry, a slow-start step, latency decay or the
    /// timeout of a pending site.
    fn next_deadline(&self) -> Option<Instant> {
        let config = &self.spec.config;
        let backends = self.backends.values().filter_map(|tracked| tracked.next_deadline(config.slow_start));
        let latency_decay = config.uses_latency().then_some(self.next_latency_decay);
        backends.chain(latency_decay).chain(self.site_startup.next_deadline()).min()
    }

    /// Handles expired timers. Returns `true` if the picker must be rebuilt.
    fn process_timers(&mut self) -> bool {
        let now = Instant::now();
        if self.spec.config.uses_latency() && now >= self.next_latency_decay {
            let elapsed = LATENCY_DECAY_INTERVAL + (now - self.next_latency_decay);
            let factor = (-elapsed.as_secs_f64() / LATENCY_DECAY_TIME.as_secs_f64()).exp();
            self.backends.values().for_each(|tracked| tracked.backend.latency.decay(factor));
            self.next_latency_decay = now + LATENCY_DECAY_INTERVAL;
        }
        let listener = &self.listener;
        let window = self.spec.config.slow_start;
        let mut changed = self.site_startup.next_deadline().is_some_and(|deadline| deadline <= now);
        for tracked in self.backends.values_mut() {
            changed |= tracked.process_timers(now, window, listener);
        }
        changed
    }

    fn publish_picker(&mut self) {
        let sets: Vec<_> =
            self.spec.sites.iter_mut().map(|site| site.backends.borrow_and_update().clone()).collect();
        let sites: Vec<_> = self.spec.sites.clone();
        let now = Instant::now();
        #[expect(
            clippy::mutable_key_type,
            reason = "TLS clients are compared by their settings, which are immutable"
        )]
        let mut current = HashSet::new();
        let mut states = Vec::with_capacity(sites.len());
        for (index, (site, set)) in sites.iter().zip(sets).enumerate() {
            let name: Arc<str> = site.name.as_str().into();
            let is_last_site = index + 1 == sites.len();
            let is_existing_site = self.backends.keys().any(|key| key.site == name);
            let members = set.endpoints.iter().map(|endpoint| {
                let host = self.spec.config.host_override(&name);
                let check = self.spec.config.health_check(is_last_site);
                let tunnel_target = set.tunnels.as_ref().and_then(|_| endpoint.tunnel_target());
                let key = BackendKey::new(&name, endpoint, site, check, host, tunnel_target);
                current.insert(key.clone());
                self.track_endpoint(key, endpoint, set.tunnels.as_ref(), is_last_site, is_existing_site, now)
            });
            let members = members.collect();
            states.push(SiteSnapshot {
                name,
                backend_set: set,
                backend_snapshots: members,
                is_pending: false,
            });
        }
        self.site_startup.update(&mut states, self.spec.discovery_deadline, now);
        self.backends.retain(|key, _| current.contains(key));
        if self.keys_by_id.len() > self.backends.len() {
            self.keys_by_id.retain(|_, key| current.contains(key));
        }
        // Create the new guards before dropping the old ones, so that a source that stays unreachable never
        // appears reachable in between.
        self.unreachable_source_guards = states.iter().flat_map(report_unreachable_sources).collect();
        let synced = states.iter().all(|state| state.backend_set.synced);
        let mut members = states.iter().flat_map(|state| &state.backend_snapshots);
        let settled = synced && !members.any(|member| member.health == HealthStatus::Pending);
        let picker = Arc::new(BackendPicker::build(&states, &self.spec.config, &self.shared));
        self.log_liveness_change(&picker, settled);
        if settled {
            self.failover.update(&picker, &self.shared, &self.listener);
        }
        self.picker.send_replace(picker);
        self.synced
            .send_if_modified(|was_synced| !std::mem::replace(was_synced, *was_synced || synced) && synced);
    }

    /// Starts or updates the tracking of one endpoint and returns its snapshot. A backend that joins an
    /// existing site gets a slow start.
    fn track_endpoint(
        &mut self,
        key: BackendKey,
        endpoint: &Endpoint,
        tunnels: Option<&Arc<TunnelClient>>,
        is_last_site: bool,
        is_existing_site: bool,
        now: Instant,
    ) -> BackendSnapshot<D> {
        let config = &self.spec.config;
        // Skip a check on a separate `health.port` for a cluster IP, which does not expose that port.
        // Kubernetes already checks the pods behind the cluster IP.
        let check_config = config
            .health_check(is_last_site)
            .filter(|check_config| !endpoint.is_cluster_ip || check_config.port.is_none());
        let init = BackendInit {
            health: if check_config.is_some() { config.initial_health } else { HealthStatus::Unknown },
            shared: &self.shared,
            tunnels,
            slow_start_since: is_existing_site.then_some(now),
            latency_micros: if is_existing_site && config.uses_latency() {
                self.initial_latency_micros(&key)
            } else {
                0
            },
        };
        let tracked = self.backends.entry(key).or_insert_with_key(|key| {
            let tracked = TrackedBackend::new(key, endpoint, &init);
            self.keys_by_id.insert(tracked.backend.id, key.clone());
            tracked
        });
        let context = CheckContext {
            listener: &self.listener,
            checks: &self.checks,
            observers: &self.observers,
            config: check_config,
        };
        tracked.update(endpoint, &context);
        tracked.snapshot(config.slow_start, now)
    }

    /// Returns the initial latency estimate for a new backend: the highest estimate in its site, in
    /// microseconds. A lower value would send all traffic to the backend before its first response.
    fn initial_latency_micros(&self, new_key: &BackendKey) -> u64 {
        if self.backends.contains_key(new_key) {
            return 0;
        }
        let siblings = self.backends.iter().filter(|(key, _)| key.site == new_key.site);
        siblings.map(|(_, tracked)| tracked.backend.latency.as_micros()).max().unwrap_or(0)
    }

    /// Logs once when the last live backend is lost, and once when one recovers. `is_initialized` means that
    /// no backend is still waiting for discovery or its first check.
    fn log_liveness_change(&mut self, picker: &BackendPicker<D>, is_initialized: bool) {
        let live = picker.has_live_backend();
        if self.had_live_backend == Some(live)
            || !(live || is_initialized)
            || self.spec.config.allows_no_live_backend
        {
            return;
        }
        if !live {
            let reason = picker.unavailable_message.trim_end();
            // Pods often start before those of their Services, and need not be allowed to call all of them.
            let is_expected = match &picker.backends[..] {
                [] => self.had_live_backend.is_none() && picker.has_service(),
                backends => backends.iter().all(|backend| backend.health().is_denied()),
            };
            if is_expected {
                tracing::info!(listener = self.listener, reason, "no live backend");
            } else {
                tracing::warn!(listener = self.listener, reason, "no live backend");
            }
        } else if self.had_live_backend == Some(false) {
            tracing::info!(listener = self.listener, "a live backend is available again");
        }
        self.had_live_backend = Some(live);
    }

    /// Ejects backends that fail while others succeed. Returns `true` if any were ejected.
    fn eject_outliers(&mut self) -> bool {
        let config = self.spec.config.ejection;
        let now = Instant::now();
        if config.consecutive_errors == 0 {
            return false;
        }
        let mut ejected_any = false;
        let failing: Vec<BackendKey> = self
            .backends
            .iter()
            .filter(|(_, tracked)| {
                tracked.backend.failure_streak.failures() >= config.consecutive_errors
                    && !tracked.is_ejected()
            })
            .map(|(key, _)| key.clone())
            .collect();
        for key in failing {
            let should_eject =
                self.ejection_candidate(&key).is_some_and(|candidate| config.should_eject(candidate));
            if let Some(tracked) = self.backends.get_mut(&key).filter(|_| should_eject) {
                tracked.eject(&config, now, &self.listener);
                ejected_any = true;
            }
        }
        ejected_any
    }

    /// Collects the inputs to the decision whether to eject the backend with this key.
    fn ejection_candidate(&self, key: &BackendKey) -> Option<EjectionCandidate> {
        let streak = &self.backends.get(key)?.backend.failure_streak;
        let site_priority = |site: &str| self.spec.sites.iter().position(|input| input.name == site);
        let priority = site_priority(&key.site)?;
        let mut candidate = EjectionCandidate {
            consecutive_failures: streak.failures(),
            single_session_duration: streak.single_session_duration(),
            ..EjectionCandidate::default()
        };
        let mut peers = 0u32;
        let mut peer_failures = 0u32;
        for (other, tracked) in self.backends.iter().filter(|(_, tracked)| tracked.is_usable()) {
            if other.site != key.site {
                candidate.has_failover_site |=
                    !tracked.is_ejected() && site_priority(&other.site) > Some(priority);
                continue;
            }
            candidate.usable_backends += 1;
            candidate.ejected_backends += usize::from(tracked.is_ejected());
            candidate.other_backend_succeeded |= other != key
                && !tracked.is_ejected()
                && tracked.backend.failure_streak.has_succeeded_during_streak(streak);
            let other_streak = &tracked.backend.failure_streak;
            if !tracked.is_ejected() && other_streak.failures() < self.spec.config.ejection.consecutive_errors
            {
                peers += 1;
                peer_failures += other_streak.recent_failures();
            }
        }
        candidate.peer_failures = peer_failures.div_ceil(peers.max(1));
        Some(candidate)
    }
}

/// Returns a guard for each discovery source whose backends are all unreachable.
fn report_unreachable_sources<D>(site: &SiteSnapshot<D>) -> impl Iterator<Item = UnreachableGuard> {
    site.backend_set.sources.iter().filter_map(|source| {
        let endpoints = site.backend_set.endpoints.iter().zip(&site.backend_snapshots);
        let mut source_backends =
            endpoints.filter(|(endpoint, _)| endpoint.host.as_ref() == Some(&source.host)).peekable();
        let is_unreachable = |member: &BackendSnapshot<D>| {
            member.health.is_down() || member.backend.has_recent_connect_failure()
        };
        (source_backends.peek().is_some() && source_backends.all(|(_, member)| is_unreachable(member)))
            .then(|| source.report_unreachable())
    })
}

/// Waits until discovery has completed for all sites in `next`, or until its deadline. Never completes if
/// `next` is `None`.
async fn wait_for_initial_discovery(next: Option<&BalancerSpec>) {
    let Some(spec) = next else { return pending().await };
    SiteInput::wait_until_synced(spec.sites.iter(), spec.discovery_deadline).await;
}

/// Waits until the backend set of any site changes. A site whose sender was dropped keeps its last set.
async fn wait_for_backend_set_change(sites: &mut [SiteInput]) {
    if sites.is_empty() {
        return pending().await;
    }
    let changes = sites.iter_mut().map(|site| {
        Box::pin(async {
            if site.backends.changed().await.is_err() {
                pending::<()>().await;
            }
        })
    });
    select_all(changes).await;
}

#[cfg(test)]
mod tests;
