//! ACME errors, each formatted as one log line with the cause and a remedy.

use std::{io, time::Duration};

use crds::{config::AcmeChallenge, units::HttpUrl};
use instant_acme::Problem as AcmeProblem;
use sidecar_base::problem::Problem;
use sidecar_net::remote::RemoteError;

/// Maximum number of characters of a CA's error detail to report.
const MAX_DETAIL_CHARS: usize = 400;

/// Common prefix of ACME error types.
const ERROR_TYPE_PREFIX: &str = "urn:ietf:params:acme:error:";

#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub(super) enum AcmeError {
    Storage { path: String, source: io::Error },
    ClockSkew { url: HttpUrl, ahead: i64 },
    Unreachable { url: HttpUrl, source: Box<instant_acme::Error> },
    Rejected { url: HttpUrl, refusal: Box<AcmeProblem>, retry_after: Option<Duration> },
    ChallengeNotOffered { url: HttpUrl, challenge: AcmeChallenge },
    ValidationFailed { url: HttpUrl, challenge: AcmeChallenge, reason: String },
    TimedOut { url: HttpUrl, limit: Duration },
    Settings(#[from] Problem),
}

pub(super) type Result<T, E = AcmeError> = std::result::Result<T, E>;

impl From<&AcmeError> for Problem {
    fn from(error: &AcmeError) -> Self {
        match error {
            AcmeError::Storage { path, source } => Self::new(
                format!(
                    "{path} cannot be used ({source}), and no certificate is ordered unless it can be stored"
                ),
                "give the sidecar's user write access, or use a different stateDirectory",
            ),
            AcmeError::ClockSkew { url, ahead } => Self::new(
                format!(
                    "this machine's clock is {} that of {}",
                    describe_clock_skew(*ahead),
                    url.without_query()
                ),
                "correct it and synchronize it with a time server",
            ),
            AcmeError::Unreachable { url, source } => describe_request_error(source)
                .with_context(format!("request to {} failed", url.without_query())),
            AcmeError::Rejected { url, refusal, .. } => Self::new(
                format!("{} rejected the request: {}", url.without_query(), describe_api_error(refusal)),
                remedy_for_api_error(refusal),
            ),
            AcmeError::ChallengeNotOffered { url, challenge } => Self::new(
                format!("{} does not offer the {challenge:?} challenge for this name", url.without_query()),
                "set challenge to a different type",
            ),
            AcmeError::ValidationFailed { url, challenge, reason } => Self::new(
                format!("{} failed to validate the name: {reason}", url.without_query()),
                challenge_remedy(*challenge),
            ),
            AcmeError::TimedOut { url, limit } => Self::new(
                format!("{} did not complete the order within {} s", url.without_query(), limit.as_secs()),
                "it will be retried",
            ),
            AcmeError::Settings(problem) => problem.clone(),
        }
    }
}

impl AcmeError {
    /// Wraps an error from a request to the CA at `url`.
    pub(super) fn from_request_error(
        url: &HttpUrl,
        error: instant_acme::Error,
        retry_after: Option<Duration>,
    ) -> Self {
        let url = url.clone();
        match error {
            instant_acme::Error::Api(api_error) => {
                Self::Rejected { url, refusal: Box::new(api_error), retry_after }
            }
            source => Self::Unreachable { url, source: Box::new(source) },
        }
    }

    /// Returns how long the CA asked us to wait before the next order.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Rejected { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Returns `true` if the CA rejected the request with this ACME error type.
    pub(super) fn has_error_type(&self, kind: &str) -> bool {
        matches!(self, Self::Rejected { refusal: api_error, .. } if self::error_type(api_error) == kind)
    }
}

/// Returns `true` if a request to finalize, poll or download an order may succeed when it is repeated.
pub(super) fn is_transient(error: &instant_acme::Error) -> bool {
    match error {
        // A gateway's error has no type. An order is not ready if an earlier request has finalized it after all.
        instant_acme::Error::Api(api_error) => {
            api_error.status.is_some_and(|status| status >= 500)
                || matches!(error_type(api_error), "" | "serverInternal" | "badNonce" | "orderNotReady")
        }
        instant_acme::Error::Timeout(_) => false,
        _ => true,
    }
}

fn error_type(api_error: &AcmeProblem) -> &str {
    let kind = api_error.r#type.as_deref().unwrap_or_default();
    kind.strip_prefix(ERROR_TYPE_PREFIX).unwrap_or(kind)
}

/// Formats the details of a CA's error as a single line.
pub(super) fn describe_api_error(api_error: &AcmeProblem) -> String {
    let details =
        api_error.detail.iter().chain(api_error.subproblems.iter().filter_map(|part| part.detail.as_ref()));
    let text = details.map(|detail| detail.trim_end_matches('.')).collect::<Vec<_>>().join(", ");
    let text: String =
        text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_DETAIL_CHARS).collect();
    if text.is_empty() {
        error_type(api_error).to_owned()
    } else {
        format!("{text} ({})", error_type(api_error))
    }
}

/// Describes the error if it reports a failed challenge validation (RFC 8555, section 6.7).
pub(super) fn validation_failure_reason(error: &instant_acme::Error) -> Option<String> {
    let instant_acme::Error::Api(api_error) = error else { return None };
    matches!(error_type(api_error), "connection" | "dns" | "incorrectResponse" | "tls" | "unauthorized")
        .then(|| describe_api_error(api_error))
}

fn remedy_for_api_error(api_error: &AcmeProblem) -> &'static str {
    match error_type(api_error) {
        "rateLimited" => "the order will be retried later; for testing, use the CA's staging directory",
        "rejectedIdentifier" => "use names that you own and that exist in public DNS",
        "caa" => "allow this CA in the name's CAA records, or use a different directory",
        "externalAccountRequired" => "set externalAccount to the key that the CA gave you",
        "invalidContact" | "unsupportedContact" => "correct or remove the email field",
        "userActionRequired" => "follow the CA's instructions",
        "serverInternal" | "badNonce" => "the order will be retried later",
        _ => "correct the acme settings, or use a different directory",
    }
}

/// Explains how to make the sidecar reachable for this challenge type.
fn challenge_remedy(challenge: AcmeChallenge) -> &'static str {
    match challenge {
        AcmeChallenge::Http01 => {
            "point the name at this machine, and route port 80 to an HTTP listener of this sidecar that \
             has no tls and listens on 0.0.0.0 or ::"
        }
        AcmeChallenge::TlsAlpn01 => {
            "point the name at this machine, and route port 443, without terminating TLS, to a listener \
             of this sidecar that listens on 0.0.0.0 or ::"
        }
    }
}

/// Describes a failed request. TLS errors mention the local time, because a wrong clock makes server
/// certificates appear expired or not yet valid.
fn describe_request_error(error: &instant_acme::Error) -> Problem {
    let remote = match error {
        instant_acme::Error::Json(_) => {
            return Problem::new(
                format!("the response is not from an ACME server ({error})"),
                "check the URL",
            );
        }
        instant_acme::Error::Other(other) => other.downcast_ref::<RemoteError>(),
        _ => None,
    };
    let mut problem = remote.map_or_else(|| Problem::new(error.to_string(), ""), Problem::from);
    if matches!(remote, Some(RemoteError::Connect(cause)) if cause.kind() == io::ErrorKind::InvalidData) {
        let now = jiff::Timestamp::now().strftime("%F %R UTC");
        problem.remedy += &format!(
            "; if the server's certificate is valid, correct this machine's clock, which reads {now}"
        );
    }
    problem
}

fn describe_clock_skew(skew_secs: i64) -> String {
    let direction = if skew_secs < 0 { "behind" } else { "ahead of" };
    format!("{} hours {direction}", skew_secs.unsigned_abs() / 3600)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn api_error(kind: &str, detail: &str) -> AcmeProblem {
        serde_json::from_value(
            serde_json::json!({"type": format!("{ERROR_TYPE_PREFIX}{kind}"), "detail": detail}),
        )
        .unwrap()
    }

    #[test]
    fn rejection_is_one_line_with_remedy() {
        let url: HttpUrl = "https://ca.test/dir".parse().unwrap();
        let line = |kind, detail| {
            AcmeError::from_request_error(&url, api_error(kind, detail).into(), None).to_string()
        };
        assert_eq!(
            line("rejectedIdentifier", "Cannot issue for\n\"a.local\"."),
            "https://ca.test/dir rejected the request: Cannot issue for \"a.local\" \
             (rejectedIdentifier); use names that you own and that exist in public DNS"
        );
        assert!(line("rateLimited", "too many").ends_with("use the CA's staging directory"));
        assert!(line("whatever", "").contains("rejected the request: whatever; correct"));
        assert!(line("caa", &"x".repeat(5000)).len() < 700);
    }

    #[test]
    fn errors_omit_directory_query_string() {
        let url = || "https://ca.test/dir?token=hush".parse::<HttpUrl>().unwrap();
        let challenge = AcmeChallenge::Http01;
        for error in [
            AcmeError::from_request_error(&url(), api_error("caa", "").into(), None),
            AcmeError::from_request_error(&url(), instant_acme::Error::Str("no"), None),
            AcmeError::ClockSkew { url: url(), ahead: 0 },
            AcmeError::ChallengeNotOffered { url: url(), challenge },
            AcmeError::ValidationFailed { url: url(), challenge, reason: String::new() },
            AcmeError::TimedOut { url: url(), limit: Duration::ZERO },
        ] {
            let text = error.to_string();
            assert!(text.contains("https://ca.test/dir") && !text.contains("hush"), "{text}");
        }
    }

    #[test]
    fn distinguishes_validation_failure_from_rejection() {
        let reason = |kind| validation_failure_reason(&api_error(kind, "connection refused").into());
        assert_eq!(reason("connection").as_deref(), Some("connection refused (connection)"));
        assert!(reason("dns").is_some() && reason("unauthorized").is_some());
        assert!(reason("badNonce").is_none() && reason("rateLimited").is_none());
    }

    #[test]
    fn rejections_are_not_transient() {
        for (kind, expected) in [("serverInternal", true), ("badCSR", false), ("rateLimited", false)] {
            assert_eq!(is_transient(&api_error(kind, "").into()), expected, "{kind}");
        }
    }

    #[test]
    fn clock_skew_error_states_direction() {
        let url: HttpUrl = "https://ca.test/dir".parse().unwrap();
        let text = AcmeError::ClockSkew { url, ahead: -72 * 3600 }.to_string();
        assert!(text.starts_with("this machine's clock is 72 hours behind that of"), "{text}");
    }
}
