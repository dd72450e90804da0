//! URLs of the HTTP and HTTPS servers that the sidecar itself calls.

use std::net::IpAddr;

use serde::{Serialize, Serializer};

use super::{
    ValueError, host,
    patterns::{IPV4, LABEL, PORT, ipv6},
};
use crate::schema;

const MAX_LENGTH: usize = 2048;

/// A URL such as `https://login.example.com/keys`, without userinfo or a fragment. It does not implement
/// `Display` because the query may contain a secret; use [`HttpUrl::without_query`] in messages.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Hash)]
#[debug("HttpUrl({:?})", self.without_query())]
pub struct HttpUrl {
    text: String,
    is_https: bool,
    host: String,
    port: u16,
    /// Byte offset of the path in `text`, or the length of `text` if there is no path.
    path_start: usize,
}

impl HttpUrl {
    /// Returns the full URL, including any secret in the query.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns `true` for an `https` URL.
    pub fn is_secure(&self) -> bool {
        self.is_https
    }

    /// Returns the DNS name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the host and port as written in the URL.
    pub fn authority(&self) -> &str {
        let start = if self.is_https { "https://".len() } else { "http://".len() };
        &self.text[start..self.path_start]
    }

    /// Returns the URL without its query, which may contain a secret. Use this in messages.
    pub fn without_query(&self) -> &str {
        self.text.split('?').next().unwrap_or_default()
    }

    /// Returns the path and query, or `/` if both are absent.
    pub fn path(&self) -> &str {
        Some(&self.text[self.path_start..]).filter(|path| !path.is_empty()).unwrap_or("/")
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        parse_url(text).ok_or_else(|| {
            let remedy = "use a URL such as https://login.example.com/keys, without userinfo or fragment";
            ValueError::not(&redact_url(text), "a valid HTTP URL", remedy)
        })
    }
}

/// Redacts the userinfo, query and fragment of a possibly malformed URL, for use in messages.
pub fn redact_url(text: &str) -> String {
    let is_scheme = |end: &usize| text[..*end].bytes().all(|byte| byte.is_ascii_alphanumeric());
    let start = text.find("://").filter(is_scheme).map_or(0, |end| end + 3);
    let (scheme, rest) = text.split_at(start);
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("REDACTED@", rest));
    match rest.find(['?', '#']) {
        Some(end) => format!("{scheme}{user}{}REDACTED", &rest[..=end]),
        None => format!("{scheme}{user}{rest}"),
    }
}

fn parse_url(text: &str) -> Option<HttpUrl> {
    let (rest, secure) = match text.strip_prefix("https://") {
        Some(rest) => (rest, true),
        None => (text.strip_prefix("http://")?, false),
    };
    let authority = rest.split('/').next()?;
    let path_start = text.len() - rest.len() + authority.len();
    let allowed = |byte: u8| {
        byte.is_ascii_graphic()
            && !matches!(byte, b'#' | b'"' | b'<' | b'>' | b'\\' | b'`' | b'{' | b'|' | b'}')
    };
    if text.len() > MAX_LENGTH || !text[path_start..].bytes().all(allowed) {
        return None;
    }
    let (host, port) = match authority.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']')?;
            let _: std::net::Ipv6Addr = host.parse().ok()?;
            (host, Some(port).filter(|port| !port.is_empty()).map(|port| port.strip_prefix(':')))
        }
        None => match authority.split_once(':') {
            Some((host, port)) => (host, Some(Some(port))),
            None => (authority, None),
        },
    };
    let port = match port {
        Some(digits) => {
            let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()))?;
            digits.parse().ok().filter(|port| *port != 0)?
        }
        None if secure => 443,
        None => 80,
    };
    if host.parse::<IpAddr>().is_err() && !host::has_valid_labels(host) {
        return None;
    }
    Some(HttpUrl { text: text.to_owned(), is_https: secure, host: host.to_owned(), port, path_start })
}

impl Serialize for HttpUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

read_unit!(HttpUrl);
unit_schema!(
    HttpUrl,
    schema::string_schema(
        &format!(
            r"^https?://({LABEL}(\.{LABEL})*\.?|\[({})\])(:({PORT}))?(/[!$-;=?-\[\]^_a-z~]*)?$",
            ipv6(&format!("|{IPV4}"))
        ),
        2048,
        "A URL such as https://login.example.com/keys, without userinfo or fragment.",
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_components() {
        for (text, secure, host, port, authority, path) in [
            ("https://login.example.com", true, "login.example.com", 443, "login.example.com", "/"),
            ("http://keys:8080/a?b=c/d", false, "keys", 8080, "keys:8080", "/a?b=c/d"),
            ("https://[::1]:8443/", true, "::1", 8443, "[::1]:8443", "/"),
            ("http://[fd00::1]", false, "fd00::1", 80, "[fd00::1]", "/"),
            ("http://10.0.0.1:4318/v1/traces", false, "10.0.0.1", 4318, "10.0.0.1:4318", "/v1/traces"),
        ] {
            let url: HttpUrl = text.parse().unwrap();
            assert_eq!((url.is_secure(), url.host(), url.port()), (secure, host, port));
            assert_eq!((url.authority(), url.path(), url.as_str()), (authority, path, text));
            assert!(text.starts_with(url.without_query()) && !url.without_query().contains('?'));
            assert_eq!(serde_json::to_value(&url).unwrap(), text);
        }
    }

    #[test]
    fn debug_output_omits_query() {
        let url: HttpUrl = "https://a/keys?token=hush".parse().unwrap();
        assert_eq!(format!("{url:?}"), r#"HttpUrl("https://a/keys")"#);
    }

    #[test]
    fn parse_error_redacts_secrets() {
        for (text, redacted) in [
            ("https://admin:hush@a/keys", "https://REDACTED@a/keys"),
            ("https://admin:hu/sh?hush#@a/keys", "https://REDACTED@a/keys"),
            ("admin:hush@a://b", "REDACTED@a://b"),
            ("http://a/ b?key=hush", "http://a/ b?REDACTED"),
            ("http://a/#hush", "http://a/#REDACTED"),
            ("login.example.com", "login.example.com"),
        ] {
            let message = text.parse::<HttpUrl>().unwrap_err().message;
            assert_eq!(message, format!("{redacted:?} is not a valid HTTP URL"));
        }
    }

    #[test]
    fn rejects_malformed_urls_and_userinfo() {
        for text in [
            "",
            "login.example.com",
            "ftp://a",
            "https://",
            "https:///a",
            "https://user:secret@a/",
            "https://a:0",
            "https://a:65536",
            "https://a:+80",
            "https://a:",
            "https://a b",
            "https://a/ b",
            "https://a/#b",
            "https://[::1",
            "https://[::1]x",
            "https://[a]",
            "https://a?b",
        ] {
            assert!(text.parse::<HttpUrl>().is_err(), "{text}");
        }
    }
}
