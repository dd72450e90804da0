//! Splits a byte stream into frames. Memory is allocated only for bytes that have arrived, never for an
//! announced length.

use super::MAX_FRAME_LEN;

const LENGTH_PREFIX_BYTES: usize = 4;

/// The peer announced a frame that exceeds the size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameTooLarge;

#[derive(Debug, Default)]
pub(crate) struct FrameReader {
    buffer: Vec<u8>,
    /// Bytes at the start of `buffer` that have already been returned as frames.
    consumed: usize,
}

impl FrameReader {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len() - self.consumed
    }

    /// Returns the next complete frame, without its length prefix.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Vec<u8>>, FrameTooLarge> {
        let rest = &self.buffer[self.consumed..];
        let Some((length, rest)) = rest.split_first_chunk::<LENGTH_PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        (length <= MAX_FRAME_LEN).ok_or(FrameTooLarge)?;
        let Some(frame) = rest.get(..length) else { return Ok(None) };
        let frame = frame.to_vec();
        self.consumed += LENGTH_PREFIX_BYTES + length;
        if self.buffered_bytes() < self.consumed {
            // Shrink the buffer, so that an idle or paused connection does not keep the memory of past frames.
            self.buffer = self.buffer[self.consumed..].to_vec();
            self.consumed = 0;
        }
        Ok(Some(frame))
    }
}
