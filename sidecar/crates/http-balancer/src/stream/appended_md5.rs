//! Verifies and removes the MD5 digest that Amazon S3 appends to a body on request.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use md5::{Digest, Md5};
use sidecar_net::buffer::Buffer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const MD5_BYTES: u64 = 16;

/// Reads a body without its digest. The last byte is returned only once the digest has matched.
pub(crate) struct AppendedMd5Body<T> {
    source: T,
    /// The bytes that had already been read from the source.
    input: Option<Buffer>,
    remaining: u64,
    hasher: Md5,
    /// The last byte and the digest, as far as they have arrived.
    end: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
#[error("the body does not match its checksum")]
pub(super) struct ChecksumMismatch;

impl<T: AsyncRead + Unpin> AppendedMd5Body<T> {
    /// `length` does not include the digest, and must not be 0.
    pub(super) fn new(source: T, input: Option<Buffer>, length: u64) -> Self {
        Self { source, input, remaining: length, hasher: Md5::new(), end: Vec::new() }
    }

    /// Returns the source, and any input that follows the body.
    pub(super) fn into_parts(self) -> (T, Option<Buffer>) {
        (self.source, self.input)
    }

    fn poll_source(&mut self, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(bytes);
        if let Some(input) = &mut self.input {
            buffer.put_slice(&input.filled()[..input.filled().len().min(buffer.remaining())]);
            input.consume(buffer.filled().len());
            self.input.take_if(|input| input.is_empty());
        } else {
            ready!(Pin::new(&mut self.source).poll_read(context, &mut buffer))?;
        }
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for AppendedMd5Body<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.remaining > 1 {
            let bytes =
                buffer.initialize_unfilled_to((this.remaining - 1).min(buffer.remaining() as u64) as usize);
            let count = ready!(this.poll_source(context, bytes))?;
            this.hasher.update(&bytes[..count]);
            this.remaining -= count as u64;
            buffer.advance(count);
            return Poll::Ready(Ok(()));
        }
        while this.remaining == 1 {
            let mut bytes = [0; 1 + MD5_BYTES as usize];
            let missing = &mut bytes[this.end.len()..];
            if missing.is_empty() {
                let (last, digest) = this.end.split_at(1);
                if this.hasher.clone().chain_update(last).finalize()[..] != *digest {
                    return Poll::Ready(Err(io::Error::other(ChecksumMismatch)));
                }
                buffer.put_slice(last);
                this.remaining = 0;
                break;
            }
            match ready!(this.poll_source(context, missing))? {
                0 => break,
                count => this.end.extend_from_slice(&missing[..count]),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for AppendedMd5Body<T> {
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
