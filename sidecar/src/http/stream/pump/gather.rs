//! A body that is read from its source before, or without, any of it being sent.

use std::task::{Context, Poll, ready};

use super::{Pump, PumpError};
use crate::{http::stream::buffered_stream::BufferedStream, net::buffer::SMALL};

impl Pump {
    /// Takes the whole body from the source, up to so many bytes, before any of it is sent.
    pub(in crate::http) fn poll_gather(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        most: usize,
    ) -> Poll<Result<&[u8], PumpError>> {
        self.rewind();
        self.coding.decodes = self.comes_in_chunks;
        loop {
            let input = source.input();
            self.again.extend_from_slice(&input[..self.ready]);
            source.consume(std::mem::take(&mut self.ready) + std::mem::take(&mut self.closing));
            if self.again.len() > most {
                return Poll::Ready(Err(PumpError::TooLarge(most as u64)));
            }
            if self.is_read() || self.awaits_trailers() {
                return Poll::Ready(Ok(&self.again));
            }
            if self.coding.decodes {
                self.decode(source)?
            } else {
                self.scan(source)?
            }
            if self.ready == 0
                && !self.is_read()
                && ready!(source.poll_fill(context, SMALL, SMALL)).map_err(PumpError::Source)? == 0
            {
                self.end(source)?;
            }
        }
    }

    /// Takes from the source what it has sent of the body, which is not wanted any more. Whether that was all: what follows is not of the body.
    pub(in crate::http) fn discard(&mut self, source: &mut BufferedStream) -> bool {
        self.copy = None;
        loop {
            source.consume(std::mem::take(&mut self.ready) + std::mem::take(&mut self.closing));
            if self.is_read() {
                return true;
            }
            let found = if self.coding.decodes { self.decode(source) } else { self.scan(source) };
            if found.is_err() || self.ready == 0 && !self.is_read() {
                return false;
            }
        }
    }
}
