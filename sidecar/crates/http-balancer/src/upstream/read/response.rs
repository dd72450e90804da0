//! An accepted response that has bytes of a read.

use std::{
    future::poll_fn,
    ops::Range,
    task::{Context, Poll, ready},
    time::Duration,
};

use sidecar_net::buffer::bulk_buffer_size;
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use crate::{
    stream::{BodyTap, PumpError},
    upstream::UpstreamExchange,
};

/// How much is stored for another reader each time that it has to wait.
const DEMAND_BYTES: u64 = 4 << 20;

pub(crate) struct OpenResponse {
    pub(crate) exchange: UpstreamExchange,
    /// The bytes of the object that have not been read from it yet.
    pub(crate) rest: Range<u64>,
    /// Whether its connection can be used again after those bytes.
    pub(crate) is_reusable: bool,
    /// Stores the bytes as they are read.
    pub(crate) fill: Option<Box<dyn BodyTap>>,
    /// A member of the group sends the bytes from this offset on only when it is asked to.
    pub(crate) pause_offset: Option<u64>,
    /// Whether the sidecar has left it unread at some point. If it then breaks, that is not the backend's fault.
    pub(crate) was_held_back: bool,
    /// Another reader has asked for the bytes before this offset.
    demanded_end: u64,
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

impl OpenResponse {
    pub(crate) fn new(mut exchange: UpstreamExchange, rest: Range<u64>, is_reusable: bool) -> Self {
        Self {
            fill: exchange.take_body_tap(),
            exchange,
            rest,
            is_reusable,
            pause_offset: None,
            was_held_back: false,
            demanded_end: 0,
            permit: None,
        }
    }

    /// Stores the bytes before `limit`, and any that another reader waits for. Ready at the end of the body.
    pub(super) fn poll_store(
        &mut self,
        context: &mut Context<'_>,
        limit: u64,
    ) -> Poll<Result<(), PumpError>> {
        while !self.rest.is_empty() {
            let Some(fill) = &mut self.fill else { return self.hold_back() };
            if fill.is_awaited(context) {
                self.demanded_end = self.rest.start + DEMAND_BYTES;
            }
            let is_wanted = self.rest.start < limit.max(self.demanded_end);
            let capacity = if is_wanted { ready!(fill.poll_capacity(context)) } else { 0 };
            if capacity == 0 {
                fill.flush();
                return self.hold_back();
            }
            let stream = &mut self.exchange.connection.stream;
            if stream.input().is_empty() {
                let size = bulk_buffer_size();
                if ready!(stream.poll_fill(context, size, size)).map_err(PumpError::Source)? == 0 {
                    return Poll::Ready(Err(PumpError::Truncated));
                }
            }
            let count = (stream.input().len().min(capacity) as u64).min(self.rest.end - self.rest.start);
            fill.push(&stream.input()[..count as usize]);
            stream.consume(count as usize);
            self.rest.start += count;
            self.exchange.record_received_bytes(count);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the body for no client, into the fill and past `inspect`. Fails if it pauses for `idle_timeout`, or if the
    /// fill can take no more.
    pub(crate) async fn drain(
        mut self,
        idle_timeout: Duration,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<(), PumpError> {
        while !self.rest.is_empty() {
            let stream = &mut self.exchange.connection.stream;
            let receiving = poll_fn(|context| {
                let fill = self.fill.as_mut().filter(|fill| fill.is_active());
                let capacity = fill.map_or(Poll::Ready(usize::MAX), |fill| fill.poll_capacity(context));
                let capacity = ready!(capacity);
                if stream.input().is_empty() {
                    ready!(stream.poll_fill(context, bulk_buffer_size(), bulk_buffer_size()))?;
                }
                Poll::Ready(Ok(stream.input().len().min(capacity)))
            });
            let count = timeout(idle_timeout, receiving).await.unwrap_or(Ok(0)).map_err(PumpError::Source)?;
            let bytes = &stream.input()[..(count as u64).min(self.rest.end - self.rest.start) as usize];
            let count = bytes.len();
            (count != 0).ok_or(PumpError::Truncated)?;
            inspect(bytes);
            self.fill.iter_mut().for_each(|fill| fill.push(bytes));
            stream.consume(count);
            self.rest.start += count as u64;
            if self.exchange.backend_id().is_some() {
                self.exchange.record_received_bytes(count as u64);
            }
        }
        self.close();
        Ok(())
    }

    fn hold_back<T>(&mut self) -> Poll<T> {
        self.was_held_back = true;
        Poll::Pending
    }

    pub(super) fn is_followed(&self) -> bool {
        self.fill.as_ref().is_some_and(|fill| fill.is_followed())
    }

    /// Ends the response on purpose, at any byte.
    pub(super) fn close(self) {
        self.fill.into_iter().for_each(BodyTap::finish);
        let is_complete = self.rest.is_empty() && self.exchange.connection.stream.input().is_empty();
        self.exchange.finish(is_complete && self.is_reusable);
    }
}
