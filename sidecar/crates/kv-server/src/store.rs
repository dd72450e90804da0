//! A thread-safe handle to the store.

use std::{rc::Rc, sync::Arc, time::Duration};

use gossip::{WriteCondition, WriteError};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_local,
};

use super::{
    local::LocalStore,
    prefix_values::{self, PrefixValues},
    thread::{self, KeyListing, PreviouslySeenKey, StoreCommand},
};

/// Reads and writes the store from any thread. Clones refer to the same store, and do not keep it running.
#[derive(Debug, Clone, derive_ctor::ctor)]
#[ctor(pub(super) new)]
pub struct KvHandle {
    commands: mpsc::UnboundedSender<StoreCommand>,
}

/// The store has stopped, because it was removed from the configuration or the process is exiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key-value store has stopped")]
pub struct StoreClosed;

impl KvHandle {
    /// Returns the value of `key`, if any.
    pub async fn get(&self, key: &str) -> Result<Option<Arc<[u8]>>, StoreClosed> {
        let key: Box<str> = key.into();
        self.call(move |local, reply| drop(reply.send(thread::read_value(&local.node(), &key)))).await
    }

    pub async fn put(&self, key: &str, value: Vec<u8>) -> Result<Result<(), WriteError>, StoreClosed> {
        self.put_with_ttl(key, value, None).await
    }

    /// Like [`Self::put`], but the value expires after `ttl`.
    pub(crate) async fn put_with_ttl(
        &self,
        key: &str,
        value: Vec<u8>,
        ttl: Option<Duration>,
    ) -> Result<Result<(), WriteError>, StoreClosed> {
        let key: Box<str> = key.into();
        self.call(move |local, reply| {
            let written =
                local.node().put_with_ttl(local.now(), key.as_bytes(), &value, WriteCondition::Always, ttl);
            local.on_node_changed();
            drop(reply.send(written.map(drop)));
        })
        .await
    }

    /// Sets `key` with a TTL if it has no value, and waits until all connected peers have it. Returns the
    /// number of those peers.
    pub async fn put_if_absent(
        &self,
        key: &str,
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<Result<usize, WriteError>, StoreClosed> {
        let key: Box<str> = key.into();
        self.spawn(move |local, reply| thread::put_if_absent_and_replicate(local, key, value, ttl, reply))
            .await
    }

    /// Watches the value of `key`. The channel closes when the store stops.
    ///
    /// First waits until the store has synced with its peers or timed out, because an unsynced store could
    /// return an outdated value.
    pub async fn watch(&self, key: &str) -> Result<watch::Receiver<Option<Arc<[u8]>>>, StoreClosed> {
        let key: Box<str> = key.into();
        self.spawn(move |local, reply| thread::publish_value_on_change(local, key, reply)).await
    }

    /// Like [`Self::watch`], for a sorted list of up to `max_keys` keys with `prefix`. If more keys exist,
    /// those in `known_keys` and those listed earlier take priority. The remaining room is filled in key
    /// order.
    pub async fn watch_prefix(
        &self,
        prefix: &str,
        known_keys: Arc<[PreviouslySeenKey]>,
        max_keys: usize,
    ) -> Result<watch::Receiver<KeyListing>, StoreClosed> {
        let prefix: Box<str> = prefix.into();
        self.spawn(move |local, reply| {
            thread::publish_key_listings(local, prefix, known_keys, max_keys, reply)
        })
        .await
    }

    /// Like [`Self::watch`], for all keys with `prefix` and their values.
    pub(crate) async fn watch_values(
        &self,
        prefix: &str,
    ) -> Result<watch::Receiver<PrefixValues>, StoreClosed> {
        let prefix: Box<str> = prefix.into();
        self.spawn(move |local, reply| prefix_values::publish(local, prefix, reply)).await
    }

    pub(super) fn send(&self, command: StoreCommand) {
        if self.commands.send(command).is_err() {
            tracing::debug!("the key-value store has already stopped");
        }
    }

    /// Like [`Self::call`], for a task that may outlive its reply.
    async fn spawn<T: Send + 'static, F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce(Rc<LocalStore>, oneshot::Sender<T>) -> F + Send + 'static,
    ) -> Result<T, StoreClosed> {
        self.call(move |local, reply| drop(spawn_local(task(local, reply)))).await
    }

    /// Runs `call` on the store thread and waits for its reply. It may fail to reply if the caller has given up.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(Rc<LocalStore>, oneshot::Sender<T>) + Send + 'static,
    ) -> Result<T, StoreClosed> {
        let (reply, response) = oneshot::channel();
        let command = StoreCommand::Call(Box::new(move |local| call(local, reply)));
        self.commands.send(command).map_err(|_| StoreClosed)?;
        response.await.map_err(|_| StoreClosed)
    }
}
