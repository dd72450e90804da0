//! Client authentication and authorization for a listener.

use schemars::Schema;
use serde_json::json;

use super::{ClaimRule, ExternalAuthSettings, HEADER_PATTERN, HttpMethod, MAX_CLAIMS, PathMatch, is_default};
use crate::schema;

pub(crate) const MAX_ALLOW_RULES: u32 = 16;
pub(crate) const MAX_ALLOWED_NAMES: u32 = 64;
pub(crate) const MAX_PUBLIC_REQUESTS: u32 = 32;

/// Accepts clients that authenticate with any of these methods. Unauthenticated clients get 401, and
/// unauthorized clients get 403.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.apiKeys) || has(self.jwt) || has(self.basic) || has(self.oidc) || has(self.external) || self.clientCertificates",
    "message": "at least one of apiKeys, jwt, basic, oidc, external and clientCertificates is required",
    "refusedIf": "none of `apiKeys`, `jwt`, `basic`, `oidc`, `external` and `clientCertificates` is set",
}), json!({
    "rule": "!has(self.apiKeys) || !has(self.jwt) || self.apiKeys.header.lowerAscii() != self.jwt.header.lowerAscii()",
    "message": "apiKeys and jwt must use different headers",
    "refusedIf": "`apiKeys` and `jwt` use the same header",
}), json!({
    "rule": "!has(self.apiKeys) || !has(self.basic) || self.apiKeys.header.lowerAscii() != 'authorization'",
    "message": "apiKeys must not use the Authorization header when basic is set",
    "refusedIf": "`apiKeys` uses the Authorization header and `basic` is set",
}), json!({
    "rule": "!has(self.oidc) || !has(self.external)",
    "message": "oidc and external cannot be used together: both handle requests without credentials",
    "refusedIf": "`oidc` and `external` are both set",
}), json!({
    "rule": "has(self.jwt) || has(self.oidc) || !has(self.allow) || self.allow.all(rule, !has(rule.claims))",
    "message": "claims need jwt or oidc, because only tokens have them",
    "refusedIf": "a rule has `claims`, and `jwt` and `oidc` are missing",
})]))]
pub struct AuthenticationSettings<K, P, J, O, E> {
    /// Authenticates clients by an API key in a header.
    pub api_keys: Option<ApiKeysSettings<K>>,

    /// Authenticates clients by a JSON Web Token (JWT).
    pub jwt: Option<J>,

    /// Authenticates clients by HTTP Basic authentication.
    pub basic: Option<P>,

    /// Authenticates users by OpenID Connect browser login.
    pub oidc: Option<O>,

    /// Sends requests that no other method authenticated to an external service.
    pub external: Option<E>,

    /// Authenticates clients by a certificate verified against the listener's `tls.clientCa`, or by their
    /// identity if the listener sets `tls.identity`.
    pub client_certificates: bool,

    /// Authorization rules. To be allowed, an authenticated client must match at least one rule. Defaults to
    /// all authenticated clients. Required with an issuer where anyone can register, such as Google or GitHub
    /// Actions; `[{names: ["*"]}]` allows all of its accounts.
    #[schemars(length(max = MAX_ALLOW_RULES), transform = schema::atomic_list)]
    pub allow: Vec<AllowRule>,

    /// Requests that match any entry skip authentication. A request with an ambiguous path, such as one
    /// containing `//` or `%2F`, never matches.
    #[schemars(length(max = MAX_PUBLIC_REQUESTS), transform = schema::atomic_list)]
    pub public: Vec<PublicRequest>,
}

/// Matches requests by path and method.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.method) || (has(self.path) && has(self.path.value) && self.path.value != '/') || (has(self.path) && has(self.path.type) && self.path.type == 'Exact')",
    "message": "a method or a path other than / is required, or every request would be public",
    "refusedIf": "it matches every request",
})]))]
pub struct PublicRequest {
    /// Path to match, without the query. Defaults to any path.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(transform = limit_path_length)]
    pub path: PathMatch,

    /// Method to match, in uppercase. Defaults to any method.
    pub method: Option<HttpMethod>,
}

/// Authenticates clients by an API key in a request header.
#[apply(api_object)]
pub struct ApiKeysSettings<S> {
    #[serde(flatten)]
    pub source: S,

    /// Header that carries the API key. In the Authorization header, a `Bearer` prefix is allowed.
    #[serde_inline_default("X-Api-Key".to_owned())]
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub header: String,
}

/// Allows clients that match one of the names and all of the claims.
#[apply(api_object)]
#[derive(Default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "(has(self.names) && size(self.names) > 0) || (has(self.claims) && size(self.claims) > 0)",
    "message": "names or claims are required",
    "refusedIf": "`names` and `claims` are both missing",
})]))]
pub struct AllowRule {
    /// Client names to allow: API key or Basic user names, token subjects (`sub`), or certificate common
    /// names, DNS names, URIs and email addresses. A leading or trailing `*` is a wildcard, as in
    /// `spiffe://example.org/ns/analytics/*`. Defaults to any name.
    #[schemars(
        length(max = MAX_ALLOWED_NAMES),
        inner(length(min = 1, max = 253)),
        transform = schema::atomic_list
    )]
    pub names: Vec<String>,

    /// Claims that must all match. Clients without a token never match.
    #[schemars(length(max = MAX_CLAIMS), transform = schema::atomic_list)]
    pub claims: Vec<ClaimRule>,
}

impl<K, P, J, O, T> AuthenticationSettings<K, P, J, O, ExternalAuthSettings<T>> {
    /// Returns `true` if any configured authentication method provides the client's name.
    pub fn identifies_clients(&self) -> bool {
        let provides_name = |service: &ExternalAuthSettings<T>| !service.response_headers.is_empty();
        self.api_keys.is_some()
            || self.jwt.is_some()
            || self.basic.is_some()
            || self.oidc.is_some()
            || self.client_certificates
            || self.external.as_ref().is_some_and(provides_name)
    }
}

impl PublicRequest {
    /// Returns `true` if this matches every request.
    pub fn matches_every_request(&self) -> bool {
        *self == Self::default()
    }
}

/// Lowers the maximum length of a path in the schema. The API server estimates the cost of CEL rules from the
/// longest allowed value, and the usual limit would exceed its budget.
pub(super) fn limit_path_length(path: &mut Schema) {
    if let Some(value) = path.pointer_mut("/properties/value") {
        value["maxLength"] = 128.into();
    }
}
