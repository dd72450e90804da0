//! External authorization. Sends the request's headers to a service in a GET request, and allows or denies
//! based on its response.

use std::{
    fmt::Write as _,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use crds::config::ExternalAuth;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use sidecar_base::problem::{Problem, REPORT_BUG_REMEDY};
use sidecar_http_types::{
    message::{CLIENT_ID_HEADER, is_equivalent_header_name, write_header_line},
    reply::{HTML_CONTENT_TYPE, LocalReply, Rejection, TEXT_CONTENT_TYPE},
};
use sidecar_net::remote::{RemoteEndpoint, RequestSpec};
use tokio::runtime::Handle;

use super::{AuthCheck, AuthContext, AuthDecision, AuthMethod, AuthorizedClient, jwt::JwksRegistry};

/// Maximum size of the service's response, which may be relayed to the client.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Client headers that are replaced or omitted in the authorization request. Some services trust these
/// headers, so a client could otherwise forge them to get a different request authorized.
const RESERVED_HEADERS: [&str; 18] = [
    CLIENT_ID_HEADER,
    "content-length",
    "content-encoding",
    "content-type",
    "expect",
    "forwarded",
    "host",
    "range",
    "transfer-encoding",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-proto",
    "x-forwarded-uri",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
    "x-real-ip",
];

/// Headers that are relayed to the client when the authorization service denies a request.
const DENIAL_HEADERS: [HeaderName; 5] = [
    header::LOCATION,
    header::SET_COOKIE,
    header::WWW_AUTHENTICATE,
    header::CACHE_CONTROL,
    header::RETRY_AFTER,
];

/// The error shown to clients. It must not reveal details of the service.
const UNAVAILABLE_MESSAGE: &str =
    "the external authorization request failed; see the sidecar's log for details";

#[derive(Debug)]
pub(super) struct ExtAuthzClient {
    pub(super) settings: Arc<ExternalAuth>,
    remote: Arc<RemoteEndpoint>,
    control_runtime: Handle,
    /// Whether the last authorization request failed.
    failing: AtomicBool,
}

impl ExtAuthzClient {
    pub(super) fn new(settings: &ExternalAuth, key_sets: &JwksRegistry) -> Result<Self, Problem> {
        let control_runtime = Handle::try_current()
            .map_err(|_| Problem::new("no async runtime is available", REPORT_BUG_REMEDY))?;
        let remote = key_sets.http_client(settings.url.clone(), settings.tls.as_ref())?;
        Ok(Self {
            settings: Arc::new(settings.clone()),
            remote: Arc::new(remote.with_pool()),

            control_runtime,
            failing: AtomicBool::new(false),
        })
    }

    pub(super) fn authorize(&self, context: &AuthContext<'_>) -> AuthCheck<'_> {
        let mut spec = RequestSpec::new(Method::GET, self.settings.timeout.as_std(), MAX_RESPONSE_BYTES);
        spec.headers = authz_request_headers(context);
        AuthCheck::Pending(Box::pin(async move {
            let remote = Arc::clone(&self.remote);
            let response = self.control_runtime.spawn(async move { remote.send(spec).await }).await;
            let reason = match response {
                Ok(Ok(response)) if response.status().is_server_error() => {
                    format!("service returned {}", response.status())
                }
                Ok(Ok(response)) => {
                    if self.failing.swap(false, Ordering::Relaxed) {
                        tracing::info!(url = self.remote.url(), "external authorization service recovered");
                    }
                    return Some(self.decide(&response));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the sidecar is shutting down".to_owned(),
            };
            if !self.failing.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    url = self.remote.url(),
                    reason,
                    "external authorization failed; rejecting requests that depend on it"
                );
            }
            Some(AuthDecision::Deny(Rejection::AuthUnavailable(UNAVAILABLE_MESSAGE.to_owned())))
        }))
    }

    fn decide(&self, response: &Response<Bytes>) -> AuthDecision {
        if !response.status().is_success() {
            return AuthDecision::Respond(denial_response(response));
        }
        let mut lines = Vec::new();
        let mut name = None;
        for header in &self.settings.response_headers {
            for value in response.headers().get_all(header.as_str()) {
                name = name.or_else(|| Some(String::from_utf8_lossy(value.as_bytes())));
                write_header_line(&mut lines, header, value);
            }
        }
        let client = AuthorizedClient::new(name.as_deref(), AuthMethod::External(Arc::clone(&self.settings)));
        // Services renew their session cookie in a response that allows the request.
        let cookies = header_lines(response, &[header::SET_COOKIE]);
        AuthDecision::Allow(AuthorizedClient {
            request_headers: Some(Rc::from(lines)),
            response_headers: Some(Rc::from(cookies)),
            ..client
        })
    }
}

/// Builds the headers of the authorization request.
fn authz_request_headers(context: &AuthContext<'_>) -> HeaderMap {
    let AuthContext { request, original_client: origin, .. } = context;
    let mut headers = HeaderMap::new();
    for (name, value) in request.fields.end_to_end() {
        let is_reserved = RESERVED_HEADERS.iter().any(|reserved| is_equivalent_header_name(name, reserved));
        if let (Ok(name), Ok(value), false) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value), is_reserved)
        {
            headers.append(name, value);
        }
    }
    let address = origin.address.map(|address| address.to_canonical().to_string()).unwrap_or_default();
    let scheme: &[u8] = if origin.is_tls { b"https" } else { b"http" };
    for (name, value) in [
        ("x-forwarded-method", request.method()),
        ("x-forwarded-proto", scheme),
        ("x-forwarded-host", request.host()),
        ("x-forwarded-uri", request.path()),
        ("x-forwarded-for", address.as_bytes()),
        ("x-real-ip", address.as_bytes()),
    ] {
        if let Ok(value) = HeaderValue::from_bytes(value) {
            headers.insert(name, value);
        }
    }
    if let Some(Ok(id)) = context.peer.client_id().map(HeaderValue::from_str) {
        headers.insert(CLIENT_ID_HEADER, id);
    }
    headers
}

/// Serializes the response's headers that have one of these names.
fn header_lines(response: &Response<Bytes>, names: &[HeaderName]) -> String {
    let mut fields = String::new();
    for name in names {
        for value in response.headers().get_all(name) {
            let value = String::from_utf8_lossy(value.as_bytes());
            // Writing to a String cannot fail.
            let _ = write!(fields, "{name}: {value}\r\n");
        }
    }
    fields
}

/// Converts the service's denial into a response for the client.
fn denial_response(response: &Response<Bytes>) -> LocalReply {
    let fields = header_lines(response, &DENIAL_HEADERS);
    let mime_type =
        response.headers().get(header::CONTENT_TYPE).and_then(|mime_type| mime_type.to_str().ok());
    let content_type = match mime_type.and_then(|mime_type| mime_type.split(';').next()) {
        Some("text/html") => HTML_CONTENT_TYPE,
        Some("application/json") => "application/json",
        _ => TEXT_CONTENT_TYPE,
    };
    let body = String::from_utf8_lossy(response.body()).into_owned();
    LocalReply { status: response.status(), extra_headers: fields, ..LocalReply::ok(content_type, body) }
}
