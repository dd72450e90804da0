//! Forwards a request body through a [`ChunkSigner`]. A retry replays the client's bytes, and signs them again.

use std::{
    mem,
    task::{Context, Poll, ready},
};

use sidecar_http_types::message::ChunkError;
use sidecar_net::buffer::bulk_buffer_size;

use super::{BodyPump, ChunkSigner, PumpError, replay, write_chunk_size};
use crate::stream::buffered_stream::BufferedStream;

impl BodyPump {
    pub(crate) fn set_chunk_signer(&mut self, signer: Option<ChunkSigner>) {
        self.chunk_signer = signer.map(Box::new);
    }

    /// Returns the memory that holds the chunk to be signed next.
    pub(crate) fn held_chunk_bytes(&self) -> Option<usize> {
        Some(self.chunk_signer.as_ref()?.held_bytes())
    }

    pub(super) fn poll_signed_chunks(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<(), PumpError>> {
        loop {
            if !sink.is_flushed() {
                ready!(sink.poll_send(context, &[])).map_err(PumpError::Sink)?;
            }
            if self.finished {
                return Poll::Ready(Ok(()));
            }
            self.update_sendable_input_len(source, sink)?;
            if !self.pending_replay.is_empty() || self.sendable_input_len > 0 {
                self.sign_next_bytes(source, sink)?;
            } else if !self.is_fully_read() && !self.awaits_trailers() {
                let size = bulk_buffer_size();
                if ready!(source.poll_fill(context, size, size)).map_err(PumpError::Source)? == 0 {
                    self.handle_eof(source)?;
                }
            } else if self.chunk_signer.as_ref().is_some_and(|signer| signer.is_complete()) {
                self.finish_body(sink).map_err(PumpError::Sink)?;
            } else {
                return Poll::Ready(Err(ChunkError::Malformed.into()));
            }
        }
    }

    fn sign_next_bytes(
        &mut self,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Result<(), ChunkError> {
        let Some(signer) = &mut self.chunk_signer else { return Ok(()) };
        let is_replay = !self.pending_replay.is_empty();
        let input =
            if is_replay { &self.pending_replay[..] } else { &source.input()[..self.sendable_input_len] };
        let (count, mut signed) = signer.push(input)?;
        replay::append_for_replay(&mut self.replay, &input[..count]);
        self.bytes_sent += count as u64;
        if is_replay {
            self.pending_replay.drain(..count);
        } else {
            self.sendable_input_len -= count;
            source.consume(count);
            if self.sendable_input_len == 0 {
                source.consume(mem::take(&mut self.terminator_len));
            }
        }
        if self.chunking.encodes_chunks && !signed.is_empty() {
            write_chunk_size(sink.output.buffer_mut(), signed.len());
            signed.extend_from_slice(b"\r\n");
        }
        sink.output.buffer_mut().extend_from_slice(&signed);
        Ok(())
    }
}
