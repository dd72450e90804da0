//! Builds redirect responses by replacing parts of the request URL. Performs no I/O.

use crds::config::{RedirectScheme, RequestRedirect};
use http::StatusCode;
use sidecar_http_types::{
    message::RequestHead,
    reply::{LocalReply, TEXT_CONTENT_TYPE},
};

use super::edits::PathEdit;

#[derive(Debug)]
pub(super) struct Redirect {
    settings: RequestRedirect,
    path: Option<PathEdit>,
    status: StatusCode,
}

impl Redirect {
    pub(super) fn new(settings: &RequestRedirect) -> Self {
        Self {
            path: settings.path.as_ref().and_then(PathEdit::new),
            status: StatusCode::from_u16(settings.status_code).unwrap_or(StatusCode::FOUND),
            settings: settings.clone(),
        }
    }

    /// Builds the redirect response. `path` is the normalized path, of which `prefix_len` bytes matched.
    pub(super) fn build_response(
        &self,
        request: &RequestHead,
        is_tls: bool,
        path: &[u8],
        prefix_len: usize,
    ) -> LocalReply {
        let edited = self.path.as_ref().map(|edit| edit.apply(request, path, prefix_len));
        let target =
            String::from_utf8_lossy(edited.as_deref().unwrap_or_else(|| request.path())).into_owned();
        let location = format!("{}{target}", self.base_url(request, is_tls));
        LocalReply {
            status: self.status,
            extra_headers: format!("Location: {location}\r\n"),
            ..LocalReply::ok(TEXT_CONTENT_TYPE, format!("redirecting to {location}\n"))
        }
    }

    /// Returns the scheme, host and port of the redirect URL.
    fn base_url(&self, request: &RequestHead, is_tls: bool) -> String {
        let RequestRedirect { scheme, hostname, port, .. } = &self.settings;
        let authority = String::from_utf8_lossy(request.host());
        let (host, request_port) = match authority.rsplit_once(':') {
            // Ignore a colon inside an IPv6 address.
            Some((host, port)) if !port.contains(']') => (host, port.parse().ok()),
            _ => (&*authority, None),
        };
        let is_https = scheme.map_or(is_tls, |scheme| scheme == RedirectScheme::Https);
        let default_port = if is_https { 443 } else { 80 };
        let port = port.or(request_port.filter(|_| scheme.is_none())).filter(|port| *port != default_port);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let host = hostname.as_ref().map_or(host, |hostname| hostname.as_str());
        format!("{}://{host}{port}", if is_https { "https" } else { "http" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_replaces_only_configured_parts() {
        for (settings, host, is_tls, expected) in [
            ("{hostname: b.example}", "a", false, "302 http://b.example/x/y?q"),
            ("{hostname: b.example, statusCode: 301}", "a:8080", false, "301 http://b.example:8080/x/y?q"),
            ("{scheme: https}", "a:8080", false, "302 https://a/x/y?q"),
            ("{scheme: https, port: 8443}", "a", false, "302 https://a:8443/x/y?q"),
            ("{scheme: http, port: 80}", "a:443", true, "302 http://a/x/y?q"),
            ("{port: 443}", "[fd00::1]", true, "302 https://[fd00::1]/x/y?q"),
            ("{port: 8080}", "[fd00::1]:80", false, "302 http://[fd00::1]:8080/x/y?q"),
            (
                "{path: {type: ReplacePrefixMatch, replacePrefixMatch: /z}, statusCode: 308}",
                "a",
                false,
                "308 http://a/z/y?q",
            ),
        ] {
            let mut request = RequestHead::default();
            request
                .parse(format!("GET /x/y?q HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())
                .unwrap()
                .unwrap();
            let redirect = Redirect::new(&serde_yaml::from_str(settings).unwrap());
            let response = redirect.build_response(&request, is_tls, b"/x/y", 2);
            let (status, location) = expected.split_once(' ').unwrap();
            assert_eq!(response.status.as_str(), status, "{settings}");
            assert_eq!(response.extra_headers, format!("Location: {location}\r\n"), "{settings}");
        }
    }
}
