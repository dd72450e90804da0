//! The login settings that reproduce oauth2-proxy's behavior. `sidecar login` derives them from its flags.

use super::{HEADER_PATTERN, JwtAlgorithm, PRINTABLE_PATTERN, is_default};
use crate::units::{DnsName, Duration, HttpUrl, IpNetwork};

/// Enables oauth2-proxy behavior. The listener serves `/ping`, `/ready` and `/robots.txt`. It reads the
/// original host and path from X-Auth-Request-Redirect, or from a trusted proxy's X-Forwarded-Host and
/// X-Forwarded-Uri. A disallowed redirect target is replaced with `/`. Every request that does not accept
/// JSON starts a login, and each refresh extends the session.
#[apply(api_object_with_defaults)]
pub struct Oauth2Proxy {
    /// Status code returned for every allowed request, for use as a forward-auth service. If unset, requests
    /// are proxied to the application.
    #[schemars(range(min = 200, max = 599))]
    pub status: Option<u16>,

    /// Assumes that browsers use HTTPS, even if the proxy in front of this listener does not report it. Does
    /// not apply to browsers on localhost.
    pub secure: bool,

    /// Adds X-Auth-Request-User and related headers to the application's responses.
    pub response_headers: bool,

    /// Name of the session cookie, to separate multiple logins on one host. Defaults to `_oauth2_proxy`.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub cookie_name: Option<String>,

    /// The identity provider's behavior.
    #[serde(skip_serializing_if = "is_default")]
    pub provider: LoginProvider,

    /// Attributes of the login cookies.
    #[serde(skip_serializing_if = "is_default")]
    pub cookies: LoginCookies,

    /// Stores sessions in Redis instead of cookies.
    pub redis_sessions: Option<RedisSessions>,

    /// Headers that identify the user.
    #[serde(skip_serializing_if = "is_default")]
    pub headers: LoginHeaders,

    /// Restricts access by email address.
    pub allowed_emails: Option<AllowedEmails>,

    /// Restricts access to members of any of these groups.
    pub allowed_groups: Vec<String>,

    /// Groups of the users who authenticate with a password.
    pub password_groups: Vec<String>,

    /// Requests that skip authentication.
    pub skip_routes: Vec<SkipRoute>,

    /// Applies `skipRoutes` to the X-Forwarded-Uri and X-Forwarded-Method of a trusted proxy's auth
    /// subrequests. The proxy must overwrite both headers, or clients can skip authentication.
    #[serde(skip_serializing_if = "is_default")]
    pub trust_forwarded_uri: bool,

    /// Client networks that skip authentication.
    pub skip_networks: Vec<IpNetwork>,

    /// Header in which a trusted proxy reports the client's address for `skipNetworks`. Defaults to
    /// X-Real-IP.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub client_address_header: Option<String>,

    /// Regular expressions. A request whose path and query contain a match gets 401 instead of a login.
    pub api_patterns: Vec<String>,

    /// Never starts a login except at the `start` endpoint, and returns errors as JSON.
    #[serde(skip_serializing_if = "is_default")]
    pub json_errors: bool,

    /// Responds with 403 to an invalid bearer token, instead of ignoring the token.
    #[serde(skip_serializing_if = "is_default")]
    pub reject_invalid_tokens: bool,

    /// Paths of the health checks. The second one also checks `redisSessions`. Defaults to /ping and /ready.
    pub health_paths: Vec<String>,

    /// Path of the redirect URL on the request's host. Applies if `redirectUrl` is unset.
    #[schemars(length(min = 1, max = 1024), regex(pattern = PRINTABLE_PATTERN))]
    pub redirect_path: Option<String>,

    /// Sends only the path of the redirect URL to the provider.
    #[serde(skip_serializing_if = "is_default")]
    pub relative_redirect: bool,

    /// Redirects plain HTTP requests to HTTPS. A request that names a port is redirected to this one.
    #[schemars(range(min = 1, max = 65535))]
    pub https_redirect_port: Option<u16>,

    /// Shows a page with a button instead of redirecting to the provider.
    pub sign_in_page: Option<SignInPage>,

    /// Does not log allowed and denied logins.
    #[serde(skip_serializing_if = "is_default")]
    pub quiet: bool,
}

/// The provider-specific parts of a login.
#[apply(api_object_with_defaults)]
pub struct LoginProvider {
    /// Type of provider.
    pub kind: ProviderKind,

    /// Path of the authorization endpoint, if it is on the application's host.
    #[schemars(length(min = 1, max = 1024), regex(pattern = PRINTABLE_PATTERN))]
    pub authorization_path: Option<String>,

    /// URL that responds with 200 to a valid access token. For GitHub and Bitbucket, it also locates the API.
    pub validate_url: Option<HttpUrl>,

    /// URL that the sidecar calls at sign-out. `{id_token}` is replaced with the user's ID token.
    pub logout_url: Option<String>,

    /// The `resource` parameter, for Azure AD v1 and plain OAuth 2.0 providers.
    pub resource: Option<String>,

    /// PKCE method.
    pub code_challenge: CodeChallengeMethod,

    /// Sends the contents of `clientSecretFile` as a client assertion, as Entra Workload ID requires.
    pub federated_token: bool,

    /// Accepts tokens with any `iss` claim, as multi-tenant applications require.
    pub skip_issuer_check: bool,

    /// Accepts an ID token that has no `nonce` claim.
    pub optional_nonce: bool,

    /// Does not request missing claims from the UserInfo endpoint.
    pub skip_user_info: bool,

    /// Ignores the `email_verified` claim.
    pub allow_unverified_email: bool,

    /// Claims that may hold a token's audience; the first one present is checked. Defaults to aud.
    pub audience_claims: Vec<String>,

    /// Audiences to accept in all tokens, in addition to the client ID.
    pub extra_audiences: Vec<String>,

    /// Allowed signing algorithms. Defaults to all supported algorithms.
    pub algorithms: Vec<JwtAlgorithm>,

    /// Memberships that the provider must confirm at login.
    #[serde(skip_serializing_if = "is_default")]
    pub membership: RequiredMembership,

    /// File with a GitHub token that may list collaborators, or with a Google service account key.
    #[schemars(length(min = 1, max = 1024))]
    pub api_credentials_file: Option<String>,

    /// Reads the Google directory with application default credentials, which have the service account sign
    /// through the IAM API. They come from `apiCredentialsFile`, or else from the metadata server.
    pub default_credentials: Option<GoogleDefaultCredentials>,

    /// Google Workspace administrator whom the service account impersonates.
    pub admin_email: Option<String>,

    /// Scope for reading a Google user's organization ID, which then becomes the preferred user name.
    pub organization_id_scope: Option<String>,

    /// Microsoft Graph property that names a group. Defaults to id.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub group_field: Option<String>,
}

/// Settings for Google's application default credentials.
#[apply(api_object_with_defaults)]
pub struct GoogleDefaultCredentials {
    /// Email address of the service account that reads the directory. Defaults to that of the credentials.
    pub target_principal: Option<String>,

    /// Host and optional port of the metadata server. Defaults to 169.254.169.254.
    pub metadata_host: Option<String>,
}

/// Memberships that are looked up in the provider's API.
#[apply(api_object_with_defaults)]
pub struct RequiredMembership {
    /// GitHub organization or Bitbucket workspace.
    pub organization: Option<String>,

    /// GitHub teams in `organization`, or in the form ORGANIZATION:TEAM.
    pub teams: Vec<String>,

    /// GitHub or Bitbucket repository, in the form OWNER/NAME.
    pub repository: Option<String>,

    /// GitHub users who need no other membership.
    pub users: Vec<String>,

    /// Entra ID tenants.
    pub tenants: Vec<String>,

    /// GitLab projects. Each one that the user can access becomes the group project:NAME.
    pub projects: Vec<GitlabProject>,

    /// Google groups to check. Defaults to all groups of the user.
    pub groups: Vec<String>,
}

/// A GitLab project and the role that it requires.
#[apply(api_object)]
pub struct GitlabProject {
    /// Path of the project, such as group/project.
    pub name: String,

    /// Minimum access level, from 10 (Guest) to 40 (Maintainer).
    #[schemars(range(min = 10, max = 40))]
    pub access_level: u8,
}

/// The providers of oauth2-proxy.
#[apply(api_enum_with_default)]
pub enum ProviderKind {
    #[default]
    Oidc,
    Adfs,
    Azure,
    Bitbucket,
    Cidaas,
    DigitalOcean,
    EntraId,
    Facebook,
    Github,
    Gitlab,
    Google,
    Keycloak,
    KeycloakOidc,
    LinkedIn,
    LoginGov,
    Nextcloud,
    SourceHut,
}

/// A PKCE method (RFC 7636).
#[apply(api_enum_with_default)]
pub enum CodeChallengeMethod {
    #[default]
    S256,
    Plain,
    Disabled,
}

/// Attributes of the session cookie, and of the cookies of pending logins.
#[apply(api_object_with_defaults)]
pub struct LoginCookies {
    /// Cookie domains. The longest one that matches the host is used, and otherwise the shortest.
    pub domains: Vec<DnsName>,

    /// Cookie path. Defaults to the whole site.
    #[schemars(length(min = 1, max = 128), regex(pattern = r"^/[!-:<-~]*$"))]
    pub path: Option<String>,

    /// SameSite attribute of the session cookie.
    pub same_site: SameSite,

    /// SameSite attribute of a pending login's cookie.
    pub login_same_site: SameSite,

    /// Omits the HttpOnly attribute.
    pub script_access: bool,

    /// Ends the session when the browser closes.
    pub transient: bool,

    /// Time allowed to complete a login. Defaults to 15 minutes.
    pub login_timeout: Option<Duration>,

    /// Gives every pending login its own cookie. Otherwise, logins that no page navigation started share one.
    pub per_request: bool,

    /// Maximum number of pending logins per browser. Defaults to three.
    #[schemars(range(min = 1, max = 255))]
    pub max_logins: Option<u8>,
}

/// The Redis or Valkey servers that store sessions.
#[apply(api_object)]
pub struct RedisSessions {
    /// File with the `redis://`, `rediss://` or `unix://` URL of the server, which may include credentials.
    /// For Sentinel or a cluster, list one URL per line.
    #[schemars(length(min = 1, max = 1024))]
    pub urls_file: String,

    /// User name, which overrides the one in the URL.
    pub username: Option<String>,

    /// File with the password, which overrides the one in the URL.
    #[schemars(length(min = 1, max = 1024))]
    pub password_file: Option<String>,

    /// Treats the URLs as nodes of a Redis Cluster.
    pub cluster: bool,

    /// Treats the URLs as Sentinels, and uses the master with this name.
    pub sentinel_master: Option<String>,

    /// File with the password of the Sentinels.
    #[schemars(length(min = 1, max = 1024))]
    pub sentinel_password_file: Option<String>,

    /// PEM file with CAs to trust in addition to the system's.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,

    /// Does not verify the servers' certificates.
    pub insecure_skip_verify: bool,
}

/// A value of the SameSite cookie attribute.
#[apply(api_enum_with_default)]
pub enum SameSite {
    #[default]
    Lax,
    Strict,
    None,
}

/// Variations of the identity headers.
#[apply(api_object_with_defaults)]
pub struct LoginHeaders {
    /// Does not send X-Forwarded-User and related headers to the application.
    pub omit_user: bool,

    /// Sends the email address as the user name.
    pub prefer_email: bool,

    /// File with the password for `basicRequest` and `basicResponse`.
    #[schemars(length(min = 1, max = 1024))]
    pub password_file: Option<String>,

    /// Sends the user name and the password to the application in Authorization.
    pub basic_request: bool,

    /// Adds the user name and the password to responses in Authorization.
    pub basic_response: bool,

    /// Adds the ID token to responses in Authorization.
    pub id_token_response: bool,
}

/// The email addresses that may log in. An address must match a domain or be listed in the file.
#[apply(api_object_with_defaults)]
pub struct AllowedEmails {
    /// Domains. One that starts with a dot matches subdomains.
    pub domains: Vec<String>,

    /// File with one address per line, reloaded when it changes.
    #[schemars(length(min = 1, max = 1024))]
    pub file: Option<String>,
}

/// Matches requests that skip authentication. A request with an ambiguous path never matches.
#[apply(api_object)]
pub struct SkipRoute {
    /// Method to match, in uppercase. Defaults to any method.
    pub method: Option<String>,

    /// Regular expression to search for in the path.
    #[schemars(length(min = 1))]
    pub pattern: String,

    /// Matches the paths in which the expression is not found.
    pub negate: bool,
}

/// The contents of the sign-in page.
#[apply(api_object_with_defaults)]
pub struct SignInPage {
    /// Name of the provider on the button.
    pub provider_name: Option<String>,

    /// HTML above the button.
    pub banner: Option<String>,

    /// HTML below the button.
    pub footer: Option<String>,

    /// Shows the page only at the `sign_in` endpoint. Other pages redirect to the provider.
    #[serde(skip_serializing_if = "is_default")]
    pub endpoint_only: bool,
}

impl ProviderKind {
    /// Returns `true` if the provider is configured by an issuer URL and OpenID Connect Discovery.
    pub fn has_discovery(self) -> bool {
        use ProviderKind::{Adfs, Azure, Cidaas, EntraId, Gitlab, KeycloakOidc, Oidc};
        matches!(self, Oidc | Adfs | Azure | Cidaas | EntraId | Gitlab | KeycloakOidc)
    }

    pub fn issues_id_tokens(self) -> bool {
        self.issues_refresh_tokens() || self == Self::LoginGov
    }

    /// Returns `false` if a session is refreshed by validating its access token instead.
    pub fn issues_refresh_tokens(self) -> bool {
        self.has_discovery() || self == Self::Google
    }
}
