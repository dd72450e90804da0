//! Buffers the received data of an HTTP/2 stream until it is read, and tracks the memory that this takes per
//! thread.

use std::{cell::Cell, collections::VecDeque};

use http2::MemoryPressure;
use tokio::io::ReadBuf;

use crate::{
    buffer::{Buffer, SMALL_BUFFER_SIZE},
    memory::{self, MemoryLevel},
};

/// When a thread's queues hold more memory than these thresholds, its connections shrink their stream windows. A
/// pressure level stays in effect until usage falls to half its threshold.
const HIGH_PRESSURE_BYTES: usize = 16 << 20;
const CRITICAL_PRESSURE_BYTES: usize = 2 * HIGH_PRESSURE_BYTES;
/// A first message up to this size takes no pooled buffer, because one read can have such a message for each of
/// thousands of streams.
const MAX_EXACT_BYTES: usize = 4096;

thread_local! {
    static QUEUED_BYTES: Cell<usize> = const { Cell::new(0) };
    static CURRENT_MEMORY_PRESSURE: Cell<MemoryPressure> = const { Cell::new(MemoryPressure::None) };
    static REPORTED_MEMORY_PRESSURE: Cell<MemoryPressure> = const { Cell::new(MemoryPressure::None) };
}

/// Like [`memory_pressure`], and also returns whether it has risen since the last call.
pub fn update_memory_pressure() -> (MemoryPressure, bool) {
    let pressure = memory_pressure();
    (pressure, pressure > REPORTED_MEMORY_PRESSURE.replace(pressure))
}

/// Returns the memory pressure that slow readers cause on this thread, or that the whole process is under.
pub(crate) fn memory_pressure() -> MemoryPressure {
    let previous = CURRENT_MEMORY_PRESSURE.get();
    let queued = QUEUED_BYTES.get();
    let exceeds = |level, limit| queued > if previous >= level { limit / 2 } else { limit };
    let pressure = if exceeds(MemoryPressure::Critical, CRITICAL_PRESSURE_BYTES) {
        MemoryPressure::Critical
    } else if exceeds(MemoryPressure::High, HIGH_PRESSURE_BYTES) {
        MemoryPressure::High
    } else {
        MemoryPressure::None
    };
    CURRENT_MEMORY_PRESSURE.set(pressure);
    if memory::level() == MemoryLevel::Normal { pressure } else { MemoryPressure::Critical }
}

/// A byte queue in pooled buffers. Frames are packed together, so memory use depends on their total size
/// rather than their number.
#[derive(Debug, Default)]
pub struct DataQueue(VecDeque<Buffer>);

impl DataQueue {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns an upper bound on the memory that the queue holds, in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.0.len() * SMALL_BUFFER_SIZE
    }

    /// Returns the first buffer's bytes.
    pub(crate) fn front(&self) -> &[u8] {
        self.0.front().map_or(&[], Buffer::filled)
    }

    pub fn push(&mut self, mut bytes: &[u8]) {
        if let Some(last) = self.0.back_mut() {
            let count = bytes.len().min(last.spare_mut().len());
            last.spare_mut()[..count].copy_from_slice(&bytes[..count]);
            last.mark_filled(count);
            bytes = &bytes[count..];
        }
        while !bytes.is_empty() {
            let buffer = if self.0.is_empty() && bytes.len() <= MAX_EXACT_BYTES {
                Buffer::exact(bytes)
            } else {
                Buffer::from_slice(bytes)
            };
            bytes = &bytes[buffer.filled().len()..];
            QUEUED_BYTES.set(QUEUED_BYTES.get() + buffer.capacity());
            self.0.push_back(buffer);
        }
    }

    /// Moves as many bytes as fit into `target`, and returns their count.
    pub fn read(&mut self, target: &mut ReadBuf<'_>) -> usize {
        let mut total = 0;
        while let Some(first) = self.0.front_mut() {
            let count = first.filled().len().min(target.remaining());
            target.put_slice(&first.filled()[..count]);
            first.consume(count);
            total += count;
            if !first.is_empty() {
                break;
            }
            QUEUED_BYTES.set(QUEUED_BYTES.get().saturating_sub(first.capacity()));
            self.0.pop_front();
        }
        total
    }

    pub fn clear(&mut self) {
        if !self.0.is_empty() {
            QUEUED_BYTES.set(QUEUED_BYTES.get().saturating_sub(self.0.iter().map(Buffer::capacity).sum()));
            self.0.clear();
        }
    }
}

impl Drop for DataQueue {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packs_small_frames() {
        let bytes: Vec<u8> = (0..50_000).map(|index| (index % 251) as u8).collect();
        let mut queue = DataQueue::default();
        bytes.chunks(7).for_each(|frame| queue.push(frame));
        assert_eq!(QUEUED_BYTES.get(), 7 + 4 * SMALL_BUFFER_SIZE);
        let mut target = vec![0; 50_000];
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[..20_000])), 20_000);
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[20_000..])), 30_000);
        assert!(target == bytes && queue.is_empty());
        assert_eq!(QUEUED_BYTES.get(), 0);
    }

    #[test]
    fn pressure_lasts_until_usage_halves() {
        use MemoryPressure::{Critical, High, None};
        let mut queues = Vec::new();
        for expected in [(None, false), (None, false), (High, true), (High, false), (Critical, true)] {
            let mut queue = DataQueue::default();
            queue.push(&vec![0; 7 << 20]);
            queues.push(queue);
            assert_eq!(update_memory_pressure(), expected);
        }
        for expected in [Critical, Critical, High, None] {
            queues.pop();
            assert_eq!(update_memory_pressure(), (expected, false));
        }
    }
}
