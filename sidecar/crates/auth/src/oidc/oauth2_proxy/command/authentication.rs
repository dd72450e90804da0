//! Converts the `sidecar login` arguments to authentication settings. Performs no I/O.

use crds::{
    config::{
        AllowRule, AllowedEmails, Authentication, BackendTls, BearerIssuer, BearerTokens, HttpMethod,
        LoginCookies, LoginHeaders, MAX_SESSION_DURATION, Oauth2Proxy, Oidc, OidcClientFiles, PasswordsFile,
        PublicRequest, SignInPage, SkipRoute,
    },
    units::{DnsName, Duration, HttpUrl, RedirectHost, ValueError},
};

use super::{
    arguments::LoginArgs, provider::ProviderSetup, secrets::SecretPaths, session_store::redis_sessions,
};
use crate::oidc::{cookies::DEFAULT_COOKIE_NAME, oauth2_proxy::exemptions::FORWARDED_URI_WARNING};

const MAX_COOKIE_NAME_LEN: usize = 128;
const DEFAULT_HTTPS_PORT: u16 = 443;

/// Builds the settings. `status` is the fixed response if there is no application.
pub(super) fn build_authentication(
    arguments: &LoginArgs,
    secrets: &SecretPaths,
    status: Option<u16>,
) -> Result<Authentication, String> {
    if !arguments.skip_auth_strip_headers {
        return Err(
            "--skip-auth-strip-headers=false is not supported, because any client could claim an identity; \
            send other data in headers with other names"
                .to_owned(),
        );
    }
    let setup = ProviderSetup::new(arguments, secrets)?;
    let redirect_path = arguments.redirect_url.clone().filter(|url| url.starts_with('/'));
    let proxy = Oauth2Proxy {
        provider: setup.provider,
        allowed_groups: setup.allowed_groups,
        status,
        relative_redirect: arguments.relative_redirect_url && redirect_path.is_some(),
        redirect_path,
        ..build_proxy_settings(arguments, secrets)?
    };
    // `--email-domain=*` is how oauth2-proxy's users allow every account of an issuer.
    let everyone = AllowRule { names: vec!["*".to_owned()], claims: Vec::new() };
    let allow = Vec::from_iter(proxy.allowed_emails.is_none().then_some(everyone));
    let client = OidcClientFiles {
        client_id_file: secrets.client_id.clone(),
        client_secret_file: secrets.client_secret.clone(),
        cookie_secret_file: secrets.cookie_secret.clone(),
        oauth2_proxy: Some(proxy),
    };
    // Browsers keep no cookie for much longer than the maximum.
    let session_duration = |time: std::time::Duration| {
        (!time.is_zero()).then(|| Duration::from_secs(time.as_secs()).min(MAX_SESSION_DURATION))
    };
    let mut oidc = Oidc {
        endpoints: setup.endpoints,
        scopes: setup.scopes,
        authorization_parameters: setup.parameters,
        email_claim: setup.email_claim,
        groups_claim: setup.groups_claim,
        path_prefix: arguments.proxy_prefix.as_ref().map(|prefix| format!("/{}", prefix.trim_matches('/'))),
        bearer_tokens: arguments.skip_jwt_bearer_tokens.then(|| bearer_tokens(arguments)).transpose()?,
        session_lifetime: session_duration(arguments.cookie_expire).unwrap_or(MAX_SESSION_DURATION),
        refresh: session_duration(arguments.cookie_refresh).map(|time| time.max(Duration::from_secs(1))),
        redirect_hosts: redirect_hosts(arguments)?,
        forward_access_token: arguments.pass_access_token,
        // Unlike in oauth2-proxy, --set-authorization-header also forwards the token. Applications rely on it.
        forward_id_token: arguments.pass_authorization_header
            || arguments.set_authorization_header && arguments.basic_auth_password.is_none(),
        tls: provider_tls(arguments, secrets),
        ..Oidc::new(setup.issuer, client)
    };
    let redirect_url = arguments.redirect_url.as_ref().filter(|url| !url.starts_with('/'));
    oidc.redirect_url = redirect_url.map(|url| parse_redirect_url(url, oidc.path_prefix())).transpose()?;
    let preflight = PublicRequest { method: Some(HttpMethod::Options), ..PublicRequest::default() };
    Ok(Authentication {
        oidc: Some(oidc),
        allow,
        basic: arguments.htpasswd_file.clone().map(|file| PasswordsFile { file, always_allowed: false }),
        public: arguments.skip_auth_preflight.then_some(preflight).into_iter().collect(),
        ..Authentication::default()
    })
}

/// Returns a warning if the skip rules would not apply to a proxy's subrequests.
pub(super) fn exemption_warning(arguments: &LoginArgs, has_application: bool) -> Option<String> {
    let has_rules = !arguments.skip_auth_routes.is_empty() || !arguments.skip_auth_regex.is_empty();
    match (arguments.reverse_proxy, arguments.trust_forwarded_uri) {
        (false, true) => Some("ignoring --trust-forwarded-uri: --reverse-proxy is not set".to_owned()),
        (true, false) if has_rules && !has_application => Some(FORWARDED_URI_WARNING.to_owned()),
        _ => None,
    }
}

/// Builds the settings that do not depend on the provider.
fn build_proxy_settings(arguments: &LoginArgs, secrets: &SecretPaths) -> Result<Oauth2Proxy, String> {
    let allows_all = arguments.email_domains.iter().any(|domain| domain == "*");
    let emails = AllowedEmails {
        domains: arguments.email_domains.clone(),
        file: arguments.authenticated_emails_file.clone(),
    };
    let regex_routes = arguments.skip_auth_regex.iter().map(|pattern| SkipRoute {
        method: None,
        pattern: pattern.clone(),
        negate: false,
    });
    let https_port = arguments.https_address.rsplit(':').next().and_then(|port| port.parse().ok());
    let page_text = |text: &Option<String>| text.clone().filter(|text| text != "-");
    Ok(Oauth2Proxy {
        secure: arguments.cookie_secure,
        response_headers: arguments.set_xauthrequest,
        cookie_name: parse_cookie_name(&arguments.cookie_name)?,
        cookies: cookie_settings(arguments)?,
        redis_sessions: redis_sessions(arguments, secrets)?,
        headers: LoginHeaders {
            omit_user: !arguments.pass_user_headers && !arguments.pass_basic_auth,
            prefer_email: arguments.prefer_email_to_user,
            password_file: secrets.basic_auth_password.clone(),
            basic_request: arguments.pass_basic_auth && arguments.basic_auth_password.is_some(),
            basic_response: arguments.set_basic_auth,
            id_token_response: arguments.set_authorization_header,
        },
        allowed_emails: (!allows_all).then_some(emails),
        password_groups: arguments.htpasswd_user_groups.clone(),
        skip_routes: arguments
            .skip_auth_routes
            .iter()
            .map(|rule| parse_skip_route(rule))
            .chain(regex_routes)
            .collect(),
        trust_forwarded_uri: arguments.trust_forwarded_uri,
        skip_networks: arguments.trusted_ips.clone(),
        client_address_header: arguments.real_client_ip_header.clone(),
        api_patterns: arguments.api_routes.clone(),
        json_errors: arguments.force_json_errors,
        reject_invalid_tokens: !arguments.bearer_token_login_fallback,
        health_paths: health_paths(arguments),
        https_redirect_port: arguments.force_https.then_some(https_port.unwrap_or(DEFAULT_HTTPS_PORT)),
        sign_in_page: (arguments.skip_provider_button != Some(true)).then(|| SignInPage {
            endpoint_only: arguments.skip_provider_button.is_none(),
            provider_name: arguments.provider_display_name.clone(),
            banner: page_text(&arguments.banner),
            footer: page_text(&arguments.footer),
        }),
        quiet: !arguments.auth_logging,
        ..Oauth2Proxy::default()
    })
}

fn cookie_settings(arguments: &LoginArgs) -> Result<LoginCookies, String> {
    let domains = arguments.cookie_domains.iter();
    let domains: Result<Vec<DnsName>, ValueError> =
        domains.map(|domain| domain.trim_start_matches('.').parse()).collect();
    let same_site = arguments.cookie_samesite.unwrap_or_default();
    Ok(LoginCookies {
        domains: domains.map_err(|error| format!("--cookie-domain: {error}"))?,
        path: arguments.cookie_path.clone(),
        same_site,
        login_same_site: arguments.cookie_csrf_samesite.unwrap_or(same_site),
        script_access: !arguments.cookie_httponly,
        transient: arguments.cookie_expire.is_zero(),
        login_timeout: arguments
            .cookie_csrf_expire
            .map(|time| time.as_secs())
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs),
        per_request: arguments.cookie_csrf_per_request,
        max_logins: arguments.cookie_csrf_per_request_limit.filter(|limit| *limit > 0),
    })
}

fn health_paths(arguments: &LoginArgs) -> Vec<String> {
    let configured = [
        arguments.ping_path.as_deref().unwrap_or("/ping"),
        arguments.ready_path.as_deref().unwrap_or("/ready"),
    ];
    let app_engine =
        ["/liveness_check", "/readiness_check"].into_iter().filter(|_| arguments.gcp_healthchecks);
    configured.into_iter().chain(app_engine).map(str::to_owned).collect()
}

fn provider_tls(arguments: &LoginArgs, secrets: &SecretPaths) -> Option<BackendTls> {
    let mut tls = BackendTls::default();
    match arguments.ssl_insecure_skip_verify {
        true => tls.settings.insecure_skip_verify = true,
        false => tls.ca_file = Some(secrets.provider_ca_bundle.clone()?),
    }
    Some(tls)
}

fn bearer_tokens(arguments: &LoginArgs) -> Result<BearerTokens, String> {
    let parse = |text: &String| {
        let (url, audience) = text.split_once('=').ok_or("--extra-jwt-issuers: expected URL=AUDIENCE")?;
        let issuer = url.parse().map_err(|error: ValueError| format!("--extra-jwt-issuers: {error}"))?;
        Ok(BearerIssuer { issuer, audience: audience.to_owned() })
    };
    let extra_issuers = arguments.extra_jwt_issuers.iter().map(parse).collect::<Result<_, String>>()?;
    Ok(BearerTokens { audiences: Vec::new(), extra_issuers })
}

/// Parses the redirect URL, and appends the default callback path if it has no path.
fn parse_redirect_url(text: &str, prefix: &str) -> Result<HttpUrl, String> {
    let has_path = text.split_once("://").is_none_or(|(_, rest)| rest.contains('/'));
    let url = if has_path { text.to_owned() } else { format!("{text}{prefix}/callback") };
    url.parse().map_err(|error: ValueError| format!("--redirect-url: {error}"))
}

/// Parses `REGEX`, `METHOD=REGEX` or `METHOD!=REGEX`. The method may be empty.
fn parse_skip_route(rule: &str) -> SkipRoute {
    let is_method =
        |text: &str| text.strip_suffix('!').unwrap_or(text).bytes().all(|byte| byte.is_ascii_alphabetic());
    let (method, pattern) =
        rule.split_once('=').filter(|(method, _)| is_method(method)).unwrap_or(("", rule));
    SkipRoute {
        method: Some(method.trim_end_matches('!').to_uppercase()).filter(|method| !method.is_empty()),
        pattern: pattern.to_owned(),
        negate: method.ends_with('!'),
    }
}

/// Validates a cookie name and strips a `__Host-` or `__Secure-` prefix, which the sidecar adds itself.
/// Returns `None` for the default name.
fn parse_cookie_name(text: &str) -> Result<Option<String>, String> {
    let name = ["__Host-", "__Secure-"].iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(text);
    let is_valid = (1..=MAX_COOKIE_NAME_LEN).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    if !is_valid {
        return Err(format!(
            "--cookie-name: {text:?} is not a valid cookie name; use up to {MAX_COOKIE_NAME_LEN} letters, digits, - and _"
        ));
    }
    Ok(Some(name.to_owned()).filter(|name| name != DEFAULT_COOKIE_NAME))
}

fn redirect_hosts(arguments: &LoginArgs) -> Result<Vec<RedirectHost>, String> {
    // A leading dot matches the domain itself as well as its subdomains.
    let hosts = arguments.whitelist_domains.iter().flat_map(|text| {
        let domain = text.trim_start_matches('*').strip_prefix('.');
        domain.map(|domain| format!("*.{domain}")).into_iter().chain([domain.unwrap_or(text).to_owned()])
    });
    let host = |text: String| {
        text.to_lowercase().parse().map_err(|error: ValueError| format!("--whitelist-domain: {error}"))
    };
    hosts.map(host).collect()
}
