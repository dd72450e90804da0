//! Keeps a stripe for a read that has begun, after the member has told that read's sidecar that it has it. The stripe
//! then outlasts an eviction or an overwrite. Nothing releases it if the client hangs up, so a reservation is short.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::cache::{record::ObjectRecord, storage::BodyRead, stripes::ReadId};

const LIFETIME: Duration = Duration::from_secs(60);
const MAX_RESERVATIONS: usize = 1024;

#[derive(Default)]
pub(in crate::cache) struct ReservedStripes(Mutex<HashMap<(ReadId, Range<u64>), ReservedStripe>>);

pub(in crate::cache) struct ReservedStripe {
    pub(in crate::cache) record: Arc<ObjectRecord>,
    pub(in crate::cache) body: BodyRead,
    expires_at: Instant,
}

impl ReservedStripes {
    /// Does nothing if there would be too many, or if they would hold more than `max_bytes`.
    pub(super) fn reserve(&self, id: ReadId, record: Arc<ObjectRecord>, body: BodyRead, max_bytes: u64) {
        let mut stripes = self.0.lock();
        // Concurrent reads of one stripe hold its bytes only once.
        let identify =
            |record: &ObjectRecord, range: &Range<u64>| (record.object.key(), record.id(), range.clone());
        let others = stripes.values().map(|stripe| identify(&stripe.record, &stripe.body.range));
        let distinct: HashSet<_> = others.chain([identify(&record, &body.range)]).collect();
        let total: u64 = distinct.iter().map(|(.., range)| range.end - range.start).sum();
        if total <= max_bytes && stripes.len() < MAX_RESERVATIONS {
            let expires_at = Instant::now() + LIFETIME;
            stripes.insert((id, body.range.clone()), ReservedStripe { record, body, expires_at });
        }
    }

    pub(super) fn find(&self, id: ReadId, range: Range<u64>) -> Option<Arc<ObjectRecord>> {
        self.0.lock().get(&(id, range)).map(|stripe| Arc::clone(&stripe.record))
    }

    pub(in crate::cache) fn take(&self, id: ReadId, range: Range<u64>) -> Option<ReservedStripe> {
        self.0.lock().remove(&(id, range))
    }

    pub(super) fn release_expired(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, stripe| stripe.expires_at > now);
    }
}
