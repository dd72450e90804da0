//! Presents the body of a cached response as if it came from a backend.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use sidecar_net::buffer::{Buffer, SMALL_BUFFER_SIZE};
use sidecar_s3_cache::{CacheRead, DiskRead, StoreError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reads the verified bytes of a cached body.
pub(crate) enum CachedBodyStream {
    /// A small or empty body that has already been read.
    Buffered(Option<Buffer>),
    Disk(DiskRead),
    Bucket {
        reader: CacheRead,
        block: Bytes,
    },
}

impl CachedBodyStream {
    /// Waits for the first bytes. A small body is read whole, so that it is sent in one write with the head.
    pub(crate) async fn from_disk(mut reader: DiskRead) -> Result<Self, StoreError> {
        let Some(length) =
            usize::try_from(reader.remaining_len()).ok().filter(|length| *length <= SMALL_BUFFER_SIZE)
        else {
            reader.prepare().await?;
            return Ok(Self::Disk(reader));
        };
        let mut buffer = Buffer::acquire(SMALL_BUFFER_SIZE);
        reader.read_all(&mut buffer.spare_mut()[..length]).await?;
        buffer.mark_filled(length);
        Ok(Self::Buffered(Some(buffer)))
    }

    /// Takes the bytes that have already been read.
    pub(super) fn take_buffer(&mut self) -> Option<Buffer> {
        match self {
            Self::Buffered(buffer) => buffer.take(),
            Self::Disk(_) | Self::Bucket { .. } => None,
        }
    }
}

impl AsyncRead for CachedBodyStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Buffered(_) => {}
            Self::Disk(reader) => {
                let count = ready!(reader.poll_read(context, buffer.initialize_unfilled()))
                    .map_err(io::Error::other)?;
                buffer.advance(count);
            }
            Self::Bucket { reader, block } => {
                while block.is_empty() {
                    match ready!(reader.poll_block(context)) {
                        Some(Ok(next)) => *block = next,
                        Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                        None => return Poll::Ready(Ok(())),
                    }
                }
                let count = block.len().min(buffer.remaining());
                buffer.put_slice(&block[..count]);
                block.advance(count);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Writing is not supported.
impl AsyncWrite for CachedBodyStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
