//! Remembers recent writes, so that each ends the grants that it may affect. That includes the grants that
//! requests in flight are about to get.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Instant,
};

use parking_lot::RwLock;
use sidecar_http_types::message::RequestHead;

use super::write_scope::{self, PathId, WriteScope};
use crate::stream::BodyTap;

/// Beyond this number, all grants are revoked and the paths are forgotten. An object takes up to three.
const MAX_PATHS: usize = 24 * 1024;

#[derive(Default)]
pub(super) struct Revocations {
    /// Incremented by each reload, and by each write while `latest` is locked.
    epoch: AtomicU64,
    latest: RwLock<LatestWrites>,
    reload_epoch: AtomicU64,
}

#[derive(Default)]
struct LatestWrites {
    any: Option<Write>,
    everything: Option<Write>,
    paths: HashMap<PathId, Write>,
}

#[derive(Clone, Copy)]
pub(super) struct Write {
    epoch: u64,
    pub(super) at: Instant,
}

/// Revokes a write's grants when it ends, in whatever way. It is attached to the response body, because
/// `CompleteMultipartUpload` takes effect only after its headers were sent.
pub(super) struct WriteGuard {
    revocations: Arc<Revocations>,
    scope: WriteScope,
}

impl Revocations {
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(SeqCst)
    }

    pub(super) fn record(&self, scope: &WriteScope) {
        let mut latest = self.latest.write();
        let write = Write { epoch: self.epoch.fetch_add(1, SeqCst) + 1, at: Instant::now() };
        latest.any = Some(write);
        match scope {
            WriteScope::Paths(paths) if latest.paths.len() + paths.len() <= MAX_PATHS => {
                latest.paths.extend(paths.iter().map(|path| (*path, write)));
            }
            _ => {
                latest.everything = Some(write);
                latest.paths = HashMap::new();
            }
        }
    }

    /// Revokes this sidecar's own grants. Unlike a write, a reload leaves those of other members usable.
    pub(super) fn record_reload(&self) {
        self.reload_epoch.store(self.epoch.fetch_add(1, SeqCst) + 1, SeqCst);
    }

    /// Returns `true` if a write or reload after `epoch` may have changed the response to a read.
    pub(super) fn is_revoked_since(&self, epoch: u64, request: &RequestHead) -> bool {
        if self.epoch() == epoch {
            return false;
        }
        self.reload_epoch.load(SeqCst) > epoch
            || self.last_write(request).is_some_and(|write| write.epoch > epoch)
    }

    /// Returns the last write that may have changed the response to a read.
    pub(super) fn last_write(&self, request: &RequestHead) -> Option<Write> {
        let any = self.latest.read().any?;
        let Some(paths) = write_scope::read_dependencies(request) else { return Some(any) };
        let latest = self.latest.read();
        let writes = paths.iter().filter_map(|path| latest.paths.get(path).copied());
        writes.chain(latest.everything).max_by_key(|write| write.epoch)
    }
}

impl WriteGuard {
    /// Creates a guard that covers everything until the write's scope is known.
    pub(super) fn new(revocations: &Arc<Revocations>) -> Self {
        Self { revocations: Arc::clone(revocations), scope: WriteScope::Everything }
    }

    /// Revokes the grants in `scope` now, and again when the write ends.
    pub(super) fn revoke(&mut self, scope: WriteScope) {
        self.revocations.record(&scope);
        self.scope = scope;
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        self.revocations.record(&self.scope);
    }
}

impl BodyTap for WriteGuard {
    fn is_active(&self) -> bool {
        false
    }

    fn push(&mut self, _: &[u8]) {}
}
