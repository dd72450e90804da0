//! Lets a client read a value at its own pace without a private copy. The value is copied only if it is
//! overwritten or removed in the meantime, and all of its readers then share that copy.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::Arc,
};

use super::slots::SlotId;

/// Maximum total size of the replaced values that are kept for readers. The oldest are dropped first.
const MAX_REPLACED_BYTES: usize = 16 << 20;

/// A handle to a value as it was when [`Node::pin`](crate::Node::pin) was called.
#[derive(Debug, Clone)]
pub struct PinnedValue(Arc<PinId>);

#[derive(Debug)]
struct PinId {
    slot: SlotId,
    serial: u64,
}

#[derive(Debug, Default)]
pub(super) struct Pins {
    /// Readers add to this while they borrow values from the store.
    stored: RefCell<BTreeMap<SlotId, Arc<PinId>>>,
    /// Keyed by serial number.
    replaced: BTreeMap<u64, (Arc<PinId>, Box<[u8]>)>,
    replaced_bytes: usize,
    last_serial: Cell<u64>,
}

impl Pins {
    pub(super) fn pin(&self, slot: SlotId) -> PinnedValue {
        let serial = self.last_serial.get() + 1;
        self.last_serial.set(serial);
        let mut stored = self.stored.borrow_mut();
        let pin = stored.entry(slot).or_insert_with(|| Arc::new(PinId { slot, serial }));
        PinnedValue(Arc::clone(pin))
    }

    /// Returns the slot that still holds the value, if any.
    pub(super) fn slot(&self, PinnedValue(pin): &PinnedValue) -> Option<SlotId> {
        Arc::ptr_eq(self.stored.borrow().get(&pin.slot)?, pin).then_some(pin.slot)
    }

    pub(super) fn replaced_value(&self, PinnedValue(pin): &PinnedValue) -> Option<&[u8]> {
        let (owner, value) = self.replaced.get(&pin.serial)?;
        // A pin from another store can have the same serial number.
        Arc::ptr_eq(owner, pin).then_some(value)
    }

    /// Copies a value that is about to change, if it has readers.
    pub(super) fn preserve(&mut self, slot: SlotId, value: &[u8]) {
        let Some(pin) = self.stored.get_mut().remove(&slot).filter(has_readers) else { return };
        self.replaced_bytes += value.len();
        if self.replaced_bytes > MAX_REPLACED_BYTES {
            self.prune();
        }
        while self.replaced_bytes > MAX_REPLACED_BYTES
            && let Some((_, (_, oldest))) = self.replaced.pop_first()
        {
            self.replaced_bytes -= oldest.len();
        }
        self.replaced.insert(pin.serial, (pin, value.into()));
    }

    /// Forgets the values whose readers have finished.
    pub(super) fn prune(&mut self) {
        self.stored.get_mut().retain(|_, pin| has_readers(pin));
        for (_, (_, value)) in self.replaced.extract_if(.., |_, (pin, _)| !has_readers(pin)) {
            self.replaced_bytes -= value.len();
        }
    }
}

fn has_readers(pin: &Arc<PinId>) -> bool {
    Arc::strong_count(pin) > 1
}
