//! HTTP requests to the identity provider.

use std::time::Duration;

use bytes::Bytes;
use crds::{
    config::BackendTls,
    units::{HttpUrl, ValueError},
};
use form_urlencoded::Serializer;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use sidecar_net::remote::{RemoteEndpoint, RequestSpec};

use super::error_response::{Result, issuer_failure};
use crate::jwt::JwksRegistry;

/// Timeout for one request to the issuer.
pub(super) const ISSUER_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A page of 100 GitHub teams has several hundred kilobytes.
const MAX_RESPONSE_BYTES: usize = 2 << 20;

/// All but the unreserved characters of RFC 3986.
const RESERVED_CHARS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Sends requests with the issuer's TLS settings and a set of headers.
#[derive(Clone, getset::WithSetters)]
pub(super) struct ApiClient {
    pub(super) key_sets: JwksRegistry,
    tls: Option<BackendTls>,
    headers: HeaderMap,
    #[getset(set_with = "pub(super)")]
    timeout: Duration,
    uses_proxy: bool,
}

impl ApiClient {
    pub(super) fn new(key_sets: JwksRegistry, tls: Option<BackendTls>) -> Self {
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static("application/json"))]);
        Self { key_sets, tls, headers, timeout: ISSUER_REQUEST_TIMEOUT, uses_proxy: true }
    }

    /// Returns a copy that sends this `Authorization` header. Invalid credentials are omitted, so that the
    /// server rejects the request.
    pub(super) fn with_authorization(&self, scheme: &str, credentials: &str) -> Self {
        let mut client = self.clone();
        if let Ok(mut value) = HeaderValue::from_str(&format!("{scheme} {credentials}")) {
            value.set_sensitive(true);
            client.headers.insert(header::AUTHORIZATION, value);
        }
        client
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        self
    }

    /// Ignores the forward proxy of the environment.
    pub(super) fn without_proxy(self) -> Self {
        Self { uses_proxy: false, ..self }
    }

    /// Sends a GET request and returns the response, whatever its status.
    pub(super) async fn get(&self, url: &str) -> Result<Response<Bytes>> {
        self.send(url, Method::GET, Bytes::new()).await
    }

    /// Sends a GET request. Fails unless the response is a 2xx with a JSON body.
    pub(super) async fn get_json(&self, url: &str) -> Result<Value> {
        parse_json(url, &self.get(url).await?)
    }

    pub(super) async fn post_form(&self, url: &str, form: &[(&str, &str)]) -> Result<Response<Bytes>> {
        let body = Serializer::new(String::new()).extend_pairs(form).finish();
        let client = self.clone().with_header("content-type", "application/x-www-form-urlencoded");
        client.send(url, Method::POST, body.into()).await
    }

    pub(super) async fn post_json(&self, url: &str, body: &Value) -> Result<Value> {
        let client = self.clone().with_header("content-type", "application/json");
        parse_json(url, &client.send(url, Method::POST, body.to_string().into()).await?)
    }

    pub(super) fn endpoint(&self, url: &str) -> Result<RemoteEndpoint> {
        let url = url.parse().map_err(|error: ValueError| issuer_failure(error.to_string()))?;
        let endpoint = self.key_sets.http_client(url, self.tls.as_ref());
        let endpoint = endpoint.map_err(|problem| issuer_failure(problem.to_string()))?;
        Ok(if self.uses_proxy { endpoint.with_proxy() } else { endpoint })
    }

    async fn send(&self, url: &str, method: Method, body: Bytes) -> Result<Response<Bytes>> {
        let endpoint = self.endpoint(url)?;
        let headers = self.headers.clone();
        let spec =
            RequestSpec { headers, body, ..RequestSpec::new(method, self.timeout, MAX_RESPONSE_BYTES) };
        endpoint.send(spec).await.map_err(|error| issuer_failure(format!("{}: {error}", endpoint.url())))
    }
}

/// Returns the JSON body of a successful response from `url`.
pub(super) fn parse_json(url: &str, response: &Response<Bytes>) -> Result<Value> {
    let status = response.status();
    let body = status.is_success().then(|| serde_json::from_slice(response.body()).ok()).flatten();
    body.ok_or_else(|| {
        let url = without_query(url);
        issuer_failure(format!("{url} returned {status} instead of JSON data; check the URL and the scopes"))
    })
}

/// Returns a URL for use in messages. Its query may contain a token.
pub(super) fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

/// Returns the scheme, host and port of a URL.
pub(super) fn origin(url: &HttpUrl) -> String {
    format!("{}://{}", if url.is_secure() { "https" } else { "http" }, url.authority())
}

/// Appends an encoded query to a URL that may already have one.
pub(super) fn append_query(url: &str, query: &str) -> String {
    format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' })
}

/// Percent-encodes a path segment or a query value.
pub(super) fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, RESERVED_CHARS).to_string()
}
