//! Builds the request that the kubelet would send for an `httpGet` handler.

use std::net::SocketAddr;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Version,
    header::{
        ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, REFERER, TRAILER, TRANSFER_ENCODING,
        USER_AGENT,
    },
};
use k8s_openapi::api::core::v1::HTTPGetAction;
use percent_encoding::{percent_decode_str, percent_encode_byte};
use url::{Position, Url};

use super::BoxError;

/// The punctuation that Go does not escape in a path.
const PATH_PUNCTUATION: &[u8] = b"-_.~$&+,/:;=@";
/// Go also keeps this punctuation, but only if nothing else in the path needs escaping.
const TOLERATED_PUNCTUATION: &[u8] = b"!'()*[]%";

#[derive(Debug, Clone)]
pub(super) struct ProbeRequest {
    pub(super) is_https: bool,
    pub(super) address: SocketAddr,
    /// The path and query.
    target: String,
    host: String,
    headers: HeaderMap,
}

impl ProbeRequest {
    /// The request takes only one header from the caller: a `User-Agent` in the kubelet's format, because
    /// applications recognize probes by it.
    pub(super) fn new(
        action: &HTTPGetAction,
        address: SocketAddr,
        caller: &HeaderMap,
    ) -> Result<Self, BoxError> {
        let mut headers = HeaderMap::new();
        for header in action.http_headers.iter().flatten() {
            headers.append(
                HeaderName::try_from(&header.name)?,
                HeaderValue::try_from(header.value.trim_ascii())?,
            );
        }
        let agent = caller.get(USER_AGENT).filter(|agent| is_kubelet(agent.as_bytes())).cloned();
        let agent = agent.unwrap_or(HeaderValue::from_static("kube-probe/1"));
        for (name, default) in [(USER_AGENT, agent), (ACCEPT, HeaderValue::from_static("*/*"))] {
            // An empty value removes the header.
            if headers.entry(&name).or_insert(default).is_empty() {
                headers.remove(name);
            }
        }
        for name in [CONTENT_LENGTH, TRANSFER_ENCODING, TRAILER] {
            headers.remove(name);
        }
        let host = match headers.remove(HOST).filter(|host| !host.is_empty()) {
            Some(host) => String::from_utf8_lossy(host.as_bytes()).into_owned(),
            None => address.to_string(),
        };
        let (target, credentials) = parse_path(action.path.as_deref().unwrap_or_default());
        if let Some(credentials) = credentials {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            let token = BASE64_STANDARD
                .encode(percent_decode_str(&format!("{user}:{password}")).collect::<Vec<u8>>());
            headers.entry(AUTHORIZATION).or_insert(HeaderValue::try_from(format!("Basic {token}"))?);
        }
        Ok(Self { is_https: action.scheme.as_deref() == Some("HTTPS"), address, target, host, headers })
    }

    /// Returns the request that follows a redirect, or `None` if it leads to another host.
    pub(super) fn redirect(&self, location: &str) -> Result<Option<Self>, BoxError> {
        let current = Url::parse(&format!("{}://{}{}", self.scheme(), self.address, self.target))?;
        let url = current.join(location)?;
        if url.host() != current.host() {
            return Ok(None);
        }
        let port = url.port_or_known_default().filter(|_| matches!(url.scheme(), "http" | "https"));
        let mut next = self.clone();
        next.is_https = url.scheme() == "https";
        next.address.set_port(port.ok_or("redirected to an unsupported scheme")?);
        url[Position::BeforePath..Position::AfterQuery].clone_into(&mut next.target);
        // A custom `Host` applies only to relative redirects.
        if Url::parse(location).is_ok() || self.host == self.address.to_string() {
            next.host = next.address.to_string();
        }
        if next.is_https || !self.is_https {
            next.headers.entry(REFERER).or_insert(HeaderValue::try_from(current.as_str())?);
        }
        Ok(Some(next))
    }

    /// Returns the request for plain HTTP, without its credentials.
    pub(super) fn without_tls(mut self) -> Self {
        self.headers.remove(AUTHORIZATION);
        Self { is_https: false, ..self }
    }

    /// Encodes the request with Go's order and capitalization of headers.
    pub(super) fn to_http1(&self) -> Vec<u8> {
        let mut bytes = format!("GET {} HTTP/1.1\r\nHost: {}\r\n", self.target, self.host).into_bytes();
        let mut headers: Vec<(&HeaderName, &HeaderValue)> = self.headers.iter().collect();
        headers.sort_by_key(|&(name, _)| (*name != USER_AGENT, name.as_str()));
        for (name, value) in headers {
            let mut starts_word = true;
            for byte in name.as_str().bytes() {
                bytes.push(if starts_word { byte.to_ascii_uppercase() } else { byte });
                starts_word = byte == b'-';
            }
            bytes.extend([b": ", value.as_bytes(), b"\r\n"].concat());
        }
        let connection = self.headers.get(CONNECTION).map(|value| value.as_bytes().to_ascii_lowercase());
        if !matches!(connection.as_deref(), Some(b"close" | b"upgrade")) {
            bytes.extend(b"Connection: close\r\n");
        }
        bytes.extend(b"\r\n");
        bytes
    }

    pub(super) fn to_http2<B: Default>(&self) -> Result<Request<B>, BoxError> {
        let target = escape(self.target.bytes(), |byte| byte.is_ascii_graphic() && !b"\"<>".contains(&byte));
        let uri = format!("{}://{}{target}", self.scheme(), self.host);
        let mut request = Request::get(uri).version(Version::HTTP_2).body(B::default())?;
        request.headers_mut().clone_from(&self.headers);
        Ok(request)
    }

    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

fn is_kubelet(agent: &[u8]) -> bool {
    agent.starts_with(b"kube-")
        && agent.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-/.+".contains(byte))
}

/// Returns the request target and any `USER:PASSWORD`. The kubelet parses a handler's path as a URL and replaces
/// its scheme and host. Unlike the `url` crate, it keeps dot segments and does not escape the query.
fn parse_path(text: &str) -> (String, Option<&str>) {
    let url = text.split('#').next().unwrap_or_default();
    let (location, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let (authority, path) = split_authority(location);
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || PATH_PUNCTUATION.contains(&byte);
    let target = if url.bytes().any(|byte| byte.is_ascii_control()) || !path.split('%').skip(1).all(is_escape)
    {
        // The text is not a URL, so all of it counts as the path.
        escape(text.bytes(), is_plain)
    } else if path.bytes().all(|byte| is_plain(byte) || TOLERATED_PUNCTUATION.contains(&byte)) {
        format!("{path}{query}")
    } else {
        escape(percent_decode_str(path), is_plain) + query
    };
    let credentials = authority.rsplit_once('@').map(|(credentials, _)| credentials);
    (format!("/{}", target.strip_prefix('/').unwrap_or(&target)), credentials)
}

/// Splits a URL without a query into its authority, which may be empty, and its path.
fn split_authority(location: &str) -> (&str, &str) {
    let rest = match location.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') && rest.starts_with('/') => rest,
        _ if location.starts_with("///") => return ("", location),
        _ => location,
    };
    rest.strip_prefix("//").map_or(("", rest), |rest| rest.split_at(rest.find('/').unwrap_or(rest.len())))
}

fn escape(bytes: impl Iterator<Item = u8>, is_plain: impl Fn(u8) -> bool) -> String {
    let mut text = String::new();
    for byte in bytes {
        match is_plain(byte) {
            true => text.push(byte.into()),
            false => text.push_str(percent_encode_byte(byte)),
        }
    }
    text
}
