//! Implements [`SharedStore`] for the key-value store. Replicas use it to coordinate which of them refreshes
//! an OIDC login session.

use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use gossip::WriteError;
use sidecar_core::shared_store::{CreateOutcome, SharedStore, SharedValue};
use tokio::sync::watch;

use super::KvHandle;

impl SharedStore for KvHandle {
    fn create(&self, key: &str, value: Vec<u8>, ttl: Duration) -> BoxFuture<'static, CreateOutcome> {
        let store = self.clone();
        let key = key.to_owned();
        let created = async move {
            match store.put_if_absent(&key, value, ttl).await {
                Ok(Ok(peers)) => CreateOutcome::Replicated(peers),
                Ok(Err(WriteError::ConditionFailed { .. })) => CreateOutcome::Exists,
                Ok(Err(_)) | Err(_) => CreateOutcome::Rejected,
            }
        };
        created.boxed()
    }

    fn put(&self, key: &str, value: Vec<u8>, ttl: Duration) -> BoxFuture<'static, ()> {
        let store = self.clone();
        let key = key.to_owned();
        // Ignore errors, because a replica that does not receive the value asks the OIDC issuer itself.
        async move { drop(store.put_with_ttl(&key, value, Some(ttl)).await) }.boxed()
    }

    fn watch(&self, key: &str) -> BoxFuture<'static, Option<watch::Receiver<SharedValue>>> {
        let store = self.clone();
        let key = key.to_owned();
        async move { Self::watch(&store, &key).await.ok() }.boxed()
    }
}
