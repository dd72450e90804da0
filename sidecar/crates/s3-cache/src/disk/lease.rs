//! Keeps the bytes of a range for a response that has begun, including those that are stored later. They stay
//! readable even if the object is overwritten, or its segments are due for eviction.

use std::{
    cell::Cell,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::{
    DiskFill, DiskObject, DiskRead,
    object::{FillView, LeasedRange},
    store::DiskStore,
};

pub struct DiskLease {
    store: Arc<DiskStore>,
    pub(super) object: Arc<DiskObject>,
    range: Arc<LeasedRange>,
    /// This lease's share of [`DiskStore::unread_bytes`].
    unread_bytes: u64,
    /// The offset up to which the holder has been told that it can rely on other responses, or 0.
    followed_end: Cell<u64>,
    is_patient: bool,
}

impl DiskLease {
    pub(super) fn new(store: &Arc<DiskStore>, object: Arc<DiskObject>, range: Range<u64>) -> Self {
        Self {
            store: Arc::clone(store),
            range: object.add_lease(range),
            object,
            unread_bytes: 0,
            followed_end: Cell::new(0),
            is_patient: false,
        }
    }

    /// Releases the bytes before `position`. Of the rest, `unread_bytes` were downloaded for this response.
    pub fn advance(&mut self, position: u64, unread_bytes: u64) {
        self.range.release_before(position);
        self.store.unread_bytes.fetch_add(unread_bytes.wrapping_sub(self.unread_bytes), Relaxed);
        self.unread_bytes = unread_bytes;
    }

    /// Follows other responses however slow they are, because the holder cannot request the bytes itself. Returns
    /// `false` if it already does.
    pub fn follow_slow_fills(&mut self) -> bool {
        !std::mem::replace(&mut self.is_patient, true)
    }

    /// Marks a fill as the holder's own, so that the lease relies only on the bytes that it has received.
    pub fn adopt(&self, fill: &DiskFill) {
        fill.progress().lease_id.store(self.id(), Relaxed);
    }

    /// Returns the first span of `range` that is stored. With `follows_fills`, bytes also count that another
    /// response is about to store. That response then learns that it is followed.
    pub fn find_span(&self, range: Range<u64>, follows_fills: bool) -> Option<Range<u64>> {
        let span = self.object.find_span(
            range,
            FillView { lease_id: Some(self.id()), follows_fills, is_patient: self.is_patient },
        )?;
        if follows_fills && span.end > self.followed_end.get() && !self.is_stored(&span) {
            self.object.add_follower(span.end);
            self.object.remove_follower(self.followed_end.replace(span.end));
        }
        Some(span)
    }

    fn is_stored(&self, span: &Range<u64>) -> bool {
        self.find_span(span.clone(), false).as_ref() == Some(span)
    }

    /// Starts reading a span that [`Self::find_span`] has returned.
    pub fn read(&self, span: Range<u64>) -> DiskRead {
        DiskRead::start_leased(&self.store, Arc::clone(&self.object), span, self.is_patient)
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.range).addr()
    }
}

impl Drop for DiskLease {
    fn drop(&mut self) {
        self.store.unread_bytes.fetch_sub(self.unread_bytes, Relaxed);
        self.object.remove_follower(self.followed_end.get());
        self.object.remove_lease(&self.range);
        self.store.remove_if_empty(&self.object);
    }
}
