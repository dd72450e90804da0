//! The last-writer-wins order of writes: by timestamp, then boot ID, then content hash. It is a strict total
//! order that all nodes share, so the same write wins regardless of arrival order.

use std::str::FromStr;

use crate::clock::Timestamp;

/// Uniquely identifies a write. It is the same on all nodes, so it serves as a strong ETag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{:016x}{boot_id:016x}{content_hash:016x}", timestamp.0)]
pub struct Version {
    /// The hybrid clock time of the write.
    pub timestamp: Timestamp,
    /// Random ID of the process that made the write. A renewal raises it instead of the timestamp.
    pub(crate) boot_id: u64,
    /// Keyed hash of the value, or [`TOMBSTONE_HASH`].
    pub(crate) content_hash: u64,
}

/// The content hash of a tombstone. It is higher than the hash of any value, so a tombstone overrides the
/// value with the same timestamp and boot ID, but nothing newer.
const TOMBSTONE_HASH: u64 = u64::MAX;

impl Version {
    /// Sorts below the version of every real write.
    pub(crate) const NONE: Self = Self { timestamp: Timestamp(0), boot_id: 0, content_hash: 0 };

    pub(crate) fn for_value(timestamp: Timestamp, boot_id: u64, hash: u64) -> Self {
        Self { timestamp, boot_id, content_hash: hash.min(TOMBSTONE_HASH - 1) }
    }

    pub(crate) fn for_tombstone(timestamp: Timestamp, boot_id: u64) -> Self {
        Self { timestamp, boot_id, content_hash: TOMBSTONE_HASH }
    }

    /// Returns the version of a tombstone that overrides this write but loses to any later write.
    pub(crate) fn to_tombstone(self) -> Self {
        Self { content_hash: TOMBSTONE_HASH, ..self }
    }

    /// Returns a version just above this one and its tombstone, with a timestamp of at least `earliest`.
    pub(crate) fn successor(self, earliest: Timestamp, hash: u64) -> Self {
        let rank = if earliest > self.timestamp { 0 } else { self.boot_id };
        Self::for_value(self.timestamp.max(earliest), rank.saturating_add(2), hash)
    }

    pub(crate) fn is_tombstone(self) -> bool {
        self.content_hash == TOMBSTONE_HASH
    }
}

/// The string is not a valid [`Version`], which consists of 48 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid version: expected 48 hexadecimal digits, as returned by GET")]
pub struct ParseVersionError;

impl FromStr for Version {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        if text.len() != 48 || !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(ParseVersionError);
        }
        let parse_field = |offset: usize| {
            u64::from_str_radix(&text[offset..offset + 16], 16).map_err(|_| ParseVersionError)
        };
        Ok(Self {
            timestamp: Timestamp(parse_field(0)?),
            boot_id: parse_field(16)?,
            content_hash: parse_field(32)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_round_trips_through_string() {
        let version = Version::for_value(Timestamp(0x1234), 7, 0xdead_beef);
        assert_eq!(version.to_string().parse(), Ok(version));
        for invalid in
            ["", "*", &version.to_string()[1..], &version.to_string().to_uppercase(), &"é".repeat(24)]
        {
            assert_eq!(invalid.parse::<Version>(), Err(ParseVersionError));
        }
    }

    #[test]
    fn tombstone_sorts_between_write_and_successor() {
        let value = Version::for_value(Timestamp(5), 7, u64::MAX);
        assert!(value < value.to_tombstone());
        assert!(value.to_tombstone() < Version::for_value(Timestamp(6), 0, 0));
    }
}
