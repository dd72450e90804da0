//! Publishes the values under a key prefix as one consistent snapshot, for templates.

use std::{rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use gossip::Node;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use super::local::LocalStore;

const MAX_KEYS: usize = 10_000;
const MAX_MEBIBYTES: usize = 4;

/// Delay between a change and the next snapshot, so that several writes share one.
const SNAPSHOT_DEBOUNCE: Duration = Duration::from_millis(100);

/// The keys under a prefix, sorted and without the prefix, and their values.
pub type PrefixValues = Result<Arc<[(String, Bytes)]>, PrefixTooLarge>;

/// A prefix has too much data for a snapshot. A partial snapshot would look as if keys had been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("more than {MAX_KEYS} keys or {MAX_MEBIBYTES} MiB")]
pub struct PrefixTooLarge;

/// Publishes the keys under `prefix` and their values.
pub(super) async fn publish(
    local: Rc<LocalStore>,
    prefix: Box<str>,
    reply: oneshot::Sender<watch::Receiver<PrefixValues>>,
) {
    publish_snapshots(&local, &prefix, reply, |node, _| read(node, &prefix)).await;
}

/// Publishes a snapshot once the store is ready, and after each change under `prefix`. `take` also gets the previous
/// snapshot. Runs until the receiver is dropped.
pub(super) async fn publish_snapshots<T: PartialEq>(
    local: &LocalStore,
    prefix: &str,
    mut reply: oneshot::Sender<watch::Receiver<T>>,
    take: impl Fn(&Node, Option<&T>) -> T,
) {
    let snapshot = |node: &Node, last: Option<&T>| node.readiness().is_ready().then(|| take(node, last));
    let initial = tokio::select! {
        initial = local.wait_for_prefix(prefix, |node| snapshot(node, None)) => initial,
        () = reply.closed() => return,
    };
    let (sender, receiver) = watch::channel(initial);
    drop(reply.send(receiver));
    let watcher = local.watch(prefix);
    loop {
        let changed = watcher.changed();
        let current = snapshot(&local.node(), Some(&*sender.borrow()));
        if let Some(current) = current.filter(|current| *current != *sender.borrow()) {
            drop(sender.send_replace(current));
        }
        let next = async {
            changed.await;
            sleep(SNAPSHOT_DEBOUNCE).await;
        };
        tokio::select! {
            () = next => {}
            () = sender.closed() => return,
        }
    }
}

fn read(node: &Node, prefix: &str) -> PrefixValues {
    let page = node.list_keys(prefix.as_bytes(), None, MAX_KEYS);
    let bytes: usize = page.keys.iter().map(|info| info.key.len() + info.size).sum();
    (page.next_cursor.is_none() && bytes <= MAX_MEBIBYTES << 20).ok_or(PrefixTooLarge)?;
    let entries = page.keys.iter().filter_map(|info| {
        let name = String::from_utf8_lossy(&info.key[prefix.len()..]).into_owned();
        Some((name, Bytes::copy_from_slice(node.get(&info.key)?.bytes)))
    });
    Ok(entries.collect())
}
