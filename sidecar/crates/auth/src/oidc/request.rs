//! Interprets a request from the browser's point of view: its host, scheme, cookies and redirect target,
//! which a proxy in front may have changed. Performs no I/O.

use std::{borrow::Cow, net::IpAddr};

use crds::{
    config::Oidc,
    units::{DnsName, HttpUrl},
};
use sidecar_http_types::message::{Method, RequestHead};

use super::{
    cookies::{CookieAttributes, CookieJar, DEFAULT_COOKIE_NAME},
    redirect::{sanitize_target, sanitize_target_or_path},
};
use crate::AuthContext;

pub(super) const CALLBACK_SUFFIX: &str = "/callback";

#[derive(Clone, Copy)]
pub(super) struct BrowserRequest<'a> {
    pub(super) settings: &'a Oidc,
    pub(super) context: &'a AuthContext<'a>,
}

/// The `rd` parameter is neither a local path nor a URL on an allowed host.
pub(super) struct ForbiddenRedirect;

impl<'a> BrowserRequest<'a> {
    /// Returns the host that the browser requested.
    pub(super) fn host(self) -> Cow<'a, str> {
        let is_host = |host: &&[u8]| {
            let url = std::str::from_utf8(host).ok().and_then(|host| format!("https://{host}").parse().ok());
            url.is_some_and(|url: HttpUrl| url.authority().as_bytes() == *host)
        };
        let host = self.trusted_header("x-forwarded-host").filter(is_host);
        String::from_utf8_lossy(host.unwrap_or_else(|| self.context.request.host()))
    }

    /// Returns the path and query that the browser requested.
    pub(super) fn uri(self) -> &'a [u8] {
        self.trusted_header("x-forwarded-uri").unwrap_or_else(|| self.context.request.path())
    }

    /// Returns whether the browser uses HTTPS. If a redirect URL is configured, its scheme decides.
    pub(super) fn is_secure(self) -> bool {
        let force_secure = || self.settings.oauth2_proxy().is_some_and(|settings| settings.secure);
        self.settings.redirect_url.as_ref().map_or_else(
            || self.context.original_client.is_tls || force_secure() && !is_loopback_host(&self.host()),
            HttpUrl::is_secure,
        )
    }

    /// Returns the scheme and host of the requested page.
    pub(super) fn origin(self) -> String {
        format!("{}://{}", if self.is_secure() { "https" } else { "http" }, self.host())
    }

    /// Returns `true` if the browser is loading a page, as opposed to running a script or fetching an image.
    pub(super) fn is_page_load(self) -> bool {
        let request = self.context.request;
        let is_read = matches!(request.method, Method::Get | Method::Head);
        is_read
            && request.fields.get("sec-purpose").is_none()
            && request
                .fields
                .get("sec-fetch-mode")
                .map_or_else(|| self.accepts("text/html"), |mode| mode == b"navigate")
    }

    /// Returns `true` if the `Accept` header lists this media type by name.
    pub(super) fn accepts(self, media_type: &str) -> bool {
        let mut ranges =
            self.context.request.fields.get_all("accept").flat_map(|list| list.split(|byte| *byte == b','));
        ranges.any(|range| {
            range
                .split(|byte| *byte == b';')
                .next()
                .is_some_and(|name| name.trim_ascii() == media_type.as_bytes())
        })
    }

    pub(super) fn query_parameter(self, name: &str) -> Option<Cow<'a, str>> {
        let (_, query) = split_path_and_query(self.context.request);
        form_urlencoded::parse(query).find(|(other, _)| other == name).map(|(_, value)| value)
    }

    /// Returns the cookie name and attributes to use for this request.
    pub(super) fn cookie_jar(self) -> CookieJar {
        let jar = CookieJar {
            name: cookie_name(self.settings).to_owned(),
            domain: self.cookie_domain().map(ToString::to_string),
            secure: true,
            attributes: self
                .settings
                .oauth2_proxy()
                .map_or_default(|proxy| CookieAttributes::new(&proxy.cookies)),
        };
        // Auth subrequests often lack the scheme, but a browser sends the secure cookie only over HTTPS.
        let secure = self.is_secure()
            || self.settings.oauth2_proxy().is_some() && jar.read_session(self.context.request).is_some();
        CookieJar { secure, ..jar }
    }

    fn cookie_domain(self) -> Option<&'a DnsName> {
        let Some(proxy) = self.settings.oauth2_proxy().filter(|proxy| !proxy.cookies.domains.is_empty())
        else {
            return self.settings.cookie_domain.as_ref();
        };
        let host = self.host();
        let contains_host = |domain: &&DnsName| is_in_domain(without_port(&host), domain);
        let domains = &proxy.cookies.domains;
        let longest_match = domains.iter().filter(contains_host).max_by_key(|domain| domain.as_str().len());
        longest_match.or_else(|| domains.iter().min_by_key(|domain| domain.as_str().len()))
    }

    /// Returns the path of a login endpoint as the browser sees it. The redirect URL reveals any prefix that a
    /// proxy strips.
    pub(super) fn endpoint_path(self, name: &str) -> String {
        let prefix = self.settings.path_prefix();
        let visible = redirect_path(self.settings).and_then(|path| path.strip_suffix(CALLBACK_SUFFIX));
        format!("{}/{name}", visible.filter(|path| path.ends_with(prefix)).unwrap_or(prefix))
    }

    /// Returns the OAuth redirect URL. Returns `None` if it would use plain HTTP without the user having
    /// chosen that.
    pub(super) fn redirect_url(self) -> Option<String> {
        if let Some(url) = &self.settings.redirect_url {
            return Some(url.as_str().to_owned());
        }
        let default_path = || format!("{}{CALLBACK_SUFFIX}", self.settings.path_prefix());
        let path = redirect_path(self.settings).map_or_else(default_path, str::to_owned);
        match self.settings.oauth2_proxy() {
            Some(proxy) if proxy.relative_redirect => Some(path),
            None if !self.is_secure() && !is_loopback_host(&self.host()) => None,
            _ => Some(self.origin() + &path),
        }
    }

    /// Turns a post-login path into an absolute URL if the callback is served on a different host of the
    /// cookie domain.
    pub(super) fn absolute_target(self, target: String) -> String {
        let is_other_host = |url: &HttpUrl| !self.host().eq_ignore_ascii_case(url.authority());
        let needs_host = target.starts_with('/')
            && self.cookie_domain().is_some()
            && self.settings.redirect_url.as_ref().is_some_and(is_other_host);
        if needs_host { self.origin() + &target } else { target }
    }

    /// Validates a target that [`Self::absolute_target`] may have produced.
    pub(super) fn allowed_return_target(self, target: &str) -> Option<String> {
        let shares_cookies =
            |url: HttpUrl| self.cookie_domain().is_some_and(|domain| is_in_domain(url.host(), domain));
        let is_sibling = target.parse().is_ok_and(shares_cookies);
        if is_sibling {
            Some(target.to_owned())
        } else {
            sanitize_target(target, &self.settings.redirect_hosts)
        }
    }

    /// Returns the page to return to after a login that this request triggers.
    pub(super) fn current_page(self) -> String {
        let own_path = || sanitize_target_or_path(&String::from_utf8_lossy(self.context.request.path()), &[]);
        self.forwarded_target(None).or_else(own_path).unwrap_or_else(|| "/".to_owned())
    }

    /// Returns the redirect target that a request to a login endpoint specifies, if any.
    pub(super) fn requested_target(self) -> Result<Option<String>, ForbiddenRedirect> {
        let text = self.query_parameter("rd");
        if self.settings.oauth2_proxy().is_some() {
            return Ok(self.forwarded_target(text.as_deref()));
        }
        text.map(|text| sanitize_target(&text, &self.settings.redirect_hosts).ok_or(ForbiddenRedirect))
            .transpose()
    }

    /// Returns the first allowed target among `rd` and the proxy's headers, as oauth2-proxy does.
    fn forwarded_target(self, rd: Option<&str>) -> Option<String> {
        self.settings.oauth2_proxy()?;
        let is_page = |path: &&[u8]| endpoint_name(self.settings, path).is_none();
        let page = self.trusted_header("x-forwarded-uri").filter(is_page);
        let candidates =
            [rd.map(str::as_bytes), self.context.request.fields.get("x-auth-request-redirect"), page];
        let hosts = &self.settings.redirect_hosts;
        candidates
            .into_iter()
            .flatten()
            .find_map(|text| sanitize_target_or_path(&String::from_utf8_lossy(text), hosts))
    }

    /// Returns a header's value, but only in oauth2-proxy mode and if the request came from a trusted proxy.
    fn trusted_header(self, name: &str) -> Option<&'a [u8]> {
        self.settings.oauth2_proxy().filter(|_| self.context.from_trusted_proxy)?;
        self.context.request.fields.get(name).filter(|value| !value.is_empty())
    }
}

pub(super) fn cookie_name(settings: &Oidc) -> &str {
    settings
        .oauth2_proxy()
        .and_then(|settings| settings.cookie_name.as_deref())
        .unwrap_or(DEFAULT_COOKIE_NAME)
}

/// Returns the path of the configured redirect URL.
pub(super) fn redirect_path(settings: &Oidc) -> Option<&str> {
    settings
        .redirect_url
        .as_ref()
        .map(HttpUrl::path)
        .or_else(|| settings.oauth2_proxy()?.redirect_path.as_deref())
}

/// Returns the part of `path` below the prefix of the login endpoints.
pub(super) fn endpoint_name<'a>(settings: &Oidc, path: &'a [u8]) -> Option<&'a [u8]> {
    path.strip_prefix(settings.path_prefix().as_bytes())?.strip_prefix(b"/")
}

pub(super) fn split_path_and_query(request: &RequestHead) -> (&[u8], &[u8]) {
    let target = request.path();
    let end = memchr::memchr(b'?', target).unwrap_or(target.len());
    (&target[..end], target.get(end + 1..).unwrap_or_default())
}

fn is_in_domain(host: &str, domain: &DnsName) -> bool {
    let host = host.to_ascii_lowercase();
    host.strip_suffix(&domain.as_str().to_ascii_lowercase())
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

pub(super) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => name,
        _ => host,
    }
}

pub(super) fn is_loopback_host(host: &str) -> bool {
    let name = without_port(host);
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    address.map_or(name == "localhost" || name.ends_with(".localhost"), |address| address.is_loopback())
}
