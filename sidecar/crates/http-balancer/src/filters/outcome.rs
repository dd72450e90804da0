//! Decides how a request has ended for its client, and counts it. Every view of the request uses this outcome.

use std::time::{Duration, Instant};

use crds::diagnosis::{Code, Outcome, Symptom};
use sidecar_core::balance::{CallLog, Cause};
use sidecar_http_types::message::{GrpcStatus, Method, RequestHead};

use super::Filters;
use crate::{
    cache,
    context::{CLIENT_GONE, HasBackend, RequestContext},
};

/// A request that has ended.
pub(super) struct FinishedCall<'a> {
    pub(super) context: &'a RequestContext,
    /// `None` if the request could not be parsed.
    pub(super) request: Option<&'a RequestHead>,
    pub(super) started_at: Instant,
    pub(super) is_health_check: bool,
}

impl<'a> FinishedCall<'a> {
    #[inline]
    pub(super) fn new(
        context: &'a RequestContext,
        request: Option<&'a RequestHead>,
        started_at: Instant,
    ) -> Self {
        let is_health_check = match &context.peer.mesh_caller {
            Some(caller) if caller.client_id().is_some() => caller.is_health_check(),
            // Checks close their connection, which spares nearly all other requests the search for a header.
            _ => request.is_some_and(|request| {
                (!request.keep_alive || request.is_grpc_call) && has_agent_of_health_check(request)
            }),
        };
        Self { context, request, started_at, is_health_check }
    }

    /// Returns the outcome, and counts it unless the request is a health check.
    #[inline]
    pub(super) fn record(&self, filters: &Filters, log: &CallLog) -> Outcome {
        if self.is_health_check
            || self.context.failure_cause.get().is_some()
            || !matches!(self.context.effective_status(), Some(..400))
        {
            return self.record_unusual(filters, log);
        }
        log.record_successes(self.context.backend.borrow().as_deref().map(HasBackend::backend), 1);
        Outcome::Success
    }

    #[cold]
    fn record_unusual(&self, filters: &Filters, log: &CallLog) -> Outcome {
        let explanation = self.context.explanation.take().map(|cause| *cause);
        let selected = self.context.backend.borrow();
        let backend = selected.as_deref().map(HasBackend::backend);
        let is_signed = backend
            .zip(filters.signers.as_ref())
            .is_some_and(|(backend, all)| all.for_site(&backend.site).is_some());
        let outcome = match (self.classify(explanation.as_ref()), self.request) {
            (Outcome::ClientError, Some(request)) if self.is_challenge(request, filters) => {
                Outcome::Challenged
            }
            (Outcome::ClientError, Some(request))
                if explanation.is_none() && self.is_ordinary_answer(request, is_signed) =>
            {
                Outcome::RoutineClientError
            }
            (outcome, _) => outcome,
        };
        if self.is_health_check {
            return outcome;
        }
        let has_broken = self.context.failure_cause.get() == Some("BackendBroke");
        let cause = match (outcome, explanation) {
            (Outcome::ClientError | Outcome::Challenged | Outcome::ServerError, None) => {
                self.explain_status(is_signed)
            }
            (Outcome::Refused | Outcome::Interrupted, None) if has_broken => Some(Cause::new(
                Code::ConnectionsRefused,
                "the backend's responses break off",
                "check whether the backend crashes or restarts, and read its log",
            )),
            // A client that leaves in the middle of its body has not sent a bad request.
            (Outcome::Abandoned | Outcome::AbandonedLate, explanation) => {
                explanation.filter(|cause| !matches!(cause.code, Code::CallsRejected | Code::NoRoute))
            }
            (_, explanation) => explanation,
        };
        log.record(outcome, cause, backend, 1);
        outcome
    }

    /// `explanation` is set if a sidecar has generated the response.
    fn classify(&self, explanation: Option<&Cause>) -> Outcome {
        let context = self.context;
        let failure = context.failure_cause.get();
        let status = context.status.get();
        let waited = context.waited_since(self.started_at);
        let is_restricted = || {
            let caller = context.peer.mesh_caller.as_ref();
            caller.is_some_and(|caller| caller.is_denied() || caller.request_rules().is_some())
        };
        if explanation.is_some_and(|cause| cause.code == Code::CallsDenied)
            || failure == Some("Revoked") && is_restricted()
        {
            return Outcome::Denied;
        }
        if self.has_missed_deadline(waited) {
            return Outcome::Abandoned;
        }
        if context.is_abandoned.get() || status.is_none() && failure == Some(CLIENT_GONE) {
            return match self.request.is_some_and(is_stream_or_poll) {
                true => Outcome::RoutineClientError,
                false => Outcome::abandoned_after(waited),
            };
        }
        let is_local_reply = explanation.is_some() && matches!(status, Some(400..));
        let is_canceled = context.grpc_status.get() == Some(GrpcStatus::CANCELLED);
        match (failure, context.effective_status()) {
            (Some(CLIENT_GONE), _) if is_canceled => status.map_or(Outcome::Success, Outcome::for_status),
            (Some("BackendBroke"), _) if is_canceled => Outcome::RoutineClientError,
            (Some("BackendBroke"), _) if context.was_connection_stale.get() => Outcome::Interrupted,
            (Some(failure), _) if failure != CLIENT_GONE && !is_local_reply => Outcome::Refused,
            (_, Some(500..)) if explanation.is_some() => Outcome::GeneratedServerError,
            (_, Some(400..500)) if explanation.is_some() => Outcome::ClientError,
            // A connection that is passed through has no status.
            (_, status) => status.map_or(Outcome::Success, Outcome::for_status),
        }
    }

    /// Returns `true` if the response asks for credentials that the client has not tried yet.
    fn is_challenge(&self, request: &RequestHead, filters: &Filters) -> bool {
        let has = |name: &str| request.fields.get(name).is_some();
        let is_own = self.context.backend.borrow().is_none();
        let has_tried = match self.context.status.get() {
            Some(401) if is_own => {
                has("authorization") || filters.credential_headers().iter().any(|name| has(name))
            }
            // NTLM and Negotiate take several rounds.
            Some(401) => has("authorization") && !request.uses_connection_auth,
            Some(407) => has("proxy-authorization"),
            _ => return false,
        };
        !has_tried && (is_own || self.context.has_challenge.get())
    }

    /// Returns `true` if the request was a question, to which its 4xx status is one of the expected answers.
    fn is_ordinary_answer(&self, request: &RequestHead, is_signed: bool) -> bool {
        let has = |prefix: &[u8]| {
            let mut starts = request.fields.end_to_end().filter_map(|(name, _)| name.get(..prefix.len()));
            starts.any(|start| start.eq_ignore_ascii_case(prefix))
        };
        let is_s3 = || is_signed || cache::is_signed(request) || has(b"x-amz-") || has(b"amz-sdk-");
        match self.context.status.get() {
            Some(404) => request.method == Method::Head || is_s3(),
            Some(409) => is_s3(),
            Some(412) => has(b"if-") || is_s3(),
            Some(416) => has(b"range"),
            _ => false,
        }
    }

    /// Describes a backend's error response. `is_signed` is set if the sidecar has signed the request.
    fn explain_status(&self, is_signed: bool) -> Option<Cause> {
        let status = self.context.effective_status()?;
        let name = match self.context.grpc_status.get() {
            Some(grpc_status) => format!("gRPC status {}", grpc_status.name()),
            None => format!("status {status}"),
        };
        let fix = match status {
            403 if is_signed => {
                return Some(Cause::new(
                    Code::SignatureRejected,
                    "the backend answers the requests that the sidecar signs with status 403",
                    "check the credentials and the region in s3 or awsSigv4, and the permissions of that identity",
                ));
            }
            401 | 403 => "check the clients' credentials and permissions",
            429 => "send fewer requests, or raise the backend's limit",
            ..500 => Symptom::ClientErrors.fix(),
            500.. => {
                let message = format!("{}, mostly {name}", Symptom::ServerErrors.message());
                return Some(Cause::new(Code::ServerErrors, message, Symptom::ServerErrors.fix()));
            }
        };
        Some(Cause::new(Code::ClientErrors, format!("the backend rejects requests, mostly with {name}"), fix))
    }

    /// Returns `true` if either side has canceled a gRPC call because no message came before its deadline. The
    /// deadline started before the call reached this sidecar, so it may not quite have passed here.
    fn has_missed_deadline(&self, waited: Duration) -> bool {
        let is_canceled = match self.context.grpc_status.get() {
            Some(status) => status == GrpcStatus::CANCELLED,
            None => self.context.failure_cause.get() == Some(CLIENT_GONE),
        };
        let timeout = self.request.filter(|request| request.is_grpc_call).and_then(RequestHead::grpc_timeout);
        is_canceled
            && self.context.bytes_sent.get() == 0
            && timeout.is_some_and(|timeout| waited >= timeout / 2)
    }
}

fn has_agent_of_health_check(request: &RequestHead) -> bool {
    (!request.is_grpc_call || request.path().starts_with(b"/grpc.health."))
        && request
            .fields
            .get("user-agent")
            .is_some_and(|agent| agent.starts_with(b"kube-probe/") || agent.starts_with(b"sidecar/"))
}

/// Returns `true` if the request announces that its response may take indefinitely long.
fn is_stream_or_poll(request: &RequestHead) -> bool {
    let mut preferences =
        request.fields.get_all("prefer").flat_map(|value| value.split(|byte| *byte == b','));
    request.is_grpc_call && request.grpc_timeout().is_none()
        || request.fields.get("accept").is_some_and(|accept| accept.starts_with(b"text/event-stream"))
        || preferences.any(|preference| preference.trim_ascii().starts_with(b"wait"))
}
