//! The HTTP health check: sends a GET request and validates the response status.

use crds::units::{Address, StatusRange};
use http::{Request, Response, StatusCode, Version, header};
use http_body_util::Full;
use sidecar_net::{
    ConnectTarget, NegotiatedProtocol, Stream,
    http_client::{self, ResponseBody},
};
use url::{Position, Url};

use super::{ProbeError, Result};

/// The `User-Agent` of health-check requests.
pub const USER_AGENT: &str = concat!("sidecar/", env!("CARGO_PKG_VERSION"));

/// The request of an HTTP health check, and the statuses that count as healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpProbe {
    pub path: String,
    /// The `Host` to send. Defaults to the backend's address or DNS name.
    pub host: Option<String>,
    /// Whether `Host` defaults to the backend's DNS name, if it has one.
    pub host_defaults_to_dns_name: bool,
    /// Maximum number of redirects to follow. Only redirects to the same host are followed.
    pub max_redirects: u32,
    pub expected_statuses: Vec<StatusRange>,
}

impl HttpProbe {
    /// Runs the check. `connect` opens a new connection for each request.
    pub(super) async fn run<C: Future<Output = Result<(Stream, NegotiatedProtocol)>>>(
        &self,
        connect: impl Fn() -> C,
        target: ConnectTarget<'_>,
    ) -> Result<StatusCode> {
        let dns_host = || {
            target.host.filter(|_| self.host_defaults_to_dns_name).map(|name| host_with_port(name, target))
        };
        let host = self.host.clone().or_else(dns_host).unwrap_or_else(|| default_host(target.address));
        let mut path = self.path.clone();
        for _ in 0..=self.max_redirects {
            let (stream, version) = connect().await?;
            let response = self.send(stream, version, &host, &path).await?;
            if self.max_redirects == 0 || !is_redirect(response.status()) {
                return self.validate_status(response.status());
            }
            let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            match location.and_then(|location| redirect_path(location, &host, &path)) {
                Some(next) => path = next,
                // A server that redirects to another host counts as healthy.
                None => return Ok(response.status()),
            }
        }
        Err(ProbeError::TooManyRedirects(self.path.clone()))
    }

    async fn send(
        &self,
        stream: Stream,
        version: NegotiatedProtocol,
        host: &str,
        path: &str,
    ) -> Result<Response<ResponseBody>> {
        let request = Request::get(path).header(header::USER_AGENT, USER_AGENT);
        let request = match version {
            NegotiatedProtocol::Http1 => {
                request.header(header::HOST, host).header(header::CONNECTION, "close")
            }
            NegotiatedProtocol::Http2 => {
                let scheme = if stream.is_tls() { "https" } else { "http" };
                request.version(Version::HTTP_2).uri(format!("{scheme}://{host}{path}"))
            }
        };
        let request = request.body(Full::default()).map_err(|_| ProbeError::InvalidPath(path.to_owned()))?;
        // The body is never read.
        let result = http_client::send(stream, request, 0).await;
        result.map_err(|source| ProbeError::Http { path: path.to_owned(), source })
    }

    fn validate_status(&self, status: StatusCode) -> Result<StatusCode> {
        if self.expected_statuses.iter().any(|range| range.contains(status.as_u16())) {
            return Ok(status);
        }
        let expected: Vec<_> = self.expected_statuses.iter().map(StatusRange::to_string).collect();
        Err(ProbeError::UnexpectedStatus { path: self.path.clone(), status, expected: expected.join(" or ") })
    }
}

fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// Returns the path that a response redirects to, or `None` if the location is invalid or on another host.
fn redirect_path(location: &str, host: &str, path: &str) -> Option<String> {
    let mut base = Url::parse(&format!("http://{host}{path}")).ok()?;
    let target = base.join(location).ok()?;
    if target.scheme() != base.scheme() {
        // A URL omits its scheme's default port, so compare the ports under the same scheme.
        base = Url::parse(&format!("{}://{host}", target.scheme())).ok()?;
    }
    let is_same_host = target.host() == base.host() && target.port() == base.port();
    is_same_host.then(|| target[Position::BeforePath..Position::AfterQuery].to_owned())
}

/// Appends the target's port to `name`, unless it is the scheme's default port.
fn host_with_port(name: &str, target: ConnectTarget<'_>) -> String {
    let default_port = if target.tls.is_some() { 443 } else { 80 };
    match target.address.ip().map(|address| address.port()) {
        Some(port) if port != default_port => format!("{name}:{port}"),
        _ => name.to_owned(),
    }
}

/// Returns the default `Host` for an address. A Unix socket has no name, and servers behind one expect
/// `localhost`.
pub(super) fn default_host(address: &Address) -> String {
    address.ip().map_or_else(|| "localhost".to_owned(), |address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The relative references are examples from RFC 3986, section 5.4.
    #[test]
    fn resolves_redirect_locations() {
        for (location, expected) in [
            ("g", Some("/b/c/g")),
            ("./g", Some("/b/c/g")),
            ("../g", Some("/b/g")),
            ("g/h?y#s", Some("/b/c/g/h?y")),
            ("?y", Some("/b/c/d;p?y")),
            ("/g", Some("/g")),
            ("//a:8080/g", Some("/g")),
            ("http://A:8080", Some("/")),
            ("https://a:8080/g", Some("/g")),
            ("//other/g", None),
            ("http://a:9090/g", None),
            ("http://a/g", None),
        ] {
            assert_eq!(redirect_path(location, "a:8080", "/b/c/d;p?q").as_deref(), expected, "{location}");
        }
        assert_eq!(redirect_path("https://a:443/g", "a:443", "/").as_deref(), Some("/g"));
        assert_eq!(redirect_path("http://[::1]:80/g", "[::1]:80", "/").as_deref(), Some("/g"));
    }
}
