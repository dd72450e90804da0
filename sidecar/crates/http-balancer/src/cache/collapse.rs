//! Collapses concurrent misses for the same bytes. The first request goes to the origin. The others wait for
//! its response headers, and can then be revalidated and served from the fill.

use std::{
    collections::{HashMap, hash_map::Entry},
    time::Duration,
};

use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_s3_cache::CacheKey;
use tokio::{sync::watch, time::timeout};

use super::request::RequestedRange;

/// How long a request waits for the response headers of another.
const MAX_WAIT: Duration = Duration::from_secs(2);
const MAX_UNCACHEABLE_KEYS: usize = 4096;

pub(super) struct PendingMisses {
    /// Each channel closes when its leader has received a response.
    leaders: Mutex<HashMap<(CacheKey, RequestedRange), watch::Sender<()>>>,
    /// Objects whose last response was not stored or was slow, so that waiting would be pointless.
    uncacheable: Map<CacheKey, ()>,
}

pub(super) enum MissRole<'a> {
    Leader(LeaderGuard<'a>),
    Follower(watch::Receiver<()>),
    Independent,
}

/// Releases the followers when it is dropped.
pub(super) struct LeaderGuard<'a> {
    misses: &'a PendingMisses,
    id: (CacheKey, RequestedRange),
}

impl PendingMisses {
    pub(super) fn new() -> Self {
        Self { leaders: Mutex::default(), uncacheable: Map::new(MAX_UNCACHEABLE_KEYS) }
    }

    pub(super) fn join(&self, key: CacheKey, range: RequestedRange) -> MissRole<'_> {
        if self.uncacheable.get(&key).is_some() {
            return MissRole::Independent;
        }
        match self.leaders.lock().entry((key, range)) {
            Entry::Occupied(leader) => MissRole::Follower(leader.get().subscribe()),
            Entry::Vacant(entry) => {
                entry.insert(watch::Sender::new(()));
                MissRole::Leader(LeaderGuard { misses: self, id: (key, range) })
            }
        }
    }

    pub(super) async fn wait_for_leader(&self, key: CacheKey, mut leader: watch::Receiver<()>) {
        if timeout(MAX_WAIT, leader.changed()).await.is_err() {
            self.record_response(key, false);
        }
    }

    pub(super) fn record_response(&self, key: CacheKey, is_stored: bool) {
        match is_stored {
            true => drop(self.uncacheable.remove(&key)),
            false => self.uncacheable.insert(key, ()),
        }
    }
}

impl Drop for LeaderGuard<'_> {
    fn drop(&mut self) {
        self.misses.leaders.lock().remove(&self.id);
    }
}
