//! The flags of `sidecar login`: those of oauth2-proxy's flags that it implements. The others are listed in
//! [`super::unsupported`].

use std::{net::SocketAddr, num::NonZeroUsize, path::PathBuf, time::Duration};

use clap::{Arg, ArgAction, Args, builder::BoolishValueParser};
use crds::{
    config::{CodeChallengeMethod, SameSite, TlsVersion},
    units::{HttpUrl, IpNetwork},
};
use sidecar_core::flags::duration;

pub(super) const WARNING_FLAG: &str = "startup-warning";

/// A replacement for oauth2-proxy.
#[derive(derive_more::Debug, Clone, Args)]
// Prints only the upstreams, so that secrets are not leaked.
#[debug("LoginArgs({upstreams:?})")]
#[command(mut_args = allow_bool_value, mut_args = sidecar_core::flags::prefix_env("OAUTH2_PROXY_"))]
pub struct LoginArgs {
    /// URL of the application. With several URLs, requests are routed by path. Use file:///DIR/#/PREFIX/
    /// to serve files, or static://202 to only answer a reverse proxy's auth subrequests
    #[arg(long = "upstream", value_name = "URL", env)]
    pub(super) upstreams: Vec<String>,

    /// Forward the client's Host header instead of the upstream's host
    #[arg(long, env, default_value = "true")]
    pub(super) pass_host_header: bool,

    /// Do not verify the upstreams' certificates
    #[arg(long, env)]
    pub(super) ssl_upstream_insecure_skip_verify: bool,

    /// Time to wait for an unresponsive upstream, if longer than the default of 5m
    #[arg(long, value_name = "DURATION", env, value_parser = duration::parse)]
    pub(super) upstream_timeout: Option<Duration>,

    /// Open a new upstream connection for each request
    #[arg(long, env)]
    pub(super) disable_keep_alives: bool,

    /// Address to listen on; omit the host to listen on all interfaces, or use unix://PATH
    #[arg(long, value_name = "[HOST]:PORT", env, default_value = "127.0.0.1:4180")]
    pub(super) http_address: String,

    /// Address to listen on with TLS; replaces --http-address
    #[arg(long, value_name = "[HOST]:PORT", env, default_value = ":443")]
    pub(super) https_address: String,

    /// PEM file with the certificate to present to browsers; reloaded when it changes
    #[arg(long, value_name = "FILE", env, requires = "tls_key_file")]
    pub(super) tls_cert_file: Option<String>,

    /// PEM file with the private key for --tls-cert-file
    #[arg(long, value_name = "FILE", env, requires = "tls_cert_file")]
    pub(super) tls_key_file: Option<String>,

    /// Minimum TLS version for browsers: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", env, value_parser = parse_tls_version)]
    pub(super) tls_min_version: Option<TlsVersion>,

    /// Redirect plain HTTP requests to HTTPS
    #[arg(long, env)]
    pub(super) force_https: bool,

    /// Type of identity provider
    #[arg(long, value_name = "PROVIDER", env, value_enum, default_value = "google")]
    pub(super) provider: ProviderName,

    /// Issuer URL [default: Google's or GitLab's, for those providers]
    #[arg(long, value_name = "URL", env)]
    pub(super) oidc_issuer_url: Option<HttpUrl>,

    /// Use --login-url, --redeem-url and --oidc-jwks-url instead of discovery
    #[arg(long, env)]
    pub(super) skip_oidc_discovery: bool,

    /// Authorization endpoint, or its path on the application's host
    #[arg(long, value_name = "URL", env)]
    pub(super) login_url: Option<String>,

    /// Token endpoint
    #[arg(long, value_name = "URL", env)]
    pub(super) redeem_url: Option<HttpUrl>,

    /// UserInfo or profile endpoint
    #[arg(long, value_name = "URL", env)]
    pub(super) profile_url: Option<HttpUrl>,

    /// URL of the issuer's key set
    #[arg(long, value_name = "URL", env)]
    pub(super) oidc_jwks_url: Option<HttpUrl>,

    /// Endpoint that validates access tokens; also locates the API of GitHub, Gitea and Bitbucket
    #[arg(long, value_name = "URL", env)]
    pub(super) validate_url: Option<HttpUrl>,

    /// URL to call at sign-out, in which {id_token} is replaced with the ID token
    #[arg(long, value_name = "URL", env)]
    pub(super) backend_logout_url: Option<String>,

    /// Claim that holds the email address [default: email]
    #[arg(long, value_name = "CLAIM", env)]
    pub(super) oidc_email_claim: Option<String>,

    /// Former name of --oidc-email-claim
    #[arg(long, value_name = "CLAIM", env)]
    pub(super) user_id_claim: Option<String>,

    /// Claim that holds the groups [default: groups]
    #[arg(long, value_name = "CLAIM", env)]
    pub(super) oidc_groups_claim: Option<String>,

    /// Claims that may hold a token's audience [default: aud]
    #[arg(long = "oidc-audience-claim", value_name = "CLAIM", env)]
    pub(super) oidc_audience_claims: Vec<String>,

    /// Audiences to accept in addition to the client ID
    #[arg(long = "oidc-extra-audience", value_name = "AUDIENCE", env)]
    pub(super) oidc_extra_audiences: Vec<String>,

    /// Allowed signing algorithms [default: all that are supported]
    #[arg(long = "oidc-enabled-signing-alg", value_name = "ALGORITHM", env)]
    pub(super) oidc_enabled_signing_algs: Vec<String>,

    /// Do not request missing claims from the UserInfo endpoint
    #[arg(long, env)]
    pub(super) skip_claims_from_profile_url: bool,

    /// Accept email addresses that are not verified
    #[arg(long, env)]
    pub(super) insecure_oidc_allow_unverified_email: bool,

    /// Accept any issuer name in discovery and tokens, as multi-tenant applications require
    #[arg(long, env)]
    pub(super) insecure_oidc_skip_issuer_verification: bool,

    /// Accept an ID token without a nonce; a wrong nonce is always rejected
    #[arg(long, env, default_value = "true")]
    pub(super) insecure_oidc_skip_nonce: bool,

    /// PEM files with the CAs that verify the issuer's certificate [default: the system's CAs]
    #[arg(long = "provider-ca-file", value_name = "FILE", env)]
    pub(super) provider_ca_files: Vec<String>,

    /// Trust the system's CAs in addition to --provider-ca-file
    #[arg(long, env)]
    pub(super) use_system_trust_store: bool,

    /// Do not verify the provider's certificate
    #[arg(long, env)]
    pub(super) ssl_insecure_skip_verify: bool,

    /// OAuth client ID
    #[arg(long, value_name = "ID", env)]
    pub(super) client_id: String,

    /// OAuth client secret. Prefer the environment variable or a file, because other users can read
    /// command-line arguments
    #[arg(long, value_name = "SECRET", env, hide_env_values = true)]
    pub(super) client_secret: Option<String>,

    /// File with the OAuth client secret; empty for a public client
    #[arg(long, value_name = "FILE", env)]
    pub(super) client_secret_file: Option<String>,

    /// Secret that encrypts session cookies; at least 16 characters
    #[arg(
        long,
        value_name = "SECRET",
        env,
        hide_env_values = true,
        required_unless_present = "cookie_secret_file"
    )]
    pub(super) cookie_secret: Option<String>,

    /// File with one cookie secret per line, of which the first encrypts, or with 16, 24 or 32 random bytes
    #[arg(long, value_name = "FILE", env)]
    pub(super) cookie_secret_file: Option<String>,

    /// Name of the session cookie; use different names for separate logins on the same host
    #[arg(long, value_name = "NAME", env, default_value = "_oauth2_proxy")]
    pub(super) cookie_name: String,

    /// Session lifetime, which each refresh restarts; 0 ends the session when the browser closes
    #[arg(long, value_name = "DURATION", env, default_value = "168h", value_parser = duration::parse_unlimited)]
    pub(super) cookie_expire: Duration,

    /// Interval at which the session is refreshed with the issuer; 0 disables refreshing
    #[arg(long, value_name = "DURATION", env, default_value = "0", value_parser = duration::parse_unlimited)]
    pub(super) cookie_refresh: Duration,

    /// Assume that browsers connect over TLS to a reverse proxy in front of the sidecar, even if that proxy
    /// does not say so
    #[arg(long, env, default_value = "true")]
    pub(super) cookie_secure: bool,

    /// Domains whose hosts share the session; the longest one that matches the host is used
    #[arg(long = "cookie-domain", value_name = "DOMAIN", env)]
    pub(super) cookie_domains: Vec<String>,

    /// Path of the cookies [default: /]
    #[arg(long, value_name = "PATH", env)]
    pub(super) cookie_path: Option<String>,

    /// Hide the cookies from scripts
    #[arg(long, env, default_value = "true")]
    pub(super) cookie_httponly: bool,

    /// SameSite attribute of the cookies: lax, strict or none [default: lax]
    #[arg(long, value_name = "MODE", env, value_parser = parse_same_site)]
    pub(super) cookie_samesite: Option<SameSite>,

    /// SameSite attribute of a pending login's cookie [default: --cookie-samesite]
    #[arg(long, value_name = "MODE", env, value_parser = parse_same_site)]
    pub(super) cookie_csrf_samesite: Option<SameSite>,

    /// Time allowed to complete a login [default: 15m]
    #[arg(long, value_name = "DURATION", env, value_parser = duration::parse)]
    pub(super) cookie_csrf_expire: Option<Duration>,

    /// Give every pending login its own cookie, not only those of page loads
    #[arg(long, env)]
    pub(super) cookie_csrf_per_request: bool,

    /// Maximum number of pending logins per browser [default: 3]
    #[arg(long, value_name = "N", env)]
    pub(super) cookie_csrf_per_request_limit: Option<u8>,

    /// Where sessions are stored; required with any Redis flag [default: cookie]
    #[arg(long, value_name = "STORE", env, value_enum)]
    pub(super) session_store_type: Option<SessionStoreType>,

    /// URL of the Redis server, such as redis://HOST:6379/0; use rediss:// for TLS
    #[arg(long, value_name = "URL", env, hide_env_values = true)]
    pub(super) redis_connection_url: Option<String>,

    /// Redis user name; overrides the one in the URL
    #[arg(long, value_name = "USER", env)]
    pub(super) redis_username: Option<String>,

    /// Redis password; overrides the one in the URL
    #[arg(long, value_name = "PASSWORD", env, hide_env_values = true)]
    pub(super) redis_password: Option<String>,

    /// PEM file with CAs that verify Redis, in addition to the system's
    #[arg(long, value_name = "FILE", env)]
    pub(super) redis_ca_path: Option<String>,

    /// Do not verify the certificates of Redis
    #[arg(long, env)]
    pub(super) redis_insecure_skip_tls_verify: bool,

    /// Find the Redis master through Sentinel
    #[arg(long, env)]
    pub(super) redis_use_sentinel: bool,

    /// URLs of the Sentinels
    #[arg(long, value_name = "URL", env, hide_env_values = true)]
    pub(super) redis_sentinel_connection_urls: Vec<String>,

    /// Name under which the Sentinels know the master
    #[arg(long, value_name = "NAME", env)]
    pub(super) redis_sentinel_master_name: Option<String>,

    /// Password of the Sentinels
    #[arg(long, value_name = "PASSWORD", env, hide_env_values = true)]
    pub(super) redis_sentinel_password: Option<String>,

    /// Connect to a Redis Cluster
    #[arg(long, env)]
    pub(super) redis_use_cluster: bool,

    /// URLs of some of the cluster's nodes
    #[arg(long, value_name = "URL", env, hide_env_values = true)]
    pub(super) redis_cluster_connection_urls: Vec<String>,

    /// Allowed email domains; * allows all
    #[arg(long = "email-domain", value_name = "DOMAIN", env, required_unless_present_any = ["authenticated_emails_file", "htpasswd_file"])]
    pub(super) email_domains: Vec<String>,

    /// File with further allowed email addresses, one per line; reloaded when it changes
    #[arg(long, value_name = "FILE", env)]
    pub(super) authenticated_emails_file: Option<String>,

    /// Allowed groups [default: all]
    #[arg(long = "allowed-group", value_name = "GROUP", env)]
    pub(super) allowed_groups: Vec<String>,

    /// keycloak-oidc: allowed roles, as ROLE or CLIENT:ROLE
    #[arg(long = "allowed-role", value_name = "ROLE", env)]
    pub(super) allowed_roles: Vec<String>,

    /// keycloak: allowed groups
    #[arg(long = "keycloak-group", value_name = "GROUP", env)]
    pub(super) keycloak_groups: Vec<String>,

    /// github: required organization
    #[arg(long, value_name = "ORG", env)]
    pub(super) github_org: Option<String>,

    /// github: allowed teams in --github-org, or as ORG:TEAM
    #[arg(long, value_name = "TEAMS", env)]
    pub(super) github_team: Option<String>,

    /// github: allow only collaborators of this repository
    #[arg(long, value_name = "OWNER/NAME", env)]
    pub(super) github_repo: Option<String>,

    /// github: token with push access to --github-repo, to also allow read-only collaborators
    #[arg(long, value_name = "TOKEN", env, hide_env_values = true)]
    pub(super) github_token: Option<String>,

    /// github: users who are allowed regardless of organization, team and repository
    #[arg(long = "github-user", value_name = "USER", env)]
    pub(super) github_users: Vec<String>,

    /// gitlab: allowed groups
    #[arg(long = "gitlab-group", value_name = "GROUP", env)]
    pub(super) gitlab_groups: Vec<String>,

    /// gitlab: allowed projects, as GROUP/PROJECT or GROUP/PROJECT=LEVEL
    #[arg(long = "gitlab-project", value_name = "PROJECT", env)]
    pub(super) gitlab_projects: Vec<String>,

    /// bitbucket: required workspace
    #[arg(long, value_name = "WORKSPACE", env)]
    pub(super) bitbucket_workspace: Option<String>,

    /// Former name of --bitbucket-workspace
    #[arg(long, value_name = "WORKSPACE", env)]
    pub(super) bitbucket_team: Option<String>,

    /// bitbucket: allow only users who can write to this repository
    #[arg(long, value_name = "OWNER/NAME", env)]
    pub(super) bitbucket_repository: Option<String>,

    /// google: allowed groups
    #[arg(long = "google-group", value_name = "GROUP", env)]
    pub(super) google_groups: Vec<String>,

    /// google: administrator whom the service account impersonates
    #[arg(long, value_name = "EMAIL", env)]
    pub(super) google_admin_email: Option<String>,

    /// google: key file of the service account that reads the directory
    #[arg(long, value_name = "FILE", env)]
    pub(super) google_service_account_json: Option<String>,

    /// google: read the directory with application default credentials, such as GKE's Workload Identity
    #[arg(long, env)]
    pub(super) google_use_application_default_credentials: bool,

    /// google: service account that those credentials act as [default: their own]
    #[arg(long, value_name = "EMAIL", env)]
    pub(super) google_target_principal: Option<String>,

    /// google: use the organization ID as the preferred user name
    #[arg(long, env)]
    pub(super) google_use_organization_id: bool,

    /// google: scope for reading that ID: readonly, user or cloud [default: readonly]
    #[arg(long, value_name = "SCOPE", env)]
    pub(super) google_admin_api_user_scope: Option<String>,

    /// entra-id: allowed tenants [default: all]
    #[arg(long = "entra-id-allowed-tenant", value_name = "TENANT", env)]
    pub(super) entra_id_allowed_tenants: Vec<String>,

    /// entra-id: authenticate with the token in AZURE_FEDERATED_TOKEN_FILE instead of a client secret
    #[arg(long, env)]
    pub(super) entra_id_federated_token_auth: bool,

    /// azure: tenant of the default endpoints, with --skip-oidc-discovery [default: common]
    #[arg(long, value_name = "TENANT", env)]
    pub(super) azure_tenant: Option<String>,

    /// azure: property that names a group [default: id]
    #[arg(long, value_name = "FIELD", env)]
    pub(super) azure_graph_group_field: Option<String>,

    /// azure, adfs: the protected resource
    #[arg(long, value_name = "RESOURCE", env)]
    pub(super) resource: Option<String>,

    /// login.gov: RSA private key
    #[arg(long, value_name = "PEM", env, hide_env_values = true, allow_hyphen_values = true)]
    pub(super) jwt_key: Option<String>,

    /// login.gov: file with the RSA private key
    #[arg(long, value_name = "FILE", env)]
    pub(super) jwt_key_file: Option<String>,

    /// login.gov: URL of the provider's key set
    #[arg(long, value_name = "URL", env)]
    pub(super) pubjwk_url: Option<HttpUrl>,

    /// Accept the issuer's JWTs in the Authorization header in place of a session
    #[arg(long, env)]
    pub(super) skip_jwt_bearer_tokens: bool,

    /// Further issuers for --skip-jwt-bearer-tokens
    #[arg(long, value_name = "URL=AUDIENCE", env)]
    pub(super) extra_jwt_issuers: Vec<String>,

    /// Ignore an invalid bearer token instead of responding with 403
    #[arg(long, env, default_value = "true")]
    pub(super) bearer_token_login_fallback: bool,

    /// Requests that skip authentication: a path regex, METHOD=REGEX, or METHOD!=REGEX for all other paths
    #[arg(long = "skip-auth-route", value_name = "RULE", env)]
    pub(super) skip_auth_routes: Vec<String>,

    /// Paths that skip authentication
    #[arg(long, value_name = "REGEX", env)]
    pub(super) skip_auth_regex: Vec<String>,

    /// Apply --skip-auth-route and --skip-auth-regex to the X-Forwarded-Uri and X-Forwarded-Method of auth
    /// subrequests. The --reverse-proxy must overwrite both headers, or clients can skip authentication
    #[arg(long, env)]
    pub(super) trust_forwarded_uri: bool,

    /// Skip authentication for OPTIONS requests, which browsers send as CORS preflights
    #[arg(long, env)]
    pub(super) skip_auth_preflight: bool,

    /// Client networks that skip authentication
    #[arg(long = "trusted-ip", value_name = "NETWORK", env)]
    pub(super) trusted_ips: Vec<IpNetwork>,

    /// Paths that get 401 instead of a login
    #[arg(long = "api-route", value_name = "REGEX", env)]
    pub(super) api_routes: Vec<String>,

    /// Respond with 401 instead of a login on all paths, and with JSON instead of pages
    #[arg(long, env)]
    pub(super) force_json_errors: bool,

    /// Allowed redirect hosts after login. A leading dot includes subdomains, and a :PORT or :* suffix allows
    /// non-default ports
    #[arg(long = "whitelist-domain", value_name = "HOST", env)]
    pub(super) whitelist_domains: Vec<String>,

    /// OAuth redirect URL, or its path [default: /oauth2/callback on the request's host]
    #[arg(long, value_name = "URL", env)]
    pub(super) redirect_url: Option<String>,

    /// Send a --redirect-url without a host to the provider as it is
    #[arg(long, env)]
    pub(super) relative_redirect_url: bool,

    /// Path under which the login endpoints are served [default: /oauth2]
    #[arg(long, value_name = "PATH", env)]
    pub(super) proxy_prefix: Option<String>,

    /// Path of the liveness check [default: /ping]
    #[arg(long, value_name = "PATH", env)]
    pub(super) ping_path: Option<String>,

    /// Path of the readiness check [default: /ready]
    #[arg(long, value_name = "PATH", env)]
    pub(super) ready_path: Option<String>,

    /// Also serve /liveness_check and /readiness_check
    #[arg(long, env)]
    pub(super) gcp_healthchecks: bool,

    /// Never show the sign-in page. If false, every login starts there [default: only /oauth2/sign_in shows it]
    #[arg(
        long,
        env,
        value_parser = BoolishValueParser::new(),
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    pub(super) skip_provider_button: Option<bool>,

    /// Name of the provider on the sign-in page
    #[arg(long, value_name = "NAME", env)]
    pub(super) provider_display_name: Option<String>,

    /// Text above the button on the sign-in page
    #[arg(long, value_name = "HTML", env)]
    pub(super) banner: Option<String>,

    /// Text below the button on the sign-in page
    #[arg(long, value_name = "HTML", env)]
    pub(super) footer: Option<String>,

    /// Space-separated scopes to request [default: the provider's]
    #[arg(long, value_name = "SCOPES", env)]
    pub(super) scope: Option<String>,

    /// Value of the prompt parameter, such as login or select_account
    #[arg(long, value_name = "PROMPT", env)]
    pub(super) prompt: Option<String>,

    /// Value of the approval_prompt parameter, unless --prompt is set [default: force for google]
    #[arg(long, value_name = "PROMPT", env)]
    pub(super) approval_prompt: Option<String>,

    /// Value of the acr_values parameter
    #[arg(long, value_name = "VALUES", env)]
    pub(super) acr_values: Option<String>,

    /// Value of the response_mode parameter; only query is supported
    #[arg(long, value_name = "MODE", env, value_parser = parse_response_mode)]
    pub(super) auth_request_response_mode: Option<String>,

    /// PKCE method: S256 or plain [default: S256 for providers with ID tokens]
    #[arg(long, value_name = "METHOD", env, value_parser = parse_code_challenge_method)]
    pub(super) code_challenge_method: Option<CodeChallengeMethod>,

    /// Former name of --code-challenge-method
    #[arg(long, value_name = "METHOD", env, value_parser = parse_code_challenge_method)]
    pub(super) force_code_challenge_method: Option<CodeChallengeMethod>,

    /// Send X-Forwarded-User and related headers to the application
    #[arg(long, env, default_value = "true")]
    pub(super) pass_user_headers: bool,

    /// Send those headers too, and Basic credentials if --basic-auth-password is set
    #[arg(long, env, default_value = "true")]
    pub(super) pass_basic_auth: bool,

    /// Password for --pass-basic-auth and --set-basic-auth
    #[arg(long, value_name = "PASSWORD", env, hide_env_values = true)]
    pub(super) basic_auth_password: Option<String>,

    /// Send Basic credentials in the Authorization header of responses
    #[arg(long, env, requires_if("true", "basic_auth_password"))]
    pub(super) set_basic_auth: bool,

    /// Send the email address as the user name
    #[arg(long, env)]
    pub(super) prefer_email_to_user: bool,

    /// Remove identity headers from the client's request; only true is supported
    #[arg(long, env, default_value = "true")]
    pub(super) skip_auth_strip_headers: bool,

    /// Forward the access token to the application
    #[arg(long, env)]
    pub(super) pass_access_token: bool,

    /// Forward the ID token to the application
    #[arg(long, env)]
    pub(super) pass_authorization_header: bool,

    /// Send the ID token in the Authorization header of responses, and to the application
    #[arg(long, env)]
    pub(super) set_authorization_header: bool,

    /// Identify the user in X-Auth-Request-User and related response headers
    #[arg(long, env)]
    pub(super) set_xauthrequest: bool,

    /// File created with `htpasswd -B`, whose users can use basic authentication instead of logging in
    #[arg(long, value_name = "FILE", env)]
    pub(super) htpasswd_file: Option<String>,

    /// Groups of the users in --htpasswd-file
    #[arg(long = "htpasswd-user-group", value_name = "GROUP", env)]
    pub(super) htpasswd_user_groups: Vec<String>,

    /// Trust a reverse proxy in front of the sidecar to report the client's address and whether the client
    /// uses TLS
    #[arg(long, env)]
    pub(super) reverse_proxy: bool,

    /// Networks of the trusted proxies [default: private networks]
    #[arg(long = "trusted-proxy-ip", value_name = "NETWORK", env)]
    pub(super) trusted_proxy_ips: Vec<String>,

    /// Header in which a trusted proxy reports the client's address for --trusted-ip [default: X-Real-IP]
    #[arg(long, value_name = "HEADER", env)]
    pub(super) real_client_ip_header: Option<String>,

    /// Log allowed and denied logins
    #[arg(long, env, default_value = "true")]
    pub(super) auth_logging: bool,

    /// Log each request
    #[arg(long, env)]
    pub(super) request_logging: bool,

    /// Address for /metrics; replaces --admin-address
    #[arg(long, value_name = "[HOST]:PORT", env)]
    pub(super) metrics_address: Option<String>,

    /// Number of worker threads [default: one per CPU]
    #[arg(long, value_name = "N", value_parser = sidecar_core::flags::parse_thread_count)]
    pub threads: Option<NonZeroUsize>,

    /// Address for /live, /ready and /metrics, which `sidecar top` reads [default: a free port on 127.0.0.1]
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", hide_default_value = true)]
    pub(super) admin_address: SocketAddr,

    /// TOML settings file in oauth2-proxy's format. Flags and environment variables take precedence
    #[arg(long, value_name = "FILE", env)]
    pub(super) config: Option<PathBuf>,

    /// Validate the settings and exit
    #[arg(long)]
    pub config_test: bool,

    /// A warning about an ignored setting, passed on by [`super::merge_settings`].
    #[arg(long = WARNING_FLAG, hide = true)]
    pub(super) warnings: Vec<String>,
}

impl LoginArgs {
    /// Returns the flag that names the Redis servers in the selected mode, and its values.
    pub(super) fn redis_urls(&self) -> (&'static str, &[String]) {
        if self.redis_use_sentinel {
            ("--redis-sentinel-connection-urls", &self.redis_sentinel_connection_urls)
        } else if self.redis_use_cluster {
            ("--redis-cluster-connection-urls", &self.redis_cluster_connection_urls)
        } else {
            ("--redis-connection-url", self.redis_connection_url.as_slice())
        }
    }
}

/// Lets a boolean flag take an optional value, as in oauth2-proxy's `--reverse-proxy=false`.
fn allow_bool_value(arg: Arg) -> Arg {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        return arg;
    }
    let arg = if arg.get_default_values().is_empty() { arg.default_value("false") } else { arg };
    let arg = arg.action(ArgAction::Set).value_parser(BoolishValueParser::new());
    arg.num_args(0..=1).require_equals(true).default_missing_value("true")
}

fn parse_tls_version(text: &str) -> Result<TlsVersion, &'static str> {
    match text {
        "TLS1.2" => Ok(TlsVersion::V12),
        "TLS1.3" => Ok(TlsVersion::V13),
        _ => Err("expected TLS1.2 or TLS1.3"),
    }
}

fn parse_same_site(text: &str) -> Result<SameSite, &'static str> {
    match &*text.to_ascii_lowercase() {
        "lax" => Ok(SameSite::Lax),
        "strict" => Ok(SameSite::Strict),
        "none" => Ok(SameSite::None),
        _ => Err("expected lax, strict or none"),
    }
}

fn parse_code_challenge_method(text: &str) -> Result<CodeChallengeMethod, &'static str> {
    match text {
        "S256" => Ok(CodeChallengeMethod::S256),
        "plain" => Ok(CodeChallengeMethod::Plain),
        _ => Err("expected S256 or plain"),
    }
}

fn parse_response_mode(text: &str) -> Result<String, &'static str> {
    if text == "query" { Ok(text.to_owned()) } else { Err("the callback reads only the URL; use query") }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum SessionStoreType {
    Cookie,
    Redis,
}

/// The providers, as oauth2-proxy names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum ProviderName {
    Adfs,
    Azure,
    Bitbucket,
    Cidaas,
    Digitalocean,
    EntraId,
    Facebook,
    Github,
    Gitlab,
    Google,
    Keycloak,
    KeycloakOidc,
    Linkedin,
    #[value(name = "login.gov")]
    LoginGov,
    Nextcloud,
    Oidc,
    Sourcehut,
}

pub const EXAMPLES: &str = "Examples:
  sidecar login --upstream http://127.0.0.1:8080/ --email-domain example.com \\
    --provider oidc --oidc-issuer-url https://login.example.com \\
    --client-id app --client-secret-file secret --cookie-secret-file cookie
  ln -s \"$(command -v sidecar)\" oauth2-proxy
  ./oauth2-proxy --config oauth2-proxy.cfg

Lists are comma-separated. Quote an item that contains a comma:
  --allowed-group='\"Sales, EMEA\",staff'

Each flag has an environment variable, such as OAUTH2_PROXY_CLIENT_ID for --client-id; the flag takes \
precedence. Any other oauth2-proxy setting is ignored with a warning if it cannot affect access, and is an \
error otherwise.";
