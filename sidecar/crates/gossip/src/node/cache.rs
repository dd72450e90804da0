//! The state of the databases that are caches.
//!
//! A tombstone for each evicted key would fill the store too. Instead, a database has a *horizon*: its entries up
//! to that timestamp are gone, and are rejected if a peer offers them. Every earlier version of an evicted key
//! is below the horizon as well, so none can reappear. The horizon is the value of a reserved key.

use crate::{
    clock::Timestamp,
    database::{self, DATABASE_COUNT, ENCODED_PREFIX},
    store::tombstone_size_with_overhead,
};

/// Takes the place of the database in the key of a horizon.
const HORIZON_TAG: u8 = 0xff;

#[derive(Debug, Default)]
pub(super) struct Caches {
    /// One bit for each database from which this node evicts. It obeys the horizons of all databases.
    declared: u16,
    horizons: [Timestamp; DATABASE_COUNT as usize],
    has_horizons: bool,
    /// Whether the stored horizons may differ from `horizons`.
    pub(super) has_changed_horizons: bool,
    /// Saves a store that is full of other keys from searching for victims on each write.
    pub(super) may_have_values: bool,
    /// At least the size of the caches' tombstones.
    pub(super) max_tombstone_bytes: usize,
}

impl Caches {
    pub(super) fn declare(&mut self, databases: &[u8]) {
        let databases = databases.iter().filter(|number| **number < DATABASE_COUNT);
        let declared = databases.fold(0, |bits, number| bits | 1 << number);
        if declared != self.declared {
            self.declared = declared;
            self.may_have_values = true;
            self.max_tombstone_bytes = usize::MAX;
        }
    }

    pub(super) fn is_any_declared(&self) -> bool {
        self.declared != 0
    }

    pub(super) fn is_declared(&self, database: u8) -> bool {
        self.declared & 1 << database != 0
    }

    /// Returns the database of an entry if this node may evict it.
    pub(super) fn evicting_database(&self, key: &[u8], has_ttl: bool) -> Option<u8> {
        self.is_any_declared().then(|| evictable_in(key, has_ttl))?.filter(|number| self.is_declared(*number))
    }

    /// Returns whether the tombstone of `key` can be evicted, so that it needs no room.
    pub(super) fn evicts_tombstone(&self, key: &[u8]) -> bool {
        self.evicting_database(key, false).is_some()
    }

    pub(super) fn is_evicted(&self, key: &[u8], timestamp: Timestamp, has_ttl: bool) -> bool {
        self.has_horizons
            && evictable_in(key, has_ttl).is_some_and(|number| timestamp <= self.horizon(number))
    }

    pub(super) fn horizon(&self, database: u8) -> Timestamp {
        self.horizons[usize::from(database)]
    }

    /// Returns whether the horizon has risen.
    pub(super) fn raise_horizon(&mut self, database: u8, horizon: Timestamp) -> bool {
        let is_higher = horizon > self.horizon(database);
        if is_higher {
            self.horizons[usize::from(database)] = horizon;
            self.has_horizons = true;
        }
        is_higher
    }

    pub(super) fn record_entry(&mut self, key: &[u8], is_tombstone: bool, has_ttl: bool) {
        if key.get(ENCODED_PREFIX.len()) == Some(&HORIZON_TAG) && database::is_encoded(key) {
            self.has_changed_horizons = true;
        } else if self.evicting_database(key, has_ttl).is_some() {
            let bytes = if is_tombstone { tombstone_size_with_overhead(key) } else { 0 };
            self.max_tombstone_bytes = self.max_tombstone_bytes.saturating_add(bytes);
            self.may_have_values |= !is_tombstone;
        }
    }
}

pub(super) fn horizon_key(database: u8) -> Vec<u8> {
    database::encode(HORIZON_TAG, &[database])
}

/// Returns the database whose horizon applies to an entry. Database 0 also has the HTTP API's permanent keys, so
/// its horizon applies neither to those nor to the tombstones that hide them.
fn evictable_in(key: &[u8], has_ttl: bool) -> Option<u8> {
    database::decode(key).map(|(number, _)| number).filter(|number| *number != 0 || has_ttl)
}
