//! Buffers the received data of an HTTP/2 stream until it is read, and tracks the memory that this takes per
//! thread.

use std::{cell::Cell, collections::VecDeque};

use http2::MemoryPressure;
use tokio::io::ReadBuf;

use crate::{
    buffer::{Buffer, SMALL_BUFFER_SIZE},
    memory::{self, MemoryLevel},
};

/// When a thread holds more buffers than these thresholds (16 MiB and 32 MiB), its connections shrink their
/// stream windows. A pressure level stays in effect until usage falls to half its threshold.
const HIGH_PRESSURE_BUFFER_COUNT: usize = (16 << 20) / SMALL_BUFFER_SIZE;
const CRITICAL_PRESSURE_BUFFER_COUNT: usize = 2 * HIGH_PRESSURE_BUFFER_COUNT;

thread_local! {
    static QUEUED_BUFFER_COUNT: Cell<usize> = const { Cell::new(0) };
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
    let buffers = QUEUED_BUFFER_COUNT.get();
    let exceeds = |level, limit| buffers > if previous >= level { limit / 2 } else { limit };
    let pressure = if exceeds(MemoryPressure::Critical, CRITICAL_PRESSURE_BUFFER_COUNT) {
        MemoryPressure::Critical
    } else if exceeds(MemoryPressure::High, HIGH_PRESSURE_BUFFER_COUNT) {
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

    /// Returns the memory that the queue holds, in bytes.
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
            let buffer = Buffer::from_slice(bytes);
            bytes = &bytes[buffer.filled().len()..];
            self.0.push_back(buffer);
            QUEUED_BUFFER_COUNT.set(QUEUED_BUFFER_COUNT.get() + 1);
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
            self.0.pop_front();
            QUEUED_BUFFER_COUNT.set(QUEUED_BUFFER_COUNT.get().saturating_sub(1));
        }
        total
    }

    pub fn clear(&mut self) {
        if !self.0.is_empty() {
            QUEUED_BUFFER_COUNT.set(QUEUED_BUFFER_COUNT.get().saturating_sub(self.0.len()));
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
        assert_eq!(QUEUED_BUFFER_COUNT.get(), 4);
        let mut target = vec![0; 50_000];
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[..20_000])), 20_000);
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[20_000..])), 30_000);
        assert!(target == bytes && queue.is_empty());
        assert_eq!(QUEUED_BUFFER_COUNT.get(), 0);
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
