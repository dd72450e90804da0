//! A listener's state on one worker thread: its backends, filters and connections.
//!
//! It needs no locks. Requests share only the backends' atomic counters and the retry budget with other
//! threads.

use std::{
    cell::{Cell, RefCell},
    mem::DropGuard,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption, Cache};
use sidecar_auth::AccessSnapshot;
use sidecar_core::balance::{BackendPicker, RetryBudget};
use sidecar_http_types::message::{RequestHead, ResponseHead};
use sidecar_net::{
    ListenerPhase, WorkerQueue,
    mesh::Caller,
    tls::{ClientAuthRegistry, TlsServer},
};
use slab::Slab;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    cache::group::GroupClient,
    filters::{FilterState, Filters, HeaderChanges},
    metrics::{BackendCounters, FailedHandshakes, LimitViolationReporter, WorkerCounters},
    settings::ListenerSettings,
    stream::MirrorBufferUsage,
    upstream::Upstream,
};

/// Maximum number of request buffers that a worker keeps for reuse.
const MAX_POOLED_BUFFERS: usize = 64;

/// How long a client may finish its requests after its access is revoked. This avoids failures while it
/// reconnects with a new certificate after a CA rotation.
pub(super) const REVOCATION_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The TLS configuration for new connections, or `None` for plaintext.
pub(super) type SharedTlsConfig = Arc<ArcSwapOption<TlsServer>>;

/// A worker's handle to the filters. The outer `Rc` gives each thread its own reference count, which avoids
/// contention on the `Arc`.
pub(super) type WorkerFilters = Rc<Arc<Filters>>;

/// The connections that a worker serves.
#[derive(Clone, Copy)]
pub(super) enum WorkerRole {
    Clients,
    CacheGroup,
}

/// The channels and shared state that a listener hands to each worker.
pub(super) struct WorkerHandles {
    pub(super) listener: Arc<str>,
    pub(super) role: WorkerRole,
    pub(super) incoming: WorkerQueue,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) filters: watch::Receiver<Arc<Filters>>,
    pub(super) retry_budget: Arc<RetryBudget>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) failed_handshakes: Arc<FailedHandshakes>,
    pub(super) limit_violations: Arc<LimitViolationReporter>,
    pub(super) tls: SharedTlsConfig,
    pub(super) settings: Arc<ArcSwap<ListenerSettings>>,
}

/// State shared by the requests of one listener on one thread.
pub(super) struct HttpWorker {
    pub(super) upstream: Rc<Upstream>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) failed_handshakes: Arc<FailedHandshakes>,
    /// Per-worker state of the filters.
    pub(super) filter_state: FilterState,
    filters: RefCell<WorkerFilters>,
    group_client: RefCell<Option<Rc<GroupClient>>>,
    draining: Cell<bool>,
    /// Closes connections whose client certificate is no longer accepted.
    pub(super) client_cert_authorizations: Rc<ClientAuthRegistry>,
    /// The authentication state at the last call to [`Self::reauthorize_if_auth_changed`].
    access_snapshot: RefCell<Option<AccessSnapshot>>,
    auth_generation: Cell<u64>,
    /// `None` until a connection has arrived through the mesh.
    mesh_rule_changes: RefCell<Option<watch::Receiver<()>>>,
    pub(super) tls: SharedTlsConfig,
    /// The listener's settings, cached per thread until they change.
    settings: RefCell<Cache<Arc<ArcSwap<ListenerSettings>>, Arc<ListenerSettings>>>,
    /// The wakers of all connections and HTTP/2 stream handlers. They are woken when a drain starts or the
    /// authentication settings change.
    wakers: RefCell<Slab<Waker>>,
    pub(super) mirrors: MirrorTasks,
    #[expect(clippy::vec_box, reason = "boxes are cheaper to move in and out for each request")]
    buffer_pool: RefCell<Vec<Box<RequestBuffers>>>,
    pub(super) has_logged_other_protocol: Cell<bool>,
}

/// Reusable buffers for the heads of one request and its response.
#[derive(Debug, Default)]
pub(super) struct RequestBuffers {
    pub(super) request: RequestHead,
    pub(super) response: ResponseHead,
    /// Header changes to apply before forwarding the request.
    pub(super) changes: HeaderChanges,
}

/// A worker's in-flight mirrored requests.
#[derive(Default)]
pub(super) struct MirrorTasks {
    pub(super) tasks: RefCell<JoinSet<()>>,
    pub(super) buffer_usage: MirrorBufferUsage,
}

/// Counts a request as in flight, from its head until the end of its response.
pub(crate) struct InflightRequest {
    worker: Rc<HttpWorker>,
    started: Instant,
}

impl HttpWorker {
    pub(super) fn new(handles: &mut WorkerHandles) -> Self {
        let filters = handles.filters.borrow_and_update().clone();
        Self {
            upstream: Upstream::new(
                Arc::clone(&handles.listener),
                &handles.incoming.hops,
                Arc::clone(&handles.retry_budget),
                Arc::clone(&handles.limit_violations),
                Arc::clone(&handles.settings),
            ),
            counters: Arc::clone(&handles.counters),
            failed_handshakes: Arc::clone(&handles.failed_handshakes),
            filter_state: FilterState::new(Arc::clone(&handles.listener), Arc::clone(&handles.counters)),
            client_cert_authorizations: ClientAuthRegistry::new(
                Arc::clone(&handles.listener),
                REVOCATION_GRACE_PERIOD,
            ),
            access_snapshot: RefCell::new(filters.access_snapshot()),
            auth_generation: Cell::new(0),
            mesh_rule_changes: RefCell::default(),
            group_client: RefCell::new(filters.cache_group.as_ref().map(GroupClient::new)),
            filters: RefCell::new(Rc::new(filters)),
            draining: Cell::new(false),
            tls: Arc::clone(&handles.tls),
            settings: RefCell::new(Cache::new(Arc::clone(&handles.settings))),
            wakers: RefCell::default(),
            mirrors: MirrorTasks::default(),
            buffer_pool: RefCell::default(),
            has_logged_other_protocol: Cell::new(false),
        }
    }

    pub(super) fn set_phase(&self, phase: ListenerPhase) {
        self.draining.set(phase != ListenerPhase::Serving);
        self.wake_all();
    }

    /// Makes changes to the mesh's access rules trigger reauthorization too.
    pub(super) fn follow_mesh_rules(&self, caller: &Caller) {
        self.mesh_rule_changes.borrow_mut().get_or_insert_with(|| caller.rule_changes.clone());
    }

    /// Triggers reauthorization of all in-flight requests if the rules or credentials have changed.
    pub(super) fn reauthorize_if_auth_changed(&self) {
        let current = self.filters.borrow().access_snapshot();
        let has_new_mesh_rules = self
            .mesh_rule_changes
            .borrow_mut()
            .as_mut()
            .is_some_and(|changes| changes.borrow_and_update().has_changed());
        if has_new_mesh_rules || *self.access_snapshot.borrow() != current {
            self.access_snapshot.replace(current);
            self.auth_generation.set(self.auth_generation.get() + 1);
            self.wake_all();
        }
    }

    /// Returns a counter that increases whenever the rules or credentials change.
    pub(super) fn auth_generation(&self) -> u64 {
        self.auth_generation.get()
    }

    fn wake_all(&self) {
        for (_, waker) in self.wakers.borrow().iter() {
            waker.wake_by_ref();
        }
    }

    /// Registers a connection or stream to be woken on every drain and every authentication change, until the
    /// returned guard is dropped.
    pub(super) fn register_waker(self: &Rc<Self>, waker: &Waker) -> impl Drop + use<> {
        let key = self.wakers.borrow_mut().insert(waker.clone());
        DropGuard::new(Rc::clone(self), move |worker| drop(worker.wakers.borrow_mut().try_remove(key)))
    }

    /// Takes buffers for one request from the pool. Return them with [`Self::release_buffers`].
    pub(super) fn acquire_buffers(&self) -> Box<RequestBuffers> {
        self.buffer_pool.borrow_mut().pop().unwrap_or_default()
    }

    pub(super) fn release_buffers(&self, buffers: Box<RequestBuffers>) {
        let mut pool = self.buffer_pool.borrow_mut();
        if pool.len() < MAX_POOLED_BUFFERS {
            pool.push(buffers);
        }
    }

    /// Installs new filters for subsequent requests.
    pub(super) fn replace_filters(&self, filters: Arc<Filters>) {
        self.filter_state.reset();
        self.group_client.replace(filters.cache_group.as_ref().map(GroupClient::new));
        self.filters.replace(Rc::new(filters));
        self.reauthorize_if_auth_changed();
    }

    pub(super) fn filters(&self) -> WorkerFilters {
        Rc::clone(&self.filters.borrow())
    }

    pub(super) fn group_client(&self) -> Option<Rc<GroupClient>> {
        self.group_client.borrow().clone()
    }

    /// Returns `true` if a pool has connections, or a background request may still leave one there.
    pub(super) fn needs_sweep(&self) -> bool {
        self.upstream.needs_sweep()
            || self.mirrors.count_in_flight() > 0
            || self.group_client.borrow().as_ref().is_some_and(GroupClient::needs_sweep)
    }

    pub(super) fn listener_name(&self) -> &Arc<str> {
        &self.filter_state.listener
    }

    pub(super) fn tls(&self) -> Option<Arc<TlsServer>> {
        self.tls.load_full()
    }

    pub(super) fn settings(&self) -> ListenerSettings {
        **self.settings.borrow_mut().load()
    }

    /// Returns `true` if connections should close as soon as possible.
    pub(super) fn is_draining(&self) -> bool {
        self.draining.get()
    }
}

impl MirrorTasks {
    /// Removes the finished requests, and returns the number of the others.
    pub(super) fn count_in_flight(&self) -> usize {
        let mut tasks = self.tasks.borrow_mut();
        while tasks.try_join_next().is_some() {}
        tasks.len()
    }

    /// Aborts all in-flight mirrored requests.
    pub(super) async fn shutdown(&self) {
        let mut tasks = self.tasks.take();
        tasks.shutdown().await;
    }
}

impl InflightRequest {
    /// Counts a new request as in flight. `started` is when the request head was read.
    pub(crate) fn start(worker: &Rc<HttpWorker>, started: Instant) -> Self {
        worker.counters.inflight_requests.fetch_add(1, Ordering::Relaxed);
        Self { worker: Rc::clone(worker), started }
    }

    /// Records the duration of a completed request.
    pub(crate) fn finish(self) {
        self.worker.counters.durations.observe(self.started.elapsed());
    }
}

impl Drop for InflightRequest {
    fn drop(&mut self) {
        self.worker.counters.inflight_requests.fetch_sub(1, Ordering::Relaxed);
    }
}
