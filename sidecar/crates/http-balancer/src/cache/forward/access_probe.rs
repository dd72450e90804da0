//! Finds out whether a backend's 304 shows that the caller may read an object.
//!
//! The object is requested without credentials. If that succeeds, anyone may read it. If it is denied, the
//! request is repeated with the condition, and must be denied again.
//!
//! A server with open objects never yields a verdict that way. Its reads are authorized by the caller's own request for
//! the [first byte](super::first_byte) instead, where the range can be changed.

use sidecar_core::balance::Backend;
use sidecar_http_types::message::{Framing, RequestEdits, RequestHead, ResponseHead};

use super::{CacheForwarder, first_byte::exceeds_first_byte};
use crate::{
    cache::{
        control::is_one_of,
        key,
        trust::{ServerId, Verdict},
    },
    metrics::BackendCounters,
    sign::Caller,
    upstream::{
        ForwardError, UpstreamExchange, UpstreamRequest,
        read::{self, FetchMode, Transfer},
    },
};

/// Identifies probes to the backend's operator.
const PROBE_LINE: &[u8] = b"Sidecar-Probe: access\r\n";
const MAX_PROBE_REQUESTS: u32 = 3;
/// A larger body is not read, which costs the connection.
const MAX_PROBE_BODY_BYTES: u64 = 2048;
/// Request headers that a probe copies, because they can select the ETag.
const COPIED_HEADERS: [&str; 4] = ["accept", "accept-encoding", "accept-language", "user-agent"];
/// Further request headers that carry no credentials.
const ANONYMOUS_HEADERS: [&str; 3] = ["cache-control", "host", "range"];

/// Why probing ended without an answer.
enum ProbeError {
    BackendFailed,
    /// The object changed, the client left, or another backend answered. This shows nothing about the backend.
    Interrupted,
}

impl CacheForwarder<'_> {
    /// Returns `true` if `update`, the 304 that `condition` has just produced, authorizes the caller.
    pub(super) async fn is_authorized_by(&mut self, update: &ResponseHead, condition: &[u8]) -> bool {
        if let Some(is_trusted) = self.is_last_backend_trusted() {
            return is_trusted;
        }
        let cache = self.cache;
        let turn =
            cache.trust.wait_for_other_probe(cache.settings.settings.timeout.as_std() * MAX_PROBE_REQUESTS);
        let _guard = self.client.deadlines.with_total_timeout(turn).await;
        if let Some(is_trusted) = self.is_last_backend_trusted() {
            return is_trusted;
        }
        let Some(selected) = self.client.context.backend.borrow().clone() else { return false };
        let backend = selected.backend();
        // Direct the probes to that backend, and keep them out of the request's access log line.
        let session = self.client.context.session_backend_id.replace(Some(backend.id));
        let attempts = self.client.context.attempts.get();
        let result = Box::pin(self.probe_backend(backend, condition)).await;
        self.client.context.session_backend_id.set(session);
        self.client.context.attempts.set(attempts);
        let verdict = match result {
            Ok(Some(verdict)) => verdict,
            Ok(None) => {
                self.record_open_object(update);
                return true;
            }
            Err(ProbeError::BackendFailed) => Verdict::Inconclusive,
            Err(ProbeError::Interrupted) => return false,
        };
        let server = ServerId::new(backend, self.request().host());
        self.cache.trust.record_verdict(server, verdict, &self.upstream.listener, &backend.address_label);
        verdict == Verdict::ChecksAccess
    }

    /// Returns whether a 304 from the backend that responded last authorizes the caller, if that is known.
    pub(super) fn is_last_backend_trusted(&self) -> Option<bool> {
        if self.is_public {
            return Some(true);
        }
        self.cache.trust.is_trusted(self.last_server()?, self.key)
    }

    /// Returns `true` if a conditional request is pointless, whichever backend gets it.
    pub(super) fn are_all_backends_distrusted(&self) -> bool {
        let host = self.request().host();
        !self.is_public
            && self.upstream.backends().picker.backends.iter().all(|backend| {
                self.cache.trust.is_trusted(ServerId::new(backend, host), self.key) == Some(false)
            })
    }

    /// Returns `true` if a conditional request would probably be followed by a probe.
    pub(super) fn expects_probe(&self) -> bool {
        let host = self.request().host();
        !self.is_public
            && self.upstream.backends().picker.backends.iter().any(|backend| {
                self.cache.trust.needs_probe_per_object(ServerId::new(backend, host), self.key)
            })
    }

    /// Saves a later probe if the origin has just sent the object to a caller without credentials.
    pub(super) fn record_if_read_anonymously(&self) {
        let request = self.request();
        let is_anonymous =
            |name: &[u8]| is_one_of(name, &COPIED_HEADERS) || is_one_of(name, &ANONYMOUS_HEADERS);
        if !self.is_public
            && matches!(self.response.status, 200 | 206)
            && !self.upstream_request.is_signed_by_sidecar()
            && self.upstream_request.edits.extra_lines.is_empty()
            && !key::is_presigned(request)
            && request.fields.end_to_end().all(|(name, _)| is_anonymous(name))
        {
            self.record_open_object(self.response);
        }
    }

    fn record_open_object(&self, response: &ResponseHead) {
        // An affected MinIO would keep answering 304 after the object is made private, and does not reveal its
        // release. Its open objects are therefore probed on every read.
        let is_minio = response.fields.get("server").is_some_and(|name| name.starts_with(b"MinIO"));
        if let Some(server) = self.last_server().filter(|_| !is_minio) {
            self.cache.trust.record_open_object(server, self.key);
        }
    }

    pub(super) fn last_server(&self) -> Option<ServerId> {
        let selected = self.client.context.backend.borrow();
        Some(ServerId::new(selected.as_ref()?.backend(), self.request().host()))
    }

    /// Returns the verdict about a backend, or `None` if anyone may read the object.
    async fn probe_backend(
        &mut self,
        backend: &Backend<BackendCounters>,
        condition: &[u8],
    ) -> Result<Option<Verdict>, ProbeError> {
        let original = self.upstream_request;
        let request = self.anonymous_request().ok_or(ProbeError::Interrupted)?;
        let anonymous = UpstreamRequest {
            request: &request,
            edits: RequestEdits { host: original.edits.host, ..RequestEdits::default() },
            // These only address an anonymous request. Any others would sign it.
            signers: original
                .signers
                .filter(|signers| signers.for_site(&backend.site).is_some_and(|signer| signer.is_pod())),
            caller: &Caller::Anonymous,
            ..original
        };
        let denial = match self.send_probe(backend.id, anonymous, b"").await? {
            200 => return Ok(None),
            206 => {
                self.cache.trust.record_open_server(ServerId::new(backend, self.request().host()));
                return Ok(None);
            }
            // Some servers redirect to a login page, or treat a missing signature as a malformed request.
            status @ (301..=303 | 307 | 308 | 400..=407) => status,
            _ => return Err(ProbeError::BackendFailed),
        };
        match self.send_probe(backend.id, anonymous, condition).await? {
            304 => Ok(Some(Verdict::SkipsAccessCheck)),
            status if status != denial => Err(ProbeError::BackendFailed),
            // Any server denies the request once the object has changed, so check that the condition still holds.
            _ => match self.send_probe(backend.id, original, condition).await? {
                304 => Ok(Some(Verdict::ChecksAccess)),
                _ => Err(ProbeError::Interrupted),
            },
        }
    }

    /// Builds a request for the object's first byte.
    fn anonymous_request(&self) -> Option<RequestHead> {
        let UpstreamRequest { request, edits, .. } = self.upstream_request;
        let target = key::unsigned_target(request, edits.path.unwrap_or(request.path()));
        let mut text = [b"GET ", &target[..], b" HTTP/1.1\r\nHost: ", request.host()].concat();
        for (name, value) in request.fields.end_to_end() {
            if is_one_of(name, &COPIED_HEADERS) {
                text.extend([b"\r\n", name, b": ", value].concat());
            }
        }
        // S3 answers a range together with a part number with 400, which would look like a denial.
        if !key::has_part_number(request) || key::is_signed(request) {
            text.extend_from_slice(b"\r\nRange: bytes=0-0");
        }
        text.extend_from_slice(b"\r\n\r\n");
        let mut anonymous = RequestHead::default();
        anonymous.parse(&text).ok()??;
        Some(anonymous)
    }

    /// Returns the status of a probe, which is left out of the response metrics because denials are expected.
    async fn send_probe(
        &mut self,
        backend_id: u64,
        request: UpstreamRequest<'_>,
        condition: &[u8],
    ) -> Result<u16, ProbeError> {
        let extra = [request.edits.extra_lines, PROBE_LINE, condition].concat();
        let request =
            UpstreamRequest { edits: RequestEdits { extra_lines: &extra, ..request.edits }, ..request };
        let mut response = ResponseHead::default();
        let transfer =
            Transfer { client: self.client, upload: self.upload, request, response: &mut response };
        let exchange = match read::fetch(self.upstream, transfer, None, FetchMode::Once).await {
            Ok(exchange) if exchange.backend_id() == Some(backend_id) => exchange,
            Err(ForwardError::Rejected(rejection)) if rejection.is_backend_failure() => {
                return Err(ProbeError::BackendFailed);
            }
            _ => return Err(ProbeError::Interrupted),
        };
        self.discard_body(exchange, &response).await;
        Ok(if exceeds_first_byte(&response) { 200 } else { response.status })
    }

    pub(super) async fn discard_body(&mut self, mut exchange: UpstreamExchange, response: &ResponseHead) {
        let stream = &mut exchange.connection.stream;
        let is_complete = match response.framing {
            Framing::None => true,
            Framing::Length(length @ ..=MAX_PROBE_BODY_BYTES) if stream.as_upstream_stream().is_none() => {
                self.client.peek_response_body(stream, response.framing, length as usize).await;
                let received = stream.input().len();
                stream.consume(received);
                received as u64 == length
            }
            _ => false,
        };
        exchange.finish(is_complete && response.keep_alive);
    }
}
