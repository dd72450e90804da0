//! The frames with which nodes pass on the IDs of their shares in counters.

use super::bytes::{ByteReader, DecodeError};

/// Tells a peer whether there are share IDs to claim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ShareOffer {
    pub(crate) held_count: u64,
    /// The sender is about to exit, so it gives up all of its IDs and claims none.
    pub(crate) is_retiring: bool,
}

impl ShareOffer {
    pub(super) fn read(reader: &mut ByteReader<'_>, held_count: u64) -> Result<Self, DecodeError> {
        Ok(Self { held_count, is_retiring: reader.read_u8()? != 0 })
    }
}
