//! Inspects and empties cache directories for `sidecar cache`. Sidecars may be using them at the same time:
//! they notice when a file is deleted.

use std::{collections::HashSet, io, path::Path};

use super::{
    index::{self, KeyPrefix},
    slot::SlotFiles,
};
use crate::{CacheUsage, VerifyReport};

/// Slots are at `NAME/LISTENER/SLOT` below the configured directory.
const MAX_SLOT_DEPTH: u32 = 3;

/// All segments below a directory.
pub struct DiskDirectory {
    slots: Vec<SlotFiles>,
}

impl DiskDirectory {
    pub fn open(directory: &Path) -> io::Result<Self> {
        Ok(Self { slots: SlotFiles::find_all(directory, MAX_SLOT_DEPTH)? })
    }

    /// Counts the indexed objects and the size of all data files.
    pub fn usage(&self) -> io::Result<CacheUsage> {
        let mut keys = HashSet::new();
        let mut bytes = 0;
        for (slot, number) in self.segments()? {
            keys.extend(indexed_keys(slot, number));
            bytes +=
                slot.open_data_file(number).and_then(|file| file.metadata()).map_or(0, |file| file.len());
        }
        Ok(CacheUsage { objects: keys.len() as u64, bytes })
    }

    /// Deletes all segments, and returns the number of objects that they held.
    pub fn purge(&self) -> io::Result<u64> {
        let objects = self.usage()?.objects;
        self.segments()?.into_iter().try_for_each(|(slot, number)| slot.remove_segment(number))?;
        Ok(objects)
    }

    /// Reads all indexed extents, and deletes each segment that has a damaged one.
    pub fn verify(&self) -> io::Result<VerifyReport> {
        let mut valid = HashSet::new();
        let mut corrupt = HashSet::new();
        for (slot, number) in self.segments()? {
            match is_segment_intact(slot, number) {
                Ok(true) => valid.extend(indexed_keys(slot, number)),
                // A running sidecar has not indexed the segment yet, or has just evicted it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
                Ok(false) | Err(_) => {
                    corrupt.extend(indexed_keys(slot, number));
                    slot.remove_segment(number)?;
                }
            }
        }
        let valid_objects = valid.difference(&corrupt).count() as u64;
        Ok(VerifyReport { valid_objects, corrupt_objects: corrupt.len() as u64 })
    }

    fn segments(&self) -> io::Result<Vec<(&SlotFiles, u64)>> {
        let mut segments = Vec::new();
        for slot in &self.slots {
            segments.extend(slot.segment_numbers()?.into_iter().map(|number| (slot, number)));
        }
        Ok(segments)
    }
}

fn indexed_keys(slot: &SlotFiles, number: u64) -> impl Iterator<Item = KeyPrefix> {
    slot.read_index(number).unwrap_or_default().into_iter().map(|(entry, _)| index::prefix(&entry.key))
}

fn is_segment_intact(slot: &SlotFiles, number: u64) -> io::Result<bool> {
    let entries = slot.read_index(number)?;
    let file = slot.open_data_file(number)?;
    for span in entries.iter().flat_map(|(entry, _)| &entry.spans) {
        if !span.is_intact(&file)? {
            return Ok(false);
        }
    }
    Ok(true)
}
