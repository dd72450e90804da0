//! Reserves room for bytes that no client has asked for yet, so that storing them evicts nothing.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// A reservation adds this much for the response's headers, and a thousandth of its length for the extents.
const HEADER_BYTES: u64 = 4 << 10;

#[derive(Default)]
pub struct DiskRoom {
    /// The bytes that the writer thread could add without an eviction.
    pub(super) free_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
}

/// Counts against the room until it is dropped.
pub struct DiskReservation {
    room: Arc<DiskRoom>,
    bytes: u64,
}

impl DiskRoom {
    pub fn unreserved_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed).saturating_sub(self.reserved_bytes.load(Relaxed))
    }

    /// Returns `None` if a response of this length might cause an eviction.
    pub fn reserve(self: &Arc<Self>, length: u64) -> Option<DiskReservation> {
        let bytes = length.checked_add(length / 1000 + HEADER_BYTES)?;
        let free_bytes = self.free_bytes.load(Relaxed);
        let add = |reserved: u64| reserved.checked_add(bytes).filter(|sum| *sum <= free_bytes);
        self.reserved_bytes.try_update(Relaxed, Relaxed, add).ok()?;
        Some(DiskReservation { room: Arc::clone(self), bytes })
    }
}

impl Drop for DiskReservation {
    fn drop(&mut self) {
        self.room.reserved_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
