//! Signs the JWT assertions (RFC 7523) with which the sidecar authenticates to login.gov and Google.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64},
};
use ring::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use serde_json::{Value, json};

use super::{
    attempt::random_token,
    error_response::{Result, issuer_failure},
};
use crate::jwt::unix_time_secs;

pub(super) const PEM_PREFIX: &str = "-----BEGIN ";

const ASSERTION_LIFETIME_SECS: u64 = 300;

/// Parses an RSA private key in PEM format (PKCS #8 or PKCS #1).
pub(super) fn parse_rsa_key(pem: &str) -> Option<RsaKeyPair> {
    let encoded: String = pem.split("-----").nth(2)?.split_whitespace().collect();
    let der = STANDARD.decode(encoded).ok()?;
    RsaKeyPair::from_pkcs8(&der).or_else(|_| RsaKeyPair::from_der(&der)).ok()
}

pub(super) fn with_validity_period(mut claims: Value) -> Value {
    let now = unix_time_secs();
    claims["iat"] = now.into();
    claims["exp"] = (now + ASSERTION_LIFETIME_SECS).into();
    claims
}

/// Adds a validity period and an ID to `claims`, and signs them with RS256.
pub(super) fn sign_assertion(pem: &str, claims: Value) -> Result<String> {
    let key = parse_rsa_key(pem)
        .ok_or_else(|| issuer_failure("the private key is not an RSA key in PEM format"))?;
    let mut claims = with_validity_period(claims);
    claims["jti"] = random_token().into();
    let [header, claims] =
        [json!({"alg": "RS256", "typ": "JWT"}), claims].map(|part| BASE64.encode(part.to_string()));
    let message = format!("{header}.{claims}");
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
        .map_err(|_| issuer_failure("failed to sign the client assertion"))?;
    Ok(format!("{message}.{}", BASE64.encode(signature)))
}
