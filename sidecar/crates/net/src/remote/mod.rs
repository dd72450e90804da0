//! An HTTP client for the sidecar's own requests to external servers. One timeout covers the DNS lookup,
//! connect, request and response, and the response size is limited. It runs on the control runtime and never
//! blocks a client request.

mod bypass;
mod pool;
mod proxy;
mod proxy_env;
mod server;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::units::HttpUrl;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use sidecar_base::problem::Problem;
use tokio::time::{Instant, timeout_at};

use self::pool::{Connection, Pool};
pub use self::{
    proxy::Proxy,
    proxy_env::{configured_proxy, select_proxy},
    server::{RemoteServer, ResolveError},
};
use crate::{
    dns::DnsResolver,
    tls::{TlsClient, TlsPeer},
};

/// A URL, with the TLS and DNS settings for connecting to it.
#[derive(derive_more::Debug)]
#[debug("Remote({:?})", self.url())]
pub struct RemoteEndpoint {
    url: HttpUrl,
    tls: Option<Arc<TlsClient>>,
    dns: Arc<dyn DnsResolver>,
    /// Whether `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` apply.
    honors_proxy_env: bool,
    uses_mesh: bool,
    /// `None` if each request has a connection of its own.
    pool: Option<Pool>,
}

/// A request to a [`RemoteEndpoint`], with its limits.
#[derive(Debug, Clone, derive_ctor::ctor)]
pub struct RequestSpec {
    pub method: Method,
    #[ctor(default)]
    pub headers: HeaderMap,
    #[ctor(default)]
    pub body: Bytes,
    /// Timeout for the entire request, including connecting.
    pub timeout: Duration,
    /// Maximum size of the response body.
    pub max_response_bytes: usize,
}

/// The reason why a request failed. Never includes headers, which may contain secrets.
#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub enum RemoteError {
    Lookup(ResolveError),
    Connect(#[source] io::Error),
    Http(#[source] hyper::Error),
    Body(Box<dyn std::error::Error + Send + Sync>),
    Status {
        status: StatusCode,
        /// The delay requested by the `Retry-After` header.
        retry_after: Option<Duration>,
    },
    TooLong(usize),
    /// The response did not arrive in time. The server may still be processing the request.
    TimedOut(Duration),
    Request(#[from] http::Error),
}

impl From<&RemoteError> for Problem {
    fn from(error: &RemoteError) -> Self {
        let (message, remedy) = match error {
            RemoteError::Lookup(error) => (error.to_string(), ""),
            RemoteError::Connect(error) => (
                format!("cannot connect ({error})"),
                "check the URL, and that the pod is allowed to reach it",
            ),
            RemoteError::Http(error) => (
                format!("the request failed ({})", describe_hyper_error(error)),
                "check that the URL points to an HTTP server",
            ),
            RemoteError::Body(error) => (format!("failed to read the response body ({error})"), ""),
            RemoteError::Status { status, .. } => (format!("the server returned {status}"), "check the URL"),
            RemoteError::TooLong(max_bytes) => {
                (format!("the response exceeds {max_bytes} bytes"), "check the URL")
            }
            RemoteError::TimedOut(limit) => {
                (format!("the server did not respond within {} s", limit.as_secs_f32()), "")
            }
            RemoteError::Request(error) => {
                (format!("failed to build the request ({error})"), "correct the headers")
            }
        };
        Self::new(message, remedy)
    }
}

/// Returns the underlying cause of a hyper error, whose own message only names the failed operation.
pub fn describe_hyper_error(error: &hyper::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

impl RemoteEndpoint {
    /// Creates an endpoint. `tls` is required for `https` URLs.
    pub fn new(url: HttpUrl, tls: Option<Arc<TlsClient>>, dns: Arc<dyn DnsResolver>) -> Self {
        Self { url, tls, dns, honors_proxy_env: false, uses_mesh: true, pool: None }
    }

    /// Sends requests through the forward proxy that the environment selects for the URL, if any.
    #[must_use]
    pub fn with_proxy(self) -> Self {
        Self { honors_proxy_env: true, ..self }
    }

    /// Never asks the mesh about the server, for requests that the mesh itself depends on.
    #[must_use]
    pub fn outside_mesh(self) -> Self {
        Self { uses_mesh: false, ..self }
    }

    /// Reuses connections. Requests must be idempotent, because one is repeated on a new connection if the server
    /// closes an idle one without responding.
    #[must_use]
    pub fn with_pool(self) -> Self {
        Self { pool: Some(Pool::default()), ..self }
    }

    /// Returns the URL for use in messages, without the query, which may contain secrets.
    pub fn url(&self) -> &str {
        self.url.without_query()
    }

    /// Sends a request and returns the response body. Fails unless the status is 2xx.
    pub async fn fetch(&self, spec: RequestSpec) -> Result<Bytes, RemoteError> {
        let response = self.execute(spec, |status| status.is_success()).await?;
        Ok(response.into_body())
    }

    /// Sends a request and returns the response regardless of its status, for servers that describe errors in
    /// the body.
    pub async fn send(&self, spec: RequestSpec) -> Result<Response<Bytes>, RemoteError> {
        self.execute(spec, |_| true).await
    }

    /// Sends a request and returns the response if `accept_status` allows its status.
    async fn execute(
        &self,
        spec: RequestSpec,
        accept_status: fn(StatusCode) -> bool,
    ) -> Result<Response<Bytes>, RemoteError> {
        let deadline = Instant::now() + spec.timeout;
        let exchange =
            |connection| timeout_at(deadline, self.exchange(connection, spec.clone(), accept_status));
        if let Some(connection) = self.pool.as_ref().and_then(Pool::checkout) {
            match exchange(connection).await.map_err(|_| RemoteError::TimedOut(spec.timeout))? {
                Err(RemoteError::Http(_)) => {}
                result => return result,
            }
        }
        let connection = timeout_at(deadline, self.connect(spec.timeout)).await;
        let connection = connection.map_err(|_| RemoteError::Connect(io::ErrorKind::TimedOut.into()))??;
        exchange(connection).await.map_err(|_| RemoteError::TimedOut(spec.timeout))?
    }

    /// Sends the request and reads the response. Only a complete exchange returns the connection to the pool.
    async fn exchange(
        &self,
        mut connection: Connection,
        spec: RequestSpec,
        accept_status: fn(StatusCode) -> bool,
    ) -> Result<Response<Bytes>, RemoteError> {
        let max_bytes = spec.max_response_bytes;
        let request = self.build_request(connection.forward_proxy, spec)?;
        let response = connection.sender.send_request(request).await.map_err(RemoteError::Http)?;
        if let Some(proxy) = connection.forward_proxy {
            proxy.check_authorized(response.status()).map_err(RemoteError::Connect)?;
        }
        if !accept_status(response.status()) {
            let retry_after = response.headers().get(header::RETRY_AFTER).and_then(parse_retry_after);
            return Err(RemoteError::Status { status: response.status(), retry_after });
        }
        let (head, body) = response.into_parts();
        let body = Limited::new(body, max_bytes).collect().await;
        let body = body.map_err(|error| to_body_error(error, max_bytes))?;
        if let Some(pool) = &self.pool {
            pool.put(connection);
        }
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn build_request(
        &self,
        forward_proxy: Option<&Proxy>,
        spec: RequestSpec,
    ) -> Result<Request<Full<Bytes>>, RemoteError> {
        let target = if forward_proxy.is_some() { self.url.as_str() } else { self.url.path() };
        let mut request = Request::builder().method(&spec.method).uri(target);
        if let Some(headers) = request.headers_mut() {
            *headers = spec.headers;
            if let Some(proxy) = forward_proxy {
                proxy.authorize(headers);
            }
            headers.insert(
                header::HOST,
                HeaderValue::from_str(self.url.authority()).map_err(http::Error::from)?,
            );
            let agent = HeaderValue::from_static(concat!("sidecar/", env!("CARGO_PKG_VERSION")));
            headers.entry(header::USER_AGENT).or_insert(agent);
            if self.pool.is_none() {
                headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            // hyper omits `Content-Length` for an empty body, but some servers reject a POST without it.
            if !matches!(spec.method, Method::GET | Method::HEAD) {
                headers.insert(header::CONTENT_LENGTH, spec.body.len().into());
            }
        }
        Ok(request.body(Full::new(spec.body))?)
    }

    /// Connects to the server, directly or through a proxy.
    async fn connect(&self, limit: Duration) -> Result<Connection, RemoteError> {
        let Self { url, dns, .. } = self;
        let proxy = match self.honors_proxy_env {
            true => select_proxy(url.is_secure(), url.host(), url.port(), &**dns).await,
            false => Ok(None),
        };
        let proxy = proxy.map_err(RemoteError::Connect)?;
        let tls = self.tls.as_ref().map(|client| TlsPeer::for_host(Arc::clone(client), url.host()));
        let server = RemoteServer {
            host: url.host(),
            port: url.port(),
            tls: tls.as_ref(),
            alpn: &[b"http/1.1"],
            dns: &**dns,
            uses_mesh: self.uses_mesh,
        };
        // Use a slightly shorter timeout for the proxy, so that the error names the proxy if it does not
        // respond.
        let limit = if proxy.is_some() { limit.mul_f32(0.9) } else { limit };
        match server.connect(proxy, limit).await {
            Ok(stream) => {
                Connection::new(stream, proxy.filter(|_| tls.is_none())).await.map_err(RemoteError::Http)
            }
            Err(error) => Err(error.downcast().map_or_else(RemoteError::Connect, RemoteError::Lookup)),
        }
    }
}

fn to_body_error(error: Box<dyn std::error::Error + Send + Sync>, max_bytes: usize) -> RemoteError {
    if error.is::<LengthLimitError>() { RemoteError::TooLong(max_bytes) } else { RemoteError::Body(error) }
}

/// Parses a `Retry-After` value, which is a number of seconds or a date (RFC 9110, section 10.2.3).
pub fn parse_retry_after(value: &HeaderValue) -> Option<Duration> {
    let value = value.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let time = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value).ok()?;
    Duration::try_from(time.duration_since(jiff::Timestamp::now())).ok()
}
