//! The per-thread worker of a TCP listener, which owns a snapshot of the backends and that thread's
//! connections.

use std::{
    cell::RefCell,
    mem::DropGuard,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::future::OptionFuture;
use sidecar_core::{
    balance::{Backend, BackendPicker, PickHint, RecoveryWaiters},
    telemetry::log_buffer::AccessLogBuffer,
};
use sidecar_net::{AcceptedConnection, HopChain, WorkerQueue, tls::ClientAuthRegistry};
use slab::Slab;
use tokio::{
    sync::{mpsc, watch},
    task::{JoinSet, spawn_local},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{
    cancel::CancelKeys,
    counters::{BackendCounters, FailureCause, WorkerCounters},
    open_connection::OpenConnection,
    queue::WaitQueue,
    rebalance::{self, RebalanceCommand},
    routes::{SniRoute, SniRoutes},
    settings::ConnectionSettings,
};
use crate::access::{ConnectionLogger, LogRecord};

/// Interval of a no-op timer that runs while connections are arriving, as an optimization. The runtime wakes
/// the thread whenever a newly set timer is the earliest one. This short timer is always earlier than the
/// timeouts of new connections, so setting those causes no wakeup.
const WAKEUP_AVOIDANCE_TIMER_INTERVAL: Duration = Duration::from_millis(200);

/// The channels and shared state that a listener hands to each worker.
pub(super) struct TcpWorkerResources {
    pub(super) listener_name: Arc<str>,
    pub(super) incoming: WorkerQueue,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) queue: Arc<WaitQueue>,
    pub(super) cancel_keys: Arc<CancelKeys>,
    pub(super) rebalance_commands: mpsc::Receiver<RebalanceCommand>,
    pub(super) routes: watch::Receiver<Arc<SniRoutes>>,
    pub(super) settings: Arc<ArcSwap<ConnectionSettings>>,
}

/// State shared by one listener's connections on one thread.
pub(super) struct TcpWorker {
    pub(super) listener_name: Arc<str>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) queue: Arc<WaitQueue>,
    pub(super) cancel_keys: Arc<CancelKeys>,
    /// Identifies this listener in forwarded traffic, so that a proxy loop back to it can be detected.
    pub(super) loop_detection_hop: Arc<HopChain>,
    /// Tracks authenticated clients, so that their connections can be closed when they are no longer allowed.
    pub(super) authenticated_clients: Rc<ClientAuthRegistry>,
    picker: RefCell<Arc<BackendPicker<BackendCounters>>>,
    rng: RefCell<fastrand::Rng>,
    log_buffer: RefCell<AccessLogBuffer>,
    settings: Arc<ArcSwap<ConnectionSettings>>,
    /// Wakes the clients that are waiting for a healthy backend.
    healthy_backend_waiters: RecoveryWaiters,
    /// Handles used to request that a connection close.
    open_connections: RefCell<Slab<Rc<OpenConnection>>>,
    route_workers: RefCell<PerRouteWorkers>,
}

/// Holds a separate [`TcpWorker`] for each SNI route, with that route's backends and connections.
#[derive(Default)]
struct PerRouteWorkers {
    routes: Arc<SniRoutes>,
    /// One worker per route, in the same order as `routes.entries`.
    workers: Vec<Rc<TcpWorker>>,
}

/// Keeps a connection registered with its worker until dropped.
pub(super) struct ConnectionRegistration<'a> {
    worker: &'a TcpWorker,
    connection_key: usize,
    pub(super) connection: Rc<OpenConnection>,
}

impl TcpWorker {
    /// Spawns `serve` for each accepted connection. Returns when the accept queue has closed and all
    /// connections have finished, or when the listener is dropped.
    pub(super) async fn run<F: Future<Output = ()> + 'static>(
        mut input: TcpWorkerResources,
        serve: impl Fn(Rc<Self>, AcceptedConnection) -> F,
    ) {
        // Close the connections of revoked clients without a grace period, because a raw byte stream has no
        // safe point at which to close.
        let admissions = ClientAuthRegistry::new(Arc::clone(&input.listener_name), Duration::ZERO);
        let settings = Arc::clone(&input.settings);
        let enforcing = Rc::clone(&admissions).enforce(move || settings.load().client_policy());
        let _enforcing = AbortOnDropHandle::new(spawn_local(enforcing));
        let worker = Rc::new(Self {
            authenticated_clients: admissions,
            listener_name: input.listener_name,
            counters: input.counters,
            queue: input.queue,
            cancel_keys: input.cancel_keys,
            loop_detection_hop: Arc::clone(&input.incoming.hops),
            picker: RefCell::default(),
            rng: RefCell::new(fastrand::Rng::new()),
            log_buffer: RefCell::default(),
            settings: input.settings,
            healthy_backend_waiters: RecoveryWaiters::default(),
            open_connections: RefCell::default(),
            route_workers: RefCell::default(),
        });
        worker.set_picker(input.picker.borrow_and_update().clone());
        let mut connections = JoinSet::new();
        let mut route_watchers = JoinSet::new();
        worker.set_routes(input.routes.borrow_and_update().clone(), &mut route_watchers);
        let mut accepting = true;
        let mut picker_open = true;
        let mut tick = pin!(sleep(WAKEUP_AVOIDANCE_TIMER_INTERVAL));
        let mut ticking = true;
        let mut accepted_since_tick = false;
        while accepting || !connections.is_empty() {
            // A connection task adds its log line when it finishes. That, or the next tick, wakes this loop.
            let flush_deadline = worker.log_buffer.borrow().flush_deadline();
            tokio::select! {
                biased;
                changed = input.picker.changed(), if picker_open => match changed {
                    Ok(()) => worker.set_picker(input.picker.borrow_and_update().clone()),
                    Err(_) => picker_open = false,
                },
                Ok(()) = input.routes.changed() => {
                    worker.set_routes(input.routes.borrow_and_update().clone(), &mut route_watchers);
                }
                Some(_) = route_watchers.join_next() => {}
                changed = input.incoming.phase.changed() => {
                    // An error means that the listener was dropped, so stop the worker. Other changes are
                    // ignored: during a drain, connections stay open until the client or the backend closes
                    // them.
                    if changed.is_err() {
                        break;
                    }
                }
                Some(command) = input.rebalance_commands.recv() => worker.handle_rebalance_command(command),
                accepted = input.incoming.queue.recv(), if accepting => match accepted {
                    Some(accepted) => {
                        accepted_since_tick = true;
                        if !ticking {
                            ticking = true;
                            tick.as_mut().reset(Instant::now() + WAKEUP_AVOIDANCE_TIMER_INTERVAL);
                        }
                        let span = accepted.span(&worker.listener_name);
                        connections.spawn_local(serve(Rc::clone(&worker), accepted).instrument(span));
                    }
                    None => accepting = false,
                },
                () = &mut tick, if ticking => {
                    ticking = std::mem::take(&mut accepted_since_tick);
                    tick.as_mut().reset(Instant::now() + WAKEUP_AVOIDANCE_TIMER_INTERVAL);
                }
                Some(()) = OptionFuture::from(flush_deadline.map(sleep_until)) => worker.flush_log(),
                // While connections arrive, finished tasks are collected below, which saves an iteration for each.
                Some(_) = connections.join_next(), if !(ticking && accepting) => {}
            }
            while connections.try_join_next().is_some() {}
        }
        connections.shutdown().await;
        worker.flush_log();
        drop(input.incoming.connections_closed_tx);
    }

    /// Applies new SNI routes, reusing the sub-workers of routes that still exist.
    fn set_routes(&self, routes: Arc<SniRoutes>, route_watchers: &mut JoinSet<()>) {
        let previous = self.route_workers.take();
        let worker_for = |route: &SniRoute| {
            let existing = previous.workers.iter().find(|worker| Arc::ptr_eq(&worker.queue, &route.queue));
            existing.cloned().unwrap_or_else(|| {
                let worker = Rc::new(self.for_route(route));
                let mut picker = route.picker.clone();
                let route_worker = Rc::clone(&worker);
                route_worker.set_picker(picker.borrow_and_update().clone());
                route_watchers.spawn_local(async move {
                    while picker.changed().await.is_ok() {
                        let picker = picker.borrow_and_update().clone();
                        route_worker.set_picker(picker);
                    }
                });
                worker
            })
        };
        let workers = routes.entries.iter().map(worker_for).collect();
        self.route_workers.replace(PerRouteWorkers { routes, workers });
    }

    /// Creates a sub-worker for `route`, with its own backends and connections but the same settings and
    /// counters.
    fn for_route(&self, route: &SniRoute) -> Self {
        Self {
            listener_name: Arc::clone(&self.listener_name),
            counters: Arc::clone(&self.counters),
            queue: Arc::clone(&route.queue),
            cancel_keys: Arc::clone(&self.cancel_keys),
            loop_detection_hop: Arc::clone(&self.loop_detection_hop),
            authenticated_clients: Rc::clone(&self.authenticated_clients),
            picker: RefCell::default(),
            rng: RefCell::new(fastrand::Rng::new()),
            log_buffer: RefCell::default(),
            settings: Arc::clone(&self.settings),
            healthy_backend_waiters: RecoveryWaiters::default(),
            open_connections: RefCell::default(),
            route_workers: RefCell::default(),
        }
    }

    /// Returns the worker for a TLS server name, or `None` if no route matches and there are no default
    /// backends.
    pub(super) fn for_server_name(self: &Rc<Self>, name: Option<&str>) -> Option<Rc<Self>> {
        let routed = self.route_workers.borrow();
        let route_index = name.and_then(|name| routed.routes.matcher.find(name));
        match route_index.and_then(|index| routed.workers.get(index)) {
            Some(worker) => Some(Rc::clone(worker)),
            None => {
                (routed.workers.is_empty() || routed.routes.has_default_backends).then(|| Rc::clone(self))
            }
        }
    }

    /// Applies a new backend snapshot. Connections to removed backends stay open until either side closes
    /// them.
    fn set_picker(&self, picker: Arc<BackendPicker<BackendCounters>>) {
        if self.settings.load().close_on_backend_down {
            let down = picker.backends.iter().filter(|backend| picker.is_marked_down(backend));
            let down: Vec<u64> = down.map(|backend| backend.id).collect();
            for (_, connection) in self.open_connections.borrow().iter() {
                if down.contains(&connection.backend_id) {
                    connection.request_close(FailureCause::BackendDown);
                }
            }
        }
        *self.picker.borrow_mut() = picker;
        self.healthy_backend_waiters.notify();
        self.queue.wake_all();
    }

    /// Waits for the next picker while a site is pending. Returns `false` on timeout.
    pub(super) async fn wait_for_pending_site(&self) -> bool {
        self.healthy_backend_waiters.wait_for_pending_site().await
    }

    /// Waits briefly for a healthy backend. Returns `true` if one became available.
    pub(super) async fn wait_for_backend(&self) -> bool {
        self.healthy_backend_waiters
            .wait_for_backend(&self.picker(), || self.picker().has_live_backend())
            .await
    }

    /// Returns `true` if a new client would get a backend without queuing.
    pub(super) fn has_free_backend(&self) -> bool {
        self.queue.waiter_count() == 0 && self.picker().has_untried_backend(&PickHint::default(), |_| false)
    }

    /// Counts and logs a client that could not be connected to any backend.
    pub(super) fn record_rejection(&self, cause: FailureCause) {
        self.counters.record_failure(cause);
        let listener = &self.listener_name;
        let reason = self.picker();
        let reason = reason.unavailable_message.trim_end();
        let cause = cause.name();
        tracing::debug!(%listener, cause, reason, "no backend available for client");
    }

    /// Counts a connection as open until the returned guard is dropped, and then records its duration.
    pub(super) fn track_connection(&self) -> impl Drop + use<> {
        self.counters.connections.fetch_add(1, Ordering::Relaxed);
        let started_at = Instant::now();
        DropGuard::new(Arc::clone(&self.counters), move |counters| {
            counters.connections.fetch_sub(1, Ordering::Relaxed);
            counters.connection_durations.observe(started_at.elapsed());
        })
    }

    fn handle_rebalance_command(&self, command: RebalanceCommand) {
        let open = self.open_connections.borrow();
        match command {
            RebalanceCommand::ListIdle { quotas, min_idle: quiet, reply } => {
                // Sending fails if the rebalancer has stopped waiting for the reply, which is harmless.
                let _ = reply.send(rebalance::list_idle_connections(
                    open.iter().map(|(key, connection)| (key, &**connection)),
                    &quotas,
                    quiet,
                ));
            }
            RebalanceCommand::Close { keys, min_idle: quiet } => {
                let now = Instant::now();
                let quiet = |key: &usize| open.get(*key).filter(|connection| connection.is_idle(now, quiet));
                keys.iter()
                    .filter_map(quiet)
                    .for_each(|connection| connection.request_close(FailureCause::Rebalanced));
            }
        }
    }

    /// Registers a connection so that it can be asked to close, until the returned value is dropped.
    pub(super) fn register_connection(
        &self,
        backend: &Backend<BackendCounters>,
    ) -> ConnectionRegistration<'_> {
        let connection = Rc::new(OpenConnection::new(backend.id));
        let key = self.open_connections.borrow_mut().insert(Rc::clone(&connection));
        ConnectionRegistration { worker: self, connection_key: key, connection }
    }

    pub(super) fn picker(&self) -> Arc<BackendPicker<BackendCounters>> {
        Arc::clone(&self.picker.borrow())
    }

    /// Writes a connection's access log entry.
    pub(super) fn log(&self, access_log: &ConnectionLogger, record: &LogRecord<'_>) {
        access_log.write(&mut self.log_buffer.borrow_mut(), record);
    }

    /// Passes the buffered access log lines to the writer.
    fn flush_log(&self) {
        self.log_buffer.borrow_mut().flush();
    }

    pub(super) fn settings(&self) -> Arc<ConnectionSettings> {
        self.settings.load_full()
    }

    pub(super) fn random_below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().usize(..bound)
    }
}

impl Drop for ConnectionRegistration<'_> {
    fn drop(&mut self) {
        self.worker.open_connections.borrow_mut().try_remove(self.connection_key);
    }
}
