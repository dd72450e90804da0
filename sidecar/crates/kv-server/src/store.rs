//! A thread-safe handle to the store.

use std::{sync::Arc, time::Duration};

use gossip::WriteError;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    prefix_values::PrefixValues,
    thread::{KeyListing, PreviouslySeenKey, StoreCommand},
};

/// Reads and writes the store from any thread. Clones refer to the same store, and do not keep it running.
#[derive(Debug, Clone)]
pub struct KvHandle {
    commands: mpsc::UnboundedSender<StoreCommand>,
}

/// The store has stopped, because it was removed from the configuration or the process is exiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key-value store has stopped")]
pub struct StoreClosed;

impl KvHandle {
    pub(super) fn new(commands: mpsc::UnboundedSender<StoreCommand>) -> Self {
        Self { commands }
    }

    /// Returns the value of `key`, if any.
    pub async fn get(&self, key: &str) -> Result<Option<Arc<[u8]>>, StoreClosed> {
        self.send_and_await_reply(|reply| StoreCommand::Get { key: key.into(), reply }).await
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
        self.send_and_await_reply(|reply| StoreCommand::Put { key: key.into(), value, ttl, reply }).await
    }

    /// Sets `key` with a TTL if it has no value, and waits until all connected peers have it. Returns the
    /// number of those peers.
    pub async fn put_if_absent(
        &self,
        key: &str,
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<Result<usize, WriteError>, StoreClosed> {
        self.send_and_await_reply(|reply| StoreCommand::PutIfAbsent { key: key.into(), value, ttl, reply })
            .await
    }

    /// Watches the value of `key`. The channel closes when the store stops.
    ///
    /// First waits until the store has synced with its peers or timed out, because an unsynced store could
    /// return an outdated value.
    pub async fn watch(&self, key: &str) -> Result<watch::Receiver<Option<Arc<[u8]>>>, StoreClosed> {
        self.send_and_await_reply(|reply| StoreCommand::WatchKey { key: key.into(), reply }).await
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
        self.send_and_await_reply(|reply| StoreCommand::WatchPrefix {
            prefix: prefix.into(),
            known_keys,
            max_keys,
            reply,
        })
        .await
    }

    /// Like [`Self::watch`], for all keys with `prefix` and their values.
    pub(crate) async fn watch_values(
        &self,
        prefix: &str,
    ) -> Result<watch::Receiver<PrefixValues>, StoreClosed> {
        self.send_and_await_reply(|reply| StoreCommand::WatchValues { prefix: prefix.into(), reply }).await
    }

    pub(super) fn send(&self, command: StoreCommand) {
        if self.commands.send(command).is_err() {
            tracing::debug!("the key-value store has already stopped");
        }
    }

    async fn send_and_await_reply<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> StoreCommand,
    ) -> Result<T, StoreClosed> {
        let (reply, response) = oneshot::channel();
        self.commands.send(command(reply)).map_err(|_| StoreClosed)?;
        response.await.map_err(|_| StoreClosed)
    }
}
