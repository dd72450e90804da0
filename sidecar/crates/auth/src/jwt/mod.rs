//! JWT authentication: verifies a token, or finds it in the cache, and checks its claims against the allow
//! rules.
//!
//! Nothing in a token is trusted until a key from the issuer's set has verified its signature. The exceptions
//! are the key ID and the algorithm, which must be one that the listener allows. Tokens are never logged or
//! stored.

mod cache;
mod crypto;
mod key_set;
mod key_sets;
mod source;
mod stats;

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;

use std::{any::Any, rc::Rc, sync::Arc};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
pub(crate) use cache::KeySetSnapshot;
pub use cache::TokenCache;
use crds::config::{ClaimHeader, Jwt, JwtAlgorithm};
use jsonwebtoken::{
    Algorithm, Validation, dangerous::insecure_decode_claims, decode, decode_header, errors::ErrorKind,
};
pub use key_sets::JwksRegistry;
use sidecar_base::{clock::since_epoch, problem::Problem, watched_file::sha256_digest};
pub use stats::DESCRIPTORS;

use sidecar_http_types::message::RequestHead;

use self::{
    cache::VerifiedToken,
    key_set::{ED25519, KeySet},
    source::JwksSource,
};
use super::{AuthMethod, AuthorizedClient, claims::Claims, rules::AllowRules};

const SUPPORTED_ALGORITHMS: [JwtAlgorithm; 9] = [
    JwtAlgorithm::RS256,
    JwtAlgorithm::RS384,
    JwtAlgorithm::RS512,
    JwtAlgorithm::PS256,
    JwtAlgorithm::PS384,
    JwtAlgorithm::PS512,
    JwtAlgorithm::ES256,
    JwtAlgorithm::ES384,
    JwtAlgorithm::EdDSA,
];

/// Verifies the tokens of one issuer.
#[derive(Debug)]
pub(super) struct JwtValidator {
    source: Arc<JwksSource>,
    header: String,
    issuer: String,
    audiences: Vec<String>,
    leeway: u64,
    claim_headers: Vec<ClaimHeader>,
    /// One entry per allowed algorithm.
    validations: Vec<(Algorithm, Validation)>,
}

/// Why a token is invalid. The messages are sent to the client, so they reveal nothing that is not in the
/// token itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("malformed JWT")]
    Malformed,
    #[error("token header appears more than once")]
    DuplicateHeader,
    #[error("signing algorithm is not allowed")]
    AlgorithmNotAllowed,
    #[error("signing key is not in the issuer's key set")]
    UnknownKey,
    #[error("signature verification failed")]
    InvalidSignature,
    #[error("token has expired")]
    Expired,
    #[error("token is not valid yet (nbf)")]
    NotYetValid,
    #[error("iss claim does not match the issuer")]
    InvalidIssuer,
    #[error("aud claim is not an allowed audience")]
    InvalidAudience,
    #[error("exp, iss or aud claim is missing, or a claim is malformed")]
    InvalidClaims,
}

/// The result of checking a request's token.
#[derive(Debug)]
pub(super) enum TokenOutcome {
    /// The request has no token.
    Missing,
    Invalid(TokenError),
    /// The issuer's key set has not been loaded yet.
    KeysUnavailable,
    /// The token is valid, but no rule allows the client.
    Forbidden,
    Allowed(AuthorizedClient),
}

impl JwtValidator {
    pub(super) fn new(settings: &Jwt, key_sets: &JwksRegistry) -> Result<Self, Problem> {
        crypto::install_provider();
        let algorithms =
            if settings.algorithms.is_empty() { &SUPPORTED_ALGORITHMS[..] } else { &settings.algorithms };
        let leeway = settings.leeway.as_std().as_secs();
        let validation = |algorithm: &JwtAlgorithm| {
            let algorithm = to_library_algorithm(*algorithm);
            let mut validation = Validation::new(algorithm);
            (validation.leeway, validation.validate_nbf) = (leeway, true);
            validation.set_issuer(&[&settings.issuer]);
            // Mark these claims as required, or a malformed one would skip validation.
            let mut required = vec!["exp", "iss"];
            if !settings.audiences.is_empty() {
                validation.set_audience(&settings.audiences);
                required.push("aud");
            }
            validation.set_required_spec_claims(&required);
            (algorithm, validation)
        };
        Ok(Self {
            source: key_sets.load(&settings.jwks)?,
            header: settings.header.clone(),
            issuer: settings.issuer.clone(),
            audiences: settings.audiences.clone(),
            leeway,
            claim_headers: settings.claim_headers.clone(),
            validations: algorithms.iter().map(validation).collect(),
        })
    }

    /// Leaves the `iss` and `aud` claims for the caller to check.
    pub(super) fn ignore_issuer_and_audience(mut self) -> Self {
        for (_, validation) in &mut self.validations {
            validation.iss = None;
            validation.validate_aud = false;
            validation.set_required_spec_claims(&["exp"]);
        }
        self
    }

    /// Verifies a token with the current key set, and returns its claims and that set. Returns `Err(None)` if
    /// no key set is available.
    pub(super) fn verify_now(&self, token: &[u8]) -> Result<(Claims, KeySetSnapshot), Option<TokenError>> {
        let keys = self.source.current().ok_or(None)?;
        let claims = self.normalize_and_verify(token, &keys).map_err(Some)?;
        Ok((claims, KeySetSnapshot(Some(keys))))
    }

    /// Returns `true` if `snapshot` is still the current key set.
    pub(super) fn uses_keys(&self, snapshot: &KeySetSnapshot) -> bool {
        self.source.current().as_ref().map(Arc::as_ptr) == snapshot.0.as_ref().map(Arc::as_ptr)
    }

    /// Rechecks a token that was verified when the request began. Returns `None` if the request's token does
    /// not have the digest `verified`.
    ///
    /// The signature is ignored once the token has expired, because issuers routinely remove old keys.
    pub(super) fn recheck(
        &self,
        request: &RequestHead,
        verified: &Rc<[u8; 32]>,
        rules: &AllowRules,
    ) -> Option<TokenOutcome> {
        let token = extract_token(&self.header, request.fields.get(&self.header)?)
            .filter(|token| sha256_digest(token) == **verified)?;
        // Verify the token before checking whether it has expired. In the opposite order, a token that
        // expires between the two steps would be rejected.
        let outcome = self.check(request, rules, &mut TokenCache::default());
        let claims = Claims::new(insecure_decode_claims(token).ok()?);
        if unix_time_secs() < claims.expires_at() {
            return Some(outcome);
        }
        if !claims.values("iss").iter().any(|issuer| *issuer == self.issuer) {
            return Some(TokenOutcome::Invalid(TokenError::InvalidIssuer));
        }
        let audiences = claims.values("aud");
        let audience_matches = match self.audiences.is_empty() {
            true => audiences.is_empty(),
            false => self.audiences.iter().any(|ours| audiences.iter().any(|theirs| theirs == ours)),
        };
        if !audience_matches {
            return Some(TokenOutcome::Invalid(TokenError::InvalidAudience));
        }
        Some(
            self.authorize(&claims, **verified, rules).map_or(TokenOutcome::Forbidden, TokenOutcome::Allowed),
        )
    }

    /// Returns the client of a verified token, or `None` if no rule allows it.
    fn authorize(&self, claims: &Claims, digest: [u8; 32], rules: &AllowRules) -> Option<AuthorizedClient> {
        rules.allows(claims.subject().as_slice(), Some(claims)).then(|| AuthorizedClient {
            request_headers: Some(Rc::from(claims.header_lines(&self.claim_headers))),
            ..AuthorizedClient::new(claims.subject(), AuthMethod::Token(Rc::new(digest)))
        })
    }

    /// Returns the current key set. Callers compare the pointer to detect a change.
    pub(super) fn key_set(&self) -> Option<Arc<dyn Any>> {
        Some(self.source.current()?)
    }

    pub(super) fn check(
        &self,
        request: &RequestHead,
        rules: &AllowRules,
        token_cache: &mut TokenCache,
    ) -> TokenOutcome {
        let mut values = request.fields.get_all(&self.header);
        let Some(token) = values.next().and_then(|value| extract_token(&self.header, value)) else {
            return TokenOutcome::Missing;
        };
        if values.next().is_some() {
            return TokenOutcome::Invalid(TokenError::DuplicateHeader);
        }
        let Some(keys) = self.source.current() else { return TokenOutcome::KeysUnavailable };
        let digest = sha256_digest(token);
        let now = unix_time_secs();
        if let Some(cached) = token_cache.get(&keys, &digest, now) {
            return cached.client.map_or(TokenOutcome::Forbidden, TokenOutcome::Allowed);
        }
        match self.normalize_and_verify(token, &keys) {
            Ok(claims) => {
                let client = self.authorize(&claims, digest, rules);
                let expires_at = claims.expires_at().saturating_add(self.leeway);
                token_cache.insert(digest, VerifiedToken { expires_at, client: client.clone() });
                client.map_or(TokenOutcome::Forbidden, TokenOutcome::Allowed)
            }
            Err(error) => TokenOutcome::Invalid(error),
        }
    }

    /// Verifies a token and returns its claims, first fetching the key set if the key is unknown. Returns
    /// `Err(None)` if no key set is available.
    pub(super) async fn verify_with_refetch(&self, token: &[u8]) -> Result<Claims, Option<TokenError>> {
        let mut refetched = false;
        loop {
            let keys = self.source.current();
            let error = match keys.as_ref().map(|keys| self.normalize_and_verify(token, keys)) {
                Some(Ok(claims)) => return Ok(claims),
                Some(Err(TokenError::UnknownKey)) => Some(TokenError::UnknownKey),
                Some(Err(error)) => return Err(Some(error)),
                None => None,
            };
            if refetched || !self.source.refetch(keys).await {
                return Err(error);
            }
            refetched = true;
        }
    }

    fn normalize_and_verify(&self, token: &[u8], keys: &KeySet) -> Result<Claims, TokenError> {
        match &rewrite_ed25519_alg(token) {
            Some(rewritten) => {
                crypto::with_signing_input(signing_input(token), || self.verify(rewritten, keys))
            }
            None => self.verify(token, keys),
        }
    }

    fn verify(&self, token: &[u8], keys: &KeySet) -> Result<Claims, TokenError> {
        let header = decode_header(token).map_err(|error| to_token_error(error.kind()))?;
        // Critical header parameters have to be understood, and none is supported.
        header.crit.is_none().ok_or(TokenError::Malformed)?;
        let validation = self.validations.iter().find(|(algorithm, _)| *algorithm == header.alg);
        let (_, validation) = validation.ok_or(TokenError::AlgorithmNotAllowed)?;
        let key_id = header.kid.as_deref();
        let mut result = Err(TokenError::UnknownKey);
        for key in keys.candidates(key_id, header.alg) {
            result = decode(token, key, validation).map_err(|error| to_token_error(error.kind()));
            if !matches!(result, Err(TokenError::InvalidSignature)) {
                break;
            }
        }
        match result {
            // The `kid` is not in the set, so only keys without an ID were tried.
            Err(TokenError::InvalidSignature) if key_id.is_some_and(|key_id| !keys.contains_id(key_id)) => {
                Err(TokenError::UnknownKey)
            }
            result => result.map(|token| Claims::new(token.claims)),
        }
    }

    /// Refetches the key set after a token named a key that is not in `stale_keys`. Waits briefly, and
    /// returns `true` if the key set has changed.
    pub(super) async fn refetch_keys(&self, stale_keys: KeySetSnapshot) -> bool {
        self.source.refetch(stale_keys.0).await
    }
}

/// Returns the signed part of a token: its header and payload.
fn signing_input(token: &[u8]) -> &[u8] {
    token.iter().rposition(|byte| *byte == b'.').map_or(token, |end| &token[..end])
}

/// Rewrites `alg: Ed25519` (RFC 9864) to `EdDSA`, because `jsonwebtoken` only supports the latter name.
/// Returns `None` for any other token.
fn rewrite_ed25519_alg(token: &[u8]) -> Option<Vec<u8>> {
    // Fast path: a header that `jsonwebtoken` can parse needs no rewriting.
    decode_header(token).err()?;
    let end = token.iter().position(|byte| *byte == b'.')?;
    let mut header: serde_json::Map<String, serde_json::Value> =
        serde_json::from_slice(&BASE64.decode(&token[..end]).ok()?).ok()?;
    header.get_mut("alg").filter(|name| **name == ED25519).map(|name| *name = "EdDSA".into())?;
    let header = BASE64.encode(serde_json::to_vec(&header).ok()?);
    Some([header.as_bytes(), &token[end..]].concat())
}

/// Extracts the token from a header value. `Authorization` requires the `Bearer` scheme.
fn extract_token<'a>(header: &str, value: &'a [u8]) -> Option<&'a [u8]> {
    match super::strip_bearer_prefix(value) {
        Some(token) => Some(token),
        None if header.eq_ignore_ascii_case("authorization") => None,
        None => Some(value),
    }
}

fn to_token_error(error: &ErrorKind) -> TokenError {
    match error {
        ErrorKind::InvalidSignature => TokenError::InvalidSignature,
        ErrorKind::ExpiredSignature => TokenError::Expired,
        ErrorKind::ImmatureSignature => TokenError::NotYetValid,
        ErrorKind::InvalidIssuer => TokenError::InvalidIssuer,
        ErrorKind::InvalidAudience => TokenError::InvalidAudience,
        ErrorKind::InvalidAlgorithm | ErrorKind::InvalidAlgorithmName | ErrorKind::UnsupportedAlgorithm => {
            TokenError::AlgorithmNotAllowed
        }
        ErrorKind::MissingRequiredClaim(_) | ErrorKind::InvalidClaimFormat(_) => TokenError::InvalidClaims,
        _ => TokenError::Malformed,
    }
}

fn to_library_algorithm(algorithm: JwtAlgorithm) -> Algorithm {
    match algorithm {
        JwtAlgorithm::RS256 => Algorithm::RS256,
        JwtAlgorithm::RS384 => Algorithm::RS384,
        JwtAlgorithm::RS512 => Algorithm::RS512,
        JwtAlgorithm::PS256 => Algorithm::PS256,
        JwtAlgorithm::PS384 => Algorithm::PS384,
        JwtAlgorithm::PS512 => Algorithm::PS512,
        JwtAlgorithm::ES256 => Algorithm::ES256,
        JwtAlgorithm::ES384 => Algorithm::ES384,
        JwtAlgorithm::EdDSA | JwtAlgorithm::Ed25519 => Algorithm::EdDSA,
    }
}

/// Returns the current time in seconds since the Unix epoch.
pub(super) fn unix_time_secs() -> u64 {
    since_epoch().as_secs()
}
