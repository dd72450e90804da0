//! The HTTP transport for requests to a CA. All of them, including those from `instant_acme`, go through the
//! sidecar's HTTP client and are subject to its limits.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::units::HttpUrl;
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::{BodyExt, Collected, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use sidecar_base::clock::now;
use sidecar_net::{
    dns::DnsResolver,
    remote::{RemoteEndpoint, RemoteError, RequestSpec},
    tls::TlsClient,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 256 * 1024;

/// The HTTP client for one CA. Clones share the header values recorded from the last response.
#[derive(Clone, derive_ctor::ctor)]
pub(super) struct AcmeTransport {
    tls: Arc<TlsClient>,
    dns: Arc<dyn DnsResolver>,
    #[ctor(default)]
    last_response: Arc<Mutex<AcmeResponseMetadata>>,
}

/// Values from the headers of the last response, which `instant_acme` does not expose.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AcmeResponseMetadata {
    /// Seconds by which the local clock was ahead of the server's.
    pub(super) clock_skew_secs: i64,
    /// The `Retry-After` value of the response.
    pub(super) retry_after: Option<Duration>,
}

impl AcmeTransport {
    pub(super) fn last_response_metadata(&self) -> AcmeResponseMetadata {
        *self.last_response.lock()
    }

    /// Fetches a JSON document with an unauthenticated GET.
    pub(super) async fn fetch_json<T: DeserializeOwned>(&self, url: &HttpUrl) -> Result<T, Error> {
        let response = self.send(url.clone(), Method::GET, HeaderMap::new(), Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(Error::Api(serde_json::from_slice(response.body())?));
        }
        Ok(serde_json::from_slice(response.body())?)
    }

    async fn send(
        &self,
        url: HttpUrl,
        method: Method,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, Error> {
        let max_response_bytes = MAX_RESPONSE_BYTES;
        let spec = RequestSpec { method, headers, body, timeout: REQUEST_TIMEOUT, max_response_bytes };
        let remote =
            RemoteEndpoint::new(url, Some(Arc::clone(&self.tls)), Arc::clone(&self.dns)).with_proxy();
        let response = remote.send(spec).await.map_err(|error| Error::Other(error.into()))?;
        let status = response.status();
        let headers = response.headers();
        let retry_after = headers.get(header::RETRY_AFTER).and_then(sidecar_net::remote::parse_retry_after);
        let date =
            headers.get(header::DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let date = date.and_then(|date| date.duration_since(std::time::UNIX_EPOCH).ok());
        *self.last_response.lock() = AcmeResponseMetadata {
            clock_skew_secs: date.map_or(0, |date| now() - i64::try_from(date.as_secs()).unwrap_or(i64::MAX)),
            retry_after,
        };
        let content_type = headers
            .get(header::CONTENT_TYPE)
            .and_then(|content_type| content_type.to_str().ok())
            .unwrap_or_default();
        // ACME errors are JSON, so any other error response comes from a proxy or a non-ACME server. Report
        // its HTTP status instead of a JSON parse error.
        if (status.is_client_error() || status.is_server_error()) && !content_type.contains("json") {
            return Err(Error::Other(RemoteError::Status { status, retry_after }.into()));
        }
        Ok(response)
    }
}

impl HttpClient for AcmeTransport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let url = head.uri.to_string().parse::<HttpUrl>().map_err(|error| Error::Other(error.into()))?;
            // The sidecar's HTTP client adds its own `User-Agent`.
            head.headers.remove(header::USER_AGENT);
            let body = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
            Ok(transport.send(url, head.method, head.headers, body).await?.map(Full::new).into())
        })
    }
}
