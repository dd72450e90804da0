//! JWT authentication settings.

use serde_json::json;

use super::HEADER_PATTERN;
use crate::{
    schema,
    units::{Duration, HttpUrl},
};

pub(crate) const MAX_AUDIENCES: u32 = 16;
pub(crate) const MAX_CLAIM_HEADERS: u32 = 16;
pub(crate) const MAX_CLAIMS: u32 = 8;
pub(crate) const MAX_VALUES_PER_CLAIM_RULE: u32 = 32;

/// Upper bound on the allowed clock skew. A larger value would accept tokens long after they expire.
pub const MAX_JWT_LEEWAY: Duration = Duration::from_secs(600);

pub const DEFAULT_JWKS_REFRESH_INTERVAL: Duration = Duration::from_secs(300);
pub const MIN_JWKS_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
pub const MAX_JWKS_REFRESH_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Validates JSON Web Tokens from one issuer. Tokens without an expiry (`exp`) are rejected.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "duration(self.leeway) <= duration('10m')",
    "message": "leeway must be at most 10m",
    "refusedIf": "`leeway` is more than 10m",
})]))]
pub struct JwtSettings<K> {
    /// Required value of the token's `iss` claim.
    #[schemars(length(min = 1, max = 512))]
    pub issuer: String,

    /// Accepted values of the token's `aud` claim. If unset, only tokens without an audience are valid.
    #[schemars(
        length(max = MAX_AUDIENCES),
        inner(length(min = 1, max = 512)),
        transform = schema::atomic_list
    )]
    pub audiences: Vec<String>,

    /// The issuer's signing keys.
    pub jwks: K,

    /// Accepted signature algorithms. Defaults to all supported algorithms.
    #[schemars(length(max = 9), transform = schema::atomic_list)]
    pub algorithms: Vec<JwtAlgorithm>,

    /// Allowed clock skew between the issuer and the sidecar. At most 10m.
    #[serde_inline_default(Duration::from_secs(30))]
    pub leeway: Duration,

    /// Header that carries the token. The `Bearer` prefix is required in the Authorization header and
    /// optional in other headers.
    #[serde_inline_default("Authorization".to_owned())]
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub header: String,

    /// Whether to forward the token to the backend.
    #[serde_inline_default(true)]
    #[serde_with(skip_apply)]
    pub forward: bool,

    /// Claims to forward to the backend as headers. Client headers with these names are always removed.
    #[schemars(length(max = MAX_CLAIM_HEADERS), transform = schema::atomic_list)]
    pub claim_headers: Vec<ClaimHeader>,
}

/// A JSON Web Key Set (RFC 7517). Set either `url` or a local source: `secret` in a policy, `file` in a
/// configuration file.
#[apply(api_object)]
#[derive(Eq, Hash)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.secret) != has(self.url)",
    "message": "exactly one of secret and url is required",
    "refusedIf": "`secret` and `url` are both set, or both missing",
}), json!({
    "rule": "!has(self.tls) || (has(self.url) && self.url.startsWith('https://'))",
    "message": "tls needs an https URL",
    "refusedIf": "`tls` is set and `url` does not begin with `https://`",
}), schema::no_tls_identity_rule(), json!({
    "rule": "duration(self.refresh) >= duration('10s') && duration(self.refresh) <= duration('24h')",
    "message": "refresh must be 10s to 24h",
    "refusedIf": "`refresh` is less than 10s or more than 24h",
})]))]
pub struct JwksSettings<S, T> {
    #[serde(flatten)]
    pub source: S,

    /// URL of the key set. It is fetched at startup, every `refresh`, and at most every 10s when a token has
    /// an unknown key ID. Requests with a token get 503 until the first fetch succeeds. If later fetches
    /// fail, the last valid set is kept indefinitely.
    pub url: Option<HttpUrl>,

    /// TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar
    /// image).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub tls: Option<T>,

    /// Interval between fetches of `url`, from 10s to 24h.
    #[serde_inline_default(DEFAULT_JWKS_REFRESH_INTERVAL)]
    pub refresh: Duration,
}

/// The supported asymmetric signature algorithms.
#[apply(api_enum)]
pub enum JwtAlgorithm {
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    EdDSA,
    /// The new name for EdDSA (RFC 9864).
    Ed25519,
}

/// A claim and the header that forwards it to the backend.
#[apply(api_object)]
pub struct ClaimHeader {
    /// Claim name, such as `sub`. `a.b` selects a nested claim unless a claim has that exact name. Strings,
    /// numbers, booleans and lists of them (comma-separated) are forwarded. If the claim is missing, no
    /// header is set.
    #[schemars(length(min = 1, max = 256))]
    pub claim: String,

    /// Name of the header.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub header: String,
}

/// A claim that the token must have.
#[apply(api_object)]
pub struct ClaimRule {
    /// Claim name, such as `groups`. `a.b` selects a nested claim unless a claim has that exact name.
    #[schemars(length(min = 1, max = 256))]
    pub claim: String,

    /// The claim must equal one of these values, or be a list that contains one. `scope` and `scp` may be
    /// space-separated. A leading or trailing `*` is a wildcard, as in `*@example.com`.
    #[schemars(
        length(min = 1, max = MAX_VALUES_PER_CLAIM_RULE),
        inner(length(min = 1, max = 512)),
        transform = schema::atomic_list
    )]
    #[serde_with(skip_apply)]
    pub values: Vec<String>,
}

impl<K> JwtSettings<K> {
    /// Returns a copy with a different key set.
    pub fn with_jwks<L>(&self, jwks: L) -> JwtSettings<L> {
        JwtSettings {
            issuer: self.issuer.clone(),
            audiences: self.audiences.clone(),
            jwks,
            algorithms: self.algorithms.clone(),
            leeway: self.leeway,
            header: self.header.clone(),
            forward: self.forward,
            claim_headers: self.claim_headers.clone(),
        }
    }
}
