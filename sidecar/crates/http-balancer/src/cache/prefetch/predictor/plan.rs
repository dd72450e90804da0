//! Collects the predictions of one event, within their limits.
//!
//! A dataset's unused bytes never exceed one window, or else a tenth of the bytes that were read. So a client that
//! stops early wastes one window, and one that skips files or row groups soon gets no more predictions.

use std::{ops::Range, sync::Arc};

use super::{
    Limits, MAX_WINDOW, MIN_RUN, Name, Part, Prediction, WINDOW_FACTOR,
    dataset::{Dataset, File, FooterState, total_length},
};

const MAX_UNUSED_SHARE: u64 = 10;
/// While a filter may skip the next row groups, a window covers only this share of the bytes that were read.
const FILTER_WINDOW_SHARE: u64 = 5;
/// A shorter read at the end only asks for the footer's length.
const MIN_FOOTER_BYTES: u64 = 256;
/// A longer range is predicted in pieces, which arrive in parallel.
const MAX_PIECE_BYTES: u64 = 4 << 20;

pub(super) struct Plan<'a> {
    pub(super) dataset: &'a Dataset,
    pub(super) limits: Limits,
    pub(super) predictions: Vec<Prediction>,
    unused_bytes: u64,
    max_unused_bytes: u64,
    /// The bytes that the current window may still cover, including those that were predicted earlier.
    window_bytes: u64,
}

impl<'a> Plan<'a> {
    pub(super) fn new(dataset: &'a Dataset, limits: Limits) -> Self {
        let unused_bytes = dataset.unused_bytes;
        Self { dataset, limits, predictions: Vec::new(), unused_bytes, max_unused_bytes: 0, window_bytes: 0 }
    }

    /// Starts the window that follows a run of reads of about `bytes_each`. Returns how many reads it covers.
    pub(super) fn open_window(&mut self, run: usize, bytes_each: u64) -> usize {
        let window = if run < MIN_RUN { 0 } else { (run * WINDOW_FACTOR).min(MAX_WINDOW) };
        let read_bytes = self.dataset.read_bytes;
        self.window_bytes = self.limits.bytes.min(read_bytes.saturating_mul(WINDOW_FACTOR as u64));
        let expected_bytes = bytes_each.saturating_mul(window as u64).min(self.window_bytes);
        self.max_unused_bytes = expected_bytes.max(read_bytes / MAX_UNUSED_SHARE);
        window
    }

    /// Narrows the window, because a run says little about the row groups that a filter keeps.
    pub(super) fn expect_filter(&mut self) {
        self.max_unused_bytes = self.max_unused_bytes.min(self.dataset.read_bytes / FILTER_WINDOW_SHARE);
    }

    /// Like the other methods that add requests, returns `None` once a limit is reached.
    pub(super) fn add_range(&mut self, name: &Name, file: &File, range: Range<u64>) -> Option<()> {
        for gap in self.reserve(file, range)? {
            for start in gap.clone().step_by(MAX_PIECE_BYTES as usize) {
                self.push(name, file, Part::Range(start..gap.end.min(start + MAX_PIECE_BYTES)))?;
            }
        }
        Some(())
    }

    pub(super) fn add_whole(&mut self, name: &Name, file: &File) -> Option<()> {
        let is_untouched = total_length(self.reserve(file, 0..file.size)?) == file.size;
        if is_untouched { self.open(name, file, Part::Whole) } else { Some(()) }
    }

    pub(super) fn add_tail(&mut self, name: &Name, file: &File) -> Option<()> {
        if let Some(reads) = file.reads.as_ref().filter(|reads| reads.is_opened) {
            // No request may have been free when the client opened the file.
            self.add_own_footer(name, file, reads.is_answered);
        }
        let length = self.dataset.tail_bytes.min(file.size);
        let is_planned = self.predictions.iter().any(|planned| planned.name == *name);
        if is_planned || !matches!(file.footer(), FooterState::Unknown) || file.is_opened() {
            return Some(());
        }
        self.reserve(file, file.size - length..file.size)?;
        self.open(name, file, Part::Tail(length))
    }

    /// Adds the footer of a file that a client is opening, which needs no window. If the client has asked for the footer
    /// itself, that comes from the cache once it `is_answered`.
    pub(super) fn add_own_footer(&mut self, name: &Name, file: &File, is_answered: bool) {
        let own_bytes =
            file.reads.as_ref().map(|reads| reads.tail_bytes).filter(|bytes| *bytes >= MIN_FOOTER_BYTES);
        let length = own_bytes.unwrap_or(self.dataset.tail_bytes.max(MIN_FOOTER_BYTES));
        let is_due = is_answered || own_bytes.is_none();
        if is_due && matches!(file.footer(), FooterState::Unknown) && self.dataset.is_parquet != Some(false) {
            self.push(name, file, Part::Tail(length.min(file.size)));
        }
    }

    /// Adds the first request for a file, after a HEAD if the client sends those.
    fn open(&mut self, name: &Name, file: &File, part: Part) -> Option<()> {
        if self.dataset.uses_head && file.reads.as_ref().is_none_or(|reads| !reads.has_head) {
            self.push(name, file, Part::Head)?;
        }
        self.push(name, file, part)
    }

    /// Takes `range` from the window, and returns the parts of it that must be requested.
    fn reserve(&mut self, file: &File, range: Range<u64>) -> Option<Vec<Range<u64>>> {
        self.window_bytes = self.window_bytes.checked_sub(range.end - range.start)?;
        let gaps = file.gaps(range);
        let unused_bytes = self.unused_bytes + total_length(gaps.iter().cloned());
        self.unused_bytes =
            Some(unused_bytes).filter(|bytes| gaps.is_empty() || *bytes <= self.max_unused_bytes)?;
        Some(gaps)
    }

    fn push(&mut self, name: &Name, file: &File, part: Part) -> Option<()> {
        let prediction = Prediction { name: Arc::clone(name), size: file.size, part };
        if !self.predictions.contains(&prediction) {
            (self.predictions.len() < self.limits.requests).then(|| self.predictions.push(prediction))?;
        }
        Some(())
    }
}
