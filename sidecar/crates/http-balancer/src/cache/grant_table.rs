//! Holds more than a million grants in 30 MiB. Memory is allocated as the table fills.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const SHARDS: usize = 1024;
const MAX_GRANTS_PER_SHARD: usize = 1280;
const GROWTH_STEP: usize = 32;
/// Enough for the longest `revalidateAfter`, in milliseconds. That leaves four years for the table's age, after which
/// all grants appear to have expired.
const LIFETIME_BITS: u32 = 27;
const MAX_LIFETIME_MS: u64 = (1 << LIFETIME_BITS) - 1;

pub(super) struct GrantTable {
    /// Each is sorted by ID.
    shards: Box<[Mutex<Vec<PackedGrant>>]>,
    created_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    /// A keyed hash of the response that the caller may receive.
    pub(super) fingerprint: u32,
    /// The low bits of the revocation epoch in which the request started.
    pub(super) epoch: u32,
    pub(super) requested_at: Instant,
    pub(super) lifetime: Duration,
}

#[derive(Clone, Copy)]
struct PackedGrant {
    id: u64,
    fingerprint: u32,
    epoch: u32,
    /// The table's age at the request, followed by [`LIFETIME_BITS`] for the lifetime. Both are rounded down to
    /// milliseconds.
    times: u64,
}

impl GrantTable {
    pub(super) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| Mutex::default()).collect(), created_at: Instant::now() }
    }

    /// Returns a grant, which may have expired. `id` must be a keyed hash.
    pub(super) fn get(&self, id: u64) -> Option<Grant> {
        let shard = self.shard(id).lock();
        Some(self.unpack(shard[shard.binary_search_by_key(&id, |grant| grant.id).ok()?]))
    }

    pub(super) fn insert(&self, id: u64, grant: Grant) {
        let requested_ms = grant.requested_at.saturating_duration_since(self.created_at).as_millis() as u64;
        let times = requested_ms << LIFETIME_BITS | (grant.lifetime.as_millis() as u64).min(MAX_LIFETIME_MS);
        let packed = PackedGrant { id, fingerprint: grant.fingerprint, epoch: grant.epoch, times };
        let mut shard = self.shard(id).lock();
        if let Ok(index) = shard.binary_search_by_key(&id, |other| other.id) {
            shard[index] = packed;
            return;
        }
        if shard.len() == shard.capacity() {
            shard.retain(|other| other.requested_ms() + other.lifetime_ms() > requested_ms);
        }
        if shard.len() >= MAX_GRANTS_PER_SHARD {
            // Unlike the oldest grant, a random one is not the next that a repeated scan needs.
            shard.remove(fastrand::usize(..MAX_GRANTS_PER_SHARD));
        } else if shard.len() == shard.capacity() {
            shard.reserve_exact(GROWTH_STEP);
        }
        let index = shard.partition_point(|other| other.id < id);
        shard.insert(index, packed);
    }

    pub(super) fn remove(&self, id: u64) {
        self.shard(id).lock().retain(|grant| grant.id != id);
    }

    fn shard(&self, id: u64) -> &Mutex<Vec<PackedGrant>> {
        &self.shards[id as usize % SHARDS]
    }

    fn unpack(&self, packed: PackedGrant) -> Grant {
        Grant {
            fingerprint: packed.fingerprint,
            epoch: packed.epoch,
            requested_at: self.created_at + Duration::from_millis(packed.requested_ms()),
            lifetime: Duration::from_millis(packed.lifetime_ms()),
        }
    }
}

impl PackedGrant {
    fn requested_ms(self) -> u64 {
        self.times >> LIFETIME_BITS
    }

    fn lifetime_ms(self) -> u64 {
        self.times & MAX_LIFETIME_MS
    }
}

#[cfg(test)]
mod tests {
    use crds::config::MAX_IMMUTABLE_REVALIDATE_AFTER;

    use super::*;

    fn grant(table: &GrantTable, age_secs: u64) -> Grant {
        let requested_at = table.created_at + Duration::from_secs(age_secs);
        Grant { fingerprint: 1, epoch: 2, requested_at, lifetime: MAX_IMMUTABLE_REVALIDATE_AFTER.as_std() }
    }

    fn memory_bytes(table: &GrantTable) -> usize {
        table.shards.iter().map(|shard| shard.lock().capacity() * size_of::<PackedGrant>()).sum()
    }

    #[test]
    fn million_grants_fit() {
        let table = GrantTable::new();
        let grant = grant(&table, 400 * 86_400);
        let ids = || {
            let mut rng = fastrand::Rng::with_seed(1);
            (0..1_000_000).map(move |_| rng.u64(..))
        };
        ids().for_each(|id| table.insert(id, grant));
        assert!(ids().all(|id| table.get(id) == Some(grant)));
        assert!(memory_bytes(&table) < 24 << 20);
    }

    #[test]
    fn full_shard_stays_bounded_and_drops_expired_grants_first() {
        let table = GrantTable::new();
        let ids = |start: u64, count: u64| (start..start + count).map(|number| number * SHARDS as u64);
        ids(0, 3000).for_each(|id| table.insert(id, grant(&table, 0)));
        assert_eq!(memory_bytes(&table), (30 << 20) / SHARDS);
        ids(3000, 1280).for_each(|id| table.insert(id, grant(&table, 86_400)));
        assert!(ids(3000, 1280).all(|id| table.get(id).is_some()));
    }
}
