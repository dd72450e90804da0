//! Classifies token endpoint errors (RFC 6749, 5.2) as either a rejection of the user or a failure of the
//! request.

use http::StatusCode;
use serde::Deserialize;

/// Why the issuer did not authenticate a user. Messages never contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum IssuerError {
    /// The issuer is unreachable, or its response is unusable.
    #[error("{0}")]
    Failed(String),
    /// The issuer rejected the grant.
    #[error("rejected by the issuer: {0}")]
    Rejected(String),
}

pub(super) type Result<T, E = IssuerError> = std::result::Result<T, E>;

pub(super) fn issuer_failure(reason: impl Into<String>) -> IssuerError {
    IssuerError::Failed(reason.into())
}

/// The grant presented to the token endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrantType {
    /// An authorization code. It comes from the client, so it may be forged.
    AuthorizationCode,
    /// A refresh token. It comes from an encrypted session, so it cannot be forged.
    RefreshToken,
}

#[derive(Debug, Deserialize)]
pub(super) struct TokenErrorResponse {
    #[serde(skip)]
    status: StatusCode,
    error: String,
    #[serde(default)]
    error_description: String,
}

impl TokenErrorResponse {
    /// Returns `None` unless the response has an OAuth error body and is a 4xx, or a 200 as GitHub sends.
    pub(super) fn parse(status: StatusCode, body: &[u8]) -> Option<Self> {
        let may_be_error = status.is_client_error() || status == StatusCode::OK;
        let response: Self = may_be_error.then(|| serde_json::from_slice(body).ok()).flatten()?;
        (!response.error.is_empty()).then_some(Self { status, ..response })
    }

    /// Returns `true` if the issuer did not accept the client's credentials.
    pub(super) fn is_client_rejection(&self) -> bool {
        matches!(&*self.error, "invalid_client" | "unauthorized_client" | "incorrect_client_credentials")
    }

    /// Returns `true` for the error that some issuers report if the form lacks the client's credentials.
    pub(super) fn is_invalid_request(&self) -> bool {
        self.error == "invalid_request"
    }

    /// Classifies this error. `url` is the token endpoint's URL.
    pub(super) fn into_issuer_error(self, url: &str, grant: GrantType) -> IssuerError {
        let is_client_rejection = self.is_client_rejection();
        let Self { status, error, error_description } = self;
        let text = format!("{error} {error_description}");
        let text = text.trim_end();
        let is_overloaded = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
        IssuerError::Failed(match &*error {
            _ if is_overloaded => format!("{url} returned {status} ({text}); try again later"),
            "temporarily_unavailable" | "server_error" | "slow_down" => {
                format!("{url} is temporarily unavailable ({text}); try again later")
            }
            _ if is_client_rejection => {
                format!(
                    "{url} rejected the client credentials ({error}); correct client-id and client-secret"
                )
            }
            "unsupported_grant_type" | "invalid_scope" if grant == GrantType::RefreshToken => {
                format!(
                    "{url} does not allow session refresh ({text}); correct the client's settings at the issuer"
                )
            }
            // Treat all other errors like `invalid_grant`. Dex returns `invalid_request` for an expired or
            // revoked refresh token, and other issuers have custom codes for users who are blocked or must
            // log in again.
            _ => return IssuerError::Rejected(text.to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_user_rejection_ends_session() {
        for (status, error, ends_session, ends_login) in [
            (400, "invalid_grant", true, true),
            (401, "invalid_grant", true, true),
            (403, "access_denied", true, true),
            (400, "interaction_required", true, true),
            (429, "too_many_requests", false, false),
            (429, "access_denied", false, false),
            (408, "invalid_grant", false, false),
            (400, "temporarily_unavailable", false, false),
            (400, "server_error", false, false),
            (400, "slow_down", false, false),
            (401, "invalid_client", false, false),
            (400, "unauthorized_client", false, false),
            (400, "unsupported_grant_type", false, true),
            (400, "invalid_scope", false, true),
            (400, "invalid_request", true, true),
            (401, "token_inactive", true, true),
        ] {
            let is_rejected = |grant| {
                let body = format!(r#"{{"error": "{error}", "error_description": "why"}}"#);
                let response =
                    TokenErrorResponse::parse(StatusCode::from_u16(status).unwrap(), body.as_bytes());
                let issuer_error = response.unwrap().into_issuer_error("https://a/token", grant);
                assert!(issuer_error.to_string().contains(error), "{issuer_error}");
                matches!(issuer_error, IssuerError::Rejected(_))
            };
            let ends = [is_rejected(GrantType::RefreshToken), is_rejected(GrantType::AuthorizationCode)];
            assert_eq!(ends, [ends_session, ends_login], "{status} {error}");
        }
    }

    #[test]
    fn ignores_non_oauth_error_responses() {
        for (status, body) in [
            (StatusCode::INTERNAL_SERVER_ERROR, r#"{"error": "invalid_grant"}"#),
            (StatusCode::BAD_REQUEST, "<html>"),
            (StatusCode::BAD_REQUEST, r#"{"message": "no"}"#),
        ] {
            assert!(TokenErrorResponse::parse(status, body.as_bytes()).is_none(), "{status} {body}");
        }
    }
}
