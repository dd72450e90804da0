//! Parses SITE arguments, which are comma-separated pools of URLs with optional ranges.

use std::net::{IpAddr, SocketAddr};

use crds::units::{AddressPattern, DnsName, ValueError, redact_url};
use http::{Uri, uri::Scheme};

use super::ellipses::{MAX_EXPANDED_URLS, UrlRangeError, expand_url_ranges};

/// A parsed SITE argument, which lists one group of backends as comma-separated URL patterns. The patterns
/// are expanded and merged into a single list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SiteArgument {
    /// Whether the backends use TLS.
    pub(super) uses_tls: bool,
    /// The endpoints in command-line order. Never empty.
    pub(super) endpoints: Vec<SiteEndpoint>,
}

/// The host and port of one URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SiteEndpoint {
    Address(AddressPattern),
    Name(DnsName, u16),
}

/// An error parsing a SITE argument.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SiteParseError {
    #[error("a URL is missing; write pools as http://minio{{1...4}}:9000,http://minio{{5...8}}:9000")]
    Empty,
    #[error("{0:?}: {1}")]
    InvalidRange(String, UrlRangeError),
    #[error("{0:?} is not a valid URL; use the form http://minio1:9000")]
    InvalidUrl(String),
    #[error("{0:?} does not start with http:// or https://; add the scheme that its servers use")]
    InvalidScheme(String),
    #[error("{0:?} has a path or a query; requests keep their own path, so use only http://HOST:PORT")]
    HasPathOrQuery(String),
    /// A URL contains a user name or password. The error does not quote the URL, to avoid leaking the
    /// password.
    #[error("a URL contains credentials; clients sign their own requests, so use only http://HOST:PORT")]
    HasUserInfo,
    #[error("the site has more than {MAX_EXPANDED_URLS} servers")]
    TooManyServers,
    #[error("{0:?} has an invalid host: {1}")]
    InvalidHost(String, String),
    #[error("{0:?} has port 0; use a port from 1 to 65535")]
    ZeroPort(String),
    #[error("the site mixes http:// and https:// URLs; all servers of a site must use the same scheme")]
    MixedSchemes,
}

impl SiteArgument {
    pub(super) fn parse(text: &str) -> Result<Self, SiteParseError> {
        let mut tls = None;
        let mut endpoints = Vec::new();
        for pool in text.split(',').map(str::trim) {
            (!pool.is_empty()).ok_or(SiteParseError::Empty)?;
            (!pool.contains('@')).ok_or(SiteParseError::HasUserInfo)?;
            for url in expand_url_ranges(pool)
                .map_err(|error| SiteParseError::InvalidRange(redact_url(pool), error))?
            {
                let (secure, endpoint) = parse_endpoint(&url)?;
                (*tls.get_or_insert(secure) == secure).ok_or(SiteParseError::MixedSchemes)?;
                if !endpoints.contains(&endpoint) {
                    endpoints.push(endpoint);
                }
                (endpoints.len() <= MAX_EXPANDED_URLS).ok_or(SiteParseError::TooManyServers)?;
            }
        }
        Ok(Self { uses_tls: tls == Some(true), endpoints })
    }
}

fn parse_endpoint(url: &str) -> Result<(bool, SiteEndpoint), SiteParseError> {
    let redacted = || redact_url(url);
    url.contains("://").ok_or_else(|| SiteParseError::InvalidScheme(redacted()))?;
    let uri: Uri = url.parse().map_err(|_| SiteParseError::InvalidUrl(redacted()))?;
    let tls = match uri.scheme() {
        Some(scheme) if *scheme == Scheme::HTTP => false,
        Some(scheme) if *scheme == Scheme::HTTPS => true,
        _ => return Err(SiteParseError::InvalidScheme(redacted())),
    };
    let authority = uri.authority().ok_or_else(|| SiteParseError::InvalidUrl(redacted()))?;
    let is_host_only = matches!(uri.path(), "" | "/") && uri.query().is_none() && !url.contains('#');
    is_host_only.ok_or_else(|| SiteParseError::HasPathOrQuery(redacted()))?;
    // `port_u16` returns `None` for both `host:` and `host:99999`.
    let port_suffix = authority.as_str().strip_prefix(authority.host()).unwrap_or_default();
    let port = match (port_suffix, authority.port_u16()) {
        ("", _) if tls => 443,
        ("", _) => 80,
        (_, Some(0)) => return Err(SiteParseError::ZeroPort(redacted())),
        (_, Some(port)) => port,
        (_, None) => return Err(SiteParseError::InvalidUrl(redacted())),
    };
    let host = authority.host();
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let host_error = |error: ValueError| SiteParseError::InvalidHost(redacted(), error.to_string());
    let endpoint = match unbracketed.parse::<IpAddr>() {
        Ok(ip) => SiteEndpoint::Address(SocketAddr::new(ip, port).to_string().parse().map_err(host_error)?),
        Err(_) => SiteEndpoint::Name(host.parse().map_err(host_error)?, port),
    };
    Ok((tls, endpoint))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn endpoints(text: &str) -> Vec<String> {
        let site = SiteArgument::parse(text).unwrap();
        let endpoint = |endpoint: &SiteEndpoint| match endpoint {
            SiteEndpoint::Address(address) => address.to_string(),
            SiteEndpoint::Name(name, port) => format!("{name}:{port}"),
        };
        site.endpoints.iter().map(endpoint).collect()
    }

    #[test]
    fn merges_pools_into_one_list() {
        assert_eq!(
            endpoints("http://minio{1...2}:9000,http://10.0.0.{3...4}:9001"),
            ["minio1:9000", "minio2:9000", "10.0.0.3:9001", "10.0.0.4:9001",]
        );
        assert_eq!(endpoints("http://a"), ["a:80"]);
        assert_eq!(endpoints("https://a/"), ["a:443"]);
        assert_eq!(endpoints("http://[fd00::1]:9000, http://a:1,http://a:1"), ["[fd00::1]:9000", "a:1"]);
        assert!(SiteArgument::parse("https://a:1").unwrap().uses_tls);
        assert!(!SiteArgument::parse("HTTP://a:1").unwrap().uses_tls);
    }

    #[test]
    fn invalid_site_error_includes_remedy() {
        for (text, line) in [
            ("", "a URL is missing; write pools as http://minio{1...4}:9000,http://minio{5...8}:9000"),
            (
                "http://a:1,",
                "a URL is missing; write pools as http://minio{1...4}:9000,http://minio{5...8}:9000",
            ),
            (
                "minio1:9000",
                "\"minio1:9000\" does not start with http:// or https://; add the scheme that its servers use",
            ),
            (
                "ftp://a:1",
                "\"ftp://a:1\" does not start with http:// or https://; add the scheme that its servers use",
            ),
            ("http://", "\"http://\" is not a valid URL; use the form http://minio1:9000"),
            ("http://a:99999", "\"http://a:99999\" is not a valid URL; use the form http://minio1:9000"),
            ("http://a:", "\"http://a:\" is not a valid URL; use the form http://minio1:9000"),
            ("http://a:0", "\"http://a:0\" has port 0; use a port from 1 to 65535"),
            ("http://a b", "\"http://a b\" is not a valid URL; use the form http://minio1:9000"),
            (
                "http://a{1..4}",
                "\"http://a{1..4}\": {1..4} is not a range; write it as {1...4}, with three dots",
            ),
            (
                "http://a{1\n4}",
                "\"http://a{1\\n4}\": {1\\n4} is not a range; write it as {1...4}, with three dots",
            ),
            (
                "http://a:1/bucket",
                "\"http://a:1/bucket\" has a path or a query; requests keep their own path, so use only http://HOST:PORT",
            ),
            (
                "http://a:1/?key=hush",
                "\"http://a:1/?REDACTED\" has a path or a query; requests keep their own path, so use only http://HOST:PORT",
            ),
            (
                "http://me:pw@a:1",
                "a URL contains credentials; clients sign their own requests, so use only http://HOST:PORT",
            ),
            ("http://a{1...1000}:1,http://b{1...1000}:1", "the site has more than 1024 servers"),
            (
                "http://a:1,https://b:1",
                "the site mixes http:// and https:// URLs; all servers of a site must use the same scheme",
            ),
        ] {
            assert_eq!(SiteArgument::parse(text).unwrap_err().to_string(), line, "{text}");
        }
        assert!(matches!(SiteArgument::parse("http://-a:1"), Err(SiteParseError::InvalidHost(..))));
    }

    proptest! {
        #[test]
        fn parse_never_panics(text in "(https?://)?[a-z0-9.:{}\\[\\],/@-]{0,24}\\PC{0,3}") {
            let _ = SiteArgument::parse(&text);
        }
    }
}
