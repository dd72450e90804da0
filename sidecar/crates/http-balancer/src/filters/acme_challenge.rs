//! Answers ACME HTTP-01 challenges (RFC 8555, 8.3). The CA cannot authenticate and must not be redirected by
//! a route, so this filter runs first.

use std::{collections::HashMap, sync::Arc};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use sidecar_http_types::{message::Method, reply::LocalReply};

use super::{FilterAction, FilterContext, FilterResponse};

const CHALLENGE_PATH_PREFIX: &[u8] = b"/.well-known/acme-challenge/";
const OCTET_STREAM: &str = "application/octet-stream";

/// The HTTP-01 responses that every HTTP listener serves. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct HttpChallenge(Arc<ChallengeState>);

#[derive(Debug, Default)]
struct ChallengeState {
    /// Maps the token of each order in progress to its key authorization. Only requests for a challenge path
    /// take the lock.
    pending: Mutex<HashMap<String, String>>,
    /// Key thumbprint of an ACME account that other sidecars share. With it, this sidecar can answer their
    /// challenges without knowing the tokens in advance.
    thumbprint: ArcSwapOption<String>,
}

impl HttpChallenge {
    /// Starts answering `token` with the key authorization `value`.
    pub fn publish(&self, token: &str, value: &str) {
        self.0.pending.lock().insert(token.to_owned(), value.to_owned());
    }

    /// Removes a challenge once its order has finished.
    pub fn remove(&self, token: &str) {
        self.0.pending.lock().remove(token);
    }

    /// Sets the key thumbprint of an ACME account that is shared with other sidecars, so that this sidecar
    /// can answer their challenges too.
    pub fn set_shared_thumbprint(&self, thumbprint: Option<String>) {
        self.0.thumbprint.store(thumbprint.map(Arc::new));
    }

    /// Returns the challenge response, or `None` to leave the request to the backends.
    fn key_authorization(&self, method: Method, path: &[u8]) -> Option<String> {
        let token = path.strip_prefix(CHALLENGE_PATH_PREFIX)?;
        if !matches!(method, Method::Get | Method::Head) {
            return None;
        }
        let local = self.0.pending.lock().get(str::from_utf8(token).ok()?).cloned();
        local.or_else(|| Some(format!("{}.{}", validate_token(token)?, self.0.thumbprint.load().as_ref()?)))
    }
}

/// Returns the token if it is valid base64url (RFC 8555, 8.1).
fn validate_token(token: &[u8]) -> Option<&str> {
    let is_token =
        !token.is_empty() && token.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    std::str::from_utf8(token).ok().filter(|_| is_token)
}

pub(super) fn on_request(challenge: &HttpChallenge, context: &FilterContext<'_>) -> FilterAction<'static> {
    match challenge.key_authorization(context.request.method, context.request.path()) {
        Some(text) => FilterAction::Respond(FilterResponse::Local(LocalReply::ok(OCTET_STREAM, text))),
        None => FilterAction::Continue,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_only_published_token() {
        let challenge = HttpChallenge::default();
        let response_for = |path: &str| challenge.key_authorization(Method::Get, path.as_bytes());
        assert_eq!(response_for("/.well-known/acme-challenge/"), None);
        challenge.publish("abc", "abc.thumbprint");
        assert_eq!(response_for("/.well-known/acme-challenge/abc").as_deref(), Some("abc.thumbprint"));
        for path in ["/.well-known/acme-challenge/", "/.well-known/acme-challenge/abcd", "/abc"] {
            assert_eq!(response_for(path), None, "{path}");
        }
        assert_eq!(challenge.key_authorization(Method::Other, b"/.well-known/acme-challenge/abc"), None);
        challenge.publish("other", "other.thumbprint");
        challenge.remove("abc");
        assert!(response_for("/.well-known/acme-challenge/other").is_some());
        assert_eq!(response_for("/.well-known/acme-challenge/abc"), None);
    }

    #[test]
    fn shared_account_answers_any_valid_token() {
        let challenge = HttpChallenge::default();
        challenge.set_shared_thumbprint(Some("thumbprint".to_owned()));
        let response_for = |path: &str| challenge.key_authorization(Method::Get, path.as_bytes());
        assert_eq!(response_for("/.well-known/acme-challenge/a-Z_9").as_deref(), Some("a-Z_9.thumbprint"));
        for path in [
            "/.well-known/acme-challenge/",
            "/.well-known/acme-challenge/a/b",
            "/.well-known/acme-challenge/<a>",
        ] {
            assert_eq!(response_for(path), None, "{path}");
        }
        challenge.set_shared_thumbprint(None);
        assert_eq!(response_for("/.well-known/acme-challenge/a"), None);
    }
}
