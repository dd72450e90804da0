//! The address at which a sidecar serves its metrics.

use std::str::FromStr;

use crds::{names::ADMIN_PORT, units::HttpUrl};

const METRICS_PATH: &str = "/metrics";

/// An admin address: `http://HOST:PORT`, or just `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("http://{}", _0.authority())]
pub struct AdminAddress(pub(super) HttpUrl);

/// An error parsing an [`AdminAddress`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminAddressError {
    #[error("expected http://HOST:PORT, such as http://127.0.0.1:15470")]
    Invalid,
    #[error("metrics are served without TLS; use http:// instead of https://")]
    HttpsUnsupported,
}

impl FromStr for AdminAddress {
    type Err = AdminAddressError;

    fn from_str(text: &str) -> Result<Self, AdminAddressError> {
        (!text.starts_with("https://")).ok_or(AdminAddressError::HttpsUnsupported)?;
        let text = text.strip_prefix("http://").unwrap_or(text);
        let host = text.strip_suffix(METRICS_PATH).or_else(|| text.strip_suffix('/')).unwrap_or(text);
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        let port = if has_port { String::new() } else { format!(":{ADMIN_PORT}") };
        let url = format!("http://{host}{port}{METRICS_PATH}").parse::<HttpUrl>().ok();
        url.filter(|url| url.path() == METRICS_PATH).map(Self).ok_or(AdminAddressError::Invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_or_host_and_port() {
        for (text, address) in [
            ("http://127.0.0.1:15470", "http://127.0.0.1:15470"),
            ("127.0.0.1:1", "http://127.0.0.1:1"),
            ("http://[::1]:7/metrics", "http://[::1]:7"),
            ("node-1", "http://node-1:15470"),
        ] {
            assert_eq!(text.parse::<AdminAddress>().unwrap().to_string(), address);
        }
        assert_eq!("https://a:1".parse::<AdminAddress>(), Err(AdminAddressError::HttpsUnsupported));
        for text in ["", "http://", "ftp://a:1", "http://a:1/x", "http://me:secret@a:1", "a b", "a:99999"] {
            assert!(text.parse::<AdminAddress>().is_err(), "{text}");
        }
    }
}
