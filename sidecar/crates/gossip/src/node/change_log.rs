//! Buffers changes until they are written to the journal.

use std::collections::VecDeque;

use super::expiry::Lease;
use crate::{store::EntryId, version::Version};

/// A deletion that has not been journaled yet.
#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) key: Box<[u8]>,
    pub(super) version: Version,
    /// Whether the key exists only on this node, in which case deleting it needs no tombstone.
    pub(super) is_local_only: bool,
    /// When the key will expire, if a write has shortened its lifetime. `None` if the key is already deleted.
    pub(super) lease: Option<Lease>,
}

/// The changes that have not been written to the journal yet. Nothing is recorded until journaling is enabled.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    deletions: Option<Vec<Deletion>>,
    /// The slots that have been written. Each is queued once, however often its value changes.
    slots: VecDeque<u32>,
    is_queued: Vec<bool>,
}

impl ChangeLog {
    pub(super) fn set_enabled(&mut self, enabled: bool) {
        self.deletions = enabled.then(|| self.deletions.take().unwrap_or_default());
    }

    pub(super) fn has_deletions(&self) -> bool {
        self.deletions.as_ref().is_some_and(|deletions| !deletions.is_empty())
    }

    #[inline]
    pub(super) fn record_value(&mut self, id: EntryId) {
        let (EntryId::Value(slot), Some(_)) = (id, &self.deletions) else { return };
        self.is_queued.resize(self.is_queued.len().max(slot as usize + 1), false);
        if !std::mem::replace(&mut self.is_queued[slot as usize], true) {
            self.slots.push_back(slot);
        }
    }

    pub(super) fn first_value(&self) -> Option<EntryId> {
        self.slots.front().copied().map(EntryId::Value)
    }

    pub(super) fn pop_value(&mut self) {
        self.slots.pop_front().into_iter().for_each(|slot| self.is_queued[slot as usize] = false);
    }

    pub(super) fn record_deletion(&mut self, key: &[u8], version: Version, is_local_only: bool) {
        if let Some(deletions) = &mut self.deletions {
            deletions.push(Deletion { key: key.into(), version, is_local_only, lease: None });
        }
    }

    /// Records a write that makes a key expire sooner. Even if a crash loses the new value, the key then
    /// still expires on time.
    pub(super) fn record_earlier_expiry(
        &mut self,
        key: &[u8],
        version: Version,
        is_unshared: bool,
        lease: Lease,
    ) {
        if let Some(deletions) = &mut self.deletions {
            deletions.push(Deletion {
                key: key.into(),
                version,
                is_local_only: is_unshared,
                lease: Some(lease),
            });
        }
    }

    pub(super) fn take(&mut self) -> Vec<Deletion> {
        self.deletions.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn clear(&mut self) {
        self.deletions.iter_mut().for_each(Vec::clear);
    }
}
