//! Terminates an in-flight request once its client is no longer authorized.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use sidecar_auth::AuthMethod;
use tokio::time::{Sleep, sleep};

use super::worker::{HttpWorker, REVOCATION_GRACE_PERIOD};
use crate::filters::{AuthorizedRequest, Reauthorization, mesh_access};

/// Reauthorizes one request whenever the rules or credentials change.
#[derive(derive_ctor::ctor)]
pub(super) struct RevocationWatch<'a> {
    worker: &'a HttpWorker,
    request: AuthorizedRequest<'a>,
    auth_method: Option<AuthMethod>,
    /// The value of [`HttpWorker::auth_generation`] when the request was last checked.
    /// Must have been read before the request was authenticated, so that no change is missed.
    generation: u64,
    #[ctor(expr(WatchState::Allowed))]
    state: WatchState<'a>,
}

enum WatchState<'a> {
    Allowed,
    Checking(LocalBoxFuture<'a, Reauthorization>),
    /// Access was revoked. The request may continue until the timer fires, and further changes do not extend
    /// that time.
    Revoked(Pin<Box<Sleep>>),
}

impl<'a> RevocationWatch<'a> {
    /// Ready when the request must be terminated because its client is no longer authorized. The worker wakes
    /// all of its connections and streams when the rules or credentials change.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.generation == self.worker.auth_generation() && matches!(self.state, WatchState::Allowed) {
            return Poll::Pending;
        }
        self.poll_check(context)
    }

    #[cold]
    fn poll_check(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.generation != self.worker.auth_generation() && !matches!(self.state, WatchState::Revoked(_)) {
            self.generation = self.worker.auth_generation();
            let filters = self.worker.filters();
            let request = self.request;
            let auth_method = self.auth_method.clone();
            self.state =
                match mesh_access::is_revoked(&self.worker.filter_state, request.peer, request.request) {
                    true => WatchState::Revoked(Box::pin(sleep(Duration::ZERO))),
                    false => WatchState::Checking(Box::pin(async move {
                        request.reauthorize(&filters, auth_method).await
                    })),
                };
        }
        loop {
            self.state = match &mut self.state {
                WatchState::Allowed => return Poll::Pending,
                WatchState::Revoked(grace_period) => return grace_period.as_mut().poll(context),
                WatchState::Checking(check) => match ready!(check.as_mut().poll(context)) {
                    Reauthorization::Allowed(auth_method) => {
                        self.auth_method = auth_method;
                        WatchState::Allowed
                    }
                    Reauthorization::Revoked => WatchState::Revoked(Box::pin(sleep(REVOCATION_GRACE_PERIOD))),
                },
            };
        }
    }
}
