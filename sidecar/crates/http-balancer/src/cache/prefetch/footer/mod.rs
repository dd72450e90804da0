//! Finds the column chunks in the footer of a Parquet file, which is untrusted input. Performs no I/O.
//!
//! The decoder is that of Polars. It limits what a footer can make it allocate, and builds no tree of the schema, which
//! the `parquet` crate does with unbounded recursion.

use std::ops::Range;

use polars_parquet_format::{ColumnChunk, FileMetaData, Type, thrift::protocol::TCompactInputProtocol};
use sidecar_core::balance::stable_hash;

/// This is enough for about 10,000 chunks.
pub(super) const MAX_FOOTER_BYTES: u64 = 1 << 20;
/// The decoder counts eight bytes for each element of a list, which may take only one in the footer.
const DECODING_FACTOR: usize = 4;
const MAGIC: [u8; 4] = *b"PAR1";

pub(in crate::cache) enum Footer {
    /// The file has another format, or its footer is encrypted, invalid or too large.
    Absent,
    /// The footer takes this many bytes, which is more than were given.
    Incomplete(u64),
    Parsed(Layout),
}

pub(in crate::cache) struct Layout {
    pub(super) file_size: u64,
    /// The chunks of each row group.
    pub(super) groups: Vec<Vec<Chunk>>,
}

pub(super) struct Chunk {
    /// A hash of the column's name, which is the same in other files.
    pub(super) column: u64,
    pub(super) range: Range<u64>,
    /// The least and the greatest value, roughly. A query's filter skips row groups by them.
    pub(super) bounds: Option<[f64; 2]>,
}

impl Footer {
    /// Parses the last bytes of a file.
    pub(in crate::cache) fn parse(tail: &[u8], file_size: u64) -> Self {
        let Some((rest, &[a, b, c, d, ref magic @ ..])) = tail.split_last_chunk::<8>() else {
            return Self::Absent;
        };
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        let footer_bytes = length as u64 + 8;
        if *magic != MAGIC || footer_bytes > MAX_FOOTER_BYTES.min(file_size) {
            return Self::Absent;
        }
        let Some(start) = rest.len().checked_sub(length) else { return Self::Incomplete(footer_bytes) };
        let mut protocol = TCompactInputProtocol::new(&rest[start..], length * DECODING_FACTOR);
        let groups = FileMetaData::read_from_in_protocol(&mut protocol).ok().and_then(|metadata| {
            let chunks =
                |columns: &[ColumnChunk]| columns.iter().map(|chunk| Chunk::new(chunk, file_size)).collect();
            metadata.row_groups.iter().map(|group| chunks(&group.columns)).collect()
        });
        groups.map_or(Self::Absent, |groups| Self::Parsed(Layout { file_size, groups }))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        if let Self::Parsed(layout) = self { layout.memory_bytes() } else { 0 }
    }
}

impl Layout {
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.groups.iter().flatten()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.groups.iter().map(|group| size_of::<Vec<Chunk>>() + group.capacity() * size_of::<Chunk>()).sum()
    }
}

impl Chunk {
    /// Returns `None` unless the chunk lies within the file.
    fn new(chunk: &ColumnChunk, file_size: u64) -> Option<Self> {
        let metadata = chunk.meta_data.as_ref()?;
        // Some writers set the offset of a missing dictionary to 0.
        let start =
            metadata.dictionary_page_offset.filter(|offset| *offset > 0).unwrap_or(metadata.data_page_offset);
        let start = u64::try_from(start).ok()?;
        let end = start.checked_add(metadata.total_compressed_size.try_into().ok()?)?;
        let column = stable_hash(metadata.path_in_schema.join(".").as_bytes());
        let bounds = metadata.statistics.as_ref().and_then(|statistics| {
            let value = |bytes: &Option<Vec<u8>>| to_number(metadata.type_, bytes.as_deref()?);
            Some([value(&statistics.min_value)?, value(&statistics.max_value)?])
        });
        (start < end && end <= file_size).then_some(Self { column, range: start..end, bounds })
    }

    /// A chunk counts as read with this byte, because clients round their ranges into its neighbors.
    pub(super) fn middle(&self) -> u64 {
        self.range.start.midpoint(self.range.end)
    }
}

/// Returns a number that sorts like the value. Strings are told apart by their first bytes.
fn to_number(kind: Type, bytes: &[u8]) -> Option<f64> {
    Some(match kind {
        Type::INT32 => i32::from_le_bytes(bytes.try_into().ok()?).into(),
        Type::INT64 => i64::from_le_bytes(bytes.try_into().ok()?) as f64,
        Type::FLOAT => f32::from_le_bytes(bytes.try_into().ok()?).into(),
        Type::DOUBLE => f64::from_le_bytes(bytes.try_into().ok()?),
        _ => bytes.iter().take(8).rfold(0.0, |rest, byte| f64::from(*byte) + rest / 256.0),
    })
}

#[cfg(test)]
mod tests;
