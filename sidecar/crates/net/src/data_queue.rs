//! Buffers the received data of an HTTP/2 stream until it is read.

use std::collections::VecDeque;

use tokio::io::ReadBuf;

use crate::buffer::Buffer;

/// A first message up to this size takes no pooled buffer, because one read can have such a message for each of
/// thousands of streams.
const MAX_EXACT_BYTES: usize = 4096;

/// A byte queue in pooled buffers. Frames are packed together, so memory use depends on their total size
/// rather than their number.
#[derive(Debug, Default)]
pub struct DataQueue(VecDeque<Buffer>);

impl DataQueue {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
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
            self.0.pop_front();
        }
        total
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::SMALL_BUFFER_SIZE;

    #[test]
    fn packs_small_frames() {
        let bytes: Vec<u8> = (0..50_000).map(|index| (index % 251) as u8).collect();
        let mut queue = DataQueue::default();
        bytes.chunks(7).for_each(|frame| queue.push(frame));
        assert_eq!(queue.0.iter().map(Buffer::capacity).sum::<usize>(), 7 + 4 * SMALL_BUFFER_SIZE);
        let mut target = vec![0; 50_000];
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[..20_000])), 20_000);
        assert_eq!(queue.read(&mut ReadBuf::new(&mut target[20_000..])), 30_000);
        assert!(target == bytes && queue.is_empty());
    }
}
