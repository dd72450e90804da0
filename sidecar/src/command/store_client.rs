//! A client for the key-value store's HTTP API. Only writes reuse their connections, because the
//! caller may pause between reads for longer than the store keeps one open.

use std::{cell::RefCell, error::Error, io, process::ExitCode, str::FromStr, time::Duration};

use bytes::Bytes;
use clap::Args;
use crds::units::HttpUrl;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    net::{TcpStream, UnixStream},
    time::timeout,
};
use tokio_util::either::Either;

/// Timeout for connecting, and for a response other than a long poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const KEYS_PER_PAGE: usize = 1000;
/// Maximum response size. It fits a full page of keys, even if JSON escaping expands each byte to six.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// How long the store holds a long poll if the value does not change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// The bytes of a key that are percent-encoded in a query.
const KEY_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// The address of a key-value store.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum StoreEndpoint {
    /// Host and port.
    Tcp(String),
    #[display("unix:{_0}")]
    Unix(String),
}

/// The `--address` flag that selects a store.
#[derive(Debug, Args)]
pub(super) struct StoreAddressArgs {
    /// Address of the store: HOST:PORT, http://HOST:PORT, or unix:/PATH
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7070", env = "SIDECAR_KV_ADDRESS")]
    pub(super) address: StoreEndpoint,
}

/// An error from a request to the key-value store.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreClientError {
    #[error(
        "failed to connect to the store at {address} ({source}); start one with `sidecar kv`, or set --address"
    )]
    Unreachable { address: String, source: io::Error },
    #[error("{address} did not respond like a key-value store ({cause}); check --address")]
    InvalidResponse { address: String, cause: String },
    #[error("the store rejected the request with {status}: {text}")]
    Rejected { status: StatusCode, text: String },
}

impl StoreClientError {
    /// Returns an exit code by which scripts and the kubectl plugin recognize an unreachable store.
    pub(super) fn exit_code(&self) -> ExitCode {
        if matches!(self, Self::Unreachable { .. }) { ExitCode::from(4) } else { ExitCode::FAILURE }
    }
}

/// The result of reading a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GetResult {
    Value {
        value: Bytes,
        version: Option<String>,
    },
    Missing,
    /// The value still has the version that the caller passed.
    Unchanged,
}

/// One page of a key listing. `next` is the cursor for the following page.
#[derive(Debug, Deserialize)]
pub(super) struct KeyPage {
    pub(super) keys: Vec<ListedKey>,
    pub(super) next: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ListedKey {
    pub(super) key: String,
    /// Seconds until the key expires.
    pub(super) ttl: Option<u64>,
    pub(super) value: Option<kv_export::Base64>,
}

pub(super) struct StoreClient {
    address: StoreEndpoint,
    idle: RefCell<Vec<SendRequest<Full<Bytes>>>>,
}

impl StoreClient {
    pub(super) fn new(address: StoreEndpoint) -> Self {
        Self { address, idle: RefCell::default() }
    }

    /// Writes a key. With a `database`, the key is in base64.
    pub(super) async fn put(
        &self,
        database: Option<u8>,
        key: &str,
        value: Vec<u8>,
        ttl: Option<crds::units::Duration>,
    ) -> Result<(), StoreClientError> {
        let database = database.map(|database| format!("&database={database}")).unwrap_or_default();
        let ttl = ttl.map(|ttl| format!("&ttl={ttl}")).unwrap_or_default();
        // `Content-Length` is required even for an empty value.
        let request = Request::builder()
            .method(Method::PUT)
            .uri(format!("/map?k={}{ttl}{database}", percent_encode(key)))
            .header(header::CONTENT_LENGTH, value.len());
        let response = self.send(request, value.into(), REQUEST_TIMEOUT).await?;
        if response.status().is_success() { Ok(()) } else { Err(rejection(&response)) }
    }

    /// Reads a key. If `known_version` is set, long-polls until the value changes or the poll times out.
    pub(super) async fn get(
        &self,
        key: &str,
        known_version: Option<&str>,
    ) -> Result<GetResult, StoreClientError> {
        let target = format!("/value?k={}", percent_encode(key));
        let (request, response_timeout) = match known_version {
            None => (Request::builder().uri(target), REQUEST_TIMEOUT),
            Some(version) => {
                let target = format!("{target}&timeout={}s", LONG_POLL_TIMEOUT.as_secs());
                (
                    Request::builder().uri(target).header(header::IF_NONE_MATCH, version),
                    LONG_POLL_TIMEOUT + REQUEST_TIMEOUT,
                )
            }
        };
        let response = self.send(request, Bytes::new(), response_timeout).await?;
        match response.status() {
            StatusCode::OK => {
                let version = response.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok());
                Ok(GetResult::Value { version: version.map(str::to_owned), value: response.into_body() })
            }
            StatusCode::NOT_FOUND => Ok(GetResult::Missing),
            StatusCode::NOT_MODIFIED => Ok(GetResult::Unchanged),
            _ => Err(rejection(&response)),
        }
    }

    /// Deletes a key. Returns `false` if it did not exist.
    pub(super) async fn delete(&self, key: &str) -> Result<bool, StoreClientError> {
        let request =
            Request::builder().method(Method::DELETE).uri(format!("/map?k={}", percent_encode(key)));
        let response = self.send(request, Bytes::new(), REQUEST_TIMEOUT).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(rejection(&response)),
        }
    }

    /// Lists keys with their values. With a `database`, the keys and the cursor are in base64.
    pub(super) async fn list_values(
        &self,
        database: Option<u8>,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<KeyPage, StoreClientError> {
        match database {
            None => self.list_keys(prefix, after, "&values=true").await,
            Some(database) => {
                let prefix = kv_export::Base64(prefix.into()).to_string();
                self.list_keys(&prefix, after, &format!("&values=true&database={database}")).await
            }
        }
    }

    /// Lists keys. `options` is appended to the query.
    pub(super) async fn list_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        options: &str,
    ) -> Result<KeyPage, StoreClientError> {
        let after = after.map(|after| format!("&after={}", percent_encode(after))).unwrap_or_default();
        let target = format!("/keys?limit={KEYS_PER_PAGE}&prefix={}{after}{options}", percent_encode(prefix));
        self.parse(&self.fetch_json(&target).await?)
    }

    /// Returns the listing of one key, or `None` if it does not exist.
    pub(super) async fn find_key(&self, key: &str) -> Result<Option<ListedKey>, StoreClientError> {
        // A key sorts before all longer keys that start with it.
        let page: KeyPage =
            self.parse(&self.fetch_json(&format!("/keys?limit=1&prefix={}", percent_encode(key))).await?)?;
        Ok(page.keys.into_iter().find(|listed| listed.key == key))
    }

    /// Sends a GET request for `target` and returns the raw JSON body.
    pub(super) async fn fetch_json(&self, target: &str) -> Result<Bytes, StoreClientError> {
        let response = self.send(Request::builder().uri(target), Bytes::new(), REQUEST_TIMEOUT).await?;
        if response.status().is_success() { Ok(response.into_body()) } else { Err(rejection(&response)) }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, json: &[u8]) -> Result<T, StoreClientError> {
        serde_json::from_slice(json).map_err(|error| self.invalid_response(error))
    }

    fn invalid_response(&self, cause: impl ToString) -> StoreClientError {
        StoreClientError::InvalidResponse { address: self.address.to_string(), cause: cause.to_string() }
    }

    async fn send(
        &self,
        request: http::request::Builder,
        body: Bytes,
        response_timeout: Duration,
    ) -> Result<Response<Bytes>, StoreClientError> {
        let idle = self.idle.borrow_mut().pop().filter(|sender| !sender.is_closed());
        let mut sender = if let Some(sender) = idle { sender } else { self.connect().await? };
        let host = if let StoreEndpoint::Tcp(host) = &self.address { host } else { "localhost" };
        let exchange = async {
            let request = request.header(header::HOST, host).body(Full::new(body))?;
            let is_write = request.method() == Method::PUT;
            sender.ready().await?;
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
            if is_write && !head.headers.contains_key(header::CONNECTION) {
                self.idle.borrow_mut().push(sender);
            }
            Ok::<_, Box<dyn Error + Send + Sync>>(Response::from_parts(head, body))
        };
        let response = timeout(response_timeout, exchange).await.unwrap_or_else(|_| Err("timed out".into()));
        response.map_err(|error| self.invalid_response(error))
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, StoreClientError> {
        let connected = timeout(REQUEST_TIMEOUT, self.address.connect()).await;
        let stream = connected
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|source| StoreClientError::Unreachable { address: self.address.to_string(), source })?;
        let (sender, driver) =
            handshake(TokioIo::new(stream)).await.map_err(|error| self.invalid_response(error))?;
        tokio::spawn(driver);
        Ok(sender)
    }
}

/// Converts an error response. The first line of its body holds the cause and a remedy.
fn rejection(response: &Response<Bytes>) -> StoreClientError {
    let text = String::from_utf8_lossy(response.body()).lines().next().unwrap_or_default().to_owned();
    StoreClientError::Rejected { status: response.status(), text }
}

impl StoreEndpoint {
    async fn connect(&self) -> io::Result<Either<TcpStream, UnixStream>> {
        match self {
            Self::Tcp(address) => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true).map(|()| Either::Left(stream))
            }
            Self::Unix(path) => UnixStream::connect(path).await.map(Either::Right),
        }
    }
}

impl FromStr for StoreEndpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(path) = text.strip_prefix("unix:").filter(|path| path.starts_with('/')) {
            return Ok(Self::Unix(path.to_owned()));
        }
        if text.starts_with("https://") {
            return Err("the store serves HTTP without TLS; use http:// or just HOST:PORT");
        }
        if let Ok(url) = text.parse::<HttpUrl>() {
            let host =
                if url.host().contains(':') { format!("[{}]", url.host()) } else { url.host().to_owned() };
            return Ok(Self::Tcp(format!("{host}:{}", url.port())));
        }
        let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains('/'));
        match port.map(|(_, port)| port.parse()) {
            Some(Ok(1_u16..)) => Ok(Self::Tcp(text.to_owned())),
            _ => Err("expected HOST:PORT, http://HOST:PORT or unix:/PATH, such as 127.0.0.1:7070"),
        }
    }
}

/// Percent-encodes a key for use in a query string.
fn percent_encode(key: &str) -> String {
    utf8_percent_encode(key, KEY_ENCODE_SET).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tcp_and_unix_addresses() {
        for text in ["127.0.0.1:7070", "[::1]:7070", "kv:80", "unix:/run/kv.sock"] {
            assert_eq!(text.parse::<StoreEndpoint>().unwrap().to_string(), text);
        }
        for (url, text) in [
            ("http://127.0.0.1:7070", "127.0.0.1:7070"),
            ("http://kv/", "kv:80"),
            ("http://[::1]:7070/status", "[::1]:7070"),
        ] {
            assert_eq!(url.parse::<StoreEndpoint>().unwrap().to_string(), text);
        }
        for text in ["", "localhost", ":7070", "a:0", "a:65536", "http://a:0", "ftp://a:80", "unix:kv.sock"] {
            assert!(text.parse::<StoreEndpoint>().is_err(), "{text}");
        }
        let error = "https://127.0.0.1:7070".parse::<StoreEndpoint>().unwrap_err();
        assert!(error.contains("without TLS; use http://"), "{error}");
    }

    #[test]
    fn percent_encodes_reserved_characters() {
        assert_eq!(percent_encode("/services/orderService"), "/services/orderService");
        assert_eq!(percent_encode("a&b=c d%ä#+"), "a%26b%3Dc%20d%25%C3%A4%23%2B");
    }
}
