//! Ends a request in progress once the listener's authentication no longer allows its client.

use std::task::{Context, Poll, ready};

use futures::future::LocalBoxFuture;

use super::worker::HttpWorker;
use crate::http::filters::AdmittedRequest;

/// Authorizes one request again after each change of the rules or credentials.
pub(super) struct RevocationWatch<'a> {
    worker: &'a HttpWorker,
    request: AdmittedRequest<'a>,
    /// The [`HttpWorker::access_generation`] of the last check that was started.
    generation: u64,
    check: Option<LocalBoxFuture<'a, bool>>,
}

impl<'a> RevocationWatch<'a> {
    /// `generation` must have been read before the request was authenticated.
    pub(super) fn new(worker: &'a HttpWorker, request: AdmittedRequest<'a>, generation: u64) -> Self {
        Self { worker, request, generation, check: None }
    }

    /// Ready when the request must end. The worker wakes all its connections and streams after a change.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.generation == self.worker.access_generation() && self.check.is_none() {
            return Poll::Pending;
        }
        self.poll_check(context)
    }

    #[cold]
    fn poll_check(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.generation != self.worker.access_generation() {
            self.generation = self.worker.access_generation();
            self.check = None;
        }
        let check = self.check.get_or_insert_with(|| {
            let filters = self.worker.filters();
            let request = self.request;
            Box::pin(async move { request.is_allowed_by(&filters).await })
        });
        let is_allowed = ready!(check.as_mut().poll(context));
        self.check = None;
        if is_allowed { Poll::Pending } else { Poll::Ready(()) }
    }
}
