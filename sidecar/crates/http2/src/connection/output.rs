//! The buffer of bytes that are waiting to be written to the peer.

use super::Connection;

/// Unsent bytes above which a server stops reading requests, and a client should use another connection.
const CONGESTION_THRESHOLD_BYTES: usize = 1 << 20;

/// The connection is closed if more than this many bytes are waiting to be written. DATA frames are subject
/// to backpressure, so only headers and control frames can reach this limit.
pub(super) const MAX_UNSENT_BYTES: usize = 32 << 20;

/// Written bytes are removed from the front of the output buffer once there are at least this many.
const OUTPUT_COMPACTION_THRESHOLD_BYTES: usize = 16 * 1024;

/// Unused bytes at the start of the output buffer. Without them, data would be copied to just past a page boundary
/// on its way into the buffer and into a TLS record, which makes `memcpy` 30 times slower on AMD Zen 3 and 4.
pub(super) const OUTPUT_PADDING: usize = 64;

/// Output buffer capacity that an idle connection retains.
const IDLE_OUTPUT_CAPACITY: usize = 4 * 1024;

impl Connection {
    /// Returns the bytes that are waiting to be written to the peer.
    pub fn output(&self) -> &[u8] {
        &self.output[self.output_offset..]
    }

    /// Marks the first `count` bytes of the output as written.
    pub fn consume_output(&mut self, count: usize) {
        self.output_offset += count;
        self.keepalive.last_output_at = self.now;
        if self.output_offset >= self.output.len() {
            self.output.truncate(OUTPUT_PADDING);
            self.output_offset = OUTPUT_PADDING;
            self.send_flow.batch = self.send_flow.batch.wrapping_add(1);
            self.send_flow.prioritized_bytes = 0;
            if self.streams.len() == 0 {
                self.output.shrink_to(IDLE_OUTPUT_CAPACITY);
                self.parser.release_idle_buffer();
                self.streams.shrink_if_empty();
            }
        } else if self.output_offset >= OUTPUT_COMPACTION_THRESHOLD_BYTES.max(self.unsent_len()) {
            self.output.drain(OUTPUT_PADDING..self.output_offset);
            self.output_offset = OUTPUT_PADDING;
        }
        self.has_pending_events |= self.send_flow.has_queued_streams();
    }

    /// Frees the output buffer's spare capacity, for a connection whose streams are open but idle.
    pub fn shrink_output(&mut self) {
        self.output.shrink_to_fit();
    }

    pub(super) fn unsent_len(&self) -> usize {
        self.output.len() - self.output_offset
    }

    /// Returns `true` if so much output is queued that the connection should take no new requests.
    pub fn is_congested(&self) -> bool {
        self.unsent_len() > CONGESTION_THRESHOLD_BYTES
    }
}
