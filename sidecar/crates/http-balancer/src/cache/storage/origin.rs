//! Identifies a listener's origin in cache keys. The ID survives edits of the backends, which only force a
//! revalidation.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use crds::config::HttpListener;
use sha2::{Digest, Sha256};
use sidecar_s3_cache::{Cache, OriginId};
use tokio_util::task::AbortOnDropHandle;

use crate::cache::vary::{BackendsSalt, truncate_digest};

pub(in crate::cache) struct OriginIdentity {
    listener: String,
    pub(in crate::cache) backends_digest: [u8; 32],
    id: Arc<ArcSwap<OriginId>>,
    /// Updates `id` from the bucket.
    follower: OnceLock<AbortOnDropHandle<()>>,
}

impl OriginIdentity {
    /// Without a bucket, the ID derives from the listener's name. With one, it is that of the `previous`
    /// configuration or derives from the backends, until [`Self::follow_bucket`] finds the recorded one.
    pub(super) fn new(listener: &HttpListener, has_bucket: bool, previous: Option<&Self>) -> Self {
        let backends_digest = hash_backends(listener);
        let id = match has_bucket {
            true => previous.map_or(backends_digest, Self::id),
            false => Sha256::digest(&listener.name).into(),
        };
        let id = Arc::new(ArcSwap::from_pointee(id));
        Self { listener: listener.name.clone(), backends_digest, id, follower: OnceLock::new() }
    }

    /// Starts using the ID that is recorded in the bucket, unless that has already started.
    pub(super) fn follow_bucket(&self, bucket: &Cache) {
        self.follower.get_or_init(|| {
            let id = Arc::clone(&self.id);
            bucket.follow_origin_id(self.listener.clone(), self.id(), move |recorded| {
                id.store(Arc::new(recorded))
            })
        });
    }

    pub(in crate::cache) fn id(&self) -> OriginId {
        **self.id.load()
    }

    pub(in crate::cache) fn salt(&self) -> BackendsSalt {
        BackendsSalt(truncate_digest(self.id()) ^ truncate_digest(self.backends_digest))
    }
}

pub(in crate::cache) fn hash_backends(listener: &HttpListener) -> [u8; 32] {
    let mut digest = Sha256::new();
    for site in &listener.sites {
        // Serializing configuration types cannot fail.
        digest.update(serde_json::to_vec(&site.backends).unwrap_or_default());
        digest.update([0]);
    }
    digest.finalize().into()
}
