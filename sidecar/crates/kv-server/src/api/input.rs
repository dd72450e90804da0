//! Reads from a client into a buffer that is only held while it contains data.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use sidecar_net::{
    Stream,
    buffer::{Buffer, SMALL_BUFFER_SIZE},
};
use tokio::io::{AsyncRead, ReadBuf};

/// Reads into `buffer`, which grows to at most `max_buffered` bytes. `Ok(0)` means EOF.
pub(super) fn poll_fill(
    context: &mut Context<'_>,
    stream: &mut Stream,
    buffer: &mut Option<Buffer>,
    max_buffered: usize,
) -> Poll<io::Result<usize>> {
    if buffer.is_none()
        && let Some(socket) = stream.as_tcp()
    {
        // Do not acquire a buffer until the socket is readable.
        ready!(socket.poll_read_ready(context))?;
    }
    let input = buffer.get_or_insert_with(|| Buffer::acquire(SMALL_BUFFER_SIZE));
    if !input.ensure_spare(max_buffered) {
        return Poll::Ready(Err(io::ErrorKind::StorageFull.into()));
    }
    let mut spare = ReadBuf::new(input.spare_mut());
    let polled = Pin::new(stream).poll_read(context, &mut spare);
    let count = spare.filled().len();
    input.mark_filled(count);
    buffer.take_if(|input| input.is_empty());
    polled.map_ok(|()| count)
}
