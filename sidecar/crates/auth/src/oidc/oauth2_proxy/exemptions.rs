//! Requests that skip the login: those that need no authentication, and API requests, which get 401.

use std::{
    net::{IpAddr, SocketAddr},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use crds::config::{AnchoredRegex, Oauth2Proxy, SkipRoute};
use percent_encoding::percent_decode;
use sidecar_base::problem::Problem;

use crate::{
    AuthContext,
    oidc::request::{BrowserRequest, endpoint_name, split_path_and_query},
};

const DEFAULT_ADDRESS_HEADER: &str = "X-Real-IP";

pub(super) const FORWARDED_URI_WARNING: &str = "--skip-auth-route and --skip-auth-regex do not apply to the \
    X-Forwarded-Uri of auth subrequests, because clients could forge it; if your proxy overwrites that header and \
    X-Forwarded-Method, set --trust-forwarded-uri (trustForwardedUri)";

/// The compiled regular expressions of oauth2-proxy's routes.
#[derive(Default)]
pub(in crate::oidc) struct RoutePatterns {
    skipped: Vec<(SkipRoute, AnchoredRegex)>,
    api: Vec<AnchoredRegex>,
    has_warned: AtomicBool,
}

impl RoutePatterns {
    pub(in crate::oidc) fn new(settings: &Oauth2Proxy) -> Result<Self, Problem> {
        let compile = |field: &str, pattern: &str| {
            // Compile the bare pattern first, so that an error quotes it as the user wrote it.
            let regex =
                AnchoredRegex::new(pattern).and_then(|_| AnchoredRegex::new(&format!(".*(?:{pattern}).*")));
            regex.map_err(|error| {
                Problem::for_field(
                    format!("oauth2Proxy.{field}"),
                    error.to_string(),
                    "correct the expression",
                )
            })
        };
        let skipped = settings
            .skip_routes
            .iter()
            .map(|route| Ok((route.clone(), compile("skipRoutes", &route.pattern)?)));
        let api = settings.api_patterns.iter().map(|pattern| compile("apiPatterns", pattern));
        Ok(Self {
            skipped: skipped.collect::<Result<_, Problem>>()?,
            api: api.collect::<Result<_, _>>()?,
            has_warned: AtomicBool::default(),
        })
    }

    /// Returns `true` if a route exempts the request from authentication.
    ///
    /// nginx and Envoy pass on a client's `X-Forwarded-Uri`, so that header exempts only if it is trusted.
    /// But a forward-auth service must always find it exempt, because it names the page being authorized.
    pub(in crate::oidc) fn skips(&self, settings: &Oauth2Proxy, browser: BrowserRequest<'_>) -> bool {
        if self.skipped.is_empty() {
            return false;
        }
        let request = browser.context.request;
        let is_auth_endpoint =
            matches!(endpoint_name(browser.settings, split_path_and_query(request).0), Some(b"auth"));
        let is_path_exempt = !is_auth_endpoint && self.matches(request.method(), request.path());
        let is_subrequest = is_auth_endpoint || settings.status.is_some();
        if !is_subrequest || request.fields.get("x-forwarded-uri").is_none() {
            return is_path_exempt;
        }
        let is_page_exempt =
            |method: &[u8]| request.fields.get_all("x-forwarded-uri").all(|uri| self.matches(method, uri));
        if browser.context.from_trusted_proxy {
            let method = request.fields.get_all("x-forwarded-method").last().unwrap_or(request.method());
            if settings.trust_forwarded_uri {
                return is_page_exempt(method);
            }
            if !is_path_exempt && is_page_exempt(method) && !self.has_warned.swap(true, Relaxed) {
                tracing::warn!("{FORWARDED_URI_WARNING}");
            }
        }
        is_path_exempt && is_page_exempt(request.method())
    }

    fn matches(&self, method: &[u8], target: &[u8]) -> bool {
        let Some(path) = unambiguous_path(target) else { return false };
        // Some servers end the path at one of these bytes, so both readings must be exempt.
        let short = path.split(|byte| b";#?".contains(byte)).next().unwrap_or_default();
        self.skipped.iter().any(|(route, regex)| {
            route.method.as_ref().is_none_or(|expected| expected.as_bytes() == method)
                && regex.is_match(&path) != route.negate
                && (short.len() == path.len() || !route.negate && regex.is_match(short))
        })
    }

    pub(in crate::oidc) fn is_api_request(&self, request: BrowserRequest<'_>) -> bool {
        let (path, _) = split_path_and_query(request.context.request);
        let is_below = |prefix: &String| {
            let rest = path.strip_prefix(prefix.trim_end_matches('/').as_bytes());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
        };
        request.settings.api_routes.iter().any(is_below)
            || self.api.iter().any(|regex| regex.is_match(request.uri()))
    }
}

/// Returns `true` if the client's address exempts it from authentication.
pub(in crate::oidc) fn is_trusted_client(settings: &Oauth2Proxy, context: &AuthContext<'_>) -> bool {
    !settings.skip_networks.is_empty()
        && client_address(settings, context)
            .is_some_and(|address| settings.skip_networks.iter().any(|network| network.contains(address)))
}

/// Returns the client's address. A trusted proxy must report it, so that the proxy's own address never
/// exempts its clients.
fn client_address(settings: &Oauth2Proxy, context: &AuthContext<'_>) -> Option<IpAddr> {
    if !context.from_trusted_proxy {
        return context.original_client.address;
    }
    let name = settings.client_address_header.as_deref().unwrap_or(DEFAULT_ADDRESS_HEADER);
    let list = std::str::from_utf8(context.request.fields.get_all(name).last()?).ok()?;
    let entry = list.rsplit(',').next()?.trim();
    let address =
        entry.parse().ok().or_else(|| entry.parse().ok().map(|address: SocketAddr| address.ip()))?;
    if name.eq_ignore_ascii_case("x-forwarded-for") { context.original_client.address } else { Some(address) }
}

/// Returns the decoded path of a request target, or `None` if servers could disagree on its meaning.
fn unambiguous_path(target: &[u8]) -> Option<Vec<u8>> {
    let encoded = target.split(|byte| *byte == b'?').next()?;
    let path: Vec<u8> = percent_decode(encoded).collect();
    let slashes = |text: &[u8]| memchr::memchr_iter(b'/', text).count();
    let is_ambiguous = !path.starts_with(b"/")
        || slashes(&path) != slashes(encoded)
        || memchr::memmem::find(&path, b"//").is_some()
        || encoded.contains(&b'#')
        || path.iter().any(|byte| byte.is_ascii_control() || b"\\%".contains(byte))
        || path.split(|byte| b"/;#?".contains(byte)).any(|segment| matches!(segment, b"." | b".."));
    (!is_ambiguous).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_ambiguous_paths() {
        assert_eq!(unambiguous_path(b"/%70ublic/a%20b?c=//"), Some(b"/public/a b".to_vec()));
        for target in
            ["*", "//a", "/a/../b", "/a/%2e", "/a%2Fb", "/a/..;/b", "/a%5Cb", "/a%2561", "/a%0A", "/a#b"]
        {
            assert_eq!(unambiguous_path(target.as_bytes()), None, "{target}");
        }
    }
}
