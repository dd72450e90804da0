//! Remembers what an origin does with callers that keep their own signature, and reports the refusals.
//!
//! Such a signature covers the sidecar's address as the host. MinIO ignores the host, but AWS takes it for a bucket's
//! name, and a gateway may route it to another service.

use std::time::{Duration, Instant};

use crds::diagnosis::{Code, SidecarProblem};
use http::StatusCode;
use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_http_types::{
    message::{RequestHead, ResponseHead},
    reply::{Rejection, S3Refusal},
};

use super::addressing::SignedAddress;

/// The errors that a store has for the key, the session and the region of another store's client.
const CREDENTIAL_ERRORS: [&str; 6] = [
    "AuthorizationHeaderMalformed",
    "AuthorizationQueryParametersError",
    "InvalidAccessKeyId",
    "InvalidToken",
    "InvalidTokenId",
    "SignatureDoesNotMatch",
];
const MAX_VERDICTS: usize = 256;
const VERDICT_TTL: Duration = Duration::from_secs(60);
/// How long a refusal is reported. It exceeds the interval at which the operator polls for problems.
const PROBLEM_TTL: Duration = Duration::from_secs(600);

#[derive(Debug, derive_ctor::ctor)]
#[ctor(pub(super) new)]
pub(crate) struct ForeignCallers {
    /// Whether the origin answers a client's host as it answers its own, by that host and the bucket's path.
    #[ctor(expr(Map::new(MAX_VERDICTS)))]
    verdicts: Map<SignedAddress, (bool, Instant)>,
    #[ctor(default)]
    last_refusal: Mutex<Option<(S3Refusal, Instant)>>,
}

/// The addresses of a request's bucket. The origin accepts the client's host if it answers both alike.
pub(crate) struct HostComparison {
    pub(crate) at_client_host: SignedAddress,
    pub(crate) at_own_host: SignedAddress,
}

impl HostComparison {
    /// Returns `None` if the sidecar would send the client's host even with its own signature.
    pub(crate) fn new(request: &RequestHead, signed: SignedAddress) -> Option<Self> {
        let own_host = signed.host.filter(|host| !host.as_bytes().eq_ignore_ascii_case(request.host()))?;
        let path = signed.path.as_deref().unwrap_or(request.path());
        let bucket = path.split(|byte| b"/?".contains(byte)).nth(1).unwrap_or_default();
        let root = [b"/", bucket].concat();
        let client_root = if signed.path.is_some() { b"/".to_vec() } else { root.clone() };
        let client_host = String::from_utf8_lossy(request.host()).into_owned();
        Some(Self {
            at_client_host: SignedAddress { host: Some(client_host), path: Some(client_root) },
            at_own_host: SignedAddress { host: Some(own_host), path: Some(root) },
        })
    }
}

impl ForeignCallers {
    pub(crate) fn verdict(&self, hosts: &HostComparison) -> Option<bool> {
        let (is_accepted, since) = self.verdicts.get(&hosts.at_client_host)?;
        (since.elapsed() < VERDICT_TTL).then_some(is_accepted)
    }

    /// Compares the answers to both addresses. Returns `None` if the origin is failing or throttling.
    pub(crate) fn judge(&self, hosts: HostComparison, answers: [&ResponseHead; 2]) -> Option<bool> {
        if answers.iter().any(|answer| matches!(answer.status, 429 | 500 | 502..=504)) {
            return None;
        }
        let [one, other] =
            answers.map(|answer| (answer.status, answer.fields.get("x-amz-request-id").is_some()));
        self.verdicts.insert(hosts.at_client_host, (one == other, Instant::now()));
        Some(one == other)
    }

    /// Reports an error that shows that the caller may be meant for another store. Returns the same error with the
    /// remedy, unless it has no document. `body` is the start of the response's body.
    pub(crate) fn explain_error(&self, response: &ResponseHead, body: &[u8]) -> Option<Rejection> {
        let refusal = S3Refusal::RejectedByStore(StatusCode::from_u16(response.status).ok()?);
        let body = String::from_utf8_lossy(body);
        let document =
            body.find("<Error>").and_then(|start| body.get(start..body.find("</Error>")? + "</Error>".len()));
        let is_in_document =
            |code: &&str| document.is_some_and(|text| text.contains(&format!("<Code>{code}<")));
        // SDKs find a bucket's region by sending a HEAD for the wrong one.
        let header = response.fields.get("x-minio-error-code").filter(|_| response.status == 403);
        CREDENTIAL_ERRORS.iter().find(|code| is_in_document(code) || header == Some(code.as_bytes()))?;
        self.record(refusal);
        Some(refusal.extend_document(document?))
    }

    pub(super) fn record(&self, refusal: S3Refusal) {
        *self.last_refusal.lock() = Some((refusal, Instant::now()));
    }

    pub(super) fn problem(&self, subject: &str) -> Option<SidecarProblem> {
        let (refusal, _) = self.last_refusal.lock().filter(|(_, since)| since.elapsed() < PROBLEM_TTL)?;
        Some(SidecarProblem::new(Code::S3ClientConflict, subject, refusal.to_string(), refusal.remedy()))
    }
}
