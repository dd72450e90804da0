//! A client's connection in HTTP/1.1: one request after the other.

use std::{
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Poll, ready},
    time::Duration,
};

use super::{
    goodbye::{Delivery, Next},
    worker::{HttpWorker, Scratch},
};
use crate::{
    http::{
        message::{BadRequest, MAX_HEAD, RequestHead},
        metrics::Guard,
        upstream::Client,
    },
    net::buffer::SMALL,
};

/// A head has this long to arrive, from its first byte.
pub(super) const HEAD: Duration = Duration::from_secs(30);

/// While draining, an idle connection stays open this long for a request that may be on its way.
const DRAIN: Duration = Duration::from_secs(1);

/// Makes a future where it stays: [`Box::pin`] makes it on the stack first, and then moves all of it.
pub(super) fn on_heap<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

impl Client {
    /// Serves one request after the other, up to the last one of the connection.
    pub(super) async fn run(&mut self, worker: &Rc<HttpWorker>) -> Next {
        loop {
            if !self.has_more(worker).await {
                return Next::Gone;
            }
            let mut scratch = worker.take_scratch();
            // On the heap, so that a connection that waits for its next request holds none of what a request needs.
            let next = on_heap(|| self.serve_one(worker, &mut scratch)).await;
            worker.give_back(scratch);
            if !matches!(next, Next::Request) {
                return next;
            }
        }
    }

    /// Waits for the first byte of a request. False when none will come.
    pub(super) async fn has_more(&mut self, worker: &HttpWorker) -> bool {
        self.due = None;
        self.alarm.set_after(worker.settings().timeouts.idle);
        let (mut draining, mut delivery) = (false, Delivery::begin());
        poll_fn(|context| {
            if !self.stream.input().is_empty() {
                return Poll::Ready(true);
            }
            if let Poll::Ready(read) = self.stream.poll_fill(context, SMALL, MAX_HEAD) {
                return Poll::Ready(matches!(read, Ok(1..)));
            }
            if let Some(private) = &mut self.private
                && private.poll_ended(context).is_ready()
            {
                return Poll::Ready(false);
            }
            if self.is_draining(worker) && !draining {
                draining = true;
                self.alarm.set_after(DRAIN);
            }
            while self.alarm.poll(context).is_ready() {
                // A client that still reads the last response has had no time for another request.
                if !delivery.goes_on(self.stream.undelivered(), self.timeouts.idle) {
                    return Poll::Ready(false);
                }
                self.alarm.set_after(DRAIN);
            }
            Poll::Pending
        })
        .await
    }

    async fn serve_one(&mut self, worker: &Rc<HttpWorker>, scratch: &mut Scratch) -> Next {
        let read = match self.read_head(worker, &mut scratch.request).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                tracing::debug!(listener = %worker.listener(), "the head of a request did not come to its end");
                return Next::Gone;
            }
            Err(bad) if scratch.request.parse_partial(self.stream.input()) => Err(bad),
            Err(bad) => return self.refuse_unread(worker, None, bad).await,
        };
        self.serve(worker, scratch, read).await
    }

    /// Reads a head that has begun. False when it does not come to its end.
    async fn read_head(&mut self, worker: &HttpWorker, head: &mut RequestHead) -> Result<bool, BadRequest> {
        if let Some(length) = head.parse(self.stream.input())? {
            self.stream.consume(length);
            return Ok(true);
        }
        self.alarm.set_after(HEAD);
        // Only the end of a line can make it complete.
        let mut seen = self.stream.input().len();
        poll_fn(|context| {
            loop {
                match self.stream.poll_fill(context, SMALL, MAX_HEAD) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(Ok(false)),
                    Poll::Pending => {
                        ready!(self.alarm.poll(context));
                        worker.upstream.guards().report(Guard::HeaderTimeout, self.context.peer.describe());
                        return Poll::Ready(Ok(false));
                    }
                }
                let input = self.stream.input();
                if (input[seen..].contains(&b'\n') || input.len() >= MAX_HEAD)
                    && let Some(length) = head.parse(input)?
                {
                    self.stream.consume(length);
                    return Poll::Ready(Ok(true));
                }
                seen = input.len();
            }
        })
        .await
    }
}
