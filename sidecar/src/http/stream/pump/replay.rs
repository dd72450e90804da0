//! The sent part of a request body, which is retained so that the request can be retried.

use std::cell::Cell;

use super::{Pump, Rest};
use crate::http::message::{Chunks, Part};

/// Sent bytes of a body above which its request cannot be retried.
const MAX_REPLAY_BYTES: usize = 64 * 1024;

/// Bytes that all requests of one thread may retain together.
const MAX_THREAD_BYTES: usize = 16 << 20;

/// Bytes that a request may retain even when the thread's share is used up, so that large bodies do not cost small ones
/// their retries.
const GUARANTEED_BYTES: usize = 4 * 1024;

thread_local! {
    static RETAINED: Cell<usize> = const { Cell::new(0) };
}

#[derive(Debug, Default)]
pub(super) struct ReplayBuffer(Vec<u8>);

impl ReplayBuffer {
    fn take(&mut self) -> Vec<u8> {
        RETAINED.set(RETAINED.get() - self.0.len());
        std::mem::take(&mut self.0)
    }
}

impl Drop for ReplayBuffer {
    fn drop(&mut self) {
        if !self.0.is_empty() {
            self.take();
        }
    }
}

/// Appends sent bytes to a replay buffer, or drops the buffer if they do not fit.
pub(super) fn retain(replay: &mut Option<ReplayBuffer>, sent: &[u8]) {
    let Some(ReplayBuffer(retained)) = replay else { return };
    let total = RETAINED.get() + sent.len();
    let limit = if total <= MAX_THREAD_BYTES { MAX_REPLAY_BYTES } else { GUARANTEED_BYTES };
    if retained.len() + sent.len() <= limit {
        retained.extend_from_slice(sent);
        RETAINED.set(total);
    } else {
        *replay = None;
    }
}

impl Pump {
    /// Returns `true` if every byte that was sent is retained.
    pub(in crate::http) fn can_rewind(&self) -> bool {
        self.replay.is_some()
    }

    /// Frees the retained bytes, and retains no more.
    pub(in crate::http) fn commit(&mut self) {
        self.replay = None;
    }

    /// Makes the body start again from its first byte.
    pub(super) fn rewind(&mut self) {
        let mut sent = self.replay.as_mut().map(ReplayBuffer::take).unwrap_or_default();
        self.moved = self.moved.saturating_sub(sent.len() as u64);
        if self.comes_in_chunks && !self.coding.decodes {
            sent = self.decode_sent(&sent);
        }
        sent.append(&mut self.again);
        self.again = sent;
    }

    /// Extracts the data of chunks that were sent with their coding, and resumes decoding right after them.
    fn decode_sent(&mut self, mut sent: &[u8]) -> Vec<u8> {
        let mut chunks = Chunks::default();
        let mut data = Vec::new();
        self.ready = 0;
        self.coding.decodes = !sent.is_empty();
        while !sent.is_empty() {
            let in_trailers = chunks.is_in_trailers();
            // These bytes were parsed before they were sent. After an error, `chunks` fails on any further input.
            let Ok(part) = chunks.step(sent) else { break };
            let (Part::Data(length) | Part::Coding(length) | Part::End(length)) = part;
            match part {
                Part::Data(_) => data.extend_from_slice(&sent[..length]),
                _ if in_trailers => self.trailers.extend(&sent[..length]),
                _ => {}
            }
            if matches!(part, Part::End(_)) {
                self.trailers.end();
                self.rest = Rest::Nothing;
                return data;
            }
            sent = &sent[length..];
        }
        self.rest = Rest::Chunks(chunks);
        data
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retained(size: usize) -> Option<ReplayBuffer> {
        let mut replay = Some(ReplayBuffer::default());
        retain(&mut replay, &vec![0; size]);
        replay
    }

    #[test]
    fn large_bodies_share_a_limit() {
        let mut held: Vec<_> = (0..256).map(|_| retained(MAX_REPLAY_BYTES).unwrap()).collect();
        assert!(retained(GUARANTEED_BYTES + 1).is_none());
        assert!(retained(GUARANTEED_BYTES).is_some());
        held.pop();
        assert!(retained(MAX_REPLAY_BYTES).is_some());
    }
}
