//! The responses that a connection has yet to send. Large values are sent straight from the store, so that a
//! slow client holds little memory.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use gossip::{Node, PinnedValue};
use sidecar_net::{Stream, memory};
use tokio::io::AsyncWrite;

/// Responses are flushed once they reach this size.
pub(super) const MAX_BATCH_BYTES: usize = 32 * 1024;

/// A shorter value takes less memory than a pin for it.
const MIN_PINNED_BYTES: usize = 32;

const MAX_VALUES_PER_WRITE: usize = 64;

/// Capacity that a connection retains after a flush.
const RETAINED_CAPACITY: usize = 1024;

#[derive(Default)]
pub(super) struct Output {
    pub(super) bytes: Vec<u8>,
    /// Values to insert into `bytes`, each with its offset there.
    values: VecDeque<(usize, PinnedValue)>,
    /// The offset in `bytes` of the last value that was sent in full.
    start: usize,
    /// Bytes sent since that value.
    sent: usize,
}

impl Output {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_BATCH_BYTES || !self.values.is_empty()
    }

    /// Appends `value`, which must be the current value of `key`.
    pub(super) fn push_value(&mut self, node: &Node, key: &[u8], value: &[u8]) {
        if self.bytes.len() + value.len() > MAX_BATCH_BYTES
            && value.len() >= MIN_PINNED_BYTES
            && let Some(pin) = node.pin(key)
        {
            self.values.push_back((self.bytes.len(), pin));
        } else {
            self.bytes.extend_from_slice(value);
        }
    }

    /// Takes back what was appended since `bytes` had this length.
    pub(super) fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
        self.values.truncate(self.values.partition_point(|(offset, _)| *offset <= length));
    }

    /// Copies an output of which nothing has been sent, unless it exceeds `max_bytes`.
    pub(super) fn to_vec(&self, node: &Node, max_bytes: usize) -> Option<Vec<u8>> {
        let mut copy = Vec::new();
        let mut start = 0;
        for (offset, pin) in &self.values {
            copy.extend_from_slice(&self.bytes[start..*offset]);
            copy.extend_from_slice(
                node.read_pinned(pin).filter(|value| copy.len() + value.len() <= max_bytes)?,
            );
            start = *offset;
        }
        copy.extend_from_slice(&self.bytes[start..]);
        Some(copy)
    }

    /// Performs one write, and drops what it has sent.
    pub(super) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        node: &Node,
    ) -> Poll<io::Result<()>> {
        let stream = Pin::new(stream);
        let count = if self.values.is_empty() {
            ready!(stream.poll_write(context, &self.bytes[self.start + self.sent..]))?
        } else {
            let mut slices = self.slices(node)?;
            let mut unsent = slices.as_mut_slice();
            IoSlice::advance_slices(&mut unsent, self.sent);
            ready!(stream.poll_write_vectored(context, unsent))?
        };
        Poll::Ready(if count == 0 { Err(io::ErrorKind::WriteZero.into()) } else { self.advance(count, node) })
    }

    fn slices<'a>(&'a self, node: &'a Node) -> io::Result<Vec<IoSlice<'a>>> {
        let mut slices = Vec::new();
        let mut start = self.start;
        for (offset, pin) in self.values.iter().take(MAX_VALUES_PER_WRITE) {
            slices.extend([&self.bytes[start..*offset], read_pinned(node, pin)?].map(IoSlice::new));
            start = *offset;
        }
        if self.values.len() <= MAX_VALUES_PER_WRITE {
            slices.push(IoSlice::new(&self.bytes[start..]));
        }
        Ok(slices)
    }

    fn advance(&mut self, count: usize, node: &Node) -> io::Result<()> {
        self.sent += count;
        while let Some((offset, pin)) = self.values.front() {
            let length = offset - self.start + read_pinned(node, pin)?.len();
            let Some(excess) = self.sent.checked_sub(length) else { return Ok(()) };
            (self.start, self.sent) = (*offset, excess);
            self.values.pop_front();
        }
        if self.start + self.sent == self.bytes.len() {
            (self.start, self.sent) = (0, 0);
            self.bytes.clear();
            self.bytes.shrink_to(RETAINED_CAPACITY);
            self.values.shrink_to_fit();
        }
        Ok(())
    }
}

pub(super) fn read_pinned<'a>(node: &'a Node, pin: &PinnedValue) -> io::Result<&'a [u8]> {
    node.read_pinned(pin).ok_or_else(|| {
        memory::record_rejection();
        io::ErrorKind::OutOfMemory.into()
    })
}
