//! The interface through which listeners use the key-value store without depending on it.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::watch;

/// The value of a key in the store, or `None` if it is unset.
pub type SharedValue = Option<Arc<[u8]>>;

/// A key-value store shared by all replicas.
pub trait SharedStore: Send + Sync + 'static {
    /// Sets `key` with the given TTL if it has no value, and waits until the write has replicated.
    fn create(&self, key: &str, value: Vec<u8>, ttl: Duration) -> BoxFuture<'static, CreateOutcome>;

    fn put(&self, key: &str, value: Vec<u8>, ttl: Duration) -> BoxFuture<'static, ()>;

    /// Subscribes to the value of `key`. Returns `None` if the store has shut down.
    fn watch(&self, key: &str) -> BoxFuture<'static, Option<watch::Receiver<SharedValue>>>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateOutcome {
    /// The value was written and reached this many other replicas.
    Replicated(usize),
    /// The key already has a value.
    Exists,
    /// The store is full or unavailable.
    Rejected,
}
