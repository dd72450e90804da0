//! Writes a body to an HTTP/2 stream, setting END_STREAM on the last bytes if the length is known.

use std::{
    io,
    task::{Context, Poll, ready},
};

use http2::StreamId;
use sidecar_http_types::message::{Framing, Trailers};

use super::{fields, session::Http2Session};

#[derive(Debug, Default, getset::CopyGetters)]
pub(crate) struct Http2BodyWriter {
    /// Bytes left to write, if known.
    remaining: Option<u64>,
    /// Whether END_STREAM has been sent.
    #[getset(get_copy = "pub(super)")]
    is_finished: bool,
}

impl Http2BodyWriter {
    pub(super) fn new(framing: Framing) -> Self {
        let remaining = match framing {
            Framing::None => Some(0),
            Framing::Length(length) => Some(length),
            Framing::Chunked | Framing::UntilClose => None,
        };
        Self { remaining, is_finished: remaining == Some(0) }
    }

    /// Declares that the body ends after `count` more bytes.
    pub(crate) fn set_remaining(&mut self, count: u64) {
        self.remaining = Some(count);
    }

    /// Keeps the stream open after the declared length, because trailers may follow.
    pub(crate) fn defer_end_stream(&mut self) {
        self.remaining = None;
    }

    /// Writes at least one byte of `bytes`. Writing past the end of the body is an error.
    pub(super) fn poll_write(
        &mut self,
        session: &mut Http2Session,
        stream: StreamId,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let length = bytes.len() as u64;
        if self.is_finished || self.remaining.is_some_and(|remaining| remaining < length) {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let written = ready!(session.poll_write(stream, context, bytes, self.remaining == Some(length)))?;
        if let Some(remaining) = &mut self.remaining {
            *remaining -= written as u64;
            self.is_finished = *remaining == 0;
        }
        Poll::Ready(Ok(written))
    }

    /// Ends the stream, unless the last write already did. Fails if the body is shorter than its declared
    /// length.
    pub(super) fn finish(
        &mut self,
        session: &mut Http2Session,
        stream: StreamId,
        trailers: &Trailers,
    ) -> io::Result<()> {
        if self.is_finished {
            return Ok(());
        }
        self.remaining.is_none().ok_or(io::ErrorKind::InvalidData)?;
        self.is_finished = true;
        if trailers.is_empty() {
            session.connection.send_data(stream, &[], true);
        } else {
            session.connection.send_trailers(stream, |fields| fields::write_trailers(trailers, fields));
        }
        session.wake_writer();
        Ok(())
    }
}
