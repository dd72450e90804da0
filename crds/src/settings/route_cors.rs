//! The CORS filter of a route, with the fields of Gateway API's filter.

use super::{HEADER_PATTERN, is_default};
use crate::schema;

const MAX_CORS_LIST_ITEMS: u32 = 64;
const DEFAULT_MAX_AGE_SECS: u32 = 5;

/// Matches `*`, or an origin whose host may be `*` or start with `*.`.
pub const CORS_ORIGIN_PATTERN: &str =
    r"^(\*|https?://((\*\.)?([a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+|\*)(:[0-9]{1,5})?)$";

/// Answers CORS preflight requests, and replaces the CORS headers of other responses.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
pub struct Cors {
    /// Allowed origins, such as `https://shop.example.com` or `https://*.example.com`, or `*` for all.
    #[schemars(
        length(max = MAX_CORS_LIST_ITEMS),
        inner(length(min = 1, max = 253), regex(pattern = CORS_ORIGIN_PATTERN)),
        transform = schema::set_list
    )]
    pub allow_origins: Vec<String>,

    /// Allows requests with cookies or other credentials.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_credentials: bool,

    /// Allowed methods besides GET, HEAD and POST, or `*` for all.
    #[schemars(
        length(max = MAX_CORS_LIST_ITEMS),
        inner(length(min = 1, max = 32), regex(pattern = HEADER_PATTERN)),
        transform = schema::set_list
    )]
    pub allow_methods: Vec<String>,

    /// Allowed request headers, or `*` for all.
    #[schemars(
        length(max = MAX_CORS_LIST_ITEMS),
        inner(length(min = 1, max = 256), regex(pattern = HEADER_PATTERN)),
        transform = schema::set_list
    )]
    pub allow_headers: Vec<String>,

    /// Response headers that scripts may read, or `*` for all.
    #[schemars(
        length(max = MAX_CORS_LIST_ITEMS),
        inner(length(min = 1, max = 256), regex(pattern = HEADER_PATTERN)),
        transform = schema::set_list
    )]
    pub expose_headers: Vec<String>,

    /// Seconds for which a browser may cache the result of a preflight request. Defaults to `5`.
    #[serde(skip_serializing_if = "is_default_max_age")]
    #[schemars(range(min = 1))]
    #[educe(Default = DEFAULT_MAX_AGE_SECS)]
    pub max_age: u32,
}

/// A web origin, or a pattern for several origins if its host has a wildcard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorsOrigin {
    is_https: bool,
    /// The host in lowercase.
    host: String,
    port: u32,
}

impl CorsOrigin {
    /// Parses `SCHEME://HOST[:PORT]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (is_https, authority) = match text.split_once("://")? {
            ("https", authority) => (true, authority),
            ("http", authority) => (false, authority),
            _ => return None,
        };
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
                (host, port.parse().ok()?)
            }
            Some(_) => return None,
            None => (authority, if is_https { 443 } else { 80 }),
        };
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_valid = host == "*" || host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label);
        is_valid.then(|| Self { is_https, host: host.to_ascii_lowercase(), port })
    }

    /// Returns `true` if `text` is valid in `allowOrigins`.
    pub fn is_valid_pattern(text: &str) -> bool {
        text == "*" || Self::parse(text).is_some()
    }

    /// Returns `true` if this pattern covers `origin`. A wildcard stands for one or more labels.
    pub fn matches(&self, origin: &Self) -> bool {
        let host_matches = match self.host.strip_prefix('*') {
            Some(suffix) => origin.host.ends_with(suffix),
            None => self.host == origin.host,
        };
        host_matches && self.is_https == origin.is_https && self.port == origin.port
    }
}

fn is_default_max_age(seconds: &u32) -> bool {
    *seconds == DEFAULT_MAX_AGE_SECS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_match_scheme_host_and_port() {
        for (pattern, origin, expected) in [
            ("https://Shop.example", "https://shop.example:443", true),
            ("https://shop.example", "http://shop.example", false),
            ("https://shop.example", "https://shop.example:8443", false),
            ("https://shop.example", "https://shop.example.other", false),
            ("https://shop.example", "https://shop.example/a", false),
            ("https://*.example", "https://a.b.example", true),
            ("https://*.example", "https://example", false),
            ("https://*.shop.example", "https://myshop.example", false),
            ("http://*:3000", "http://localhost:3000", true),
            ("http://*", "null", false),
        ] {
            let parsed = CorsOrigin::parse(pattern).unwrap();
            let matches = CorsOrigin::parse(origin).is_some_and(|origin| parsed.matches(&origin));
            assert_eq!(matches, expected, "{pattern} {origin}");
        }
    }
}
