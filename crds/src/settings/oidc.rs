//! Browser login settings for OpenID Connect.

use serde_json::json;

use super::{ClaimHeader, MAX_CLAIM_HEADERS, PRINTABLE_PATTERN, is_default};
use crate::{
    schema,
    units::{DnsName, Duration, HttpUrl, RedirectHost},
};

pub(crate) const MAX_SCOPES: u32 = 16;
pub(crate) const MAX_REDIRECT_HOSTS: u32 = 64;

/// Lower bound on the session lifetime and the refresh interval.
pub const MIN_SESSION_DURATION: Duration = Duration::from_secs(60);
pub const MAX_SESSION_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The parameters of an authorization request that the sidecar sets itself.
pub const RESERVED_AUTHORIZATION_PARAMETERS: [&str; 8] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_type",
    "scope",
    "state",
];

const DEFAULT_PATH_PREFIX: &str = "/oauth2";

const DEFAULT_SCOPES: [&str; 3] = ["openid", "email", "profile"];

/// Redirects browsers without a session to the issuer (authorization code flow with PKCE). Like oauth2-proxy,
/// the listener serves `start`, `sign_in`, `sign_out`, `callback`, `userinfo` and `auth` under `pathPrefix`.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.tls) || self.issuer.startsWith('https://')",
    "message": "tls needs an https issuer",
    "refusedIf": "`tls` is set and `issuer` does not begin with `https://`",
}), schema::no_tls_identity_rule(), json!({
    "rule": "!has(self.scopes) || 'openid' in self.scopes",
    "message": "scopes must include openid, or the issuer does not identify the user",
    "refusedIf": "`scopes` lacks `openid`",
}), json!({
    "rule": "!has(self.redirectUrl) || !self.redirectUrl.contains('?')",
    "message": "redirectUrl must have no query",
    "refusedIf": "`redirectUrl` has a query",
}), json!({
    "rule": "duration(self.sessionLifetime) >= duration('1m') && duration(self.sessionLifetime) <= duration('8760h') && (!has(self.refresh) || (duration(self.refresh) >= duration('1m') && duration(self.refresh) <= duration('8760h')))",
    "message": "sessionLifetime and refresh must be 1m to 8760h",
    "refusedIf": "`sessionLifetime` or `refresh` is less than 1m or more than 8760h",
})]))]
#[derive(derive_ctor::ctor)]
pub struct OidcSettings<C, T> {
    /// Issuer URL, exactly as the issuer reports it. Used for discovery at
    /// `/.well-known/openid-configuration`.
    pub issuer: HttpUrl,

    #[serde(flatten)]
    pub client: C,

    /// TLS settings for an HTTPS issuer. Defaults to the system trust store (the Mozilla root CAs in the
    /// sidecar image).
    #[ctor(default)]
    pub tls: Option<T>,

    /// Overrides the discovered endpoints, for an issuer that browsers and pods reach at different addresses.
    /// Discovery is skipped if `authorization`, `token` and `jwks` are all set.
    #[serde(default, skip_serializing_if = "is_default")]
    #[ctor(default)]
    pub endpoints: OidcEndpoints,

    /// Additional parameters of the authorization request, such as `prompt` or `audience`.
    #[schemars(length(max = 16), transform = schema::atomic_list)]
    #[ctor(default)]
    pub authorization_parameters: Vec<AuthorizationParameter>,

    /// Path under which the listener serves the login endpoints. Defaults to `/oauth2`.
    #[schemars(length(min = 2, max = 128), regex(pattern = r"^(/[A-Za-z0-9._~-]+)+$"))]
    #[ctor(default)]
    pub path_prefix: Option<String>,

    /// Claim that holds the user's groups. Headers and `allow` rules see it as `groups`. `a.b` selects a
    /// nested claim. Defaults to `groups`.
    #[schemars(length(min = 1, max = 256))]
    #[ctor(default)]
    pub groups_claim: Option<String>,

    /// Claim that holds the user's email address. Headers and `allow` rules see it as `email`. Only the
    /// standard claim is checked against `email_verified`. Defaults to `email`.
    #[schemars(length(min = 1, max = 256))]
    #[ctor(default)]
    pub email_claim: Option<String>,

    /// Accepts a JWT in Authorization in place of a session, with the same identity headers and `allow` rules.
    #[ctor(default)]
    pub bearer_tokens: Option<BearerTokens>,

    /// Path prefixes, such as `/api`, where even a page navigation gets 401 instead of a login.
    #[schemars(
        length(max = 32),
        inner(length(min = 1, max = 256), regex(pattern = r"^/[!-~]*$")),
        transform = schema::atomic_list
    )]
    #[ctor(default)]
    pub api_routes: Vec<String>,

    /// URL that the issuer redirects to after login. Defaults to `/oauth2/callback` on the request's host.
    /// Set it if a proxy in front rewrites the host or strips a path prefix.
    #[ctor(default)]
    pub redirect_url: Option<HttpUrl>,

    /// Scopes to request. Defaults to `[openid, email, profile]`. Many issuers require `offline_access` for
    /// `refresh`.
    #[schemars(
        length(max = MAX_SCOPES),
        inner(length(min = 1, max = 128), regex(pattern = PRINTABLE_PATTERN)),
        transform = schema::atomic_list
    )]
    #[ctor(default)]
    pub scopes: Vec<String>,

    /// Time after which a user must log in again, from 1m to 8760h.
    #[serde(default = "default_lifetime")]
    #[ctor(expr(default_lifetime()))]
    pub session_lifetime: Duration,

    /// Interval at which the session and its claims are refreshed with the issuer, from 1m to 8760h. Disabled
    /// by default.
    #[ctor(default)]
    pub refresh: Option<Duration>,

    /// Domain whose hosts share the session, such as example.com. Defaults to the host where the user logged
    /// in.
    #[ctor(default)]
    pub cookie_domain: Option<DnsName>,

    /// Additional hosts allowed as redirect targets after login or sign-out. `*.example.com` matches
    /// subdomains. Append `:8443` for a specific port, or `:*` for any.
    #[schemars(length(max = MAX_REDIRECT_HOSTS), transform = schema::atomic_list)]
    #[ctor(default)]
    pub redirect_hosts: Vec<RedirectHost>,

    /// Claims to forward to the backend as headers, in addition to X-Forwarded-User (the `sub` claim),
    /// -Email, -Groups and -Preferred-Username. Client headers with these names are always removed.
    #[schemars(length(max = MAX_CLAIM_HEADERS), transform = schema::atomic_list)]
    #[ctor(default)]
    pub claim_headers: Vec<ClaimHeader>,

    /// Forwards the access token to the backend in X-Forwarded-Access-Token.
    #[ctor(default)]
    pub forward_access_token: bool,

    /// Forwards the ID token to the backend as a `Bearer` token in Authorization.
    #[ctor(default)]
    pub forward_id_token: bool,
}

/// URLs of an issuer's endpoints.
#[apply(api_object_with_defaults)]
pub struct OidcEndpoints {
    /// Authorization endpoint, which browsers open to log in.
    pub authorization: Option<HttpUrl>,

    /// Token endpoint, which the sidecar calls.
    pub token: Option<HttpUrl>,

    /// Key set for verifying tokens, which the sidecar fetches.
    pub jwks: Option<HttpUrl>,

    /// UserInfo endpoint, which the sidecar calls for claims that the ID token lacks.
    pub user_info: Option<HttpUrl>,

    /// Logout endpoint, which browsers open to sign out.
    pub end_session: Option<HttpUrl>,
}

/// A query parameter of the authorization request.
#[apply(api_object)]
pub struct AuthorizationParameter {
    /// Name of the parameter. It must not be one that the sidecar sets, such as `scope` or `state`.
    #[schemars(length(min = 1, max = 64))]
    pub name: String,

    /// Value of the parameter, without URL encoding.
    #[schemars(length(max = 1024))]
    pub value: String,
}

/// The bearer tokens that a listener accepts in place of a session.
#[apply(api_object_with_defaults)]
pub struct BearerTokens {
    /// Audiences to accept in the issuer's tokens, in addition to the client ID.
    #[schemars(length(max = 16), inner(length(min = 1, max = 256)), transform = schema::atomic_list)]
    pub audiences: Vec<String>,

    /// Other issuers whose tokens are accepted.
    #[schemars(length(max = 16), transform = schema::atomic_list)]
    pub extra_issuers: Vec<BearerIssuer>,
}

/// An additional issuer of bearer tokens.
#[apply(api_object)]
pub struct BearerIssuer {
    /// Issuer URL. Its keys are located by discovery, or else at `/.well-known/jwks.json`.
    pub issuer: HttpUrl,

    /// Audience that the issuer's tokens must have.
    #[schemars(length(min = 1, max = 256))]
    pub audience: String,
}

impl<C, T> OidcSettings<C, T> {
    /// Returns a copy with a different client secret source and TLS settings.
    pub fn with_client_and_tls<D, U>(&self, client: D, tls: Option<U>) -> OidcSettings<D, U> {
        OidcSettings {
            issuer: self.issuer.clone(),
            client,
            tls,
            endpoints: self.endpoints.clone(),
            authorization_parameters: self.authorization_parameters.clone(),
            path_prefix: self.path_prefix.clone(),
            groups_claim: self.groups_claim.clone(),
            email_claim: self.email_claim.clone(),
            bearer_tokens: self.bearer_tokens.clone(),
            api_routes: self.api_routes.clone(),
            redirect_url: self.redirect_url.clone(),
            scopes: self.scopes.clone(),
            session_lifetime: self.session_lifetime,
            refresh: self.refresh,
            cookie_domain: self.cookie_domain.clone(),
            redirect_hosts: self.redirect_hosts.clone(),
            claim_headers: self.claim_headers.clone(),
            forward_access_token: self.forward_access_token,
            forward_id_token: self.forward_id_token,
        }
    }

    /// Returns the path under which the login endpoints are served.
    pub fn path_prefix(&self) -> &str {
        self.path_prefix.as_deref().unwrap_or(DEFAULT_PATH_PREFIX)
    }

    /// Returns the space-separated `scope` parameter.
    pub fn scope(&self) -> String {
        if self.scopes.is_empty() { DEFAULT_SCOPES.join(" ") } else { self.scopes.join(" ") }
    }
}

/// Returns one week, which is also the default session lifetime of oauth2-proxy.
fn default_lifetime() -> Duration {
    Duration::from_secs(168 * 3600)
}
