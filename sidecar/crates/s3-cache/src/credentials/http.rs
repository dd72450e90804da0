//! HTTP client for the AWS SDK, built on the sidecar's own DNS, socket and TLS code. A certificate that is
//! trusted for a backend is therefore trusted for a store too. The SDK's default resolver needs
//! `getaddrinfo`, which is unavailable in a statically linked binary.

use std::{
    collections::HashMap,
    error::Error,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use aws_sdk_s3::primitives::SdkBody;
use aws_smithy_runtime_api::client::{
    connection::{CaptureSmithyConnection, ConnectionMetadata},
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpClient,
        SharedHttpConnector,
    },
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
    runtime_components::RuntimeComponents,
};
use crds::config::BackendProtocol;
use http::{Request, Response, Uri, uri::Scheme};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{
        self, Client,
        connect::{CaptureConnection, Connected, Connection, capture_connection},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use parking_lot::Mutex;
use sidecar_net::{
    Stream, alpn_protocols,
    dns::SystemDns,
    remote::{RemoteServer, configured_proxy, select_proxy},
    tls::{self, TlsPeer},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::timeout,
};
use tower::{ServiceExt, service_fn, util::BoxCloneSyncService};

/// How long idle connections are kept. It is shorter than typical server idle timeouts, so that the client
/// closes first.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Applies if the SDK sets no connect timeout.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Selects the CAs to trust.
#[derive(Debug, Clone)]
pub(crate) enum TrustRoots {
    /// Trusts only this PEM bundle, or the system roots if there is none.
    BundleOrSystem(Option<Vec<u8>>),
    /// Trusts the system roots plus this PEM bundle.
    SystemAndBundle(Option<Vec<u8>>),
}

/// Keeps one connection pool for each combination of timeouts that the SDK requests.
#[derive(derive_more::Debug)]
#[debug("SdkHttpClient({connectors:?})")]
struct SdkHttpClient {
    dialer: Arc<SdkDialer>,
    connectors: Mutex<HashMap<ConnectorTimeouts, SharedHttpConnector>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ConnectorTimeouts {
    connect: Option<Duration>,
    first_byte: Option<Duration>,
}

/// The DNS, TLS and proxy state needed to open connections.
struct SdkDialer {
    trust_roots: TrustRoots,
    /// Whether `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` apply.
    uses_proxy: bool,
    /// Initialized on the first TLS connection.
    tls: OnceLock<Result<Arc<tls::TlsClient>, String>>,
    /// TLS state per host, including resumable sessions.
    tls_state_by_host: Mutex<HashMap<String, Arc<TlsPeer>>>,
    dns: SystemDns,
}

/// Opens the connections of a pool.
type PoolConnector = BoxCloneSyncService<Uri, TokioIo<ServerConnection>, io::Error>;

enum ServerConnection {
    /// A connection to the server, which may be tunneled through a proxy.
    Origin(Stream),
    /// A connection to a forward proxy, whose requests must have absolute URLs.
    ForwardProxy(Stream),
}

sidecar_net::impl_async_io!(ServerConnection, Origin | ForwardProxy);

#[derive(derive_more::Debug, Clone)]
#[debug("SdkConnector({first_byte_timeout:?})")]
struct SdkConnector {
    direct_client: Client<PoolConnector, SdkBody>,
    /// The client for requests that go through a proxy. It has its own connection pool, so that the proxy's
    /// credentials are never sent over a direct connection.
    proxied_client: Client<PoolConnector, SdkBody>,
    dialer: Arc<SdkDialer>,
    first_byte_timeout: Option<Duration>,
}

/// Returns a client that honors `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
pub(crate) fn proxy_aware_client(trust: TrustRoots) -> SharedHttpClient {
    new_client(trust, true)
}

/// Returns a client that never uses a proxy.
pub(crate) fn direct_client(trust: TrustRoots) -> SharedHttpClient {
    new_client(trust, false)
}

fn new_client(trust: TrustRoots, uses_proxy: bool) -> SharedHttpClient {
    let dialer = SdkDialer {
        trust_roots: trust,
        uses_proxy,
        tls: OnceLock::new(),
        tls_state_by_host: Mutex::default(),
        dns: SystemDns::default(),
    };
    SharedHttpClient::new(SdkHttpClient { dialer: Arc::new(dialer), connectors: Mutex::default() })
}

impl HttpClient for SdkHttpClient {
    fn http_connector(&self, settings: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        let timeouts =
            ConnectorTimeouts { connect: settings.connect_timeout(), first_byte: settings.read_timeout() };
        let mut connectors = self.connectors.lock();
        let connector = connectors.entry(timeouts).or_insert_with(|| {
            let connect_timeout = timeouts.connect.unwrap_or(DEFAULT_CONNECT_TIMEOUT);
            let pool = |via_proxy| {
                let dialer = Arc::clone(&self.dialer);
                let connect = move |server| Arc::clone(&dialer).connect(server, via_proxy, connect_timeout);
                Client::builder(TokioExecutor::new())
                    .pool_timer(TokioTimer::new())
                    .pool_idle_timeout(POOL_IDLE_TIMEOUT)
                    .build(PoolConnector::new(service_fn(connect).map_response(TokioIo::new)))
            };
            SharedHttpConnector::new(SdkConnector {
                direct_client: pool(false),
                proxied_client: pool(true),
                dialer: Arc::clone(&self.dialer),
                first_byte_timeout: timeouts.first_byte,
            })
        });
        connector.clone()
    }
}

impl HttpConnector for SdkConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let mut request = match request.try_into_http1x() {
            Ok(request) => request,
            Err(error) => return HttpConnectorFuture::ready(Err(ConnectorError::user(error.into()))),
        };
        let captured = capture_connection(&mut request);
        if let Some(capture) = request.extensions().get::<CaptureSmithyConnection>() {
            capture.set_connection_retriever(move || Some(connection_metadata(captured.clone())));
        }
        let response = self.clone().send(request);
        let first_byte_timeout = self.first_byte_timeout;
        HttpConnectorFuture::new(async move {
            let response = match first_byte_timeout {
                Some(first_byte_timeout) => timeout(first_byte_timeout, response)
                    .await
                    .map_err(|elapsed| ConnectorError::timeout(elapsed.into()))?,
                None => response.await,
            };
            let response = response?.map(SdkBody::from_body_1_x);
            HttpResponse::try_from(response).map_err(|error| ConnectorError::other(error.into(), None))
        })
    }
}

impl SdkConnector {
    async fn send(self, mut request: Request<SdkBody>) -> Result<Response<Incoming>, ConnectorError> {
        let io_error = |error: io::Error| ConnectorError::io(error.into());
        let (secure, host, port) = parse_tls_host_and_port(request.uri());
        let proxy = match self.dialer.uses_proxy {
            true => select_proxy(secure, host, port, &self.dialer.dns).await.map_err(io_error)?,
            false => None,
        };
        match proxy {
            None => self.direct_client.request(request).await.map_err(to_connector_error),
            Some(_) if secure => self.proxied_client.request(request).await.map_err(to_connector_error),
            Some(proxy) => {
                proxy.authorize(request.headers_mut());
                let response = self.proxied_client.request(request).await.map_err(to_connector_error)?;
                proxy.check_authorized(response.status()).map_err(io_error)?;
                Ok(response)
            }
        }
    }
}

/// Returns whether the URL uses TLS, its host without brackets, and its port.
fn parse_tls_host_and_port(url: &Uri) -> (bool, &str, u16) {
    let secure = url.scheme() == Some(&Scheme::HTTPS);
    let port = url.port_u16().unwrap_or(if secure { 443 } else { 80 });
    (secure, url.host().unwrap_or_default().trim_matches(['[', ']']), port)
}

/// Returns metadata that lets the SDK poison a connection after a server error.
fn connection_metadata(captured: CaptureConnection) -> ConnectionMetadata {
    let poison = move || {
        if let Some(connected) = captured.connection_metadata().as_ref() {
            connected.poison();
        }
    };
    ConnectionMetadata::builder().proxied(false).poison_fn(poison).build()
}

/// Converts a client error into a timeout or I/O error, both of which the SDK may retry.
fn to_connector_error(error: legacy::Error) -> ConnectorError {
    let first: &(dyn Error + 'static) = &error;
    let mut causes = std::iter::successors(Some(first), |&error| error.source());
    let is_timeout = causes.any(|cause| {
        let io_error = cause.downcast_ref::<io::Error>();
        io_error.is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
    });
    if is_timeout { ConnectorError::timeout(error.into()) } else { ConnectorError::io(error.into()) }
}

impl Connection for ServerConnection {
    fn connected(&self) -> Connected {
        let (Self::Origin(stream) | Self::ForwardProxy(stream)) = self;
        let connected = Connected::new().proxy(matches!(self, Self::ForwardProxy(_)));
        if stream.alpn() == Some(b"h2") { connected.negotiated_h2() } else { connected }
    }
}

impl SdkDialer {
    async fn connect(
        self: Arc<Self>,
        server: Uri,
        via_proxy: bool,
        connect_timeout: Duration,
    ) -> io::Result<ServerConnection> {
        let (secure, host, port) = parse_tls_host_and_port(&server);
        let proxy = via_proxy.then(|| configured_proxy(secure)).flatten();
        let tls = secure.then(|| self.tls_state_for_host(host)).transpose()?;
        let alpn = alpn_protocols(Some(BackendProtocol::Auto));
        let server = RemoteServer { host, port, tls: tls.as_deref(), alpn, dns: &self.dns, uses_mesh: true };
        let stream = server.connect(proxy, connect_timeout).await?;
        Ok(match proxy {
            Some(_) if !secure => ServerConnection::ForwardProxy(stream),
            _ => ServerConnection::Origin(stream),
        })
    }

    fn tls_state_for_host(&self, host: &str) -> io::Result<Arc<TlsPeer>> {
        let client = self.tls.get_or_init(|| {
            let client = match &self.trust_roots {
                TrustRoots::BundleOrSystem(file) => {
                    tls::TlsClient::from_ca_bundle(file.as_deref(), file.is_none())
                }
                TrustRoots::SystemAndBundle(file) => tls::TlsClient::from_ca_bundle(file.as_deref(), true),
            };
            client.map(Arc::new).map_err(|error| error.to_string())
        });
        let client = client.as_ref().map_err(|error| io::Error::other(error.clone()))?;
        let mut peers = self.tls_state_by_host.lock();
        let peer = peers
            .entry(host.to_owned())
            .or_insert_with(|| Arc::new(TlsPeer::for_host(Arc::clone(client), host)));
        Ok(Arc::clone(peer))
    }
}
