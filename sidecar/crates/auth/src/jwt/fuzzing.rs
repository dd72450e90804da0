//! Fuzz targets for tokens and key sets. Each panics if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "fuzz targets report failures by panicking")]

use std::sync::LazyLock;

use serde_json::json;

use super::{
    JwksRegistry, JwtValidator, SUPPORTED_ALGORITHMS,
    key_set::{KeySet, MAX_CANDIDATE_KEYS, MAX_KEYS},
    to_library_algorithm,
};

/// Public keys for the corpus tokens. None of those tokens is valid: one has expired, another has the wrong
/// audience, and so on. The private keys were deleted.
const CORPUS_JWKS: &str = concat!(
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"d","x":"CCON76s-EkSPOqpVKwmdwarXsJs9ZmW30D08cB13B2A"},"#,
    r#"{"kty":"EC","crv":"P-256","kid":"e","use":"sig","alg":"ES256","x":"oWr2OZ53uohvlXMvP7w7fBGYvfwFsAqDHZvDKA6xVoA","#,
    r#""y":"RP0ekJAvz10-2KA14Mw9WuQ0VJj6-71hy3_m0-2G1NY"}]}"#
);

/// Encoded JWT headers without a `kid`, one for each of [`SUPPORTED_ALGORITHMS`].
const ENCODED_HEADERS: [&str; SUPPORTED_ALGORITHMS.len()] = [
    "eyJhbGciOiJSUzI1NiJ9",
    "eyJhbGciOiJSUzM4NCJ9",
    "eyJhbGciOiJSUzUxMiJ9",
    "eyJhbGciOiJQUzI1NiJ9",
    "eyJhbGciOiJQUzM4NCJ9",
    "eyJhbGciOiJQUzUxMiJ9",
    "eyJhbGciOiJFUzI1NiJ9",
    "eyJhbGciOiJFUzM4NCJ9",
    "eyJhbGciOiJFZERTQSJ9",
];

/// Encoded claims that would be accepted with a valid signature.
const VALID_CLAIMS: &str = "eyJpc3MiOiJodHRwczovL2lzc3Vlci50ZXN0IiwiYXVkIjoiYXBwIiwiZXhwIjo5OTk5OTk5OTk5fQ";

static VERIFIER: LazyLock<JwtValidator> = LazyLock::new(|| {
    let jwt = json!({
        "issuer": "https://issuer.test", "audiences": ["app"], "jwks": {"url": "https://issuer.test/keys", "tls": {"insecureSkipVerify": true}},
    });
    JwtValidator::new(&serde_json::from_value(jwt).unwrap(), &JwksRegistry::default()).unwrap()
});

/// Checks that a token is rejected if it is forged, outside its validity period or for another audience.
pub fn token(bytes: &[u8]) {
    static KEY_SET: LazyLock<KeySet> = LazyLock::new(|| KeySet::from_json(CORPUS_JWKS.as_bytes()).unwrap());
    let error = VERIFIER.verify(bytes, &KEY_SET).unwrap_err();
    assert!(!error.to_string().is_empty());
}

/// Checks that a key set that parses respects the size limits and verifies no token with a dummy signature.
pub fn key_set(bytes: &[u8]) {
    let Ok(set) = KeySet::from_json(bytes) else { return };
    assert!((1..=MAX_KEYS).contains(&set.len()));
    for (algorithm, header) in SUPPORTED_ALGORITHMS.into_iter().zip(ENCODED_HEADERS) {
        assert!(set.candidates(None, to_library_algorithm(algorithm)).count() <= MAX_CANDIDATE_KEYS);
        // Try the base64 lengths of ES256, ES384 and RSA-2048 signatures, and an empty signature.
        for length in [86, 128, 342, 0] {
            let token = format!("{header}.{VALID_CLAIMS}.{}", "A".repeat(length));
            assert!(VERIFIER.verify(token.as_bytes(), &set).is_err(), "{token}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jwt::TokenError;

    #[test]
    fn corpus_tokens_fail_with_expected_errors() {
        let set = KeySet::from_json(CORPUS_JWKS.as_bytes()).unwrap();
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/token");
        for (name, expected) in [
            ("expired-eddsa", TokenError::Expired),
            ("expired-es256", TokenError::Expired),
            ("another-issuer", TokenError::InvalidIssuer),
            ("another-audience", TokenError::InvalidAudience),
            ("mixed-audience", TokenError::InvalidClaims),
            ("not-yet", TokenError::NotYetValid),
            ("no-expiry", TokenError::InvalidClaims),
            ("critical", TokenError::Malformed),
        ] {
            let token = std::fs::read(format!("{dir}/{name}")).unwrap();
            assert_eq!(VERIFIER.verify(&token, &set).unwrap_err(), expected, "{name}");
        }
    }
}
