//! State owned by the store thread and shared between its tasks without locks.

use std::{
    cell::{Cell, OnceCell, RefCell, RefMut},
    collections::HashMap,
    path::Path,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use gossip::{Node, NodeSettings, Now, OrderError, RequestId, WaitProgress, WriteWait};
use sidecar_base::{clock::since_epoch, release_free_memory};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until},
};

use super::{
    ListenerBackends,
    directory::SnapshotDir,
    journal::Journal,
    metrics::StoreStats,
    persisted_clock::PersistedClock,
    restore,
    status::KvStatus,
    watchers::{Watcher, Watchers},
};

/// Free memory is returned to the kernel each time the store has discarded this much. The allocator
/// would wait for a second, in which a busy store frees many times its size.
const RELEASE_STEP_BYTES: u64 = 8 << 20;

type ReplySender = oneshot::Sender<Result<Vec<u8>, OrderError>>;

/// The clients that wait for published messages.
pub(super) trait Recipients {
    /// Passes the messages that have arrived at `node` to their subscribers.
    fn deliver(&self, node: &mut Node);

    /// Disconnects all subscribers, so that they subscribe again.
    fn close_all(&self);
}

pub(super) struct LocalStore {
    node: RefCell<Node>,
    settings: RefCell<NodeSettings>,
    /// The data of the previous group, if no snapshot has it, in case the change of group is reverted.
    previous_group: RefCell<Option<(NodeSettings, Node)>>,
    persisted_clock: PersistedClock,
    pub(super) journal: Journal,
    /// The instant from which monotonic time is measured.
    started_at: Instant,
    /// Notified after every change to the node.
    changed: Notify,
    watchers: Watchers,
    pub(super) recipients: OnceCell<Rc<dyn Recipients>>,
    /// The clients that wait for the primary.
    reply_senders: RefCell<HashMap<RequestId, ReplySender>>,
    /// Notified when the node, as the primary, has a request to execute.
    request_arrived: Notify,
    /// When the node's next tick is scheduled.
    next_tick: Cell<Duration>,
    /// Notified when the node needs a tick earlier than scheduled.
    tick_rescheduled: Notify,
    /// The node's count of discarded bytes when free memory was last released.
    discarded_at_release: Cell<u64>,
    /// Backends of the sidecar's listeners.
    pub(super) listener_backends: RefCell<Vec<ListenerBackends>>,
    pub(super) redis_waits_for_peers: Cell<bool>,
    pub(super) stats: Arc<StoreStats>,
}

impl LocalStore {
    /// Creates the store, restoring its data from `directory` if there is one.
    pub(super) fn new(
        settings: NodeSettings,
        directory: Option<&SnapshotDir>,
        persisted_clock: PersistedClock,
        stats: Arc<StoreStats>,
    ) -> Self {
        let start = Instant::now();
        let mut node = match directory {
            Some(directory) => restore::restore(directory, &settings, current_time(start)),
            None => Node::new(settings.clone(), current_time(start)),
        };
        node.resume_after_restart(persisted_clock.upper_bound_millis());
        persisted_clock.initialize(node.clock(current_time(start)).as_millis());
        Self {
            node: RefCell::new(node),
            persisted_clock,
            journal: Journal::default(),
            settings: RefCell::new(settings),
            previous_group: RefCell::default(),
            started_at: start,
            changed: Notify::new(),
            watchers: Watchers::default(),
            recipients: OnceCell::new(),
            reply_senders: RefCell::default(),
            request_arrived: Notify::new(),
            next_tick: Cell::new(Duration::MAX),
            tick_rescheduled: Notify::new(),
            discarded_at_release: Cell::new(0),
            listener_backends: RefCell::default(),
            redis_waits_for_peers: Cell::new(true),
            stats,
        }
    }

    pub(super) fn now(&self) -> Now {
        current_time(self.started_at)
    }

    /// Returns whether `settings` has the same group and digest key as the current node.
    pub(super) fn is_compatible_with(&self, settings: &NodeSettings) -> bool {
        let current = self.settings.borrow();
        (&current.group, current.digest_key) == (&settings.group, settings.digest_key)
    }

    pub(super) fn set_max_size(&self, max_size: usize) {
        self.node().set_max_size(max_size);
        self.settings.borrow_mut().max_size = max_size;
    }

    /// Makes the store persist its logical clock in the snapshot directory `directory`. Has no effect if a
    /// state directory is configured.
    pub(super) async fn set_clock_directory(&self, directory: &Path) {
        self.persisted_clock.set_snapshot_dir(directory).await;
    }

    /// Replaces the node after its digest key or peer group has changed. There must be no peer connections.
    ///
    /// If the group is unchanged, the data is carried over. Otherwise the old data is saved to `directory`,
    /// and the new group's data is loaded from there. During that switch, clients see an empty store that is
    /// not ready. Without a directory, the old data stays in memory.
    pub(super) async fn replace_node(&self, settings: NodeSettings, directory: Option<&SnapshotDir>) {
        let now = self.now();
        self.abandon_requests(now);
        if directory.is_none() && self.settings.borrow().group != settings.group {
            self.swap_group(&settings);
        }
        if self.is_compatible_with(&settings) {
            return self.on_node_changed();
        }
        let replacement =
            if let Some(directory) = directory.filter(|_| self.settings.borrow().group != settings.group) {
                let previous = self.node.replace(Node::new(settings.clone(), now));
                self.on_node_changed();
                self.node().accept_early_writes();
                let restored = restore::switch_group(previous, settings.clone(), now, directory).await;
                // The task only fails during shutdown.
                let Ok(mut node) = restored else { return };
                // While the new group's data was loading, clients may have written to the temporary empty node.
                // Keep those writes, and advance the clock past their versions.
                let interim = self.node();
                node.resume_after_restart(
                    self.persisted_clock.upper_bound_millis().max(interim.clock(self.now()).as_millis() + 1),
                );
                restore::merge_node(&mut node, &interim, self.now()).map(|()| node)
            } else {
                let moved = self.node().move_to_new_node(settings.clone(), now, release_free_memory);
                moved.map(|mut node| {
                    node.resume_after_restart(self.persisted_clock.upper_bound_millis());
                    node
                })
            };
        match replacement {
            Ok(node) => {
                self.abandon_requests(self.now());
                *self.node() = node;
                self.settings.replace(settings);
            }
            Err(error) => {
                tracing::error!(%error, "failed to reconfigure the key-value store; restart the sidecar")
            }
        }
        self.on_node_changed();
    }

    /// Fails the requests and ends the subscriptions of a node that is about to be replaced.
    fn abandon_requests(&self, now: Now) {
        self.node().leave_order(now);
        self.reply_senders.take();
        self.recipients.get().into_iter().for_each(|recipients| recipients.close_all());
    }

    /// Sets the current group's data aside, and takes up that of the new group if it was set aside earlier.
    fn swap_group(&self, settings: &NodeSettings) {
        let mut previous = self.previous_group.borrow_mut();
        let (settings, node) = previous
            .take_if(|(previous, _)| previous.group == settings.group)
            .unwrap_or_else(|| (settings.clone(), Node::new(settings.clone(), self.now())));
        let current = (self.settings.replace(settings), self.node.replace(node));
        if current.1.status(self.now()).keys > 0 {
            *previous = Some(current);
        }
    }

    /// Drops the previous group's data once the current group, with `used_bytes`, needs its memory.
    fn evict_previous_group(&self, used_bytes: usize) {
        let is_in_the_way = |(settings, node): &mut (NodeSettings, Node)| {
            let max_size = self.settings.borrow().max_size.max(settings.max_size);
            used_bytes > 0 && used_bytes + node.status(self.now()).value_bytes > max_size
        };
        if let Some((settings, _)) = self.previous_group.borrow_mut().take_if(is_in_the_way) {
            tracing::warn!(group = settings.group, "dropped the previous group's data to make room");
        }
    }

    /// Borrows the node. Never hold the borrow across an `.await`.
    pub(super) fn node(&self) -> RefMut<'_, Node> {
        self.node.borrow_mut()
    }

    /// Persists the clock, journals deletions and wakes the tasks that wait on the node. Call this after
    /// anything that may have changed the node, before publishing the change.
    pub(super) fn on_node_changed(&self) {
        let now = self.now();
        let rest = self.node().resting_until().map(|until| until.saturating_sub(now.monotonic));
        self.persisted_clock.raise_upper_bound_if_needed(
            self.node().clock(now).as_millis(),
            now.monotonic,
            rest,
        );
        self.journal.record_deletions(&mut self.node(), now);
        self.changed.notify_waiters();
        self.watchers.notify(&self.node());
        self.dispatch_requests_and_replies();
        if self.node().next_tick() < self.next_tick.get() {
            self.tick_rescheduled.notify_one();
        }
        self.release_discarded_memory();
    }

    fn dispatch_requests_and_replies(&self) {
        let mut node = self.node();
        self.recipients.get().into_iter().for_each(|recipients| recipients.deliver(&mut node));
        while let Some((id, result)) = node.poll_reply() {
            // The client may be gone.
            drop(self.reply_senders.borrow_mut().remove(&id).map(|sender| sender.send(result)));
        }
        if node.has_request() {
            self.request_arrived.notify_one();
        }
    }

    /// Lets the primary execute a request, and returns its reply. The node bounds the wait.
    pub(super) async fn submit(
        &self,
        request: Vec<u8>,
        waits_for_peers: bool,
    ) -> Result<Vec<u8>, OrderError> {
        let (sender, receiver) = oneshot::channel();
        let id = self.node().submit(self.now(), request, waits_for_peers);
        self.reply_senders.borrow_mut().insert(id, sender);
        self.dispatch_requests_and_replies();
        self.tick_rescheduled.notify_one();
        receiver.await.unwrap_or(Err(OrderError::Unknown { primary: None }))
    }

    pub(super) async fn wait_for_request(&self) {
        while !self.node().has_request() {
            self.request_arrived.notified().await;
        }
    }

    fn release_discarded_memory(&self) {
        let bytes = self.node().discarded_bytes();
        if bytes.abs_diff(self.discarded_at_release.get()) >= RELEASE_STEP_BYTES {
            self.discarded_at_release.set(bytes);
            release_free_memory();
        }
    }

    /// Waits until the node's next tick is due, it has output, or `deadline` has come.
    pub(super) async fn wait_for_tick(&self, deadline: Option<Instant>) {
        while !self.node().has_output() {
            let next = self.node().next_tick();
            self.next_tick.set(next);
            let next = self.started_at + next;
            tokio::select! {
                () = sleep_until(deadline.map_or(next, |deadline| deadline.min(next))) => return,
                () = self.tick_rescheduled.notified() => {}
            }
        }
    }

    /// Sends a write to the peers that `wait` asks for, and returns once none of them is pending. If the caller
    /// gives up first, `progress` tells how far the write got.
    pub(super) async fn replicate(&self, mut wait: WriteWait, progress: &mut WaitProgress) {
        self.wait_for(|node| {
            *progress = node.advance_wait(self.now(), &mut wait);
            self.wake_for_output(node);
            (progress.pending == 0).then_some(())
        })
        .await;
    }

    /// Wakes the task that sends the node's output, if there is any.
    pub(super) fn wake_for_output(&self, node: &Node) {
        if node.has_output() {
            self.tick_rescheduled.notify_one();
        }
    }

    /// Publishes the store's current status and counters.
    pub(super) fn publish_status(&self) {
        let node = self.node();
        let status = node.status(self.now());
        self.evict_previous_group(status.value_bytes);
        let published = KvStatus::new(&self.settings.borrow(), node.revision(), &status);
        let was_skipped = |peer: &&_| self.stats.status().peers.skipped.contains(peer);
        for peer in published.peers.skipped.iter().filter(|peer| !was_skipped(peer)) {
            tracing::warn!(%peer, "writes no longer wait for a peer that is frozen, overloaded or cut off");
        }
        self.stats.publish(published, status.counters, status.shortages);
    }

    /// Returns a watcher that is notified when a key with `prefix` changes, or when the store becomes ready.
    pub(super) fn watch(&self, prefix: &str) -> Watcher<'_> {
        self.watchers.subscribe(prefix.as_bytes())
    }

    /// Waits until `check` returns `Some`. It runs immediately, after each change to a key with `prefix`, and
    /// when the store becomes ready.
    pub(super) async fn wait_for_prefix<T>(
        &self,
        prefix: &str,
        mut check: impl FnMut(&mut Node) -> Option<T>,
    ) -> T {
        let watcher = self.watch(prefix);
        loop {
            let changed = watcher.changed();
            if let Some(result) = check(&mut self.node()) {
                return result;
            }
            changed.await;
        }
    }

    /// Waits until `check` returns `Some`. It runs immediately and after every change to the node.
    pub(super) async fn wait_for<T>(&self, mut check: impl FnMut(&mut Node) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(&mut self.node()) {
                return result;
            }
            changed.await;
        }
    }
}

fn current_time(start: Instant) -> Now {
    let wall = since_epoch();
    Now { wall_millis: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX), monotonic: start.elapsed() }
}
