//! Copies a response body into the cache's tiers as it is sent to the client.

use std::task::{Context, Poll};

use sidecar_s3_cache::{DiskFill, Fill};

use crate::stream::BodyTap;

pub(in crate::cache) struct CacheFillTap {
    bucket: Option<Fill>,
    pub(in crate::cache) disk: Option<DiskFill>,
}

impl CacheFillTap {
    /// Returns `None` if neither tier needs the body.
    pub(super) fn new(bucket: Option<Fill>, disk: Option<DiskFill>) -> Option<Self> {
        (bucket.is_some() || disk.is_some()).then_some(Self { bucket, disk })
    }

    pub(in crate::cache) fn is_storing(&self) -> bool {
        self.disk.is_some() || self.bucket.as_ref().is_some_and(Fill::will_store_piece)
    }
}

impl BodyTap for CacheFillTap {
    fn is_active(&self) -> bool {
        self.bucket.as_ref().is_some_and(Fill::needs_more_bytes)
            || self.disk.as_ref().is_some_and(DiskFill::needs_more_bytes)
    }

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.disk.as_mut().map_or(Poll::Ready(()), |fill| fill.poll_ready(context))
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bucket.iter_mut().for_each(|fill| fill.push(bytes));
        self.disk.iter_mut().for_each(|fill| fill.push(bytes));
    }

    fn direct_buffer(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        match (&mut self.bucket, &mut self.disk) {
            (Some(fill), None) => fill.write_buffer(),
            (None, Some(fill)) => fill.write_buffer(),
            _ => None,
        }
    }

    fn commit_direct_write(&mut self, count: usize) {
        self.bucket.iter_mut().for_each(|fill| fill.commit_written_bytes(count));
        self.disk.iter_mut().for_each(|fill| fill.commit_written_bytes(count));
    }

    fn on_backpressure(&mut self) {
        self.bucket.iter_mut().for_each(Fill::mark_client_stalled);
        self.disk.iter_mut().for_each(DiskFill::mark_client_stalled);
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        self.disk.as_mut().map_or(Poll::Ready(0), |fill| fill.poll_capacity(context))
    }

    fn flush(&mut self) {
        self.disk.iter_mut().for_each(DiskFill::flush);
    }

    fn is_awaited(&self, context: &Context<'_>) -> bool {
        self.disk.as_ref().is_some_and(|fill| fill.is_awaited(context))
    }

    fn is_followed(&self) -> bool {
        self.disk.as_ref().is_some_and(DiskFill::is_followed)
    }

    fn finish(self: Box<Self>) {
        self.disk.into_iter().for_each(DiskFill::finish);
    }
}
