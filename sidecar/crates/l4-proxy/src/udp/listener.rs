//! A running UDP listener: one socket and one worker per thread, and its load balancer.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use crds::{config, diagnosis::SidecarProblem, units::Address};
use sidecar_core::balance::{
    BackendList, Balancer, BalancerConfig, HealthChecks, ListenerDiagnosis, ListenerStatus, SiteInput,
};
use sidecar_net::{BindError, HopChain, ListenerEndpoint, Workers, tls::TlsClient};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_local,
    time::timeout,
};

use super::{
    metrics::{BackendCounters, ListenerMetrics, Metrics, WorkerCounters},
    session_limit::SessionLimit,
    settings::SessionSettings,
    sockets::{self, ListeningSockets},
    worker::{ListenerPhase, MISROUTED_DATAGRAM_QUEUE_CAPACITY, UdpWorker, UdpWorkerResources},
};
use crate::ConnectionLogger;

/// Sessions count as active for this long after a datagram.
const RECENT_TRAFFIC_WINDOW: Duration = Duration::from_secs(1);

/// The runtime resources that a UDP listener needs in addition to its configuration.
#[derive(Clone)]
pub struct UdpListenerParts {
    pub access_log: Option<Arc<ConnectionLogger>>,
    /// The sites in failover order.
    pub sites: Vec<SiteInput>,
    /// TLS client for HTTP health checks.
    pub health_check_tls: Option<Arc<TlsClient>>,
    /// Health checks, shared by all listeners.
    pub health_checks: HealthChecks,
}

/// Time allowed for the workers to close their remaining sessions after the drain timeout.
const FORCE_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A running UDP listener. Dropping it closes the sockets and all sessions immediately; use
/// [`UdpListener::drain`] to let them finish.
#[derive(getset::Getters)]
pub struct UdpListener {
    name: Arc<str>,
    /// The bound address, with the actual port if port 0 was configured.
    #[getset(get = "pub")]
    address: Address,
    sockets: Arc<ListeningSockets>,
    phase: watch::Sender<ListenerPhase>,
    balancer: Balancer<BackendCounters>,
    diagnosis: ListenerDiagnosis,
    metrics: Arc<ListenerMetrics>,
    settings: watch::Sender<SessionSettings>,
    access_log: Arc<ArcSwapOption<ConnectionLogger>>,
    /// Closes when all workers have finished their sessions.
    workers_done: mpsc::Receiver<()>,
}

impl UdpListener {
    /// Binds the sockets and starts serving. Must be called on the control runtime, which also runs the
    /// health checks.
    pub fn open(
        config: &config::UdpListener,
        parts: UdpListenerParts,
        workers: &Workers,
        metrics: &Metrics,
    ) -> Result<Self, BindError> {
        let handles = workers.worker_handles();
        let configured = config.socket_address();
        let bound = sockets::bind(&configured, handles.len()).and_then(|(sockets, address)| {
            Ok((ListeningSockets::register(&sockets, address)?, sockets, address))
        });
        let (listening, sockets, address) = bound.map_err(|source| BindError {
            listener_name: config.name.clone(),
            address: configured,
            source,
        })?;
        let address = Address::from(address);
        let rules = BalancerConfig::for_udp(config, parts.health_check_tls);
        let balancer = Balancer::start(&config.name, &parts.health_checks, rules, parts.sites);
        let limit = SessionLimit::new(handles.len());
        let listener_metrics = Arc::new(ListenerMetrics {
            name: config.name.clone(),
            picker: balancer.picker(),
            workers: handles.iter().map(|_| Arc::<WorkerCounters>::default()).collect(),
            session_limit: Arc::clone(&limit),
        });
        metrics.add(&listener_metrics);
        let settings = watch::Sender::new(SessionSettings::from(config));
        let access_log = Arc::new(ArcSwapOption::new(parts.access_log));
        let phase = watch::Sender::new(ListenerPhase::Serving);
        let name: Arc<str> = config.name.as_str().into();
        let hop = HopChain::register_listener(ListenerEndpoint {
            name: Arc::clone(&name),
            address: address.clone(),
            is_udp: true,
        });
        let (sender, done) = mpsc::channel(1);
        let (handoff_senders, handoff_rx): (Vec<_>, Vec<_>) =
            handles.iter().map(|_| mpsc::channel(MISROUTED_DATAGRAM_QUEUE_CAPACITY)).unzip();
        for (worker_index, ((worker, socket), handoff_rx)) in
            handles.iter().zip(sockets).zip(handoff_rx).enumerate()
        {
            let input = UdpWorkerResources {
                listener_name: Arc::clone(&name),
                worker_index,
                loop_detection_hop: Arc::clone(&hop),
                socket,
                misrouted_senders: handoff_senders.clone(),
                misrouted_rx: handoff_rx,
                picker: balancer.picker(),
                settings: settings.subscribe(),
                access_log: Arc::clone(&access_log),
                counters: Arc::clone(&listener_metrics.workers[worker_index]),
                session_limit: Arc::clone(&limit),
                fd_budget: workers.fd_quota.clone(),
                phase: phase.subscribe(),
                sessions_closed_tx: sender.clone(),
            };
            worker.run(move || drop(spawn_local(UdpWorker::run(input))));
        }
        tracing::info!(listener = %name, %address, "listening for datagrams");
        Ok(Self {
            name,
            address,
            sockets: listening,
            phase,
            balancer,
            diagnosis: ListenerDiagnosis::new(&config.name),
            metrics: listener_metrics,
            settings,
            access_log,
            workers_done: done,
        })
    }

    /// Updates the backends, balancing, settings and access log. The name, address and port cannot change.
    /// Sessions are kept unless their backend is removed.
    pub fn update(&self, config: &config::UdpListener, parts: UdpListenerParts) {
        self.access_log.store(parts.access_log);
        self.settings.send_replace(config.into());
        self.balancer.update(BalancerConfig::for_udp(config, parts.health_check_tls), parts.sites);
    }

    /// Returns the number of open sessions.
    pub fn session_count(&self) -> usize {
        self.metrics.session_limit.session_count()
    }

    /// Returns the number of open sessions, or 0 if there has been no recent traffic. UDP gives no signal
    /// that a session is over.
    pub fn active_sessions(&self) -> usize {
        if self.metrics.session_limit.has_recent_traffic(RECENT_TRAFFIC_WINDOW) {
            self.session_count()
        } else {
            0
        }
    }

    /// Stops accepting new sessions and waits for existing ones to go idle. Any that remain after
    /// `drain_timeout` are closed. The address is released for another listener as soon as the existing
    /// sessions no longer need it.
    pub async fn drain(mut self, drain_timeout: Duration) {
        let successors = self.sockets.begin_address_handover();
        drop(self.sockets);
        let phase = if successors.is_empty() { ListenerPhase::Draining } else { ListenerPhase::Replaced };
        self.phase.send_replace(phase);
        // Nothing is ever sent on this channel; `recv` returns once all senders are dropped.
        if timeout(drain_timeout, self.workers_done.recv()).await.is_err() {
            let listener = &self.name;
            let sessions = self.metrics.session_limit.session_count();
            tracing::info!(%listener, sessions, "drain timed out; closing remaining sessions");
            // Dropping the phase sender makes the workers close their sessions. Then wait for their final
            // access log lines, because the workers may be shut down after this function returns.
            drop(self.phase);
            if timeout(FORCE_CLOSE_TIMEOUT, self.workers_done.recv()).await.is_err() {
                tracing::warn!(%listener, "timed out waiting for a worker to close its sessions");
            }
        }
        tracing::info!(listener = %self.name, address = %self.address, "listener closed");
    }
}

impl ListenerStatus for UdpListener {
    fn backend_lists(&self) -> Vec<Box<dyn BackendList>> {
        vec![Box::new(self.balancer.picker())]
    }

    fn synced(&self) -> watch::Receiver<bool> {
        self.balancer.synced()
    }

    fn problems(&self) -> Vec<SidecarProblem> {
        let picker = Arc::clone(&self.metrics.picker.borrow());
        self.diagnosis.problems(&[picker], self.metrics.workers.iter().map(|worker| &worker.calls))
    }

    fn connections(&self) -> usize {
        self.active_sessions()
    }
}
