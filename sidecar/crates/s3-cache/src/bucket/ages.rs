//! Tracks when objects were last used and selects those to evict, in constant memory.

use crate::CacheKey;

/// Each histogram bucket is about 4% wider than the previous one.
const AGE_BUCKETS_PER_POWER_OF_TWO: f64 = 16.0;
const AGE_BUCKET_COUNT: usize = 32 * 16 + 1;

/// Histogram of stored bytes by time since last use.
pub(super) struct AgeHistogram([u64; AGE_BUCKET_COUNT]);

/// The age threshold for eviction. All objects in older histogram buckets are evicted. Objects in the cutoff
/// bucket itself are only evicted until enough bytes are freed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EvictionCutoff {
    cutoff_age_bucket: usize,
    bytes_to_evict_at_cutoff: u64,
}

impl AgeHistogram {
    pub(super) fn new() -> Self {
        Self([0; AGE_BUCKET_COUNT])
    }

    pub(super) fn add(&mut self, age_minutes: u32, bytes: u64) {
        self.0[age_bucket(age_minutes)] += bytes;
    }

    pub(super) fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the cutoff that leaves at most `max_bytes` in the store.
    pub(super) fn eviction_cutoff(&self, max_bytes: u64) -> EvictionCutoff {
        let mut retained = 0;
        for (bucket, bytes) in self.0.iter().enumerate() {
            retained += bytes;
            if retained > max_bytes {
                return EvictionCutoff {
                    cutoff_age_bucket: bucket,
                    bytes_to_evict_at_cutoff: retained - max_bytes,
                };
            }
        }
        EvictionCutoff { cutoff_age_bucket: AGE_BUCKET_COUNT, bytes_to_evict_at_cutoff: 0 }
    }
}

impl EvictionCutoff {
    /// Returns `true` if an object of this age and size should be evicted. Objects right at the cutoff age
    /// are only evicted until enough bytes are freed.
    pub(super) fn should_evict(&mut self, age_minutes: u32, bytes: u64) -> bool {
        let bucket = age_bucket(age_minutes);
        if bucket == self.cutoff_age_bucket && self.bytes_to_evict_at_cutoff > 0 {
            self.bytes_to_evict_at_cutoff = self.bytes_to_evict_at_cutoff.saturating_sub(bytes);
            return true;
        }
        bucket > self.cutoff_age_bucket
    }
}

fn age_bucket(minutes: u32) -> usize {
    ((f64::from(minutes) + 1.0).log2() * AGE_BUCKETS_PER_POWER_OF_TWO) as usize
}

/// Number of slots in the [`LastReadTable`]. Objects that hash to the same slot share the most recent read
/// time.
const LAST_READ_TABLE_SLOTS: usize = 1 << 19;

/// The last recorded read of each object, in minutes since the Unix epoch.
pub(super) struct LastReadTable(Vec<u32>);

impl LastReadTable {
    /// Size of the encoded table in bytes.
    pub(super) const ENCODED_LEN: usize = LAST_READ_TABLE_SLOTS * size_of::<u32>();

    /// Decodes a table. Returns an empty one if `bytes` has the wrong length.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut slots = vec![0; LAST_READ_TABLE_SLOTS];
        if bytes.len() == Self::ENCODED_LEN {
            let (encoded, _) = bytes.as_chunks();
            slots.iter_mut().zip(encoded).for_each(|(slot, encoded)| *slot = u32::from_be_bytes(*encoded));
        }
        Self(slots)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|minute| minute.to_be_bytes()).collect()
    }

    pub(super) fn record(&mut self, short_hash: u32, minute: u32) {
        let slot = &mut self.0[short_hash as usize % LAST_READ_TABLE_SLOTS];
        *slot = minute.max(*slot);
    }

    pub(super) fn last_read_minute(&self, key: CacheKey) -> u32 {
        self.0[key.short_hash() as usize % LAST_READ_TABLE_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn evicts_oldest_until_rest_fits(
            objects in vec((0u32..2_000_000, 1u64..1000), 1..200), max_bytes in 0u64..100_000,
        ) {
            let mut ages = AgeHistogram::new();
            objects.iter().for_each(|(minutes, bytes)| ages.add(*minutes, *bytes));
            let total = objects.iter().map(|(_, bytes)| bytes).sum::<u64>();
            prop_assert_eq!(ages.total(), total);
            let mut cutoff = ages.eviction_cutoff(max_bytes);
            let (evicted, kept): (Vec<_>, Vec<_>) = objects.iter().partition(|(age, bytes)| cutoff.should_evict(*age, *bytes));
            let remaining = kept.iter().map(|(_, bytes)| bytes).sum::<u64>();
            prop_assert!(remaining <= max_bytes);
            // At most one object too many is evicted.
            prop_assert!(evicted.is_empty() || remaining + 1000 > max_bytes.min(total));
            // No retained object is in an older bucket than an evicted one.
            let youngest = evicted.iter().map(|(age, _)| *age).min().unwrap_or(u32::MAX);
            prop_assert!(kept.iter().all(|(age, _)| age_bucket(*age) <= age_bucket(youngest)));
        }
    }

    #[test]
    fn last_read_table_round_trips() {
        let key = |first| CacheKey([first; 32]);
        let mut table = LastReadTable::decode(b"something else");
        table.record(key(1).short_hash(), 70);
        table.record(key(1).short_hash(), 50);
        let table = LastReadTable::decode(&table.encode());
        assert_eq!((table.last_read_minute(key(1)), table.last_read_minute(key(2))), (70, 0));
    }
}
