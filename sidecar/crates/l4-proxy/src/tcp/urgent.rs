//! Forwards TCP urgent (out-of-band) data. Oracle clients send an urgent byte at login to test whether it
//! gets through, and later to interrupt a query.
//!
//! A read always stops just before the urgent byte.

use std::{
    io,
    task::{Context, Poll, ready},
};

use sidecar_net::{AsyncTcpStream, pipe::Pipe};
use socket2::SockRef;

/// Returns `true` if the next byte is urgent. If so, enables `SO_OOBINLINE` so that the byte is read in
/// stream order.
pub(super) fn is_next_byte_urgent(source: &AsyncTcpStream) -> io::Result<bool> {
    let is_next = source.is_at_urgent_mark();
    if is_next {
        SockRef::from(source).set_out_of_band_inline(true)?;
    }
    Ok(is_next)
}

/// Splices from the socket into `pipe`. Returns `None` at an urgent byte, which cannot be spliced and
/// otherwise looks like EOF or `WouldBlock`.
pub(super) fn splice_until_urgent_byte(pipe: &mut Pipe, from: &AsyncTcpStream) -> io::Result<Option<usize>> {
    let filled = from.track_splice(|| pipe.fill_from_socket(from, u64::MAX));
    let maybe_urgent = match &filled {
        Ok(count) => *count == 0,
        // `WouldBlock` can mean that the next byte is urgent. Only test for that if the runtime has reported
        // urgent data; otherwise the runtime wakes this task again when it does.
        Err(error) => error.kind() == io::ErrorKind::WouldBlock && from.has_urgent_data(),
    };
    if maybe_urgent && from.is_at_urgent_mark() { Ok(None) } else { filled.map(Some) }
}

/// Sends `byte` as urgent data.
pub(super) fn poll_send_urgent_byte(
    context: &mut Context<'_>,
    to: &AsyncTcpStream,
    byte: u8,
) -> Poll<io::Result<()>> {
    loop {
        ready!(to.poll_write_ready(context))?;
        match to.try_write_with(|| SockRef::from(to).send_out_of_band(&[byte])) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent.map(drop)),
        }
    }
}
