//! The store thread's main loop. It executes commands from other threads and spawns the tasks that share the
//! node. Only lifecycle changes wait for the disk, and they run in their own task.

use std::{
    collections::BTreeSet,
    rc::Rc,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use futures::future::OptionFuture;
use gossip::{Node, Now, Replicas, WaitProgress, WriteCondition, WriteError, WriteWait};
use sidecar_base::{housekeeping::record_activity, watched_file::FILE_POLL_INTERVAL};
use sidecar_net::{
    WorkerQueue,
    memory::{self, MemoryLevel},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_local,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    ListenerBackends,
    api::{
        self,
        redis::{ServerState, Subscribers},
    },
    bucket::{Archive, S3Bucket},
    directory::SnapshotDir,
    keep_alive::KeepAlive,
    local::LocalStore,
    peers::{PeerManager, TcpNetwork},
    prefix_values::publish_snapshots,
    settings::{PeerSettings, StoreSettings},
    snapshot_settings::SnapshotSettings,
    snapshotter::Snapshotter,
};

/// Just below the shortest gossip round, so that each round publishes the store's status.
const MIN_STATUS_INTERVAL: Duration = Duration::from_millis(750);

type OptionalValue = Option<Arc<[u8]>>;
type SortedKeyList = Arc<[String]>;

/// A key that the caller saw before this store started, for example as a file from a previous run.
#[derive(Debug, Clone)]
pub struct PreviouslySeenKey {
    pub key: String,
    /// A time at which the key is known to have existed, in milliseconds since the Unix epoch.
    pub existed_at_millis: Option<u64>,
}

/// The keys that match a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyListing {
    /// The keys that have a value, sorted.
    pub keys: SortedKeyList,
    /// The keys that the caller had seen before and that are known to be deleted or expired. If such a key is
    /// neither here nor in `keys`, the store may have lost it.
    pub deleted_keys: SortedKeyList,
}

/// A request from another thread to the store.
pub(super) enum StoreCommand {
    /// Serves the client connections from this queue.
    ServeClients(api::Protocol, WorkerQueue, Arc<AtomicUsize>),
    /// Accepts the peer connections from this queue.
    AcceptPeers(WorkerQueue),
    /// Sets the backends that `/backends` reports.
    SetBackends(Vec<ListenerBackends>),
    Lifecycle(LifecycleCommand),
    /// Runs a call of a [`KvHandle`](super::KvHandle) on the store thread.
    Call(Box<dyn FnOnce(Rc<LocalStore>) + Send>),
}

/// A command that may wait for the disk. These run one at a time while the store keeps serving.
pub(super) enum LifecycleCommand {
    Apply(Box<StoreSettings>),
    /// Disconnects from the peers and stops discovering them, until the next `Apply`.
    Suspend,
    /// Pushes unreplicated writes to peers and writes a snapshot, then keeps running.
    ReplicateAndSnapshot,
    /// Hands unreplicated writes and the shares in counters to peers and writes a snapshot, as the last step
    /// before shutdown. Replies when done.
    ReplicateAndSnapshotBeforeExit(oneshot::Sender<()>),
}

/// Owns the store's background tasks and executes lifecycle commands.
struct StoreThread {
    settings: StoreSettings,
    local_store: Rc<LocalStore>,
    peers: Rc<PeerManager>,
    /// Forwards discovered peers to the node.
    discovery_task: Option<AbortOnDropHandle<()>>,
    /// The snapshot writer and its periodic task.
    snapshotter: Option<(Rc<Snapshotter>, AbortOnDropHandle<()>)>,
    /// The snapshots in a bucket, and the task that restores and writes them.
    archive: Option<(Rc<Archive<S3Bucket>>, AbortOnDropHandle<()>)>,
    /// Whether the store has loaded all data that it ever wrote to disk. If so, and it has no peers, nothing
    /// can bring back a deleted key.
    has_loaded_all_disk_data: bool,
    replicate_and_snapshot_task: Option<AbortOnDropHandle<()>>,
}

/// Runs the store until the command channel closes. `directory` is the snapshot directory, unless another
/// store holds it.
pub(super) async fn run(
    local: Rc<LocalStore>,
    settings: StoreSettings,
    directory: Option<SnapshotDir>,
    mut commands: mpsc::UnboundedReceiver<StoreCommand>,
    readiness: watch::Sender<bool>,
) {
    let peers = PeerManager::new(Rc::clone(&local));
    let _tick_task = AbortOnDropHandle::new(spawn_local(run_timers(Rc::clone(&local), Rc::clone(&peers))));
    let is_fully_loaded =
        settings.snapshot.is_none() || directory.as_ref().is_some_and(SnapshotDir::has_loaded_all_snapshots);
    let mut thread = StoreThread {
        settings: settings.clone(),
        local_store: Rc::clone(&local),
        peers: Rc::clone(&peers),
        discovery_task: None,
        snapshotter: None,
        archive: None,
        has_loaded_all_disk_data: is_fully_loaded,
        replicate_and_snapshot_task: None,
    };
    thread.configure_snapshots(settings.snapshot.clone(), directory);
    thread.apply(settings).await;
    local.publish_status();
    let (lifecycle_tx, lifecycle_rx) = mpsc::unbounded_channel();
    let _lifecycle_task = AbortOnDropHandle::new(spawn_local(thread.run(lifecycle_rx)));
    let _readiness_task =
        AbortOnDropHandle::new(spawn_local(publish_readiness(Rc::clone(&local), readiness)));
    let (redis, _executor_task) = start_executor(&local, &peers);
    while let Some(command) = commands.recv().await {
        handle_command(&local, &peers, &redis, &lifecycle_tx, command);
    }
}

/// Starts the task that executes requests while this store is the primary, and returns the state that it shares with
/// the Redis port.
fn start_executor(
    local: &Rc<LocalStore>,
    peers: &Rc<PeerManager>,
) -> (Rc<ServerState>, AbortOnDropHandle<()>) {
    let busy_peers = Rc::clone(peers);
    let keep_alive = KeepAlive::new(move || busy_peers.send_keep_alive());
    let subscribers: Rc<Subscribers> = Rc::default();
    local.recipients.get_or_init(|| Rc::<Subscribers>::clone(&subscribers));
    let redis = Rc::new(ServerState::new(keep_alive, subscribers));
    let peers = Rc::clone(peers);
    let executor =
        api::execute_requests(Rc::clone(local), Rc::clone(&redis), move || peers.process_outputs());
    (redis, AbortOnDropHandle::new(spawn_local(executor)))
}

/// Runs the node's timers. The status is published along with them, which saves an idle store a wakeup.
async fn run_timers(local: Rc<LocalStore>, peers: Rc<PeerManager>) {
    let mut publish_at = Instant::now();
    let mut last_revision = 0;
    let publish_if_due = || {
        if Instant::now() < publish_at {
            return (local.node().revision() != last_revision).then_some(publish_at);
        }
        publish_at = Instant::now() + MIN_STATUS_INTERVAL;
        peers.diagnose_isolation();
        local.publish_status();
        let revision = local.node().revision();
        if revision != last_revision || memory::level() > MemoryLevel::Normal {
            // The memory monitor must learn the store's size. It does not reach this thread's heap.
            record_activity();
            sidecar_base::release_free_memory();
        }
        last_revision = revision;
        None
    };
    Rc::clone(&peers).run(publish_if_due).await;
}

fn handle_command(
    local: &Rc<LocalStore>,
    peers: &Rc<PeerManager>,
    redis: &Rc<ServerState>,
    lifecycle_tx: &mpsc::UnboundedSender<LifecycleCommand>,
    command: StoreCommand,
) {
    match command {
        StoreCommand::Lifecycle(change) => drop(lifecycle_tx.send(change)),
        StoreCommand::ServeClients(protocol, queue, connections) => {
            drop(spawn_local(api::run(Rc::clone(local), Rc::clone(redis), protocol, queue, connections)));
        }
        StoreCommand::AcceptPeers(queue) => drop(spawn_local(Rc::clone(peers).accept(queue))),
        StoreCommand::SetBackends(listeners) => drop(local.listener_backends.replace(listeners)),
        StoreCommand::Call(call) => call(Rc::clone(local)),
    }
}

impl StoreThread {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<LifecycleCommand>) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.handle_lifecycle(command).await,
                    None => return,
                },
                () = sleep(FILE_POLL_INTERVAL), if self.settings.has_shared_key() => {
                    if let Some(settings) = self.settings.reload_shared_key().await {
                        self.apply(settings).await;
                    }
                }
            }
        }
    }

    async fn handle_lifecycle(&mut self, command: LifecycleCommand) {
        let local = &self.local_store;
        match command {
            LifecycleCommand::Apply(settings) => self.apply(*settings).await,
            LifecycleCommand::Suspend => {
                local.listener_backends.take();
                self.apply(self.settings.without_peers()).await;
            }
            LifecycleCommand::ReplicateAndSnapshot => {
                let snapshotter = self.snapshotter.as_ref().map(|(snapshotter, _)| Rc::clone(snapshotter));
                let snapshot = snapshotter.map(|snapshotter| async move { snapshotter.save().await });
                let archive = self.archive.as_ref().map(|(archive, _)| Rc::clone(archive));
                let handover = replicate_and_snapshot(Rc::clone(local), Node::leave, snapshot, archive);
                self.replicate_and_snapshot_task = Some(AbortOnDropHandle::new(spawn_local(handover)));
            }
            LifecycleCommand::ReplicateAndSnapshotBeforeExit(reply) => {
                let earlier = self.replicate_and_snapshot_task.take();
                let snapshot = self.snapshotter.take().map(|(snapshotter, periodic)| async move {
                    snapshotter.save_last(earlier.into_iter().chain([periodic])).await;
                });
                let archive = self.archive.take().map(|(archive, _)| archive);
                let handover = replicate_and_snapshot(Rc::clone(local), Node::retire, snapshot, archive);
                drop(spawn_local(async move {
                    handover.await;
                    // The caller may have given up.
                    let _ = reply.send(());
                }));
            }
        }
    }

    async fn apply(&mut self, settings: StoreSettings) {
        let previous = std::mem::replace(&mut self.settings, settings.clone());
        self.local_store.redis_waits_for_peers.set(settings.redis_waits_for_peers());
        let node = settings.node_settings();
        let is_same_dataset = self.local_store.is_compatible_with(&node);
        self.archive.take_if(|_| !is_same_dataset || previous.bucket() != settings.bucket());
        let current_snapshot = self.snapshotter.as_ref().map(|(snapshotter, _)| &snapshotter.settings);
        if !is_same_dataset || current_snapshot != settings.snapshot.as_ref() {
            let snapshot_dir = |settings: &SnapshotSettings| settings.directory.clone();
            // A different snapshot directory or peer group may have data on disk that this store has not
            // loaded, so clear the flag.
            self.has_loaded_all_disk_data &= is_same_dataset
                && current_snapshot.map(snapshot_dir) == settings.snapshot.as_ref().map(snapshot_dir);
            let directory = self.stop_snapshots().await;
            if !is_same_dataset {
                self.discovery_task = None;
                self.peers.set_network(None);
                self.local_store.replace_node(node, directory.as_ref()).await;
            }
            let configured_path = settings.snapshot.as_ref().map(|snapshot| snapshot.directory.as_path());
            let directory = directory.filter(|directory| Some(directory.path.as_path()) == configured_path);
            self.configure_snapshots(settings.snapshot, directory);
        }
        self.local_store.set_max_size(settings.max_size);
        self.local_store.node().set_cache_databases(self.settings.cache_databases());
        self.local_store.node().limit_initial_sync(self.settings.sync_timeout());
        self.configure_archive();
        match settings.peers {
            Some(PeerSettings { discovered_peers: backends, may_omit_members: partial, trust }) => {
                self.peers.set_network(Some(Rc::new(TcpNetwork(trust))));
                let discovery = Rc::clone(&self.peers).watch_discovery(backends, partial);
                self.discovery_task = Some(AbortOnDropHandle::new(spawn_local(discovery)));
            }
            None => {
                self.discovery_task = None;
                self.peers.set_network(None);
                if self.has_loaded_all_disk_data {
                    self.peers.set_standalone();
                } else {
                    self.peers.set_members(Arc::default(), false);
                }
            }
        }
    }

    fn configure_archive(&mut self) {
        let (local, bucket) = (&self.local_store, self.settings.bucket());
        if self.archive.is_some() {
            return;
        }
        local.node().set_awaits_restore(local.now(), bucket.is_some());
        local.stats.problems.lock().update_bucket(None);
        // Merging a snapshot would bring back the keys that a standalone store has deleted.
        self.has_loaded_all_disk_data &= bucket.is_none();
        self.archive = bucket.map(|bucket| {
            let archive = Archive::new(local, S3Bucket::new(bucket), &bucket.settings, &self.settings.group);
            (Rc::clone(&archive), AbortOnDropHandle::new(spawn_local(archive.run())))
        });
    }

    /// Stops taking snapshots and returns the directory, if this store holds it. A snapshot in progress is
    /// abandoned, so that a slow disk delays nothing.
    async fn stop_snapshots(&mut self) -> Option<SnapshotDir> {
        self.replicate_and_snapshot_task = None;
        let (snapshotter, task) = self.snapshotter.take()?;
        drop(task);
        snapshotter.directory.lock().await.take()
    }

    /// Starts or disables snapshots. `directory` is the configured snapshot directory, if this store has
    /// already locked it.
    fn configure_snapshots(&mut self, settings: Option<SnapshotSettings>, directory: Option<SnapshotDir>) {
        self.local_store.journal.set_directory(directory.as_ref(), &mut self.local_store.node());
        self.snapshotter = settings.map(|settings| {
            let snapshotter = Snapshotter::new(&self.local_store, settings, directory);
            let task = AbortOnDropHandle::new(spawn_local(Rc::clone(&snapshotter).run()));
            (snapshotter, task)
        });
    }
}

async fn publish_readiness(local: Rc<LocalStore>, readiness: watch::Sender<bool>) {
    local.wait_for(|node| node.readiness().is_ready().then_some(())).await;
    readiness.send_replace(true);
    // Keep the sender alive, or receivers would conclude that the store has stopped.
    readiness.closed().await;
}

async fn replicate_and_snapshot(
    local: Rc<LocalStore>,
    leave: fn(&mut Node, Now),
    snapshot: Option<impl Future<Output = ()>>,
    archive: Option<Rc<Archive<S3Bucket>>>,
) {
    let handover = async {
        let status = local.node().status(local.now());
        let has_peers = status.members > 0 || status.is_primary && status.connected_peers > 0;
        if has_peers {
            leave(&mut local.node(), local.now());
            local.on_node_changed();
            local.wake_for_output(&local.node());
        }
        let upload = OptionFuture::from(archive.as_ref().map(|archive| archive.save_before_exit()));
        let is_in_bucket = upload.await.is_some();
        // Peers that are not connected get the writes from the bucket.
        let is_done = |node: &Node| {
            !has_peers
                || node.is_leave_complete()
                || is_in_bucket && node.status(local.now()).connected_peers == 0
        };
        local.wait_for(|node| is_done(node).then_some(())).await;
    };
    tokio::join!(OptionFuture::from(snapshot), handover);
}

pub(super) async fn put_if_absent_and_replicate(
    local: Rc<LocalStore>,
    key: Box<str>,
    value: Vec<u8>,
    ttl: Duration,
    mut reply: oneshot::Sender<Result<usize, WriteError>>,
) {
    let now = local.now();
    let written = local.node().put_with_ttl(now, key.as_bytes(), &value, WriteCondition::Absent, Some(ttl));
    let written = match written {
        Ok(written) => written,
        Err(error) => return drop(reply.send(Err(error))),
    };
    let peers = local.node().status(now).connected_peers;
    let wait = WriteWait::new(now, key.as_bytes(), written, Replicas::AtLeast(peers));
    let mut progress = WaitProgress::default();
    local.on_node_changed();
    tokio::select! {
        () = local.replicate(wait, &mut progress) => drop(reply.send(Ok(peers))),
        () = reply.closed() => {}
    }
}

pub(super) fn read_value(node: &Node, key: &str) -> OptionalValue {
    node.get(key.as_bytes()).map(|value| Arc::from(value.bytes))
}

/// Returns up to `max_keys` keys: those in `listed` that still exist, then other keys with `prefix` in order.
fn select_keys_to_list(node: &Node, prefix: &str, listed: &[String], max_keys: usize) -> SortedKeyList {
    let existing = listed.iter().filter(|key| node.get(key.as_bytes()).is_some());
    let mut selected: BTreeSet<String> = existing.take(max_keys).cloned().collect();
    let mut after = None;
    while selected.len() < max_keys {
        let page = node.list_keys(prefix.as_bytes(), after.as_deref(), max_keys);
        for key in page.keys.into_iter().filter_map(|key| String::from_utf8(key.key).ok()) {
            if selected.len() < max_keys {
                selected.insert(key);
            }
        }
        after = page.next_cursor;
        if after.is_none() {
            break;
        }
    }
    selected.into_iter().collect()
}

/// Publishes the list of keys with `prefix`, initially and after changes. Listing keys is slower than writing
/// them, so several writes are coalesced into one update.
pub(super) async fn publish_key_listings(
    local: Rc<LocalStore>,
    prefix: Box<str>,
    seen_keys: Arc<[PreviouslySeenKey]>,
    max_keys: usize,
    reply: oneshot::Sender<watch::Receiver<KeyListing>>,
) {
    let initial_keys: SortedKeyList = seen_keys.iter().map(|seen| seen.key.clone()).collect();
    publish_snapshots(&local, &prefix, reply, |node, last: Option<&KeyListing>| {
        let now = local.now();
        let listed = last.map_or(&initial_keys, |last| &last.keys);
        let deleted = seen_keys
            .iter()
            .filter(|seen| node.was_deleted(now, seen.key.as_bytes(), seen.existed_at_millis));
        KeyListing {
            keys: select_keys_to_list(node, &prefix, listed, max_keys),
            deleted_keys: deleted.map(|seen| seen.key.clone()).collect(),
        }
    })
    .await;
}

/// Publishes the value of `key` initially, and again whenever its version changes. Runs until the receiver is
/// dropped. Nothing is published while the store is not ready, such as right after it joins another peer group.
pub(super) async fn publish_value_on_change(
    local: Rc<LocalStore>,
    key: Box<str>,
    mut reply: oneshot::Sender<watch::Receiver<OptionalValue>>,
) {
    let version = |node: &mut Node| {
        node.readiness().is_ready().then(|| node.get(key.as_bytes()).map(|value| value.version))
    };
    let mut last_version = tokio::select! {
        version = local.wait_for_prefix(&key, version) => version,
        () = reply.closed() => return,
    };
    let (sender, receiver) = watch::channel(read_value(&local.node(), &key));
    drop(reply.send(receiver));
    loop {
        let changed =
            local.wait_for_prefix(&key, |node| version(node).filter(|version| *version != last_version));
        tokio::select! {
            version = changed => last_version = version,
            () = sender.closed() => return,
        }
        sender.send_replace(read_value(&local.node(), &key));
    }
}
