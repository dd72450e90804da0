//! The side of the sink: what is put around a body, and how it comes to its end.

use std::{
    io::{self, Write as _},
    task::{Context, Poll, ready},
};

use super::{Pump, replay};
use crate::http::stream::buffered_stream::BufferedStream;

impl Pump {
    /// Sends what is left of the body, and all that was written to the sink before.
    pub(in crate::http) fn poll_rest(
        &mut self,
        context: &mut Context<'_>,
        sink: &mut BufferedStream,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.ready == 0 {
                self.finish(sink)?;
                if sink.is_flushed() {
                    self.tail = None;
                    return Poll::Ready(Ok(()));
                }
                ready!(sink.poll_send(context, &[]))?;
                continue;
            }
            self.begin(self.ready, sink);
            let tail = self.tail.as_ref().map_or(&[][..], |tail| &tail.filled()[..self.ready]);
            let taken = match sink.append(tail) {
                0 => ready!(sink.poll_send(context, tail))?,
                appended => appended,
            };
            if let Some(tail) = &mut self.tail {
                tail.consume(taken);
            }
            self.took(taken, sink);
        }
    }

    /// Sends what another sink had.
    pub(super) fn poll_again(
        &mut self,
        context: &mut Context<'_>,
        sink: &mut BufferedStream,
    ) -> Poll<io::Result<()>> {
        if self.coding.encodes && !self.begun {
            write_size(sink.output.bytes(), self.again.len());
            self.begun = true;
        }
        if self.both_are_http2 {
            sink.defer_end();
        }
        let taken = ready!(sink.poll_send(context, &self.again))?;
        replay::retain(&mut self.replay, &self.again[..taken]);
        self.again.drain(..taken);
        self.moved += taken as u64;
        if self.again.is_empty() && std::mem::take(&mut self.begun) {
            sink.output.bytes().extend_from_slice(b"\r\n");
        }
        Poll::Ready(Ok(()))
    }

    /// So many bytes go out next.
    pub(super) fn begin(&mut self, count: usize, sink: &mut BufferedStream) {
        if self.coding.encodes && !std::mem::replace(&mut self.begun, true) {
            write_size(sink.output.bytes(), count);
        }
        if self.is_read() && self.trailers.is_empty() {
            sink.ends_after(count);
        } else if self.both_are_http2 {
            sink.defer_end();
        }
    }

    /// The sink has taken some of what was ready.
    pub(super) fn took(&mut self, count: usize, sink: &mut BufferedStream) {
        self.ready -= count;
        self.moved += count as u64;
        if self.ready == 0 && std::mem::take(&mut self.begun) {
            sink.output.bytes().extend_from_slice(b"\r\n");
        }
    }

    /// Passes the end of the body to the sink.
    pub(super) fn finish(&mut self, sink: &mut BufferedStream) -> io::Result<()> {
        if std::mem::replace(&mut self.finished, true) {
            return Ok(());
        }
        if sink.is_framed() {
            return sink.end(&self.trailers);
        }
        if self.coding.encodes || self.coding.chunked && !self.trailers.is_empty() {
            for part in [&b"0\r\n"[..], self.trailers.lines(), b"\r\n"] {
                sink.output.bytes().extend_from_slice(part);
            }
        }
        Ok(())
    }
}

/// Begins a chunk.
fn write_size(out: &mut Vec<u8>, size: usize) {
    // Writing to a Vec cannot fail.
    let _ = write!(out, "{size:x}\r\n");
}
