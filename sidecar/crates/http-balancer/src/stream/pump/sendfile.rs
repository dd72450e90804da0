//! Zero-copy sending of bodies from the disk cache to a socket.

use std::{
    io,
    task::{Context, Poll, ready},
};

use super::{BodyPump, BodyReadState, PumpError};
use crate::stream::{BufferedStream, CachedBodyStream, Transport};

impl BodyPump {
    /// Returns `true` if [`Self::poll_sendfile`] can send bytes without waiting for the disk.
    pub(super) fn is_sendfile_ready(&self, source: &BufferedStream) -> bool {
        let Transport::Cached(body) = &source.transport else { return false };
        let is_on_disk = matches!(&**body, CachedBodyStream::Disk(reader) if reader.is_ready());
        is_on_disk && matches!(self.read_state, BodyReadState::Length(1..)) && self.tap.is_none()
    }

    /// Sends the rest of the body if it is on disk and the sink is a plaintext TCP socket. Returns `false` if
    /// the body has to be copied.
    pub(super) fn poll_sendfile(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<bool, PumpError>> {
        let Transport::Cached(body) = &mut source.transport else { return Poll::Ready(Ok(false)) };
        let (CachedBodyStream::Disk(reader), Some(socket), BodyReadState::Length(remaining), None) =
            (&mut **body, sink.transport.as_tcp(), &mut self.read_state, &self.tap)
        else {
            return Poll::Ready(Ok(false));
        };
        let source_error = |error| PumpError::Source(io::Error::other(error));
        while *remaining > 0 {
            self.is_source_held_back = true;
            ready!(socket.poll_write_ready(context)).map_err(PumpError::Sink)?;
            self.is_source_held_back = false;
            ready!(reader.poll_ready(context)).map_err(source_error)?;
            let mut sent = Ok(0);
            let written = socket.try_write_with(|| {
                sent = reader.send_to(socket)?;
                Ok(*sent.as_ref().unwrap_or(&0))
            });
            match written {
                Ok(_) => {
                    let count = sent.map_err(source_error)? as u64;
                    *remaining -= count;
                    self.bytes_sent += count;
                    sink.bytes_written += count;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    socket.push().map_err(PumpError::Sink)?
                }
                Err(error) => return Poll::Ready(Err(PumpError::Sink(error))),
            }
        }
        self.read_state = BodyReadState::Done;
        Poll::Ready(Ok(true))
    }
}
