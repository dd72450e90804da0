//! Converts the `sidecar login` arguments to a sidecar configuration. Performs no I/O.

use std::net::{IpAddr, Ipv4Addr};

use crds::{
    config::{
        AllowRule, Authentication, BackendRef, BackendSource, BackendTls, ClaimRule, DnsBackend,
        HttpListener, HttpMethod, HttpRoute, HttpSettings, ListenerTls, Oauth2Proxy, Oidc, OidcClientFiles,
        PasswordsFile, PathMatch, PathMatchType, PublicRequest, RouteMatch, RouteTimeouts, SidecarConfig,
        Site,
    },
    units::{Address, Duration, HttpUrl, IpNetwork, ListenAddress, RedirectHost, ValueError, redact_url},
};

use super::arguments::{LoginArgs, OidcProvider};

/// The listener name in logs and metrics.
const LISTENER_NAME: &str = "login";

/// The proxies trusted if none are specified: loopback and private networks.
const PRIVATE_NETWORKS: [&str; 7] =
    ["127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1/128", "fc00::/7"];

/// The default path of the OAuth redirect URL.
const CALLBACK_PATH: &str = "/oauth2/callback";

const DEFAULT_COOKIE_NAME: &str = "_oauth2_proxy";
const MAX_COOKIE_NAME_LEN: usize = 128;

/// The paths of the files that hold the login secrets.
#[derive(Debug, Clone, Default)]
pub(super) struct SecretPaths {
    pub(super) client_id: String,
    pub(super) client_secret: String,
    pub(super) cookie_secret: String,
}

/// Builds the configuration. An error names the offending flag.
pub(super) fn build_config(arguments: &LoginArgs, secrets: &SecretPaths) -> Result<SidecarConfig, String> {
    let tls = arguments.tls_cert_file.as_ref().map(|certificate| ListenerTls {
        certificate_file: Some(certificate.clone()),
        key_file: arguments.tls_key_file.clone(),
        ..ListenerTls::default()
    });
    let (flag, address) = match tls {
        Some(_) => ("--https-address", &arguments.https_address),
        None => ("--http-address", &arguments.http_address),
    };
    let (ip, port) = parse_listen_address(address)
        .ok_or_else(|| format!("{flag}: expected [HOST]:PORT, such as :4180"))?;
    let (sites, routes) = build_sites_and_routes(arguments)?;
    let listener = HttpListener {
        address: ListenAddress::Ip(ip),
        tls,
        routes,
        settings: HttpSettings {
            forwarded_headers: true,
            trusted_proxies: trusted_proxies(arguments)?,
            ..HttpSettings::default()
        },
        authentication: Some(build_authentication(arguments, secrets)?),
        ..HttpListener::new(LISTENER_NAME, port, sites)
    };
    Ok(SidecarConfig { http: vec![listener], ..SidecarConfig::default() })
}

fn parse_listen_address(text: &str) -> Option<(IpAddr, u16)> {
    let text = text.strip_prefix("http://").unwrap_or(text);
    let (host, port) = text.rsplit_once(':')?;
    let ip = match host.trim_matches(['[', ']']) {
        "" => Ipv4Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.parse().ok()?,
    };
    Some((ip, port.parse().ok().filter(|port| *port != 0)?))
}

/// Returns one site per upstream URL and the routes that select them by path. A single upstream at `/` needs
/// no route.
fn build_sites_and_routes(arguments: &LoginArgs) -> Result<(Vec<Site>, Vec<HttpRoute>), String> {
    let mut sites = Vec::new();
    let mut routes = Vec::new();
    for (text, number) in arguments.upstreams.iter().zip(1..) {
        if static_upstream_status(text).is_some() {
            continue;
        }
        let invalid = || {
            format!(
                "--upstream: {:?} is not a valid application URL; use one such as http://127.0.0.1:8080/",
                redact_url(text)
            )
        };
        let url: HttpUrl = text.parse().map_err(|_| invalid())?;
        let source = match url.host().parse::<IpAddr>() {
            Ok(ip) => {
                let address = Address::from((ip, url.port())).to_string();
                BackendSource::Addresses(vec![address.parse().map_err(|_| invalid())?])
            }
            Err(_) => {
                BackendSource::Dns(DnsBackend::new(url.host().parse().map_err(|_| invalid())?, url.port()))
            }
        };
        let name = format!("upstream{number}");
        let tls = url.is_secure().then(BackendTls::default);
        sites.push(Site { tls, ..Site::new(name.clone(), vec![source.into()]) });
        let path = PathMatch { kind: PathMatchType::PathPrefix, value: url.path().to_owned() };
        let backend = BackendRef::for_site(name.clone(), 1);
        routes.push(HttpRoute {
            name,
            matches: vec![RouteMatch { path, ..RouteMatch::default() }],
            filters: Vec::new(),
            backend_refs: vec![backend],
            on_site_down: None,
            split_by: None,
            session_persistence: None,
            timeouts: RouteTimeouts::default(),
            retry: None,
        });
    }
    let matches_all_paths =
        |route: &HttpRoute| route.matches.iter().all(|route_match| route_match.path == PathMatch::default());
    if routes.len() < 2 && routes.iter().all(matches_all_paths) {
        routes.clear();
    }
    Ok((sites, routes))
}

/// Returns the status code of a placeholder upstream such as `static://202`, or `None` for a real upstream. A
/// placeholder is used when the sidecar only answers another proxy's auth subrequests.
fn static_upstream_status(upstream: &str) -> Option<&str> {
    if upstream == "file:///dev/null" { Some("404") } else { upstream.strip_prefix("static://") }
}

/// Returns the fixed response status if every upstream is a placeholder such as `static://202`, and `None`
/// otherwise.
fn static_response_status(arguments: &LoginArgs) -> Result<Option<u16>, String> {
    let mut texts = arguments.upstreams.iter().map(|text| static_upstream_status(text));
    let (Some(Some(text)), true) = (texts.next(), texts.all(|text| text.is_some())) else { return Ok(None) };
    let status = text.parse().ok().filter(|status| (200..600).contains(status));
    status.map(Some).ok_or_else(|| {
        format!("--upstream: {text:?} is not a valid status code; use a value such as static://202")
    })
}

fn trusted_proxies(arguments: &LoginArgs) -> Result<Vec<IpNetwork>, String> {
    let configured: Vec<_> = arguments.trusted_proxy_ips.iter().map(String::as_str).collect();
    let networks = match (arguments.reverse_proxy, configured.is_empty()) {
        (false, _) => return Ok(Vec::new()),
        (true, true) => &PRIVATE_NETWORKS[..],
        (true, false) => &configured,
    };
    let network =
        |text: &&str| text.parse().map_err(|error: ValueError| format!("--trusted-proxy-ip: {error}"));
    networks.iter().map(network).collect()
}

fn build_authentication(arguments: &LoginArgs, secrets: &SecretPaths) -> Result<Authentication, String> {
    let parse_url = |url: &str| url.parse().map_err(|error: ValueError| error.to_string());
    let issuer = match (&arguments.oidc_issuer_url, arguments.provider) {
        (Some(issuer), _) => issuer.clone(),
        (None, OidcProvider::Google) => parse_url("https://accounts.google.com")?,
        (None, OidcProvider::Gitlab) => parse_url("https://gitlab.com")?,
        (None, OidcProvider::Oidc | OidcProvider::KeycloakOidc) => {
            return Err(
                "--oidc-issuer-url: required for this provider; set it to the issuer's URL".to_owned()
            );
        }
    };
    let client = OidcClientFiles {
        client_id_file: secrets.client_id.clone(),
        client_secret_file: secrets.client_secret.clone(),
        cookie_secret_file: secrets.cookie_secret.clone(),
        oauth2_proxy: Some(Oauth2Proxy {
            status: static_response_status(arguments)?,
            secure: arguments.cookie_secure,
            response_headers: arguments.set_xauthrequest,
            cookie_name: parse_cookie_name(&arguments.cookie_name)?,
        }),
    };
    let ca = arguments.provider_ca_file.as_ref();
    let seconds = |time: std::time::Duration| Duration::from_secs(time.as_secs());
    let domain = arguments.cookie_domain.as_ref().map(|domain| domain.trim_start_matches('.').parse());
    let oidc = Oidc {
        redirect_url: arguments.redirect_url.as_ref().map(with_default_callback_path).transpose()?,
        scopes: arguments
            .scope
            .iter()
            .flat_map(|scope| scope.split_whitespace())
            .map(str::to_owned)
            .collect(),
        session_lifetime: seconds(arguments.cookie_expire),
        refresh: Some(seconds(arguments.cookie_refresh)).filter(|refresh| !refresh.as_std().is_zero()),
        cookie_domain: domain.transpose().map_err(|error: ValueError| format!("--cookie-domain: {error}"))?,
        redirect_hosts: redirect_hosts(arguments)?,
        forward_access_token: arguments.pass_access_token,
        forward_id_token: arguments.pass_authorization_header || arguments.set_authorization_header,
        tls: ca.map(|file| BackendTls { ca_file: Some(file.clone()), ..BackendTls::default() }),
        ..Oidc::new(issuer, client)
    };
    Ok(Authentication {
        oidc: Some(oidc),
        basic: arguments.htpasswd_file.as_ref().map(|file| PasswordsFile {
            file: file.clone(),
            // htpasswd users have no email address and no groups, so they cannot match any allow rule. Let
            // them in without a match, unless access is restricted to certain groups.
            always_allowed: arguments.allowed_groups.is_empty(),
        }),
        allow: allow_rules(arguments),
        public: auth_exemption_rules(arguments)?,
        ..Authentication::default()
    })
}

/// Appends the default callback path to a URL that has no path.
fn with_default_callback_path(url: &HttpUrl) -> Result<HttpUrl, String> {
    let has_path = url.as_str().split_once("://").is_some_and(|(_, rest)| rest != url.authority());
    let url = if has_path { url.as_str().to_owned() } else { format!("{}{CALLBACK_PATH}", url.as_str()) };
    url.parse().map_err(|error: ValueError| format!("--redirect-url: {error}"))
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

/// Builds the access rule: a user must have an allowed email domain and belong to an allowed group.
fn allow_rules(arguments: &LoginArgs) -> Vec<AllowRule> {
    let rule = |claim: &str, values: Vec<String>| {
        (!values.is_empty()).then(|| ClaimRule { claim: claim.to_owned(), values })
    };
    let domains = match arguments.email_domains.iter().any(|domain| domain == "*") {
        true => Vec::new(),
        false => arguments
            .email_domains
            .iter()
            .map(|domain| match domain.trim_start_matches('*') {
                suffix if suffix.starts_with('.') => format!("*{suffix}"),
                domain => format!("*@{domain}"),
            })
            .collect(),
    };
    let claims: Vec<_> = [rule("email", domains), rule("groups", arguments.allowed_groups.clone())]
        .into_iter()
        .flatten()
        .collect();
    if claims.is_empty() { Vec::new() } else { vec![AllowRule { names: Vec::new(), claims }] }
}

/// Builds the rules for requests that skip authentication. As in oauth2-proxy, a regex matches anywhere in
/// the path.
fn auth_exemption_rules(arguments: &LoginArgs) -> Result<Vec<PublicRequest>, String> {
    let rule = |text: &String| {
        let (method, expression) = match text.split_once('=') {
            Some((method, expression))
                if method.bytes().all(|byte| byte.is_ascii_alphabetic()) && !method.is_empty() =>
            {
                let parsed = serde_json::from_value(method.to_uppercase().into());
                (
                    Some(
                        parsed.map_err(|_| {
                            format!("--skip-auth-route: {method:?} is not a supported method")
                        })?,
                    ),
                    expression,
                )
            }
            Some((method, _)) if method.ends_with('!') => {
                return Err(format!(
                    "--skip-auth-route: the negated rule {text:?} is not supported; list the paths that need no login"
                ));
            }
            _ => (None, text.as_str()),
        };
        let path =
            PathMatch { kind: PathMatchType::RegularExpression, value: format!(".*(?:{expression}).*") };
        Ok(PublicRequest { path, method })
    };
    let preflight = arguments
        .skip_auth_preflight
        .then(|| PublicRequest { method: Some(HttpMethod::Options), ..PublicRequest::default() });
    // Skip empty rules, such as one from a trailing comma. An empty regex would make every path public.
    let routes = arguments.skip_auth_routes.iter().filter(|route| !route.is_empty());
    routes.map(rule).chain(preflight.map(Ok)).collect()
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
