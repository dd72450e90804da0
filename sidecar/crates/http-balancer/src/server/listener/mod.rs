//! A running HTTP listener: its socket, its per-worker tasks and its load balancer.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use crds::{config::HttpListener, diagnosis::SidecarProblem, units::Address};
use sidecar_core::balance::{
    BackendList, Balancer, BalancerConfig, HealthCheckCallback, HealthCheckEvent, HealthChecks,
    ListenerDiagnosis, ListenerStatus, RetryBudget, SiteInput,
};
use sidecar_net::{ConnectionFeeder, ListenSocket, Worker, WorkerQueue, Workers, tls::TlsServer};
use tokio::{sync::watch, task::spawn_local};

use super::{
    metrics::{HttpMetrics, ListenerMetrics},
    worker::{SharedTlsConfig, WorkerHandles, WorkerRole},
    worker_loop,
};
use crate::{
    filters::Filters,
    metrics::{BackendCounters, LimitViolationReporter, WorkerCounters},
    settings::ListenerSettings,
};

/// Members resume their reads from the origin, so they must not delay this pod's exit.
const CACHE_GROUP_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The runtime resources that a listener needs besides its configuration.
#[derive(Clone, Default)]
pub struct ListenerResources {
    pub tls: Option<Arc<TlsServer>>,
    pub filters: Arc<Filters>,
    pub sites: Vec<SiteInput>,
    /// Health checks, shared by all listeners.
    pub health_checks: HealthChecks,
}

/// A running HTTP listener. Dropping it closes the socket and all connections immediately;
/// [`Listener::drain`] lets requests finish.
pub struct Listener {
    socket: ListenSocket,
    /// The members' requests have their own counters, because the pods that they come from already count them.
    cache_group: Option<(ListenSocket, Arc<WorkerCounters>)>,
    retry_budget: Arc<RetryBudget>,
    balancer: Balancer<BackendCounters>,
    diagnosis: ListenerDiagnosis,
    metrics: Arc<ListenerMetrics>,
    tls: SharedTlsConfig,
    settings: Arc<ArcSwap<ListenerSettings>>,
    filters: watch::Sender<Arc<Filters>>,
}

impl Listener {
    /// Starts serving. Must be called on the control runtime, which also runs the health checks.
    pub fn start(
        (socket, queues): (ListenSocket, Vec<WorkerQueue>),
        config: &HttpListener,
        resources: ListenerResources,
        workers: &Workers,
        metrics: &HttpMetrics,
    ) -> Self {
        let ListenerResources { tls, filters, sites, health_checks } = resources;
        let workers = workers.worker_handles();
        let balancer_config = BalancerConfig::from(config).with_route_generation(filters.route_generation());
        let filters = watch::Sender::new(filters);
        let name: Arc<str> = config.name.as_str().into();
        let on_health_check = health_check_logger(Arc::clone(&name), filters.subscribe());
        let balancer = Balancer::start_with_callback(
            &name,
            &health_checks,
            balancer_config,
            sites,
            Some(on_health_check),
        );
        let listener_metrics = Arc::new(ListenerMetrics {
            name: config.name.clone(),
            picker: balancer.picker(),
            filters: filters.subscribe(),
            workers: workers.iter().map(|_| Arc::<WorkerCounters>::default()).collect(),
            failed_handshakes: Arc::default(),
            limit_violations: LimitViolationReporter::new(Arc::clone(&name)),
        });
        metrics.add(&listener_metrics);

        let listener = Self {
            socket,
            cache_group: None,
            retry_budget: Arc::new(RetryBudget::new(Instant::now())),
            balancer,
            diagnosis: ListenerDiagnosis::new(&name),
            metrics: listener_metrics,
            tls: Arc::new(ArcSwapOption::new(tls)),
            settings: Arc::new(ArcSwap::from_pointee(ListenerSettings::from(config))),
            filters,
        };
        for ((worker, incoming), counters) in workers.iter().zip(queues).zip(&listener.metrics.workers) {
            listener.spawn_worker(worker, WorkerRole::Clients, incoming, counters);
        }
        listener
    }

    /// Starts serving the members of the listener's cache group on a second socket.
    pub fn serve_cache_group(
        &mut self,
        (socket, queues): (ListenSocket, Vec<WorkerQueue>),
        workers: &Workers,
    ) {
        let counters = Arc::default();
        for (worker, incoming) in workers.worker_handles().iter().zip(queues) {
            self.spawn_worker(worker, WorkerRole::CacheGroup, incoming, &counters);
        }
        self.cache_group = Some((socket, counters));
    }

    fn spawn_worker(
        &self,
        worker: &Worker,
        role: WorkerRole,
        incoming: WorkerQueue,
        counters: &Arc<WorkerCounters>,
    ) {
        let handles = WorkerHandles {
            listener: Arc::clone(self.socket.name()),
            role,
            incoming,
            picker: self.balancer.picker(),
            filters: self.filters.subscribe(),
            retry_budget: Arc::clone(&self.retry_budget),
            counters: Arc::clone(counters),
            failed_handshakes: Arc::clone(&self.metrics.failed_handshakes),
            limit_violations: Arc::clone(&self.metrics.limit_violations),
            tls: Arc::clone(&self.tls),
            settings: Arc::clone(&self.settings),
        };
        worker.run(move || drop(spawn_local(worker_loop::run(handles))));
    }

    pub fn cache_group_feeder(&self) -> Option<ConnectionFeeder> {
        self.cache_group.as_ref().map(|(socket, _)| socket.feeder())
    }

    pub fn feeder(&self) -> ConnectionFeeder {
        self.socket.feeder()
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn address(&self) -> &Address {
        self.socket.address()
    }

    /// Applies new sites, rules, settings, TLS configuration and filters. The name, address and port cannot
    /// change.
    ///
    /// Remaining backends keep their health state and counters, open connections keep their TLS
    /// configuration, and in-flight requests keep their filters. Connections and requests from clients that
    /// are no longer authorized are terminated.
    pub fn update(&self, config: &HttpListener, resources: ListenerResources) {
        let ListenerResources { tls, filters, sites, health_checks: _ } = resources;
        self.tls.store(tls);
        let balancer_config = BalancerConfig::from(config).with_route_generation(filters.route_generation());
        self.filters.send_replace(filters);
        self.settings.store(Arc::new(config.into()));
        self.balancer.update(balancer_config, sites);
    }

    pub fn inflight_requests(&self) -> usize {
        self.metrics.workers.iter().map(|worker| worker.inflight_requests.load(Ordering::Relaxed)).sum()
    }

    /// Returns `true` if no connections are open.
    pub fn is_idle(&self) -> bool {
        self.connections() == 0
    }

    /// Keeps accepting, but closes each connection after its current response. Idle connections are closed
    /// right away.
    pub fn disable_keep_alive(&self) {
        self.socket.enter_lame_duck();
    }

    /// Stops accepting, lets in-flight requests finish and closes connections. Any that remain after
    /// `timeout` are aborted.
    pub async fn drain(self, timeout: Duration) {
        let group = async {
            if let Some((socket, counters)) = self.cache_group {
                let connections = || counters.open_connections.load(Ordering::Relaxed);
                socket.drain(timeout.min(CACHE_GROUP_DRAIN_TIMEOUT), connections).await;
            }
        };
        tokio::join!(self.socket.drain(timeout, || self.metrics.connections()), group);
    }
}

impl ListenerStatus for Listener {
    fn backend_lists(&self) -> Vec<Box<dyn BackendList>> {
        vec![Box::new(self.balancer.picker())]
    }

    fn synced(&self) -> watch::Receiver<bool> {
        self.balancer.synced()
    }

    fn problems(&self) -> Vec<SidecarProblem> {
        let picker = Arc::clone(&self.metrics.picker.borrow());
        let mut problems = self.diagnosis.problems(&[picker], self.metrics.call_logs());
        let filters = self.filters.borrow();
        if let Some(routes) = filters.routes() {
            problems.extend(routes.problems(self.diagnosis.subject()));
        }
        if let Some(signers) = filters.signers.as_ref() {
            problems.extend(signers.problems(self.diagnosis.subject()));
        }
        problems.extend(filters.fill_key().and_then(|key| key.problem()));
        problems.extend(filters.cache_group.as_ref().and_then(|group| group.problem()));
        problems
    }

    /// Returns the number of open connections, including idle ones.
    fn connections(&self) -> usize {
        self.metrics.connections()
    }
}

/// Returns a callback that passes the results of health checks to the current access log and tap.
fn health_check_logger(listener: Arc<str>, filters: watch::Receiver<Arc<Filters>>) -> HealthCheckCallback {
    Arc::new(move |check: &HealthCheckEvent<'_>| filters.borrow().log_health_check(&listener, check))
}

#[cfg(test)]
mod tests;
