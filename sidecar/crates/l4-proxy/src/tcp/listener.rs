//! A running TCP listener: its socket, one worker per thread, and its load balancer.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use crds::{config, diagnosis::SidecarProblem, units::Address};
use parking_lot::Mutex;
use sidecar_core::balance::{
    BackendList, Balancer, BalancerConfig, HealthChecks, ListenerDiagnosis, ListenerStatus, SiteInput,
};
use sidecar_net::{
    ConnectionFeeder, ListenSocket, WorkerQueue, Workers,
    tls::{TlsClient, TlsServer},
};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_local,
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    cancel::CancelKeys,
    client,
    counters::{BackendCounters, WorkerCounters},
    metrics::{ListenerMetrics, Metrics},
    queue::WaitQueue,
    rebalance::{COMMAND_QUEUE_CAPACITY, Rebalancer},
    refusal::refuse_while_empty,
    routes::SniRouteManager,
    settings::ConnectionSettings,
    worker::{TcpWorker, TcpWorkerResources},
};
use crate::ConnectionLogger;

/// The runtime resources that a TCP listener needs in addition to its configuration.
#[derive(Clone)]
pub struct TcpListenerParts {
    pub tls: Option<Arc<TlsServer>>,
    pub access_log: Option<Arc<ConnectionLogger>>,
    /// The sites for clients that match no route, in failover order.
    pub sites: Vec<SiteInput>,
    /// The backends of each route, identified by route name.
    pub route_backends: Vec<SiteInput>,
    /// TLS client for health checks, overriding the one used for the backends.
    pub health_check_tls: Option<Arc<TlsClient>>,
    /// Health checks, shared by all listeners.
    pub health_checks: HealthChecks,
}

impl TcpListenerParts {
    /// Returns the backend group of each route, and the sites if the listener has default backends.
    fn backend_groups(&self, config: &config::TcpListener) -> impl Iterator<Item = &SiteInput> {
        self.sites.iter().filter(|_| config.has_default_backends()).chain(&self.route_backends)
    }

    /// Starts the task that controls whether a captured port refuses connections. Other listeners always accept.
    fn spawn_refusal_task(
        &self,
        config: &config::TcpListener,
        is_refusing: &watch::Sender<bool>,
    ) -> Option<AbortOnDropHandle<()>> {
        if config.names.captured.is_none() {
            is_refusing.send_replace(false);
            return None;
        }
        let sets = self.backend_groups(config).map(|site| site.backends.clone()).collect();
        Some(AbortOnDropHandle::new(tokio::spawn(refuse_while_empty(sets, is_refusing.clone()))))
    }
}

/// A running TCP listener. Dropping it closes the socket and all connections immediately; use
/// [`TcpListener::drain`] to let them finish.
pub struct TcpListener {
    socket: ListenSocket,
    state: Arc<ReloadableState>,
    diagnosis: ListenerDiagnosis,
    metrics: Arc<ListenerMetrics>,
    /// A configuration update that has not been applied yet.
    pending_update: Mutex<Option<PendingUpdate>>,
    _rebalancer: AbortOnDropHandle<()>,
}

/// A configuration update that is applied once service discovery has reported its backends, or at `deadline`
/// if that comes first.
struct PendingUpdate {
    deadline: Instant,
    task: AbortOnDropHandle<()>,
}

/// The parts of a listener that can be updated while it is running.
struct ReloadableState {
    balancer: Balancer<BackendCounters>,
    routes: SniRouteManager,
    settings: Arc<ArcSwap<ConnectionSettings>>,
    is_refusing: watch::Sender<bool>,
    refusal_task: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl TcpListener {
    /// Starts serving. Must be called on the control runtime, which also runs the health checks.
    pub fn start(
        (socket, queues): (ListenSocket, Vec<WorkerQueue>),
        config: &config::TcpListener,
        parts: TcpListenerParts,
        workers: &Workers,
        metrics: &Metrics,
    ) -> Self {
        let workers = workers.worker_handles();
        let is_refusing = socket.is_refusing.clone();
        let refusal_task = Mutex::new(parts.spawn_refusal_task(config, &is_refusing));
        let rules = BalancerConfig::for_tcp(config, parts.health_check_tls);
        let balancer = Balancer::start(
            &config.name,
            &parts.health_checks,
            default_balancer_config(config, &rules),
            parts.sites,
        );
        let routes = SniRouteManager::new(config, parts.health_checks, &rules, parts.route_backends);
        let queue = Arc::<WaitQueue>::default();
        let keys = Arc::<CancelKeys>::default();
        let listener_metrics = Arc::new(ListenerMetrics {
            name: config.name.clone(),
            picker: balancer.picker(),
            workers: workers.iter().map(|_| Arc::<WorkerCounters>::default()).collect(),
            queue: Arc::clone(&queue),
            routes: routes.subscribe(),
        });
        metrics.add(&listener_metrics);
        let settings = ConnectionSettings::new(config, parts.tls, parts.access_log);
        set_keepalive(&socket, &settings);
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let mut senders = Vec::new();
        for ((worker, incoming), counters) in workers.iter().zip(queues).zip(&listener_metrics.workers) {
            let (command_tx, commands) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
            senders.push(command_tx);
            let input = TcpWorkerResources {
                listener_name: Arc::clone(socket.name()),
                incoming,
                picker: balancer.picker(),
                counters: Arc::clone(counters),
                queue: Arc::clone(&queue),
                cancel_keys: Arc::clone(&keys),
                rebalance_commands: commands,
                routes: routes.subscribe(),
                settings: Arc::clone(&settings),
            };
            worker.run(move || drop(spawn_local(TcpWorker::run(input, client::serve))));
        }
        let rebalancer =
            Rebalancer { picker: balancer.picker(), settings: Arc::clone(&settings), workers: senders };
        let rebalancer = AbortOnDropHandle::new(tokio::spawn(rebalancer.run()));
        let state = Arc::new(ReloadableState { balancer, routes, settings, is_refusing, refusal_task });
        Self {
            socket,
            state,
            diagnosis: ListenerDiagnosis::new(&config.name),
            metrics: listener_metrics,
            pending_update: Mutex::default(),
            _rebalancer: rebalancer,
        }
    }

    pub fn feeder(&self) -> ConnectionFeeder {
        self.socket.feeder()
    }

    /// Returns the bound address, with the actual port if port 0 was configured.
    pub fn address(&self) -> &Address {
        self.socket.address()
    }

    /// Updates the backends, routes, balancing, settings, TLS and access log for new connections. The name,
    /// address and port cannot change. Existing connections stay open if their client is still allowed.
    ///
    /// The update is applied as a whole once service discovery has reported all backends or has timed out. A
    /// server name therefore never selects a route whose backends are still unknown. Must be called on the
    /// control runtime.
    pub fn update(&self, config: &config::TcpListener, parts: TcpListenerParts) {
        let settings = ConnectionSettings::new(config, parts.tls.clone(), parts.access_log.clone());
        set_keepalive(&self.socket, &settings);
        let mut pending = self.pending_update.lock();
        // Supersede any pending update but inherit its deadline. Otherwise a stream of updates might never be
        // applied.
        let inherited_deadline =
            pending.take().filter(|pending| !pending.task.is_finished()).map(|pending| pending.deadline);
        if parts.backend_groups(config).all(|site| site.backends.borrow().synced) {
            return self.state.apply(config, parts, settings);
        }
        let deadline = inherited_deadline.unwrap_or_else(SiteInput::initial_discovery_deadline);
        let state = Arc::clone(&self.state);
        let config = config.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            SiteInput::wait_until_synced(parts.backend_groups(&config), deadline).await;
            state.apply(&config, parts, settings);
        }));
        *pending = Some(PendingUpdate { deadline, task });
    }

    /// Stops accepting and waits for open connections to finish. Any that remain after `timeout` are closed.
    pub async fn drain(self, timeout: Duration) {
        drop(self.pending_update);
        self.socket.drain(timeout, || self.metrics.connections()).await;
    }
}

impl ListenerStatus for TcpListener {
    /// Returns the default backends and those of the routes, for clients that do their own load balancing.
    fn backend_lists(&self) -> Vec<Box<dyn BackendList>> {
        vec![Box::new(self.state.balancer.picker()), Box::new(self.state.routes.subscribe())]
    }

    fn synced(&self) -> watch::Receiver<bool> {
        self.state.routes.all_backends_discovered(self.state.balancer.synced())
    }

    fn problems(&self) -> Vec<SidecarProblem> {
        self.diagnosis
            .problems(&self.metrics.pickers(), self.metrics.workers.iter().map(|worker| &worker.calls))
    }

    fn connections(&self) -> usize {
        self.metrics.connections()
    }
}

impl ReloadableState {
    fn apply(&self, config: &config::TcpListener, parts: TcpListenerParts, settings: ConnectionSettings) {
        let now = Instant::now();
        *self.refusal_task.lock() = parts.spawn_refusal_task(config, &self.is_refusing);
        let rules = BalancerConfig::for_tcp(config, parts.health_check_tls);
        self.settings.store(Arc::new(settings));
        self.balancer.update_with_deadline(default_balancer_config(config, &rules), parts.sites, now);
        self.routes.update(config, &rules, parts.route_backends, now);
    }
}

fn set_keepalive(socket: &ListenSocket, settings: &ConnectionSettings) {
    if let Err(error) = socket.set_keepalive(&settings.keepalive) {
        tracing::warn!(listener = %socket.name(), %error, "failed to enable TCP keepalive on client connections");
    }
}
/// Returns the balancer configuration for the listener's default backends. If the listener only defines
/// routes, the configuration allows an empty backend list.
fn default_balancer_config(config: &config::TcpListener, rules: &BalancerConfig) -> BalancerConfig {
    let has_only_routes = !config.has_default_backends() && !config.routes.is_empty();
    rules.clone().with_no_live_backend_allowed(has_only_routes)
}
