//! Requests that skip the login: those that need no authentication, and API requests, which get 401.

use std::net::{IpAddr, SocketAddr};

use crds::config::{AnchoredRegex, Oauth2Proxy, SkipRoute};
use percent_encoding::percent_decode;
use sidecar_base::problem::Problem;

use crate::{
    AuthContext,
    oidc::request::{BrowserRequest, split_path_and_query},
};

const DEFAULT_ADDRESS_HEADER: &str = "X-Real-IP";

/// The compiled regular expressions of oauth2-proxy's routes.
#[derive(Default)]
pub(in crate::oidc) struct RoutePatterns {
    skipped: Vec<(SkipRoute, AnchoredRegex)>,
    api: Vec<AnchoredRegex>,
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
        Ok(Self { skipped: skipped.collect::<Result<_, Problem>>()?, api: api.collect::<Result<_, _>>()? })
    }

    /// Returns `true` if a route exempts the request from authentication.
    ///
    /// A client may be able to forge `X-Forwarded-Uri`, so that header never grants an exemption. But a
    /// forward-auth service must also find it exempt, because it names the page that is being authorized.
    pub(in crate::oidc) fn skips(&self, settings: &Oauth2Proxy, context: &AuthContext<'_>) -> bool {
        let request = context.request;
        let is_exempt = |target: &[u8]| {
            unambiguous_path(target).is_some_and(|path| {
                // Some servers end the path at one of these bytes, so both readings must be exempt.
                let short = path.split(|byte| b";#?".contains(byte)).next().unwrap_or_default();
                self.skipped.iter().any(|(route, regex)| {
                    route.method.as_ref().is_none_or(|method| method.as_bytes() == request.method())
                        && regex.is_match(&path) != route.negate
                        && (short.len() == path.len() || !route.negate && regex.is_match(short))
                })
            })
        };
        !self.skipped.is_empty()
            && is_exempt(request.path())
            && (settings.status.is_none() || request.fields.get_all("x-forwarded-uri").all(is_exempt))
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
