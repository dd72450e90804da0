//! I/O buffers from a per-thread pool. A connection holds one only while it has buffered data, so memory use
//! scales with the bytes in flight, not with the number of connections.

use std::cell::RefCell;

use crate::memory::{self, BUDGET};

/// Large enough for a message head and most small bodies.
pub const SMALL_BUFFER_SIZE: usize = 16 * 1024;

/// Buffer size for bodies that are known to be large. A larger buffer saves system calls.
pub const LARGE_BUFFER_SIZE: usize = 128 * 1024;

/// Unused bytes at the start of a large buffer, which keep its data away from a page boundary.
///
/// glibc's `memcpy` uses `rep movsb`, which is 30 times slower on AMD Zen 3 and 4 if the destination is 1 to 31
/// bytes further into its page than the source. Large allocations start on a page, so that would apply to every
/// copy that puts data behind the short header of a TLS record or an HTTP/2 frame.
const LARGE_BUFFER_PADDING: usize = 2048;

/// Maximum idle buffers of each size in a thread's pool.
const MAX_POOLED_SMALL: usize = 128;
const MAX_POOLED_LARGE: usize = 8;

thread_local! {
    static POOL: RefCell<BufferPool> = const { RefCell::new(BufferPool { small: Vec::new(), large: Vec::new() }) };
}

struct BufferPool {
    small: Vec<Vec<u8>>,
    large: Vec<Vec<u8>>,
}

/// A pooled byte buffer. Data is appended at the end and consumed from the start.
#[derive(Debug)]
pub struct Buffer {
    /// The storage. It is fully initialized, so that it can be passed directly to a read.
    bytes: Vec<u8>,
    /// Number of unused bytes at the start of the storage. Only a large buffer has any.
    padding: usize,
    start: usize,
    end: usize,
}

impl Buffer {
    /// Returns an empty buffer of [`SMALL_BUFFER_SIZE`] or [`LARGE_BUFFER_SIZE`] bytes, from the pool if
    /// possible.
    pub fn acquire(size: usize) -> Self {
        let bytes = POOL.with_borrow_mut(|pool| pool.free_list(size).0.pop());
        let padding = padding_for(size);
        let bytes = bytes.unwrap_or_else(|| {
            memory::refresh_level();
            vec![0; padding + size]
        });
        if padding > 0 {
            BUDGET.charge(LARGE_BUFFER_SIZE);
        }
        Self { bytes, padding, start: padding, end: padding }
    }

    /// Copies `bytes` into a small buffer, truncating them to its capacity.
    pub fn from_slice(bytes: &[u8]) -> Self {
        let mut buffer = Self::acquire(SMALL_BUFFER_SIZE);
        let count = bytes.len().min(buffer.spare_mut().len());
        buffer.spare_mut()[..count].copy_from_slice(&bytes[..count]);
        buffer.mark_filled(count);
        buffer
    }

    /// Copies `bytes` into a buffer without spare capacity.
    pub fn exact(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), padding: 0, start: 0, end: bytes.len() }
    }

    pub fn capacity(&self) -> usize {
        self.bytes.len() - self.padding
    }

    pub fn filled(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the writable space after the data, which is empty if the buffer is full.
    pub fn spare_mut(&mut self) -> &mut [u8] {
        if self.is_empty() {
            (self.start, self.end) = (self.padding, self.padding);
        }
        &mut self.bytes[self.end..]
    }

    /// Like [`Self::spare_mut`], but returns at most `max_bytes`.
    #[inline]
    pub fn spare_up_to(&mut self, max_bytes: usize) -> &mut [u8] {
        let spare = self.spare_mut();
        let len = spare.len().min(max_bytes);
        &mut spare[..len]
    }

    /// Marks `count` bytes of the spare capacity as filled.
    pub fn mark_filled(&mut self, count: usize) {
        self.end = (self.end + count).min(self.bytes.len());
    }

    /// Discards `count` bytes from the start.
    pub fn consume(&mut self, count: usize) {
        self.start = (self.start + count).min(self.end);
    }

    /// Frees up space at the end by compacting the buffer or growing it up to `max_capacity`. Returns `false`
    /// if it is still full.
    pub fn ensure_spare(&mut self, max_capacity: usize) -> bool {
        if self.end < self.bytes.len() {
            return true;
        }
        if self.start > self.padding {
            self.bytes.copy_within(self.start..self.end, self.padding);
            (self.start, self.end) = (self.padding, self.padding + self.end - self.start);
        } else {
            let size = (self.capacity() * 2).min(max_capacity).max(self.capacity());
            self.bytes.resize(self.padding + size, 0);
        }
        self.end < self.bytes.len()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.padding > 0 {
            BUDGET.refund(LARGE_BUFFER_SIZE);
        }
        let size = self.capacity();
        if !matches!(size, SMALL_BUFFER_SIZE | LARGE_BUFFER_SIZE) || self.padding != padding_for(size) {
            return;
        }
        let bytes = std::mem::take(&mut self.bytes);
        // The pool may already be destroyed if the thread is exiting.
        let _ = POOL.try_with(|pool| {
            let mut pool = pool.borrow_mut();
            let (free_list, max_pooled) = pool.free_list(size);
            if free_list.len() < max_pooled {
                free_list.push(bytes);
            }
        });
    }
}

impl BufferPool {
    /// Returns the free list for buffers of `size` bytes, and its maximum length.
    fn free_list(&mut self, size: usize) -> (&mut Vec<Vec<u8>>, usize) {
        if size == LARGE_BUFFER_SIZE {
            (&mut self.large, MAX_POOLED_LARGE)
        } else {
            (&mut self.small, MAX_POOLED_SMALL)
        }
    }
}

/// Empties this thread's pool.
pub(crate) fn drop_spare_buffers() {
    POOL.set(BufferPool { small: Vec::new(), large: Vec::new() });
}

/// Returns the buffer size for a bulk transfer, which is large while the budget has room.
pub fn bulk_buffer_size() -> usize {
    if BUDGET.max_read_size() >= LARGE_BUFFER_SIZE { LARGE_BUFFER_SIZE } else { SMALL_BUFFER_SIZE }
}

fn padding_for(size: usize) -> usize {
    if size == LARGE_BUFFER_SIZE { LARGE_BUFFER_PADDING } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(buffer: &mut Buffer, bytes: &[u8]) {
        buffer.spare_mut()[..bytes.len()].copy_from_slice(bytes);
        buffer.mark_filled(bytes.len());
    }

    #[test]
    fn preserves_byte_order() {
        let mut buffer = Buffer::acquire(SMALL_BUFFER_SIZE);
        push(&mut buffer, b"hello");
        buffer.consume(2);
        push(&mut buffer, b" you");
        assert_eq!(buffer.filled(), b"llo you");
        buffer.consume(7);
        assert!(buffer.is_empty());
        assert_eq!(
            buffer.spare_mut().len(),
            SMALL_BUFFER_SIZE,
            "an empty buffer should offer its full capacity"
        );
    }

    #[test]
    fn grows_up_to_max_capacity() {
        let mut buffer = Buffer::acquire(SMALL_BUFFER_SIZE);
        push(&mut buffer, &[1; SMALL_BUFFER_SIZE]);
        assert!(buffer.ensure_spare(SMALL_BUFFER_SIZE * 2));
        push(&mut buffer, &[2; SMALL_BUFFER_SIZE]);
        assert!(!buffer.ensure_spare(SMALL_BUFFER_SIZE * 2));
        assert_eq!(buffer.filled()[..SMALL_BUFFER_SIZE], [1; SMALL_BUFFER_SIZE]);
        buffer.consume(1);
        assert!(buffer.ensure_spare(SMALL_BUFFER_SIZE * 2), "consumed space should be reclaimed");
        assert_eq!(buffer.filled().len(), SMALL_BUFFER_SIZE * 2 - 1);
    }

    #[test]
    fn large_buffer_keeps_padding() {
        let offset = |buffer: &Buffer| buffer.filled().as_ptr().addr() - buffer.bytes.as_ptr().addr();
        let mut buffer = Buffer::acquire(LARGE_BUFFER_SIZE);
        assert_eq!((buffer.capacity(), offset(&buffer)), (LARGE_BUFFER_SIZE, LARGE_BUFFER_PADDING));
        let bytes: Vec<u8> = (0..LARGE_BUFFER_SIZE).map(|index| (index % 251) as u8).collect();
        push(&mut buffer, &bytes);
        assert!(!buffer.ensure_spare(LARGE_BUFFER_SIZE));
        buffer.consume(3);
        assert!(buffer.ensure_spare(LARGE_BUFFER_SIZE));
        assert!(buffer.filled() == &bytes[3..]);
        assert_eq!((buffer.spare_mut().len(), offset(&buffer)), (3, LARGE_BUFFER_PADDING));
        buffer.consume(LARGE_BUFFER_SIZE);
        assert_eq!((buffer.spare_mut().len(), offset(&buffer)), (LARGE_BUFFER_SIZE, LARGE_BUFFER_PADDING));
    }

    #[test]
    fn pool_rejects_buffer_grown_to_large_size() {
        let mut grown = Buffer::acquire(SMALL_BUFFER_SIZE);
        while grown.ensure_spare(LARGE_BUFFER_SIZE) {
            grown.mark_filled(LARGE_BUFFER_SIZE);
        }
        assert_eq!(grown.capacity(), LARGE_BUFFER_SIZE);
        drop(grown);
        assert_eq!(Buffer::acquire(LARGE_BUFFER_SIZE).spare_mut().len(), LARGE_BUFFER_SIZE);
    }

    #[test]
    fn pool_reuses_only_standard_sizes() {
        let pointer = |buffer: &Buffer| buffer.bytes.as_ptr();
        let first = Buffer::acquire(SMALL_BUFFER_SIZE);
        let expected = pointer(&first);
        drop(first);
        let mut reused = Buffer::acquire(SMALL_BUFFER_SIZE);
        assert_eq!(pointer(&reused), expected);
        push(&mut reused, &[1; SMALL_BUFFER_SIZE]);
        reused.ensure_spare(SMALL_BUFFER_SIZE * 4);
        drop(reused);
        assert_eq!(Buffer::acquire(SMALL_BUFFER_SIZE).bytes.len(), SMALL_BUFFER_SIZE);
    }
}
