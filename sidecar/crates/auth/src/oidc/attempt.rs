//! The state of a login in progress, stored in a cookie until the issuer redirects the browser back.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sidecar_base::clock::since_epoch;
use subtle::ConstantTimeEq;

/// Time allowed to complete a login.
pub(super) const LOGIN_TIMEOUT_SECS: u64 = 15 * 60;

const MICROS_PER_SEC: u64 = 1_000_000;

/// Maximum concurrent logins per browser. Every open tab starts one when the session ends.
pub(super) const MAX_CONCURRENT_LOGINS: usize = 3;

/// Length of the `state` prefix used in the cookie name.
const ATTEMPT_ID_LEN: usize = 8;

/// The ID of the attempts that share one cookie.
const SHARED_ATTEMPT_ID: &str = "00000000";

/// Length of the random part of `state`, which a [`StateHint`] follows.
const RANDOM_STATE_LEN: usize = 43;

/// Maximum length of the target in a [`StateHint`]. Some issuers limit `state` to 500 characters.
const MAX_HINT_TARGET_LEN: usize = 280;

/// The encrypted part of `state`, which lets a callback recover after the attempt's cookie is gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateHint {
    pub(super) begun: u64,
    pub(super) target: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LoginAttempt {
    /// Start time in microseconds since the Unix epoch, precise enough to order near-simultaneous attempts.
    pub(super) begun: u64,
    /// The CSRF token that the issuer echoes in the callback.
    pub(super) state: String,
    /// The value that the issuer echoes in the ID token.
    pub(super) nonce: String,
    /// The PKCE code verifier (RFC 7636). Proves that the code is redeemed by the party that started the
    /// login.
    pub(super) verifier: String,
    /// The callback URL that the issuer redirects to.
    pub(super) redirect_url: String,
    /// Where to redirect the browser after login.
    pub(super) target: String,
}

impl LoginAttempt {
    /// Creates a login attempt with random `state`, nonce and PKCE verifier. Returns `None` if the system's
    /// random number generator fails.
    pub(super) fn new(begun: u64, redirect_url: String, target: String, shares_cookie: bool) -> Option<Self> {
        let [mut state, nonce, verifier] = [random_token()?, random_token()?, random_token()?];
        if shares_cookie {
            state.replace_range(..ATTEMPT_ID_LEN, SHARED_ATTEMPT_ID);
        }
        Some(Self { begun, state, nonce, verifier, redirect_url, target })
    }

    /// Appends a [`StateHint`] to `state`. It omits the target's query, or the whole target, if that is long.
    pub(super) fn with_state_hint(mut self, encrypt: impl FnOnce(&[u8]) -> Option<String>) -> Option<Self> {
        let candidates = [&*self.target, self.target.split('?').next().unwrap_or_default()];
        let target = candidates.into_iter().find(|target| target.len() <= MAX_HINT_TARGET_LEN).unwrap_or("/");
        let hint = encrypt(&[&self.begun.to_be_bytes(), target.as_bytes()].concat())?;
        self.state.push_str(&hint);
        Some(self)
    }

    /// Returns the ID that distinguishes this attempt's cookie from others.
    pub(super) fn id(&self) -> &str {
        id_from_state(&self.state)
    }

    /// Returns the PKCE `S256` challenge for the authorization request.
    pub(super) fn code_challenge(&self) -> String {
        BASE64.encode(Sha256::digest(&self.verifier))
    }

    /// Returns `true` if `state` matches and the attempt has not expired.
    pub(super) fn accepts_callback(&self, state: &str, now: u64, timeout_secs: u64) -> bool {
        bool::from(self.state.as_bytes().ct_eq(state.as_bytes()))
            && !has_expired(self.begun, now, timeout_secs)
    }
}

impl StateHint {
    pub(super) fn parse(state: &str, decrypt: impl FnOnce(&[u8]) -> Option<Vec<u8>>) -> Option<Self> {
        let bytes = decrypt(state.as_bytes().get(RANDOM_STATE_LEN..)?)?;
        let (begun, target) = bytes.split_first_chunk()?;
        Some(Self { begun: u64::from_be_bytes(*begun), target: std::str::from_utf8(target).ok()?.to_owned() })
    }
}

/// Returns `true` if an attempt has timed out. `begun` and `now` are in microseconds.
pub(super) fn has_expired(begun: u64, now: u64, timeout_secs: u64) -> bool {
    now.saturating_sub(begun) > timeout_secs.saturating_mul(MICROS_PER_SEC)
}

/// Returns the prefix of `state` that is used in the cookie name.
pub(super) fn id_from_state(state: &str) -> &str {
    state.get(..ATTEMPT_ID_LEN).unwrap_or(state)
}

/// Returns the current time in microseconds since the Unix epoch.
pub(super) fn unix_time_micros() -> u64 {
    u64::try_from(since_epoch().as_micros()).unwrap_or(u64::MAX)
}

pub(super) fn random_token() -> Option<String> {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).ok()?;
    Some(BASE64.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callback_requires_matching_unexpired_state() {
        let attempt =
            LoginAttempt::new(1000, "https://a/oauth2/callback".to_owned(), "/".to_owned(), false).unwrap();
        let accepts = |state: &str, now| attempt.accepts_callback(state, now, 60);
        let state = &attempt.state;
        assert!(accepts(state, 1000) && accepts(state, 1000 + 60 * MICROS_PER_SEC));
        assert!(!accepts(state, 1001 + 60 * MICROS_PER_SEC));
        for other in [&state[1..], "", &attempt.nonce] {
            assert!(!accepts(other, 1000));
        }
    }

    #[test]
    fn state_hint_shortens_long_target() {
        let long = "a".repeat(MAX_HINT_TARGET_LEN);
        for (target, expected) in
            [("/a?b".to_owned(), "/a?b"), (format!("/a?{long}"), "/a"), (format!("/{long}"), "/")]
        {
            let attempt = LoginAttempt::new(7, String::new(), target, false).unwrap();
            let attempt = attempt.with_state_hint(|hint| Some(BASE64.encode(hint))).unwrap();
            let hint = StateHint::parse(&attempt.state, |hint| BASE64.decode(hint).ok());
            assert_eq!(hint, Some(StateHint { begun: 7, target: expected.to_owned() }));
        }
    }

    /// Uses the example from RFC 7636, appendix B.
    #[test]
    fn code_challenge_matches_rfc_example() {
        let attempt = LoginAttempt::new(0, String::new(), String::new(), false).unwrap();
        let attempt =
            LoginAttempt { verifier: "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".to_owned(), ..attempt };
        assert_eq!(attempt.code_challenge(), "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
    }
}
