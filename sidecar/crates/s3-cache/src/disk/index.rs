//! The in-memory index of a disk tier. Performs no I/O.
//!
//! Only recently used objects are *loaded*, with their headers and extents. Of all others, the index keeps just
//! the places of their entries in the index files of sealed segments.

use std::{
    collections::{BTreeMap, HashMap},
    ops::RangeInclusive,
    path::PathBuf,
    sync::{Arc, Weak},
};

use super::{
    index_file::{self, EntryLocation, IndexEntry},
    object::DiskObject,
    segment::Segment,
};
use crate::CacheKey;

/// The memory of one [`Listing`], including its share of a partly filled tree node.
const LISTING_BYTES: u64 = 48;

/// The start of a key. Two objects with the same prefix replace each other, as two versions do.
pub(super) type KeyPrefix = [u8; 8];

#[derive(Default)]
pub(super) struct Index {
    loaded: HashMap<KeyPrefix, Arc<DiskObject>>,
    /// The entries of all objects, by key and segment number.
    listings: BTreeMap<(KeyPrefix, u32), Listing>,
    /// The sealed segments and the paths of their index files.
    segments: HashMap<u32, (Arc<Segment>, PathBuf)>,
    unloaded_count: u64,
    /// Removed objects that were still in use. Their extents must not keep evicted files open.
    retired: Vec<Weak<DiskObject>>,
}

struct Listing {
    location: EntryLocation,
    /// Whether the entry had the object's latest headers when the object was unloaded, and they were valid.
    is_confirmed: bool,
}

/// An entry that must be read to load an object.
pub(super) struct EntrySource {
    pub(super) segment: Arc<Segment>,
    pub(super) path: PathBuf,
    pub(super) location: EntryLocation,
}

impl Index {
    pub(super) fn get(&self, key: &CacheKey) -> Option<&Arc<DiskObject>> {
        self.loaded.get(&prefix(key)).filter(|object| object.key == *key)
    }

    pub(super) fn is_current(&self, object: &Arc<DiskObject>) -> bool {
        self.get(&object.key).is_some_and(|current| Arc::ptr_eq(current, object))
    }

    pub(super) fn is_unloaded(&self, key: &CacheKey) -> bool {
        !self.loaded.contains_key(&prefix(key)) && self.is_listed(prefix(key))
    }

    fn is_listed(&self, prefix: KeyPrefix) -> bool {
        self.listings.range(listings_of(prefix)).next().is_some()
    }

    fn contains(&self, prefix: KeyPrefix) -> bool {
        self.loaded.contains_key(&prefix) || self.is_listed(prefix)
    }

    pub(super) fn loaded_objects(&self) -> impl Iterator<Item = &Arc<DiskObject>> {
        self.loaded.values()
    }

    pub(super) fn object_count(&self) -> u64 {
        self.loaded.len() as u64 + self.unloaded_count
    }

    pub(super) fn listing_bytes(&self) -> u64 {
        self.listings.len() as u64 * LISTING_BYTES
    }

    /// Adds a new object. Returns `true` if it replaces another.
    pub(super) fn insert(&mut self, object: Arc<DiskObject>) -> bool {
        let has_replaced = self.remove(&object.key);
        self.loaded.insert(prefix(&object.key), object);
        has_replaced
    }

    /// Returns `false` if there was no such object.
    pub(super) fn remove(&mut self, key: &CacheKey) -> bool {
        let was_listed = self.listings.extract_if(listings_of(prefix(key)), |_, _| true).count() > 0;
        let object = self.loaded.remove(&prefix(key));
        let was_loaded = object.is_some();
        if let Some(object) = object.filter(|object| Arc::strong_count(object) > 1 && !object.is_empty()) {
            self.retired.retain(|object| object.strong_count() > 0);
            self.retired.push(Arc::downgrade(&object));
        }
        self.unloaded_count -= u64::from(was_listed && !was_loaded);
        was_listed || was_loaded
    }

    pub(super) fn add_segment(&mut self, segment: &Arc<Segment>, index_path: PathBuf) {
        self.segments.insert(short_number(segment), (Arc::clone(segment), index_path));
    }

    pub(super) fn add_listing(&mut self, key: &CacheKey, segment: &Segment, location: EntryLocation) {
        self.unloaded_count += u64::from(!self.contains(prefix(key)));
        self.listings.insert((prefix(key), short_number(segment)), Listing { location, is_confirmed: false });
    }

    /// Keeps objects from being loaded with extents in a segment. Returns those that may already have some.
    pub(super) fn remove_segment(&mut self, segment: &Segment) -> Vec<Arc<DiskObject>> {
        self.segments.remove(&short_number(segment));
        self.loaded.values().cloned().chain(self.retired.iter().filter_map(Weak::upgrade)).collect()
    }

    /// Removes a segment's listings for the keys that start with `first_byte`, so that the caller can release
    /// its lock in between. Returns the number of objects that are gone as a result.
    pub(super) fn remove_listings(&mut self, segment: &Segment, first_byte: u8) -> u64 {
        let bound = |rest: u8| [first_byte, rest, rest, rest, rest, rest, rest, rest];
        let keys = (bound(0), 0)..=(bound(u8::MAX), u32::MAX);
        let removed: Vec<_> =
            self.listings.extract_if(keys, |key, _| key.1 == short_number(segment)).collect();
        let gone = removed.iter().filter(|((prefix, _), _)| !self.contains(*prefix)).count() as u64;
        self.unloaded_count -= gone;
        gone
    }

    /// Returns where an object's entries are, the newest first.
    pub(super) fn entry_sources(&self, key: &CacheKey) -> Vec<EntrySource> {
        let listings = self.listings.range(listings_of(prefix(key))).rev();
        let sources = listings.filter_map(|((_, number), listing)| {
            let (segment, path) = self.segments.get(number)?.clone();
            Some(EntrySource { segment, path, location: listing.location })
        });
        sources.collect()
    }

    /// Builds an object from the entries that were read from its [sources](Self::entry_sources). Ignores those
    /// that have been evicted in the meantime.
    pub(super) fn load(
        &mut self,
        key: &CacheKey,
        entries: Vec<(Arc<Segment>, IndexEntry)>,
    ) -> Option<Arc<DiskObject>> {
        if !self.is_unloaded(key) {
            return None;
        }
        let mut object = None;
        for (segment, entry) in entries {
            let number = short_number(&segment);
            let is_live = self.segments.get(&number).is_some_and(|(live, _)| Arc::ptr_eq(live, &segment));
            let listing = self.listings.get(&(prefix(key), number));
            let Some(listing) = listing.filter(|_| is_live && entry.key == *key) else { continue };
            let object = object.get_or_insert_with(|| {
                let object = DiskObject::new(*key, entry.version.clone(), true);
                if !listing.is_confirmed {
                    object.require_revalidation();
                }
                Arc::new(object)
            });
            if !object.add_entry(&segment, &entry) {
                self.listings.remove(&(prefix(key), number));
            }
        }
        let object = object?;
        self.loaded.insert(prefix(key), Arc::clone(&object));
        self.unloaded_count -= 1;
        Some(object)
    }

    /// Frees the memory of an object, unless a read, a fill or the active segment uses it. An object that is
    /// in no index file is lost.
    pub(super) fn unload(&mut self, key: &CacheKey) -> Option<Arc<DiskObject>> {
        self.get(key).filter(|object| Arc::strong_count(object) == 1)?;
        let object = self.loaded.remove(&prefix(key))?;
        for ((_, number), listing) in self.listings.range_mut(listings_of(prefix(key))) {
            listing.is_confirmed = !object.needs_revalidation()
                && self.segments.get(number).is_some_and(|(segment, _)| {
                    index_file::is_stored_at(&object.entry_for(segment), listing.location)
                });
        }
        self.unloaded_count += u64::from(self.is_listed(prefix(key)));
        Some(object)
    }
}

pub(super) fn prefix(key: &CacheKey) -> KeyPrefix {
    key.0.first_chunk().copied().unwrap_or_default()
}

fn listings_of(prefix: KeyPrefix) -> RangeInclusive<(KeyPrefix, u32)> {
    (prefix, 0)..=(prefix, u32::MAX)
}

/// Shortens a segment's number to the 32 bits that file names allow.
fn short_number(segment: &Segment) -> u32 {
    segment.number as u32
}
