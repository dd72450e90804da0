//! The predictor's knowledge of each file, and of the dataset that it belongs to.

use std::{ops::Range, time::Instant};

use memchr::{memmem, memrchr};
use rangemap::RangeSet;
use sidecar_core::balance::stable_hash;

use super::{
    Part, Prediction,
    column_use::{ColumnUse, Cursor},
};
use crate::cache::{
    prefetch::footer::{Chunk, Footer, Layout, MAX_FOOTER_BYTES},
    request::RequestedRange,
};

/// The memory of a file's entry without its name, and the most that a read or prediction adds to it.
pub(super) const FILE_MEMORY_BYTES: usize = 96;
pub(super) const EVENT_MEMORY_BYTES: usize = 512;
const RANGE_MEMORY_BYTES: usize = 32;
const MAX_TAIL_MARGIN_BYTES: u64 = 32 << 10;

pub(super) type DatasetId = u64;

/// Files that are read alike.
#[derive(Default)]
pub(super) struct Dataset {
    pub(super) used_at: Option<Instant>,
    pub(super) failed_at: Option<Instant>,
    pub(super) read_bytes: u64,
    /// The bytes that were predicted and have not been read.
    pub(super) unused_bytes: u64,
    /// Whether the client sends a HEAD before it reads a file.
    pub(super) uses_head: bool,
    /// Enough of a file's end for the client to open it.
    pub(super) tail_bytes: u64,
    pub(super) is_parquet: Option<bool>,
    pub(super) columns: ColumnUse,
    pub(super) cursor: Option<Cursor>,
}

pub(super) struct File {
    pub(super) dataset: DatasetId,
    pub(super) size: u64,
    pub(super) is_listed: bool,
    pub(super) reads: Option<Box<Reads>>,
}

#[derive(Default)]
pub(super) struct Reads {
    pub(super) used_at: Option<Instant>,
    pub(super) read: RangeSet<u64>,
    /// Excludes the bytes that have been read.
    pub(super) predicted: RangeSet<u64>,
    /// Whether a HEAD was sent or predicted.
    pub(super) has_head: bool,
    has_read_head: bool,
    /// Whether a client has jumped to the end, where columnar formats have their index.
    pub(super) is_opened: bool,
    /// Whether the last read has been answered.
    pub(super) is_answered: bool,
    /// How much of the end the client has asked for, or the footer takes.
    pub(super) tail_bytes: u64,
    /// Whether a column has been read in all row groups.
    is_scanned: bool,
    footer: FooterState,
    last_read: Range<u64>,
}

#[derive(Default)]
pub(super) enum FooterState {
    #[default]
    Unknown,
    /// The footer is on its way, or is of no use.
    Requested,
    Known(Layout),
}

/// Identifies the files with the extension of `name` in the folder of `prefix`. A table's partitions are one dataset.
pub(super) fn dataset_id(prefix: &[u8], name: &[u8]) -> DatasetId {
    let partition = memmem::find(prefix, b"%3D").unwrap_or(prefix.len());
    let folder = &prefix[..memrchr(b'/', &prefix[..partition]).unwrap_or(0)];
    let file_name = &name[memrchr(b'/', name).unwrap_or(0)..];
    let extension = &file_name[memrchr(b'.', file_name).unwrap_or(file_name.len())..];
    stable_hash(&[folder, b"/", extension].concat())
}

impl Dataset {
    /// Leaves room for larger footers, and for clients that guess their size from the file's.
    fn record_tail(&mut self, length: u64) {
        self.tail_bytes =
            self.tail_bytes.max((length + length.min(MAX_TAIL_MARGIN_BYTES)).min(MAX_FOOTER_BYTES));
    }
}

impl File {
    pub(super) fn is_read_whole(&self) -> bool {
        self.reads.as_ref().is_some_and(|reads| reads.read.get(&0).is_some_and(|run| run.end == self.size))
    }

    pub(super) fn is_opened(&self) -> bool {
        self.reads.as_ref().is_some_and(|reads| reads.is_opened)
    }

    pub(super) fn is_read_at(&self, offset: u64) -> bool {
        self.reads.as_ref().is_some_and(|reads| reads.read.contains(&offset))
    }

    pub(super) fn footer(&self) -> &FooterState {
        self.reads.as_ref().map_or(&FooterState::Unknown, |reads| &reads.footer)
    }

    pub(super) fn layout(&self) -> Option<&Layout> {
        if let FooterState::Known(layout) = self.footer() { Some(layout) } else { None }
    }

    /// Returns the parts of `range` that are neither read nor predicted.
    pub(super) fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let Some(reads) = &self.reads else { return vec![range] };
        reads.read.gaps(&range).flat_map(|gap| reads.predicted.gaps(&gap).collect::<Vec<_>>()).collect()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let ranges = |reads: &Reads| (reads.read.len() + reads.predicted.len()) * RANGE_MEMORY_BYTES;
        let reads = self.reads.as_deref().map_or(0, |reads| EVENT_MEMORY_BYTES + ranges(reads));
        FILE_MEMORY_BYTES + reads + self.layout().map_or(0, Layout::memory_bytes)
    }

    /// Returns the bytes that count as read, which are none for a HEAD. Repeating a read changes nothing.
    pub(super) fn record_read(
        &mut self,
        requested: Option<RequestedRange>,
        dataset: &mut Dataset,
        now: Instant,
    ) -> Option<Range<u64>> {
        let size = self.size;
        let reads = self.reads_mut(now);
        let Some(requested) = requested else {
            (reads.has_head, reads.has_read_head) = (true, true);
            return Some(0..0);
        };
        dataset.uses_head = reads.has_read_head;
        let mut range = requested.resolve(size)?;
        let is_tail = range.end == size && range.start > 0 && size - range.start <= MAX_FOOTER_BYTES;
        if is_tail && !reads.is_opened && !reads.read.contains(&(range.start - 1)) {
            reads.is_opened = true;
            dataset.columns.opened_files += 1;
            dataset.record_tail(size - range.start);
            reads.tail_bytes = size - range.start;
        }
        let mut last_new_column = None;
        if let FooterState::Known(layout) = &reads.footer {
            // A client that leaves the end open hangs up after its column.
            if matches!(requested, RequestedRange::FirstToLast(1.., None)) {
                let chunk = layout.chunks().find(|chunk| chunk.range.contains(&range.start));
                range.end = chunk.map_or(size, |chunk| chunk.range.end);
            }
            let is_new =
                |chunk: &&Chunk| range.contains(&chunk.middle()) && !reads.read.contains(&chunk.middle());
            last_new_column = dataset.columns.record_chunks(layout.chunks().filter(is_new));
        }
        if reads.is_opened && range.end + MAX_TAIL_MARGIN_BYTES < size {
            dataset.columns.record_request(&range);
        }
        dataset.read_bytes += total_length(reads.read.gaps(&range));
        let used_bytes = range.end - range.start - total_length(reads.predicted.gaps(&range));
        dataset.unused_bytes = dataset.unused_bytes.saturating_sub(used_bytes);
        reads.predicted.remove(range.clone());
        reads.read.insert(range.clone());
        reads.last_read = range.clone();
        reads.check_scanned(last_new_column, &mut dataset.columns);
        Some(range)
    }

    /// Returns the range that was read last.
    pub(super) fn record_footer(
        &mut self,
        footer: Footer,
        dataset: &mut Dataset,
        now: Instant,
    ) -> Range<u64> {
        let reads = self.reads_mut(now);
        match footer {
            Footer::Absent => dataset.is_parquet = dataset.is_parquet.or(Some(false)),
            Footer::Incomplete(length) => {
                dataset.record_tail(length);
                reads.tail_bytes = length;
                reads.footer = FooterState::Unknown;
            }
            Footer::Parsed(layout) => {
                dataset.is_parquet = Some(true);
                let is_read = |chunk: &&Chunk| {
                    reads.read.get(&chunk.middle()).is_some_and(|run| run.end < layout.file_size)
                };
                let column = dataset.columns.record_chunks(layout.chunks().filter(is_read));
                reads.footer = FooterState::Known(layout);
                reads.check_scanned(column, &mut dataset.columns);
            }
        }
        reads.last_read.clone()
    }

    /// Returns the number of bytes that were neither read nor predicted before.
    pub(super) fn record_prediction(&mut self, prediction: &Prediction, now: Instant) -> u64 {
        let gaps = if prediction.part == Part::Head { Vec::new() } else { self.gaps(prediction.range()) };
        let reads = self.reads_mut(now);
        reads.has_head |= prediction.part == Part::Head;
        if let Part::Tail(_) = prediction.part {
            reads.footer = FooterState::Requested;
        }
        reads.predicted.extend(gaps.iter().cloned());
        total_length(gaps)
    }

    fn reads_mut(&mut self, now: Instant) -> &mut Reads {
        let reads = self.reads.get_or_insert_default();
        reads.used_at = Some(now);
        reads
    }
}

impl Reads {
    /// Counts the file as scanned once a column that is being read has been read in all row groups.
    fn check_scanned(&mut self, column: Option<u64>, usage: &mut ColumnUse) {
        let (FooterState::Known(layout), Some(column)) = (&self.footer, column) else { return };
        let mut chunks = layout.chunks().filter(|chunk| chunk.column == column);
        if !self.is_scanned && chunks.all(|chunk| self.read.contains(&chunk.middle())) {
            self.is_scanned = true;
            usage.scanned_files += 1;
        }
    }
}

pub(in crate::cache) fn total_length(ranges: impl IntoIterator<Item = Range<u64>>) -> u64 {
    ranges.into_iter().map(|range| range.end - range.start).sum()
}
