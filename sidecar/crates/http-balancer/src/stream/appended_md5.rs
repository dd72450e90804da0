//! Verifies and removes the MD5 digest that Amazon S3 appends to a body on request.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use md5::{Digest, Md5};
use sidecar_net::buffer::bulk_buffer_size;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::buffered_stream::BufferedStream;

pub(crate) const MD5_BYTES: u64 = 16;

/// Reads a body without its digest. The last byte is returned only once the digest has matched.
pub(crate) struct AppendedMd5Body {
    pub(super) source: BufferedStream,
    remaining: u64,
    hasher: Md5,
}

#[derive(Debug, thiserror::Error)]
#[error("the body does not match its checksum")]
pub(super) struct ChecksumMismatch;

impl AppendedMd5Body {
    /// `length` does not include the digest, and must not be 0.
    pub(super) fn new(source: BufferedStream, length: u64) -> Self {
        Self { source, remaining: length, hasher: Md5::new() }
    }
}

impl AsyncRead for AppendedMd5Body {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { source, remaining, hasher } = self.get_mut();
        while *remaining > 0 {
            let available = source.input().len() as u64;
            let readable =
                if available >= *remaining + MD5_BYTES { *remaining } else { available.min(*remaining - 1) };
            if readable == 0 {
                let size = bulk_buffer_size();
                match ready!(source.poll_fill(context, size, size))? {
                    0 => break,
                    _ => continue,
                }
            }
            let (bytes, rest) = source.input().split_at(buffer.remaining().min(readable as usize));
            hasher.update(bytes);
            *remaining -= bytes.len() as u64;
            if *remaining == 0 && !rest.starts_with(&hasher.finalize_reset()) {
                return Poll::Ready(Err(io::Error::other(ChecksumMismatch)));
            }
            buffer.put_slice(bytes);
            source.consume(bytes.len() + if *remaining == 0 { MD5_BYTES as usize } else { 0 });
            break;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AppendedMd5Body {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.source).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.source).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.source).poll_shutdown(context)
    }
}

impl fmt::Debug for AppendedMd5Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendedMd5Body").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}
