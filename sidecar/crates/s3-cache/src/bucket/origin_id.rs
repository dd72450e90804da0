//! Keeps a listener's cache keys stable when its backends are edited.
//!
//! Cache keys include an origin ID, which earlier releases computed from the backends. The first sidecar that
//! uses a bucket records that value for its listener, and all later ones adopt it. Existing entries thus stay
//! valid, and sidecars of both releases can share them.

use std::{sync::Arc, time::Duration};

use sidecar_base::{backoff::Backoff, watched_file::sha256_digest};
use tokio::time::sleep;

use super::{client::PutCondition, store::CacheStore};
use crate::{Result, StoreError};

/// How often the record is read again. It disappears with a lifecycle rule or a new seal key.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

pub type OriginId = [u8; 32];

/// Calls `adopt` with the recorded ID, at first and after each refresh. Records `current` if there is none.
/// Runs until canceled.
pub(super) async fn follow(
    store: Arc<CacheStore>,
    listener: String,
    mut current: OriginId,
    adopt: impl Fn(OriginId),
) {
    let name = format!("origin-{}", hex::encode(&sha256_digest(listener.as_bytes())[..16]));
    let mut backoff = Backoff::default();
    loop {
        match read_or_record(&store, &name, current).await {
            Ok(Some(recorded)) => {
                current = recorded;
                adopt(recorded);
                backoff = Backoff::default();
                sleep(REFRESH_INTERVAL).await;
            }
            // The circuit breakers report a failing store.
            Ok(None) | Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

/// Returns `None` if the store is down or another sidecar has just recorded its ID.
async fn read_or_record(store: &CacheStore, name: &str, id: OriginId) -> Result<Option<OriginId>> {
    if !store.read_breaker.is_closed() {
        return Ok(None);
    }
    let bucket = Arc::clone(&store.bucket());
    let path = bucket.metadata_path(name);
    let condition = match bucket.get_small_object(&path, id.len() + 1).await? {
        Some((content, _)) if content.len() == id.len() => return Ok(content.try_into().ok()),
        Some(_) => PutCondition::Always,
        None => PutCondition::IfAbsent,
    };
    let is_recorded = match bucket.put_small_object(&path, id.to_vec(), condition).await {
        Err(StoreError::Failed { status: 501, .. }) => {
            bucket.put_small_object(&path, id.to_vec(), PutCondition::Always).await?
        }
        result => result?,
    };
    Ok(is_recorded.then_some(id))
}
