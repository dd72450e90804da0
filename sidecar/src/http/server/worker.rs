//! A listener's share of one thread: its backends, its filters, its connections. Nothing here is shared, so
//! nothing is locked; the request path only shares the atomics of backends and budget.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::Instant,
};

use arc_swap::{ArcSwap, ArcSwapOption, Cache};
use slab::Slab;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    balance::{BackendPicker, RetryBudget},
    http::{
        filters::{Changes, Filters, State},
        message::{RequestHead, ResponseHead},
        metrics::{Counters, FailedHandshakes, Guards, WorkerCounters},
        settings::Settings,
        stream::BufferedBytes,
        upstream::Upstream,
    },
    net::{Phase, WorkerQueue, tls::Server},
};

/// Heads that one thread keeps for the next requests.
const SCRATCHES: usize = 64;

/// What new connections begin with, if they begin with TLS.
pub(super) type Tls = Arc<ArcSwapOption<Server>>;

/// Each thread has its own reference count of them, since threads would wait for each other otherwise.
pub(super) type WorkerFilters = Rc<Arc<Filters>>;

/// What a thread gets from its listener.
pub(super) struct WorkerInput {
    pub(super) listener: Arc<str>,
    pub(super) incoming: WorkerQueue,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<Counters>>>,
    pub(super) filters: watch::Receiver<Arc<Filters>>,
    pub(super) budget: Arc<RetryBudget>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) handshakes: Arc<FailedHandshakes>,
    pub(super) guards: Arc<Guards>,
    pub(super) tls: Tls,
    pub(super) settings: Arc<ArcSwap<Settings>>,
}

/// What the requests of one listener share on one thread.
pub(super) struct HttpWorker {
    pub(super) upstream: Rc<Upstream>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) handshakes: Arc<FailedHandshakes>,
    /// What the filters keep.
    pub(super) state: State,
    filters: RefCell<WorkerFilters>,
    draining: Cell<bool>,
    pub(super) tls: Tls,
    /// Those of the listener, of which the thread keeps a copy for as long as they are the same.
    settings: RefCell<Cache<Arc<ArcSwap<Settings>>, Arc<Settings>>>,
    /// The connections, to be notified of a drain.
    wakers: RefCell<Slab<Waker>>,
    pub(super) mirrors: Mirrors,
    #[expect(clippy::vec_box, reason = "they are moved in and out with each request")]
    scratches: RefCell<Vec<Box<Scratch>>>,
}

/// The heads of one request and its response.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    pub(super) request: RequestHead,
    pub(super) response: ResponseHead,
    /// What changes in the request on its way to a backend.
    pub(super) changes: Changes,
}

/// The copies that a worker has under way.
#[derive(Default)]
pub(super) struct Mirrors {
    pub(super) tasks: RefCell<JoinSet<()>>,
    pub(super) buffered: BufferedBytes,
}

/// A connection that is notified of a drain.
pub(super) struct Registered {
    worker: Rc<HttpWorker>,
    key: usize,
}

/// A request between its head and the end of its response.
pub(in crate::http) struct Inflight {
    worker: Rc<HttpWorker>,
    started: Instant,
}

impl HttpWorker {
    pub(super) fn new(input: &mut WorkerInput) -> Self {
        Self {
            upstream: Upstream::new(
                Arc::clone(&input.listener),
                &input.incoming.passed,
                Arc::clone(&input.budget),
                Arc::clone(&input.guards),
                Arc::clone(&input.settings),
            ),
            counters: Arc::clone(&input.counters),
            handshakes: Arc::clone(&input.handshakes),
            state: State::new(Arc::clone(&input.listener)),
            filters: RefCell::new(Rc::new(input.filters.borrow_and_update().clone())),
            draining: Cell::new(false),
            tls: Arc::clone(&input.tls),
            settings: RefCell::new(Cache::new(Arc::clone(&input.settings))),
            wakers: RefCell::default(),
            mirrors: Mirrors::default(),
            scratches: RefCell::default(),
        }
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.draining.set(phase != Phase::Serving);
        for (_, waker) in self.wakers.borrow().iter() {
            waker.wake_by_ref();
        }
    }

    /// Wakes the connection at every drain.
    pub(super) fn register(self: &Rc<Self>, waker: &Waker) -> Registered {
        let key = self.wakers.borrow_mut().insert(waker.clone());
        Registered { worker: Rc::clone(self), key }
    }

    /// Heads for one request, to be given back after it.
    pub(super) fn take_scratch(&self) -> Box<Scratch> {
        self.scratches.borrow_mut().pop().unwrap_or_default()
    }

    pub(super) fn give_back(&self, scratch: Box<Scratch>) {
        let mut scratches = self.scratches.borrow_mut();
        if scratches.len() < SCRATCHES {
            scratches.push(scratch);
        }
    }

    /// Takes over other filters for the requests to come.
    pub(super) fn replace_filters(&self, filters: Arc<Filters>) {
        self.state.forget();
        self.filters.replace(Rc::new(filters));
    }

    pub(super) fn filters(&self) -> WorkerFilters {
        Rc::clone(&self.filters.borrow())
    }

    pub(super) fn listener(&self) -> &Arc<str> {
        &self.state.listener
    }

    pub(super) fn tls(&self) -> Option<Arc<Server>> {
        self.tls.load_full()
    }

    pub(super) fn settings(&self) -> Settings {
        **self.settings.borrow_mut().load()
    }

    /// Connections end as soon as they can.
    pub(super) fn is_draining(&self) -> bool {
        self.draining.get()
    }
}

impl Mirrors {
    /// Breaks off what is under way.
    pub(super) async fn end(&self) {
        let mut tasks = self.tasks.take();
        tasks.shutdown().await;
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.worker.wakers.borrow_mut().try_remove(self.key);
    }
}

impl Inflight {
    /// `started`: when its head had been read.
    pub(in crate::http) fn start(worker: &Rc<HttpWorker>, started: Instant) -> Self {
        worker.counters.requests.fetch_add(1, Ordering::Relaxed);
        Self { worker: Rc::clone(worker), started }
    }

    /// The response is complete.
    pub(in crate::http) fn finish(self) {
        self.worker.counters.durations.observe(self.started.elapsed());
    }
}

impl Drop for Inflight {
    fn drop(&mut self) {
        self.worker.counters.requests.fetch_sub(1, Ordering::Relaxed);
    }
}
