//! The HTTP and Redis APIs for the application. They run entirely on the store thread and take no locks.
//!
//! `/map` is byte-for-byte compatible with the API of k8s-gossipcar, another key-value sidecar. All other
//! features use separate paths.

mod backends;
mod conditional_write;
mod conditions;
mod connection;
mod deferred;
mod encoded_keys;
mod executor;
mod guard;
mod input;
mod listing;
mod long_poll;
mod map;
mod output;
pub(super) mod redis;
mod reply;
mod sync_gate;
mod target;
mod timeouts;
mod upload_budget;
mod words;

use std::{
    cell::{Cell, RefCell},
    mem::DropGuard,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Waker,
};

use gossip::MAX_VALUE_LEN;
use http::StatusCode;
use sidecar_http_types::message::RequestHead;
use sidecar_net::{
    ListenerPhase, WorkerQueue,
    memory::{self, GUARANTEED_CONCURRENCY, MemoryLevel},
};
use slab::Slab;
use tokio::{sync::Notify, task::JoinSet};

pub use self::backends::ListenerBackends;
pub(super) use self::executor::execute_requests;
use self::{
    backends::BackendsCache,
    deferred::DeferredResponse,
    listing::KeyStream,
    reply::{ApiError, ResponseWriter},
    target::RequestTarget,
    upload_budget::UploadBudget,
};
use super::{local::LocalStore, metrics::Operation};

/// Maximum number of request heads pooled for reuse.
const MAX_POOLED_REQUEST_HEADS: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Http,
    Redis,
}

/// State shared by all connections of one listener.
pub(super) struct ApiServer {
    local_store: Rc<LocalStore>,
    upload_budget: UploadBudget,
    draining: Cell<bool>,
    /// Notified when draining starts.
    drain_started: Notify,
    /// Wakers of the open connections, which are woken when draining starts.
    connection_wakers: RefCell<Slab<Waker>>,
    #[expect(clippy::vec_box, reason = "heads are moved in and out of the pool for each request")]
    request_head_pool: RefCell<Vec<Box<RequestHead>>>,
    /// Cached `/backends` responses for long-polling clients.
    backends_cache: RefCell<BackendsCache>,
    redis: Rc<redis::ServerState>,
}

/// The outcome of handling a request.
#[derive(derive_more::From)]
enum HandlerOutcome {
    /// The response has been written.
    Complete,
    /// The response has to wait for an event.
    Deferred(DeferredResponse),
    /// The response is a listing that has yet to be written.
    Keys(KeyStream),
}

type HandlerResult = Result<HandlerOutcome, ApiError>;

/// Serves connections from `incoming` until the queue closes or the listener is dropped.
pub(super) async fn run(
    local: Rc<LocalStore>,
    redis: Rc<redis::ServerState>,
    protocol: Protocol,
    mut incoming: WorkerQueue,
    open_connections: Arc<AtomicUsize>,
) {
    let api = Rc::new(ApiServer {
        local_store: local,
        upload_budget: UploadBudget::new(),
        draining: Cell::new(false),
        drain_started: Notify::new(),
        connection_wakers: RefCell::default(),
        request_head_pool: RefCell::default(),
        backends_cache: RefCell::default(),
        redis,
    });
    let mut connections = JoinSet::new();
    let mut accepting = true;
    while accepting || !connections.is_empty() {
        tokio::select! {
            biased;
            changed = incoming.phase.changed() => match changed {
                Ok(()) => api.set_phase(*incoming.phase.borrow_and_update()),
                Err(_) => break,
            },
            accepted = incoming.queue.recv(), if accepting => match accepted {
                Some(accepted) => {
                    match protocol {
                        Protocol::Http => connections.spawn_local(connection::serve(Rc::clone(&api), accepted)),
                        Protocol::Redis => connections.spawn_local(redis::serve(Rc::clone(&api), accepted)),
                    };
                    open_connections.store(connections.len(), Ordering::Relaxed);
                }
                None => accepting = false,
            },
            Some(_) = connections.join_next() => open_connections.store(connections.len(), Ordering::Relaxed),
        }
    }
    connections.shutdown().await;
    drop(incoming.connections_closed_tx);
}

impl ApiServer {
    fn handle(&self, head: &RequestHead, body: &[u8], reply: &mut ResponseWriter<'_>) -> HandlerResult {
        let target = RequestTarget::parse(head.path());
        let stats = &self.local_store.stats;
        self.local_store.node().expire_values(self.local_store.now());
        match (target.path, head.method()) {
            (b"/map", b"GET" | b"HEAD") => {
                stats.record_request(Operation::Get);
                map::handle_get(self, target, head, reply)
            }
            (b"/map", b"PUT") => {
                stats.record_request(Operation::Put);
                return map::handle_put(self, target, head, body, reply);
            }
            (b"/map", b"DELETE") => {
                stats.record_request(Operation::Delete);
                return map::handle_delete(self, target, head, reply);
            }
            (b"/value", b"GET" | b"HEAD") => {
                stats.record_request(Operation::Get);
                return map::handle_value(self, target, head, reply);
            }
            (b"/increment", b"POST") => {
                stats.record_request(Operation::Put);
                return map::handle_increment(self, target, body, reply);
            }
            (b"/keys", b"GET" | b"HEAD") => {
                stats.record_request(Operation::List);
                return listing::handle_keys(target);
            }
            (b"/changes", b"GET" | b"HEAD") => {
                stats.record_request(Operation::Watch);
                return listing::handle_changes(self, target, reply);
            }
            (b"/status", b"GET" | b"HEAD") => listing::handle_status(self, reply),
            (path, b"GET" | b"HEAD") if path.starts_with(b"/backends") => {
                return backends::handle_backends(self, target, reply);
            }
            (b"/increment", _) => reply.write_method_not_allowed("POST"),
            (b"/map", _) => reply.write_method_not_allowed("GET, HEAD, PUT, DELETE"),
            (b"/value" | b"/keys" | b"/changes" | b"/status", _) => {
                reply.write_method_not_allowed("GET, HEAD")
            }
            _ => {
                let text = "unknown path; use /map?k=KEY, /value?k=KEY, /increment?k=KEY, /keys, /changes, /backends or /status";
                reply.write_text(StatusCode::NOT_FOUND, text);
            }
        }
        Ok(HandlerOutcome::Complete)
    }

    /// Returns `true`, and counts a rejection, if there is no memory for more work on an open connection.
    fn check_overload(&self) -> bool {
        let is_busy = self.connection_wakers.borrow().len() >= GUARANTEED_CONCURRENCY;
        let is_rejected = is_busy && memory::refresh_level() == MemoryLevel::Critical;
        if is_rejected {
            memory::record_rejection();
        }
        is_rejected
    }

    fn set_phase(&self, phase: ListenerPhase) {
        self.draining.set(phase != ListenerPhase::Serving);
        self.drain_started.notify_waiters();
        for (_, waker) in self.connection_wakers.borrow().iter() {
            waker.wake_by_ref();
        }
    }

    fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Waits until draining starts, at which point long polls must finish.
    async fn wait_for_drain(&self) {
        loop {
            let notified = self.drain_started.notified();
            if self.is_draining() {
                return;
            }
            notified.await;
        }
    }

    /// Registers `waker` to be woken when draining starts, until the returned guard is dropped.
    fn register_drain_waker(self: &Rc<Self>, waker: &Waker) -> impl Drop + use<> {
        let key = self.connection_wakers.borrow_mut().insert(waker.clone());
        DropGuard::new(Rc::clone(self), move |api| drop(api.connection_wakers.borrow_mut().remove(key)))
    }

    /// Takes a request head from the pool. Return it with [`Self::release_request_head`].
    fn acquire_request_head(&self) -> Box<RequestHead> {
        self.request_head_pool.borrow_mut().pop().unwrap_or_default()
    }

    fn release_request_head(&self, head: Box<RequestHead>) {
        let mut heads = self.request_head_pool.borrow_mut();
        if heads.len() < MAX_POOLED_REQUEST_HEADS {
            heads.push(head);
        }
    }
}
