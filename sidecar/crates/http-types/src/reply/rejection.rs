//! Reasons for rejecting a request, each with a plain-text message that explains the problem and the remedy.

use std::{sync::Arc, time::Duration};

use crds::config::RateLimit;
use http::StatusCode;

use super::{LocalReply, S3Refusal, TEXT_CONTENT_TYPE, XML_CONTENT_TYPE, s3_error_document};
use crate::message::BadRequest;

/// `Retry-After` value when there is no live backend. It is short, because backends change within seconds.
const NO_BACKEND_RETRY_AFTER_SECS: u32 = 5;

/// `Retry-After` value for conditions that may clear at any moment, such as backends at their concurrency
/// limit.
const TRANSIENT_RETRY_AFTER_SECS: u32 = 1;

/// Challenge for a valid token that lacks the required privileges (RFC 6750).
const INSUFFICIENT_SCOPE_HEADER: &str =
    "WWW-Authenticate: Bearer realm=\"sidecar\", error=\"insufficient_scope\"\r\n";

/// Why the sidecar answers a request with an error instead of a backend's response.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    #[error("{0}")]
    BadRequest(#[from] BadRequest),
    /// No site has a live backend. `reasons` has one reason per line.
    #[error("listener {listener} has no live backend\n{reasons}")]
    NoBackend { listener: String, reasons: String },
    #[error("no route of listener {listener} matches the request's path, method, headers and query")]
    NoRoute { listener: String },
    /// The route selected an invalid backend reference for this request, or needs an unsupported feature.
    #[error("route {route} of listener {listener} cannot serve this request: {reason}")]
    InvalidRoute { listener: String, route: String, reason: String },
    #[error("all backends of listener {listener} are at their concurrency limit")]
    BackendsFull { listener: String },
    /// The listener would have to change a signed header. Changing it would break the signature, and keeping
    /// it is unsafe because backends trust it.
    #[error(
        "the request signature covers {field}, which this listener sets or removes; leave {field} out of the signature"
    )]
    SignedHeaderConflict { field: String },
    #[error("no backend of listener {listener} could serve the request\n{attempts}")]
    BackendsFailed { listener: String, attempts: String },
    #[error("no backend of listener {listener} responded in time\n{attempts}")]
    TimedOut { listener: String, attempts: String },
    #[error("rate limit {} exceeded ({} per {}); retry in {} s", .limit.name, .limit.requests, .limit.per, ceil_seconds(*.wait))]
    RateLimited { limit: Arc<RateLimit>, wait: Duration },
    #[error("request body exceeds this listener's limit of {max_bytes} bytes")]
    BodyTooLarge { max_bytes: u64 },
    #[error("authentication required: send {expected}{detail}")]
    Unauthorized { expected: String, challenge: String, detail: String },
    /// `has_token` is set if the client authenticated with a bearer token.
    #[error("access denied: the client is authenticated, but no allow rule matches it")]
    Forbidden { has_token: bool },
    /// The mesh's `allow` rules do not admit the caller or its request.
    #[error("access denied by the mesh\n{attempts}")]
    MeshDenied { attempts: String },
    #[error("token verification keys have not been fetched yet; see the sidecar's log for the cause")]
    KeysUnavailable,
    #[error("authentication is unavailable: {0}")]
    AuthUnavailable(String),
    /// `has_identity` is set if the pod has an identity, whose credentials may yet be fetched.
    #[error("{message}")]
    NoAwsCredentials { message: String, has_identity: bool },
    #[error("{0}: {remedy}", remedy = .0.remedy())]
    S3Caller(S3Refusal),
    /// A rejection with a body other than its message, such as an HTML page.
    #[error("{rejection}")]
    WithBody { rejection: Box<Self>, content_type: &'static str, body: String },
    #[error("the response is not cached, and the request specifies only-if-cached")]
    NotCached,
    #[error(
        "the object was overwritten, and the cache has served parts of its previous version because of \
         revalidateAfter; read the object again from the start"
    )]
    ObjectChanged,
    #[error("the sidecar is overloaded; raise its memory limit or add replicas")]
    Overloaded,
}

/// The category of a rejection, as reported in the access log and in metrics.
#[crds::apply(crds::named_enum!)]
pub enum RejectionCause {
    BadRequest,
    BodyTooLarge,
    RateLimited,
    Unauthorized,
    Forbidden,
    KeysUnavailable = "NoKeys",
    NoBackend,
    BackendsFull,
    BackendsFailed,
    TimedOut,
    NotCached,
    NoRoute,
    InvalidRoute,
    AuthUnavailable,
    Overloaded,
}

impl Rejection {
    pub fn object_changed() -> Self {
        Self::ObjectChanged.into_s3_error("PreconditionFailed")
    }

    /// Gives the rejection the body of an S3 error.
    #[must_use]
    pub fn into_s3_error(self, code: &str) -> Self {
        let body = s3_error_document(code, &self.to_string());
        Self::WithBody { rejection: Box::new(self), content_type: XML_CONTENT_TYPE, body }
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::BadRequest(error) => error.status(),
            Self::S3Caller(refusal) => refusal.status(),
            Self::SignedHeaderConflict { .. } => StatusCode::BAD_REQUEST,
            Self::NoBackend { .. }
            | Self::BackendsFull { .. }
            | Self::Overloaded
            | Self::KeysUnavailable
            | Self::NoAwsCredentials { has_identity: true, .. }
            | Self::AuthUnavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::BackendsFailed { .. } => StatusCode::BAD_GATEWAY,
            Self::TimedOut { .. } | Self::NotCached => StatusCode::GATEWAY_TIMEOUT,
            Self::ObjectChanged => StatusCode::PRECONDITION_FAILED,
            Self::BodyTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::RateLimited { .. } => StatusCode::TOO_MANY_REQUESTS,
            Self::NoRoute { .. } => StatusCode::NOT_FOUND,
            Self::InvalidRoute { .. } => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Unauthorized { .. } => StatusCode::UNAUTHORIZED,
            Self::Forbidden { .. } | Self::MeshDenied { .. } | Self::NoAwsCredentials { .. } => {
                StatusCode::FORBIDDEN
            }
            Self::WithBody { rejection, .. } => rejection.status(),
        }
    }

    pub fn cause(&self) -> RejectionCause {
        match self {
            Self::BadRequest(_) | Self::SignedHeaderConflict { .. } => RejectionCause::BadRequest,
            Self::BodyTooLarge { .. } => RejectionCause::BodyTooLarge,
            Self::NoBackend { .. } => RejectionCause::NoBackend,
            Self::BackendsFull { .. } => RejectionCause::BackendsFull,
            Self::BackendsFailed { .. } => RejectionCause::BackendsFailed,
            Self::TimedOut { .. } => RejectionCause::TimedOut,
            Self::RateLimited { .. } => RejectionCause::RateLimited,
            Self::Unauthorized { .. } | Self::S3Caller(_) => RejectionCause::Unauthorized,
            Self::Forbidden { .. } | Self::MeshDenied { .. } => RejectionCause::Forbidden,
            Self::KeysUnavailable | Self::NoAwsCredentials { .. } => RejectionCause::KeysUnavailable,
            Self::NotCached | Self::ObjectChanged => RejectionCause::NotCached,
            Self::NoRoute { .. } => RejectionCause::NoRoute,
            Self::InvalidRoute { .. } => RejectionCause::InvalidRoute,
            Self::AuthUnavailable(_) => RejectionCause::AuthUnavailable,
            Self::Overloaded => RejectionCause::Overloaded,
            Self::WithBody { rejection, .. } => rejection.cause(),
        }
    }

    /// Returns `true` if the connection cannot carry another request, because the end of this one is unknown.
    pub fn is_body_end_unknown(&self) -> bool {
        match self {
            Self::BadRequest(error) => error.is_body_end_unknown(),
            Self::WithBody { rejection, .. } => rejection.is_body_end_unknown(),
            _ => false,
        }
    }

    /// Returns `true` if no backend was available, or if all attempts failed or timed out.
    pub fn is_backend_failure(&self) -> bool {
        matches!(self, Self::NoBackend { .. } | Self::BackendsFailed { .. } | Self::TimedOut { .. })
    }

    /// Builds the local reply. If `resource` (the request path) is set, the reply is the S3 error
    /// `BackendDown`.
    pub fn to_reply(&self, resource: Option<&[u8]>) -> LocalReply {
        if let Self::WithBody { rejection, content_type, body } = self {
            return LocalReply { content_type, body: body.clone(), ..rejection.to_reply(None) };
        }
        let mut body = self.to_string();
        if let Some(resource) = resource {
            return LocalReply::backend_down(&body, &String::from_utf8_lossy(resource));
        }
        if !body.ends_with('\n') {
            body.push('\n');
        }
        let retry_after = match self {
            Self::NoBackend { .. } => Some(NO_BACKEND_RETRY_AFTER_SECS),
            Self::BackendsFull { .. }
            | Self::Overloaded
            | Self::KeysUnavailable
            | Self::AuthUnavailable(_) => Some(TRANSIENT_RETRY_AFTER_SECS),
            Self::RateLimited { wait, .. } => Some(ceil_seconds(*wait)),
            _ => None,
        };
        let extra_headers = match self {
            Self::RateLimited { limit, wait } => rate_limit_headers(limit, ceil_seconds(*wait)),
            Self::Unauthorized { challenge, .. } => format!("WWW-Authenticate: {challenge}\r\n"),
            Self::Forbidden { has_token: true } => INSUFFICIENT_SCOPE_HEADER.to_owned(),
            _ => String::new(),
        };
        let status = self.status();
        LocalReply { status, content_type: TEXT_CONTENT_TYPE, retry_after, extra_headers, body }
    }
}

/// Formats the headers of draft-ietf-httpapi-ratelimit-headers-10, whose times are in whole seconds.
fn rate_limit_headers(limit: &RateLimit, seconds: u32) -> String {
    let name = &limit.name;
    let requests = limit.requests;
    let per = limit.per.as_std();
    let window = if per.subsec_nanos() == 0 { format!(";w={}", per.as_secs()) } else { String::new() };
    format!("RateLimit-Policy: \"{name}\";q={requests}{window}\r\nRateLimit: \"{name}\";r=0;t={seconds}\r\n")
}

/// Rounds up to whole seconds, because a client that retries too early is rejected again.
fn ceil_seconds(wait: Duration) -> u32 {
    u32::try_from(wait.as_secs()).unwrap_or(u32::MAX).saturating_add(u32::from(wait.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_discriminants_match_counter_indices() {
        for (index, cause) in RejectionCause::ALL.into_iter().enumerate() {
            assert_eq!(cause as usize, index, "{}", cause.name());
        }
    }

    #[test]
    fn retry_after_is_rounded_up() {
        for (nanos, expected) in [(0, 0), (1, 1), (1_000_000_000, 1), (1_000_000_001, 2)] {
            let wait = Duration::from_nanos(nanos);
            assert_eq!(ceil_seconds(wait), expected, "{nanos} ns");
            let limit = Arc::new(serde_json::from_str(r#"{"name": "all", "requests": 1}"#).unwrap());
            let message = Rejection::RateLimited { limit, wait }.to_string();
            assert!(message.ends_with(&format!("retry in {expected} s")), "{message}");
        }
    }
}
