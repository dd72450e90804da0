//! Learns which columns of a dataset a client reads, and how it requests them.

use std::{collections::HashMap, mem, ops::Range};

use super::Name;
use crate::cache::prefetch::footer::Chunk;

/// All counts are halved when one reaches this, so that the next query's columns take over.
const MAX_COLUMN_COUNT: u32 = 32;
const MAX_COLUMNS: usize = 1024;
/// Hadoop's S3A reads whole blocks of 128 KiB, or at least 64 KiB.
const MAX_ALIGNMENT: u64 = 1 << 20;
const MAX_READ_AHEAD_BYTES: u64 = 64 << 10;
/// Chunks that are at most this far apart share a request, as they do in clients.
const MAX_HOLE_BYTES: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct ColumnUse {
    columns: HashMap<u64, Column>,
    max_count: u32,
    /// All offsets of the client's requests, combined with a bitwise OR, which shows their alignment.
    offset_bits: u64,
    min_request_bytes: Option<u64>,
    pub(super) opened_files: usize,
    pub(super) scanned_files: usize,
}

#[derive(Default)]
struct Column {
    /// The number of chunks that were recently read.
    count: u32,
    last_bounds: Option<[f64; 2]>,
    /// Whether two chunks have had no value in common. Only then can statistics rule out a row group.
    is_clustered: bool,
}

/// The row group that a client reads, and the run that leads up to it.
#[derive(Clone)]
pub(super) struct Cursor {
    pub(super) name: Name,
    pub(super) group: usize,
    pub(super) run: usize,
}

impl ColumnUse {
    /// Records the chunks that are read for the first time, and returns the column of the last.
    pub(super) fn record_chunks<'a>(&mut self, chunks: impl Iterator<Item = &'a Chunk>) -> Option<u64> {
        chunks.fold(None, |_, chunk| {
            if self.max_count >= MAX_COLUMN_COUNT || self.columns.len() >= MAX_COLUMNS {
                self.max_count /= 2;
                self.columns.values_mut().for_each(|column| column.count /= 2);
                self.columns.retain(|_, column| column.count > 0);
            }
            let column = self.columns.entry(chunk.column).or_default();
            column.count += 1;
            let bounds = mem::replace(&mut column.last_bounds, chunk.bounds).zip(chunk.bounds);
            let precedes = |[min, max]: [f64; 2], [start, end]: [f64; 2]| max <= start && min < end;
            column.is_clustered |=
                bounds.is_some_and(|(one, other)| precedes(one, other) || precedes(other, one));
            self.max_count = self.max_count.max(column.count);
            Some(chunk.column)
        })
    }

    /// Learns how the client rounds its requests.
    pub(super) fn record_request(&mut self, range: &Range<u64>) {
        self.offset_bits |= range.start | range.end;
        self.min_request_bytes =
            Some(self.min_request_bytes.unwrap_or(u64::MAX).min(range.end - range.start));
    }

    /// Returns `true` if a filter on one of the columns could skip row groups.
    pub(super) fn may_filter(&self) -> bool {
        self.columns.values().any(|column| column.is_clustered)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.columns.capacity() * size_of::<(u64, Column)>()
    }

    /// Returns the requests for a row group's columns that are read in most others.
    pub(super) fn usual_ranges(&self, group: &[Chunk], file_size: u64) -> Vec<Range<u64>> {
        let is_usual = |column: &Column| column.count >= 2 && column.count * 2 > self.max_count;
        let alignment = 1 << (self.offset_bits | MAX_ALIGNMENT).trailing_zeros();
        let min_bytes = self.min_request_bytes.unwrap_or(0).min(MAX_READ_AHEAD_BYTES);
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for chunk in group.iter().filter(|chunk| self.columns.get(&chunk.column).is_some_and(is_usual)) {
            let start = chunk.range.start / alignment * alignment;
            let end = chunk.range.end.max(start + min_bytes).next_multiple_of(alignment).min(file_size);
            match ranges.last_mut() {
                Some(last) if (last.start..=last.end + MAX_HOLE_BYTES).contains(&start) => {
                    last.end = last.end.max(end)
                }
                _ => ranges.push(start..end),
            }
        }
        ranges
    }

    /// Returns how many files show that the next is scanned too, in whatever order they are opened. Each other file that
    /// was opened but not scanned counts twice against that.
    pub(super) fn scanned_run(&self) -> usize {
        self.scanned_files.saturating_sub(2 * self.opened_files.saturating_sub(self.scanned_files + 1))
    }
}
