//! Verifies the JWTs of an issuer: ID tokens, and bearer tokens that replace a session.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use crds::{
    config::{Jwks, JwksFile, Jwt, Oidc, ProviderKind},
    units::{Duration, HttpUrl},
};

use super::error_response::{Result, issuer_failure};
use crate::{
    claims::Claims,
    jwt::{JwksRegistry, JwtValidator, TokenError},
};

/// Allowed clock skew between the issuer and the sidecar.
pub(super) const CLOCK_SKEW_LEEWAY_SECS: u64 = 60;

/// Creates a validator for signatures and validity periods. The caller must also call [`check_issuer`] and
/// [`check_audience`].
pub(super) fn signature_validator(
    settings: &Oidc,
    jwks_url: HttpUrl,
    key_sets: &JwksRegistry,
) -> Result<JwtValidator> {
    let jwt = Jwt {
        issuer: String::new(),
        audiences: Vec::new(),
        jwks: Jwks {
            source: JwksFile { file: None },
            url: Some(jwks_url),
            tls: settings.tls.clone(),
            refresh: Duration::from_secs(300),
        },
        algorithms: settings.provider().algorithms.clone(),
        leeway: Duration::from_secs(CLOCK_SKEW_LEEWAY_SECS),
        header: String::new(),
        forward: false,
        claim_headers: Vec::new(),
    };
    let validator = JwtValidator::new(&jwt, key_sets).map(JwtValidator::ignore_issuer_and_audience);
    validator.map_err(|problem| issuer_failure(problem.to_string()))
}

/// Checks that the token names the configured issuer.
pub(super) fn check_issuer(settings: &Oidc, claims: &Claims) -> Result<(), TokenError> {
    let provider = settings.provider();
    let expected = settings.issuer.as_str();
    let is_match = |issuer: &str| {
        // Google omits the scheme in some tokens.
        issuer == expected
            || provider.kind == ProviderKind::Google && expected.strip_prefix("https://") == Some(issuer)
    };
    let is_valid = provider.skip_issuer_check || claims.get_str("iss").is_some_and(is_match);
    if is_valid { Ok(()) } else { Err(TokenError::InvalidIssuer) }
}

/// Checks that the token is meant for one of `audiences`, or for one of the provider's extra audiences.
pub(super) fn check_audience(settings: &Oidc, claims: &Claims, audiences: &[&str]) -> Result<(), TokenError> {
    let provider = settings.provider();
    let claim = match provider.audience_claims.is_empty() {
        true => Some("aud"),
        false => provider.audience_claims.iter().map(String::as_str).find(|name| claims.find(name).is_some()),
    };
    let is_allowed = |value: &str| {
        audiences.contains(&value) || provider.extra_audiences.iter().any(|extra| extra == value)
    };
    let is_valid = claim.is_some_and(|claim| claims.values(claim).iter().any(|value| is_allowed(value)));
    if is_valid { Ok(()) } else { Err(TokenError::InvalidAudience) }
}

/// Decodes the payload of a JWT without verifying it. The claims can be trusted only if the token came
/// directly from the issuer, or is verified separately.
pub(super) fn decode_unverified(token: &str) -> Option<Claims> {
    let payload = BASE64.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    serde_json::from_slice(&payload).ok().map(Claims::new)
}
