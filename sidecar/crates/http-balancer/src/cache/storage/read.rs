//! A read of one byte range, from whichever tier has it.

use std::{future, ops::Range, pin::Pin, time::Duration};

use bytes::Bytes;
use sidecar_s3_cache::{CacheRead, DiskRead};
use tokio::time::{Instant, timeout_at};

use crate::stream::CachedBodyStream;

/// How the caller knows that it may serve a version, which decides the copies that a read can use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cache) enum ReadMode {
    /// The origin or a grant confirms the version, so any copy will do.
    Confirmed,
    /// The version is fresh, which is enough for this sidecar's own copy.
    WithoutLookup,
    /// The version is fresh, and the caller checks that no other sidecar has invalidated the shared copy.
    WithLookup,
    /// No backend responds, so every copy is tried, and is given more time.
    Outage,
}

pub(in crate::cache) struct BodyRead {
    pub(in crate::cache) range: Range<u64>,
    pub(super) mode: ReadMode,
    pub(super) source: Source,
}

pub(super) enum Source {
    Empty,
    Disk(DiskRead),
    /// A read from the bucket, and the deadline for its first block.
    Bucket(CacheRead, Instant),
}

impl BodyRead {
    /// Returns `true` if the read relies on another response, which is still being stored on the disk.
    pub(in crate::cache) fn needs_fill(&self) -> bool {
        matches!(&self.source, Source::Disk(read) if read.needs_fill())
    }

    /// Marks the first read of bytes that were stored for it, which does not show that they are in demand. It gives
    /// up on their download after `stall_timeout` without progress.
    pub(in crate::cache) fn for_prefetched_bytes(self, stall_timeout: Duration) -> Self {
        let Source::Disk(read) = self.source else { return self };
        Self { source: Source::Disk(read.without_counting_hits().with_stall_timeout(stall_timeout)), ..self }
    }

    /// Advances a read from the disk until `other` completes. A read from the bucket advances by itself.
    pub(in crate::cache) async fn prefetch_during<F: Future>(&mut self, other: Pin<&mut F>) -> F::Output {
        let prefetch = async {
            if let Source::Disk(read) = &mut self.source {
                read.prefetch().await;
            }
            future::pending().await
        };
        tokio::select! {
            biased;
            output = other => output,
            never = prefetch => never,
        }
    }
}

impl Source {
    /// Waits for the first bytes.
    pub(super) async fn open(self) -> Option<CachedBodyStream> {
        match self {
            Self::Empty => Some(CachedBodyStream::Buffered(None)),
            Self::Disk(read) => CachedBodyStream::from_disk(read).await.ok(),
            Self::Bucket(mut reader, deadline) => {
                timeout_at(deadline, reader.wait_for_first_block()).await.ok()?.ok()?;
                Some(CachedBodyStream::Bucket { reader, block: Bytes::new() })
            }
        }
    }
}
