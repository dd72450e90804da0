//! Received data of one stream that waits for its reader, and the memory that all such data takes on one thread.

use std::{cell::Cell, collections::VecDeque};

use tokio::io::ReadBuf;

use crate::net::buffer::{Buffer, SMALL};

/// Buffers in use on a thread (16 MiB) above which all of its connections reduce their stream windows. They restore them
/// at half of this.
const PRESSURE_BUFFERS: usize = (16 << 20) / SMALL;

thread_local! {
    static BUFFERS: Cell<usize> = const { Cell::new(0) };
    static HAS_PRESSURE: Cell<bool> = const { Cell::new(false) };
}

/// Returns `true` while slow readers make too much data pile up on this thread.
pub(super) fn has_memory_pressure() -> bool {
    let threshold = if HAS_PRESSURE.get() { PRESSURE_BUFFERS / 2 } else { PRESSURE_BUFFERS };
    HAS_PRESSURE.set(BUFFERS.get() > threshold);
    HAS_PRESSURE.get()
}

/// Bytes in pooled buffers. Frames are packed, so memory depends on their total size and not on their number.
#[derive(Debug, Default)]
pub(super) struct DataQueue(VecDeque<Buffer>);

impl DataQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        if let Some(last) = self.0.back_mut() {
            let count = bytes.len().min(last.spare().len());
            last.spare()[..count].copy_from_slice(&bytes[..count]);
            last.added(count);
            bytes = &bytes[count..];
        }
        while !bytes.is_empty() {
            let buffer = Buffer::holding(bytes);
            bytes = &bytes[buffer.filled().len()..];
            self.0.push_back(buffer);
            BUFFERS.set(BUFFERS.get() + 1);
        }
    }

    /// Moves as many bytes as fit, and returns their number.
    pub(super) fn read(&mut self, target: &mut ReadBuf<'_>) -> usize {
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
            BUFFERS.set(BUFFERS.get() - 1);
        }
        total
    }

    pub(super) fn clear(&mut self) {
        if !self.0.is_empty() {
            BUFFERS.set(BUFFERS.get() - self.0.len());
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
        assert_eq!(BUFFERS.get(), 4);
        let mut target = vec![0; 50_000];
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[..20_000])), 20_000);
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[20_000..])), 30_000);
        assert!(target == bytes && queue.is_empty());
        assert_eq!(BUFFERS.get(), 0);
    }

    #[test]
    fn pressure_lasts_until_half_has_drained() {
        let mut queues: [DataQueue; 3] = Default::default();
        for queue in &mut queues {
            assert!(!has_memory_pressure());
            queue.push(&vec![0; 6 << 20]);
        }
        for queue in queues.into_iter().take(2) {
            assert!(has_memory_pressure());
            drop(queue);
        }
        assert!(!has_memory_pressure());
    }
}
