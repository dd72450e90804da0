//! The client for the operator's certificate endpoint. The operator ignores names in the CSR and derives them
//! from the token.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::{names::identity::ISSUE_CERTIFICATE_PATH, units::HttpUrl};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::RootCertStore;
use sidecar_base::{
    problem::{Problem, REPORT_BUG_REMEDY},
    watched_file,
};
use sidecar_net::{
    dns::DnsResolver,
    remote::{RemoteEndpoint, RequestSpec},
    tls::TlsClient,
};

/// Timeout for a certificate request, including the time that the operator needs to verify the token with the
/// API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the issuer's response. A chain of three certificates takes about 3 KiB.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const MAX_TOKEN_BYTES: u64 = 64 * 1024;
/// Maximum number of characters of an error response to report.
const MAX_ERROR_TEXT_CHARS: usize = 300;

const PEM_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/x-pem-file");

/// An error obtaining an identity certificate.
#[derive(Debug)]
pub(super) struct CertificateIssuanceError {
    pub(super) problem: Problem,
    /// How long the issuer asked the sidecar to wait.
    pub(super) retry_after: Option<Duration>,
}

impl From<Problem> for CertificateIssuanceError {
    fn from(problem: Problem) -> Self {
        Self { problem, retry_after: None }
    }
}

pub(super) fn generation_problem(cause: rcgen::Error) -> Problem {
    Problem::new(format!("failed to generate a key or certificate request ({cause})"), REPORT_BUG_REMEDY)
}

pub(super) struct IssuerClient {
    pub(super) token_path: PathBuf,
    pub(super) dns: Arc<dyn DnsResolver>,
}

impl IssuerClient {
    /// Requests a certificate for `key` and returns the PEM chain. `url` is the operator's URL, and its
    /// server certificate is verified against `roots`.
    pub(super) async fn request_certificate(
        &self,
        url: &HttpUrl,
        roots: Arc<RootCertStore>,
        key: &KeyPair,
    ) -> Result<Bytes, CertificateIssuanceError> {
        let url = certificate_endpoint_url(url);
        let mut request = CertificateParams::default();
        request.distinguished_name = DistinguishedName::new();
        let request = request.serialize_request(key).and_then(|csr| csr.pem()).map_err(generation_problem)?;
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, self.authorization_header()?);
        headers.insert(header::CONTENT_TYPE, PEM_CONTENT_TYPE);
        let spec = RequestSpec::new(Method::POST, REQUEST_TIMEOUT, MAX_RESPONSE_BYTES);
        let spec = RequestSpec { headers, body: request.into(), ..spec };
        let remote =
            RemoteEndpoint::new(url, Some(Arc::new(TlsClient::from_roots(roots)?)), Arc::clone(&self.dns))
                .outside_mesh();
        let url = remote.url();
        let response = remote.send(spec).await.map_err(|error| Problem::from(&error).with_context(url))?;
        if response.status() == StatusCode::OK {
            return Ok(response.into_body());
        }
        let retry_after = response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        let message = format!("{url} returned {}: {}", response.status(), error_reason(response.body()));
        let retry_after = retry_after.and_then(|value| value.parse().ok()).map(Duration::from_secs);
        Err(CertificateIssuanceError { problem: Problem::new(message, ""), retry_after })
    }

    /// Builds the `Authorization` header. The token is read each time, because the kubelet rotates it.
    fn authorization_header(&self) -> Result<HeaderValue, Problem> {
        let path = self.token_path.display().to_string();
        let token = watched_file::read(&path, MAX_TOKEN_BYTES).map_err(|cause| {
            let remedy = "check the sidecar's token volume, and restart the pod";
            Problem::new(format!("failed to read the pod's token ({cause})"), remedy)
        })?;
        let value = [b"Bearer ", token.trim_ascii()].concat();
        let mut value = HeaderValue::from_bytes(&value).map_err(|_| {
            Problem::new(format!("the token in {path} contains invalid characters"), "restart the pod")
        })?;
        value.set_sensitive(true);
        Ok(value)
    }
}

fn certificate_endpoint_url(url: &HttpUrl) -> HttpUrl {
    let text = format!("{}{ISSUE_CERTIFICATE_PATH}", url.as_str().trim_end_matches('/'));
    // Parsing fails only if the appended path makes the URL too long. Fall back to the base URL, so that the
    // request fails with an error from the server.
    text.parse().unwrap_or_else(|_| url.clone())
}

/// Returns the first line of an error response, which holds the cause and a remedy.
fn error_reason(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let line = text.lines().next().unwrap_or_default();
    line.chars().filter(|c| !c.is_control()).take(MAX_ERROR_TEXT_CHARS).collect()
}
