//! Hosts that are allowed as browser redirect targets.

use super::{HttpUrl, ServerNamePattern, ValueError, patterns::PORT, server_name};
use crate::schema;

/// A host that browsers may be redirected to: `a.example.com`, or `*.example.com` for its subdomains. A port
/// such as `:8443` or `:*` may follow. Without a port, only the scheme's default port matches.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{name}{port}")]
pub struct RedirectHost {
    name: ServerNamePattern,
    port: RedirectPort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
enum RedirectPort {
    #[display("")]
    SchemeDefault,
    #[display(":{_0}")]
    Number(u16),
    #[display(":*")]
    Any,
}

impl RedirectHost {
    /// Returns `true` if the host and port of `url` match.
    pub fn matches(&self, url: &HttpUrl) -> bool {
        let host = url.host().to_ascii_lowercase();
        let host_matches = match self.name.wildcard_domain() {
            Some(domain) => {
                host.strip_suffix(domain).is_some_and(|rest| rest.len() > 1 && rest.ends_with('.'))
            }
            None => host == self.name.as_str(),
        };
        host_matches
            && match self.port {
                RedirectPort::SchemeDefault => url.port() == if url.is_secure() { 443 } else { 80 },
                RedirectPort::Number(port) => url.port() == port,
                RedirectPort::Any => true,
            }
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let (name, port) = match text.split_once(':') {
            None => (text, Some(RedirectPort::SchemeDefault)),
            Some((name, "*")) => (name, Some(RedirectPort::Any)),
            Some((name, digits)) => (name, parse_port(digits).map(RedirectPort::Number)),
        };
        name.parse().ok().zip(port).map(|(name, port)| Self { name, port }).ok_or_else(|| {
            let remedy = "use a lowercase name such as a.example.com, *.example.com or a.example.com:8443";
            ValueError::not(text, "a valid redirect host", remedy)
        })
    }
}

/// Parses a nonzero port without a sign or leading zeros.
fn parse_port(digits: &str) -> Option<u16> {
    digits.parse().ok().filter(|port: &u16| *port != 0 && port.to_string() == digits)
}

text_unit!(
    RedirectHost,
    schema::string_schema(
        &format!(r"{}(:({PORT}|\*))?$", server_name::PATTERN.trim_end_matches('$')),
        253,
        "A host such as a.example.com, *.example.com for subdomains, a.example.com:8443, or a.example.com:* for any port.",
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_url_host_and_port() {
        let is_match =
            |host: &str, url: &str| host.parse::<RedirectHost>().unwrap().matches(&url.parse().unwrap());
        for (host, url) in [
            ("a.test", "https://A.test/b"),
            ("a.test", "http://a.test:80"),
            ("*.a.test", "https://c.b.a.test/"),
            ("a.test:8443", "https://a.test:8443/"),
            ("a.test:443", "https://a.test/"),
            ("*.a.test:*", "http://b.a.test:3000"),
            ("localhost:*", "http://localhost"),
        ] {
            assert!(is_match(host, url), "{host} {url}");
        }
        for (host, url) in [
            ("a.test", "https://a.test:8443/"),
            ("a.test", "https://a.test:80/"),
            ("a.test:8443", "https://a.test/"),
            ("a.test:*", "https://b.a.test/"),
            ("*.a.test:*", "https://a.test/"),
            ("*.a.test", "https://ba.test/"),
        ] {
            assert!(!is_match(host, url), "{host} {url}");
        }
    }

    #[test]
    fn rejects_invalid_hosts_and_ports() {
        for text in ["a.test", "*.a.test", "a.test:1", "*.a.test:65535", "a:*"] {
            assert_eq!(text.parse::<RedirectHost>().unwrap().to_string(), text);
        }
        for text in
            ["", "*", ":80", "a:", "a:0", "a:080", "a:+80", "a:65536", "a:**", "a:80:80", "A.test", "a/b"]
        {
            assert!(text.parse::<RedirectHost>().is_err(), "{text}");
        }
    }
}
