//! `operator probe URL`: polls a plain HTTP URL until it returns 200 or the timeout expires. For tests in an
//! image that has no shell.

use std::time::Duration;

use crds::units::redact_url;
use hyper::{StatusCode, Uri};
use operator_diagnosis::plain_http;
use tokio::time;

const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_BODY_BYTES: usize = 64 * 1024;

/// The reason that a probe failed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("{url} is not a plain HTTP URL; use one like http://service.namespace.svc:8080/readyz")]
    Url { url: String },
    #[error("{url} did not respond within {ATTEMPT_TIMEOUT:?}")]
    Timeout { url: String },
    #[error("{url} is unreachable")]
    Unreachable { url: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{url} returned {status}: {body}")]
    Status { url: String, status: StatusCode, body: String },
}

/// Requests `url` once a second until it returns 200, and returns the body. Fails with the last error after
/// 30 s.
pub async fn probe(url: &Uri) -> Result<String, ProbeError> {
    let deadline = time::Instant::now() + TOTAL_TIMEOUT;
    loop {
        let outcome = time::timeout(ATTEMPT_TIMEOUT, probe_once(url)).await;
        match outcome.unwrap_or_else(|_| Err(ProbeError::Timeout { url: display_url(url) })) {
            Err(error)
                if !matches!(error, ProbeError::Url { .. })
                    && time::Instant::now() + RETRY_INTERVAL < deadline =>
            {
                tracing::debug!(%error, "probe failed; retrying");
                time::sleep(RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn probe_once(url: &Uri) -> Result<String, ProbeError> {
    let (Some("http"), Some(host)) = (url.scheme_str(), url.host()) else {
        return Err(ProbeError::Url { url: display_url(url) });
    };
    let address = (host.trim_matches(['[', ']']), url.port_u16().unwrap_or(80));
    let authority = url.authority().map_or(host, |authority| authority.as_str());
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let (status, body) = plain_http::get(address, authority, path, MAX_BODY_BYTES)
        .await
        .map_err(|source| ProbeError::Unreachable { url: display_url(url), source })?;
    let body = String::from_utf8_lossy(&body).into_owned();
    if status == StatusCode::OK {
        Ok(body)
    } else {
        Err(ProbeError::Status { url: display_url(url), status, body })
    }
}

fn display_url(url: &Uri) -> String {
    redact_url(&url.to_string())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Starts a server that answers one connection with each of `statuses`, in order.
    async fn spawn_server(statuses: &'static [&'static str]) -> Uri {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/readyz", listener.local_addr().unwrap()).parse().unwrap();
        tokio::spawn(async move {
            for status in statuses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await.unwrap();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 4\r\n\r\nbody");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn returns_body_on_200() {
        assert_eq!(probe(&spawn_server(&["200 OK"]).await).await.unwrap(), "body");
    }

    #[tokio::test]
    async fn error_includes_status_and_body() {
        let error = probe_once(&spawn_server(&["503 Service Unavailable"]).await).await.unwrap_err();
        assert!(error.to_string().ends_with("returned 503 Service Unavailable: body"), "{error}");
    }

    #[tokio::test]
    async fn rejects_non_http_urls() {
        for url in ["https://localhost/", "/readyz"] {
            assert!(matches!(probe(&url.parse().unwrap()).await, Err(ProbeError::Url { .. })), "{url}");
        }
    }

    #[tokio::test]
    async fn error_redacts_url_credentials() {
        let url = "https://admin:hush@localhost/readyz?token=hush".parse().unwrap();
        let error = probe(&url).await.unwrap_err().to_string();
        assert!(error.starts_with("https://REDACTED@localhost/readyz?REDACTED is not"), "{error}");
    }
}
