//! Sends a single reload notification to an application, by HTTP request or signal.

use std::{io, path::PathBuf, sync::Arc};

use crds::{
    config::{BackendTls, Reload, ReloadAction, ReloadMethod},
    units::Duration,
};
use http::Method;
use sidecar_base::problem::Problem;
use sidecar_net::{
    dns::DnsResolver,
    remote::{RemoteEndpoint, RemoteError, RequestSpec},
    tls::TlsStore,
};
use tokio::task::spawn_blocking;

use super::signal::{SignalError, SignalTarget};

/// Maximum response body size to read. Only the status code matters.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// The reason why a reload notification failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReloadError {
    #[error("{method} {url}: {source}")]
    Request { method: Method, url: String, source: RemoteError },
    #[error("{method} {url}: no response within {limit}; if reloading takes longer, raise reload.timeout")]
    TimedOut { method: Method, url: String, limit: Duration },
    #[error(transparent)]
    Signal(#[from] SignalError),
    #[error("failed to set up TLS ({0})")]
    Tls(#[from] Problem),
}

impl ReloadError {
    /// Returns whether the error means that the application is not running. In that case it will read the new
    /// file when it starts.
    pub(super) fn is_not_running(&self) -> bool {
        match self {
            Self::Request { source: RemoteError::Connect(error), .. } => {
                error.kind() == io::ErrorKind::ConnectionRefused
            }
            Self::Signal(error) => error.is_not_running(),
            _ => false,
        }
    }

    /// Returns whether the application may still be reloading after the request timed out.
    pub(super) fn may_be_in_flight(&self) -> bool {
        matches!(self, Self::TimedOut { .. })
    }
}

/// TLS and DNS services for making reload requests.
#[derive(Clone)]
pub(super) struct HttpContext {
    pub(super) tls: TlsStore,
    pub(super) dns: Arc<dyn DnsResolver>,
}

/// A prepared reload notification: an HTTP request, or a signal and its target process.
pub(super) enum ReloadNotification {
    Request(RemoteEndpoint, Method, Duration),
    Signal(Arc<SignalTarget>),
    Noop,
}

impl ReloadNotification {
    /// Prepares a notification. Call this after the files have been replaced.
    pub(super) async fn new(reload: &Reload, http: &HttpContext) -> Result<Self, ReloadError> {
        Ok(match reload.action() {
            Some(ReloadAction::HttpRequest(url, method)) => {
                let tls = url.is_secure().then(|| http.tls.client(&BackendTls::default())).transpose()?;
                let method = match method {
                    ReloadMethod::Post => Method::POST,
                    ReloadMethod::Put => Method::PUT,
                    ReloadMethod::Get => Method::GET,
                };
                let remote = RemoteEndpoint::new(url.clone(), tls, Arc::clone(&http.dns));
                Self::Request(remote, method, reload.timeout())
            }
            Some(ReloadAction::Signal(signal, process, pid_file)) => {
                let process = process.to_owned();
                let pid_file = pid_file.map(PathBuf::from);
                let lookup = spawn_blocking(move || SignalTarget::new(signal, &process, pid_file));
                // The task only fails during shutdown.
                lookup.await.map_or(Self::Noop, |recipient| Self::Signal(Arc::new(recipient)))
            }
            None => Self::Noop,
        })
    }

    pub(super) async fn send(&self) -> Result<(), ReloadError> {
        match self {
            Self::Request(remote, method, limit) => {
                let spec = RequestSpec::new(method.clone(), limit.as_std(), MAX_RESPONSE_BYTES);
                let url = || remote.url().to_owned();
                match remote.fetch(spec).await {
                    // The status indicated success, so errors in the body do not matter.
                    Ok(_) | Err(RemoteError::TooLong(_) | RemoteError::Body(_)) => Ok(()),
                    Err(RemoteError::TimedOut(_)) => {
                        Err(ReloadError::TimedOut { method: method.clone(), url: url(), limit: *limit })
                    }
                    Err(source) => Err(ReloadError::Request { method: method.clone(), url: url(), source }),
                }
            }
            Self::Signal(recipient) => {
                let recipient = Arc::clone(recipient);
                Ok(spawn_blocking(move || recipient.notify()).await.unwrap_or(Ok(()))?)
            }
            Self::Noop => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Write},
        net::TcpListener,
        thread,
    };

    use serde_json::json;

    use super::*;
    use sidecar_net::dns::SystemDns;

    fn http_context() -> HttpContext {
        HttpContext { tls: TlsStore::default(), dns: Arc::new(SystemDns::default()) }
    }

    fn reload(settings: serde_json::Value) -> Reload {
        serde_json::from_value(settings).unwrap()
    }

    /// Serves one connection with `response`. The thread returns the request line and the `content-length`
    /// header.
    fn serve_once(response: &'static str) -> (String, thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = move || {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut lines = Vec::new();
            while lines.last().is_none_or(|line: &String| line != "\r\n") {
                let mut line = String::new();
                assert!(stream.read_line(&mut line).unwrap() > 0);
                lines.push(line);
            }
            stream.get_mut().write_all(response.as_bytes()).unwrap();
            let length = lines.iter().find(|line| line.starts_with("content-length"));
            format!("{} {}", lines[0].trim_end(), length.map_or("", |length| length.trim_end()))
        };
        (address, thread::spawn(serve))
    }

    async fn send(settings: serde_json::Value) -> Result<(), ReloadError> {
        ReloadNotification::new(&reload(settings), &http_context()).await.unwrap().send().await
    }

    #[tokio::test]
    async fn success_status_ignores_body_errors() {
        // The application restarts and truncates its response.
        let (address, served) = serve_once("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nreloading");
        send(json!({"url": format!("http://{address}/reload?key=secret")})).await.unwrap();
        assert_eq!(served.join().unwrap(), "POST /reload?key=secret HTTP/1.1 content-length: 0");

        let (address, served) = serve_once("HTTP/1.1 204 No Content\r\n\r\n");
        send(json!({"url": format!("http://{address}/"), "method": "PUT"})).await.unwrap();
        assert_eq!(served.join().unwrap(), "PUT / HTTP/1.1 content-length: 0");
    }

    #[tokio::test]
    async fn error_omits_url_query() {
        let (address, served) = serve_once("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
        let url = format!("http://{address}/reload?key=secret");
        let error = send(json!({"url": url, "method": "GET"})).await.unwrap_err();
        assert!(!error.is_not_running() && !error.may_be_in_flight());
        let error = error.to_string();
        assert!(
            error.starts_with(&format!("GET http://{address}/reload: the server returned 404")),
            "{error}"
        );
        assert!(!error.contains("secret"), "{error}");
        served.join().unwrap();
    }

    #[tokio::test]
    async fn timeout_is_reported_as_in_flight() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let error = send(json!({"url": url, "timeout": "10ms"})).await.unwrap_err();
        assert!(error.may_be_in_flight() && !error.is_not_running());
        assert!(error.to_string().contains("no response within 1s; if reloading takes longer"), "{error}");
    }
}
