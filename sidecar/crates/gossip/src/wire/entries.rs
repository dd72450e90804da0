//! The encoding of entries in frames and snapshots. Value hashes are never transmitted, so a peer cannot
//! forge them.

use std::time::Duration;

use super::{
    MAX_BATCH_BYTES, MAX_LIST_LEN,
    bytes::{ByteReader, DecodeError, EncodeExt},
};
use crate::{MAX_KEY_LEN, MAX_VALUE_LEN, clock::Timestamp, store::StoredEntry, version::Version};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WireEntry<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) timestamp: Timestamp,
    pub(crate) boot_id: u64,
    /// `None` for a tombstone.
    pub(crate) value: Option<&'a [u8]>,
    /// How long the value lives unless it is renewed. Encoded in a separate list after all entries.
    pub(crate) ttl: Option<Ttl>,
}

/// A value's time to live, as encoded in frames and snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_ctor::ctor)]
pub(crate) struct Ttl {
    /// The TTL that the client requested.
    pub(crate) total: Duration,
    /// The time until the value expires. It is relative, so that clock skew does not affect it. A stored
    /// snapshot may lack it.
    #[ctor(default)]
    pub(crate) remaining: Option<Duration>,
    /// Timestamp and boot ID of the write that first stored the value. Renewing the TTL does not change them.
    #[ctor(default)]
    pub(crate) original_write: Option<(Timestamp, u64)>,
}

/// Tag of the TTL list. Sections that newer releases add after the entries use other tags.
const TTL_LIST_TAG: u8 = 1;

/// Tag of the encoded section that follows the TTL list. That section holds [`Ttl::remaining`] and
/// [`Ttl::original_write`] for each TTL.
const REMAINING_TTL_TAG: u8 = 2;

impl<'a> WireEntry<'a> {
    pub(crate) fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        let key = reader.read_bytes(MAX_KEY_LEN)?;
        let timestamp = Timestamp(reader.read_u64()?);
        (!key.is_empty() && timestamp <= Timestamp::MAX).ok_or(DecodeError)?;
        let boot_id = reader.read_u64()?;
        let value = match reader.read_len(MAX_VALUE_LEN + 1)? {
            0 => None,
            length => Some(reader.read_slice(length - 1)?),
        };
        Ok(Self { key, timestamp, boot_id, value, ttl: None })
    }

    pub(crate) fn tombstone_if_expired(&self) -> Self {
        let has_expired = self.ttl.is_some_and(|ttl| ttl.remaining == Some(Duration::ZERO));
        if has_expired { Self { value: None, ttl: None, ..*self } } else { *self }
    }

    pub(crate) fn read_all(reader: &mut ByteReader<'a>) -> Result<Vec<Self>, DecodeError> {
        (0..reader.read_len(MAX_LIST_LEN)?).map(|_| Self::read(reader)).collect()
    }

    /// Like [`Self::read_all`], but also reads the TTLs written by [`EntryBatch::write_with_ttls`].
    pub(crate) fn read_all_with_ttls(reader: &mut ByteReader<'a>) -> Result<Vec<Self>, DecodeError> {
        let mut items = Self::read_all(reader)?;
        Self::read_ttls(reader, &mut items)?;
        Ok(items)
    }

    pub(crate) fn read_ttls(reader: &mut ByteReader<'a>, items: &mut [Self]) -> Result<(), DecodeError> {
        if reader.read_u8() != Ok(TTL_LIST_TAG) {
            return Ok(());
        }
        let mut ttls = Vec::new();
        for _ in 0..reader.read_len(items.len())? {
            let index = reader.read_len(MAX_LIST_LEN)?;
            ttls.push((index, Ttl::new(Duration::from_millis(reader.read_varint()?))));
        }
        let has_remaining = reader.read_u8() == Ok(REMAINING_TTL_TAG);
        for (index, mut ttl) in ttls {
            if has_remaining {
                ttl.remaining = Some(Duration::from_millis(reader.read_varint()?));
                ttl.original_write = Some((Timestamp(reader.read_u64()?), reader.read_u64()?));
            }
            items.get_mut(index).ok_or(DecodeError)?.ttl = Some(ttl);
        }
        Ok(())
    }
}

impl<'a> From<StoredEntry<'a>> for WireEntry<'a> {
    fn from(entry: StoredEntry<'a>) -> Self {
        let Version { timestamp, boot_id, .. } = entry.version;
        let value = (!entry.version.is_tombstone()).then_some(entry.value);
        Self { key: entry.key, timestamp, boot_id, value, ttl: None }
    }
}

/// Accumulates encoded entries, up to the capacity of one frame.
#[derive(Debug, Default, getset::CopyGetters)]
pub(crate) struct EntryBatch {
    bytes: Vec<u8>,
    #[getset(get_copy = "pub(crate)")]
    count: usize,
    /// The index and TTL of each entry that expires.
    ttls: Vec<(usize, Ttl)>,
}

impl EntryBatch {
    /// Appends an entry, or returns `false` if it does not fit. The first entry always fits.
    pub(crate) fn push(&mut self, item: WireEntry<'_>) -> bool {
        let length = item.key.len() + item.value.map_or(0, <[u8]>::len) + 32;
        if self.count > 0 && (self.bytes.len() + length > MAX_BATCH_BYTES || self.count == MAX_LIST_LEN) {
            return false;
        }
        self.bytes.put_bytes(item.key);
        self.bytes.put_u64_le(item.timestamp.0);
        self.bytes.put_u64_le(item.boot_id);
        match item.value {
            None => self.bytes.put_varint(0),
            Some(value) => {
                self.bytes.put_varint(value.len() as u64 + 1);
                self.bytes.extend_from_slice(value);
            }
        }
        self.ttls.extend(item.ttl.map(|ttl| (self.count, ttl)));
        self.count += 1;
        true
    }

    pub(crate) fn write(&self, frame: &mut Vec<u8>) {
        frame.put_varint(self.count as u64);
        frame.extend_from_slice(&self.bytes);
    }

    /// Writes the entries, followed by their TTLs. These must be the last fields of a frame, because they are
    /// omitted if no entry has one.
    pub(crate) fn write_with_ttls(&self, frame: &mut Vec<u8>) {
        self.write(frame);
        self.write_ttls(frame);
    }

    pub(crate) fn has_ttls(&self) -> bool {
        !self.ttls.is_empty()
    }

    pub(crate) fn write_ttls(&self, frame: &mut Vec<u8>) {
        if !self.has_ttls() {
            return;
        }
        frame.push(TTL_LIST_TAG);
        frame.put_varint(self.ttls.len() as u64);
        for (index, ttl) in &self.ttls {
            frame.put_varint(*index as u64);
            frame.put_varint(ttl.total.as_millis() as u64);
        }
        let remaining_ttls: Option<Vec<_>> =
            self.ttls.iter().map(|(_, ttl)| ttl.remaining.zip(ttl.original_write)).collect();
        if let Some(remaining_ttls) = remaining_ttls {
            frame.push(REMAINING_TTL_TAG);
            for (remaining, (timestamp, boot_id)) in remaining_ttls {
                frame.put_varint(remaining.as_millis() as u64);
                frame.put_u64_le(timestamp.0);
                frame.put_u64_le(boot_id);
            }
        }
    }
}
