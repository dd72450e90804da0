//! The format of a segment's index file. Performs no I/O.
//!
//! ```text
//! "SIDEDISK" 1
//! per object: key: 32 bytes | version ID: 16 bytes | size: u64 | last modified: u64 | head is complete: u8
//!             head length: u32 | head | extent count: u32
//!             per extent: start: u64 | position: u64 | length: u32 | CRC-32: u32
//! CRC-32 of all preceding bytes: u32
//! ```

use bytes::{Buf, BufMut, Bytes};

use super::segment::{ExtentSpan, MAX_EXTENT_BYTES};
use crate::{CacheKey, ObjectVersion};

/// The last byte is the format version. A segment with any other version is deleted.
const MAGIC: &[u8] = b"SIDEDISK\x01";

/// The extents of one object in one segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) key: CacheKey,
    pub(super) version: ObjectVersion,
    pub(super) spans: Vec<ExtentSpan>,
}

/// The place of an entry in its file. The checksum is kept only in memory, to verify the entry by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub(super) offset: u32,
    pub(super) length: u32,
    crc: u32,
}

impl EntryLocation {
    fn new(offset: usize, entry: &[u8]) -> Self {
        Self { offset: offset as u32, length: entry.len() as u32, crc: crc32fast::hash(entry) }
    }
}

/// Returns the file and the location of each entry.
pub(super) fn encode(entries: impl IntoIterator<Item = IndexEntry>) -> (Vec<u8>, Vec<EntryLocation>) {
    let mut bytes = MAGIC.to_vec();
    let locations = entries.into_iter().map(|entry| encode_entry(&entry, &mut bytes)).collect();
    bytes.put_u32(crc32fast::hash(&bytes));
    (bytes, locations)
}

fn encode_entry(IndexEntry { key, version, spans }: &IndexEntry, bytes: &mut Vec<u8>) -> EntryLocation {
    let offset = bytes.len();
    bytes.put_slice(&key.0);
    bytes.put_slice(&version.id);
    bytes.put_u64(version.size);
    bytes.put_u64(version.modified);
    bytes.put_u8(version.has_complete_headers.into());
    // The limits on heads and on a segment's metadata keep both counts far below 2^32.
    bytes.put_u32(version.response_headers.len() as u32);
    bytes.put_slice(&version.response_headers);
    bytes.put_u32(spans.len() as u32);
    for span in spans {
        bytes.put_u64(span.start);
        bytes.put_u64(span.position);
        bytes.put_u32(span.length);
        bytes.put_u32(span.crc);
    }
    EntryLocation::new(offset, &bytes[offset..])
}

pub(super) fn is_stored_at(entry: &IndexEntry, location: EntryLocation) -> bool {
    encode_entry(entry, &mut Vec::with_capacity(location.length as usize)).crc == location.crc
}

/// Returns `None` if the file is damaged.
pub(super) fn decode(file: &[u8]) -> Option<Vec<(IndexEntry, EntryLocation)>> {
    let (content, crc) = file.split_last_chunk()?;
    let mut rest =
        content.strip_prefix(MAGIC).filter(|_| crc32fast::hash(content) == u32::from_be_bytes(*crc))?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let offset = content.len() - rest.len();
        let entry = decode_entry(&mut rest)?;
        entries.push((entry, EntryLocation::new(offset, &content[offset..content.len() - rest.len()])));
    }
    Some(entries)
}

/// Decodes the bytes that were read from `location`. Returns `None` if they are damaged.
pub(super) fn decode_at(mut bytes: &[u8], location: EntryLocation) -> Option<IndexEntry> {
    (crc32fast::hash(bytes) == location.crc).then(|| decode_entry(&mut bytes))?
}

fn decode_entry(bytes: &mut &[u8]) -> Option<IndexEntry> {
    let key = CacheKey(bytes.split_off(..32)?.try_into().ok()?);
    let id = bytes.split_off(..16)?.try_into().ok()?;
    let size = bytes.try_get_u64().ok()?;
    let modified = bytes.try_get_u64().ok()?;
    let has_complete_headers = bytes.try_get_u8().ok()? != 0;
    let head_len = bytes.try_get_u32().ok()? as usize;
    let response_headers = Bytes::copy_from_slice(bytes.split_off(..head_len)?);
    let count = bytes.try_get_u32().ok()?;
    let spans = (0..count).map(|_| decode_span(bytes, size)).collect::<Option<_>>()?;
    Some(IndexEntry {
        key,
        version: ObjectVersion { id, size, modified, response_headers, has_complete_headers },
        spans,
    })
}

fn decode_span(bytes: &mut &[u8], object_size: u64) -> Option<ExtentSpan> {
    let span = ExtentSpan {
        start: bytes.try_get_u64().ok()?,
        position: bytes.try_get_u64().ok()?,
        length: bytes.try_get_u32().ok()?,
        crc: bytes.try_get_u32().ok()?,
    };
    span.position.checked_add(span.length.into())?;
    let end = span.start.checked_add(span.length.into())?;
    ((1..=MAX_EXTENT_BYTES).contains(&span.length) && end <= object_size).then_some(span)
}
