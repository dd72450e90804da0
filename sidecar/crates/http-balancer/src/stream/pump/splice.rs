//! Zero-copy forwarding of large bodies of known length, from socket to socket through a pipe.

use std::{
    io,
    task::{Context, Poll, ready},
};

use sidecar_net::pipe::Pipe;

use super::{BodyPump, BodyReadState, PumpError};
use crate::stream::buffered_stream::BufferedStream;

/// Minimum body size for using `splice`. Smaller bodies are cheaper to copy.
const MIN_SPLICE_BYTES: u64 = 256 * 1024;

impl BodyPump {
    /// Returns `true` if the next bytes should be spliced, acquiring a pipe if needed.
    pub(super) fn prepare_splice(&mut self, source: &BufferedStream, sink: &BufferedStream) -> bool {
        if self.pipe.as_ref().is_some_and(|pipe| !pipe.is_empty()) {
            return true;
        }
        let is_large =
            matches!(self.read_state, BodyReadState::Length(remaining) if remaining >= MIN_SPLICE_BYTES);
        if !is_large && self.pipe.is_none()
            || self.splice_disabled
            || source.transport.as_tcp().is_none()
            || sink.transport.as_tcp().is_none()
            || self.tap.as_mut().is_some_and(|tap| tap.is_active() && tap.direct_buffer().is_none())
        {
            self.pipe = None;
            return false;
        }
        let is_tapped = self.tap.as_ref().is_some_and(|tap| tap.is_active());
        self.pipe = self
            .pipe
            .take()
            .or_else(Pipe::try_acquire)
            .filter(|pipe| !is_tapped || pipe.has_requested_capacity());
        self.splice_disabled = self.pipe.is_none();
        !self.splice_disabled
    }

    /// Moves bytes from socket to socket through the pipe.
    pub(super) fn poll_splice(
        &mut self,
        context: &mut Context<'_>,
        source: &BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<(), PumpError>> {
        let (Some(pipe), Some(from)) = (&mut self.pipe, source.transport.as_tcp()) else {
            return Poll::Ready(Ok(()));
        };
        if let BodyReadState::Length(remaining) = &mut self.read_state
            && pipe.is_empty()
        {
            ready!(from.poll_read_ready(context)).map_err(PumpError::Source)?;
            let tap = self.tap.as_mut().filter(|tap| tap.is_active());
            let filled = match tap {
                None => from.try_read_with(|| from.track_splice(|| pipe.fill_from_socket(from, *remaining))),
                Some(tap) => {
                    let Some((tap_buffer, capacity)) = tap.direct_buffer() else {
                        return Poll::Ready(Ok(()));
                    };
                    let limit = (*remaining).min(capacity as u64);
                    let filled = from.try_read_with(|| {
                        from.track_splice(|| pipe.fill_from_socket_and_copy(from, limit, tap_buffer))
                    });
                    if let Ok(count) = filled {
                        tap.commit_direct_write(count);
                    }
                    filled
                }
            };
            match filled {
                Ok(0) => return Poll::Ready(Err(PumpError::Truncated)),
                Ok(count) => *remaining -= count as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(PumpError::Source(error))),
            }
            if *remaining == 0 {
                self.read_state = BodyReadState::Done;
            }
        }
        let drained = self.poll_drain_pipe(context, sink).map_err(PumpError::Sink)?;
        let Some(pipe) = &mut self.pipe else { return Poll::Ready(Ok(())) };
        if drained.is_pending() {
            if let Some(tap) = &mut self.tap {
                tap.on_backpressure();
            }
            if !matches!(self.read_state, BodyReadState::Done) {
                pipe.raise_low_water_mark(from);
            }
            return Poll::Pending;
        }
        pipe.reset_low_water_mark(from).map_err(PumpError::Source)?;
        if self.is_fully_read() {
            self.pipe = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the bytes that are in the pipe.
    pub(super) fn poll_drain_pipe(
        &mut self,
        context: &mut Context<'_>,
        sink: &mut BufferedStream,
    ) -> Poll<io::Result<()>> {
        let (Some(pipe), Some(to)) = (&mut self.pipe, sink.transport.as_tcp()) else {
            return Poll::Ready(Ok(()));
        };
        while !pipe.is_empty() {
            ready!(to.poll_write_ready(context))?;
            match to.try_write_with(|| pipe.drain_to_socket(to)) {
                Ok(count) => {
                    self.bytes_sent += count as u64;
                    sink.bytes_written += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }
}
