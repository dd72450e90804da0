//! A sidecar with one TCP listener, plus test backends and clients. Every wait has a timeout.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crds::config::{BackendSource, TcpListener as Config, WeightedSource};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use sidecar_core::{
    balance::{BackendSet, Endpoint, HealthChecks, SiteInput},
    telemetry::log_writer::AccessLogWriter,
};
use sidecar_l4_proxy::{ConnectionLogger, Metrics, TcpListener as Listener, TcpListenerParts};
use sidecar_net::{
    ListenSocket, Workers,
    postgres::ALPN,
    tls::{TlsClient, TlsServer, TlsStartMode},
};
use testkit::free_port;
pub(crate) use testkit::{STEP_TIMEOUT, wait_until, with_step_timeout};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use testkit::output::CapturedOutput;

/// A TCP listener on a free port, with two worker threads.
pub(crate) struct TcpSidecar {
    pub(crate) listener: Listener,
    /// Captures the access log.
    pub(crate) output: CapturedOutput,
    lines: AccessLogWriter,
    registry: Registry,
    backends_tx: watch::Sender<Arc<BackendSet>>,
    workers: Workers,
}

/// Builds a loopback listener configuration. By default, backends are health-checked at startup and then only
/// hourly.
fn listener_config(overrides: Value) -> Config {
    let mut config = json!({"name": "db", "backends": [], "health": {"interval": "1h"}});
    config.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    serde_json::from_value(config).unwrap()
}

pub(crate) fn backend_set(backends: &[SocketAddr]) -> Arc<BackendSet> {
    let mut endpoints: Vec<_> = backends.iter().map(|&address| Endpoint::new(address)).collect();
    endpoints.sort();
    Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })
}

impl TcpSidecar {
    pub(crate) async fn start(overrides: Value, backends: &[SocketAddr]) -> Self {
        let workers = Workers::start(2).unwrap();
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        let output = CapturedOutput::default();
        let lines = AccessLogWriter::start(output.clone(), &mut registry).unwrap();
        let (backends_tx, receiver) = watch::channel(backend_set(backends));
        let config = listener_config(overrides);
        let parts = listener_parts(&config, &receiver, &lines);
        let socket = ListenSocket::open(&config.name, &config.socket_address(), &workers).unwrap();
        let listener = Listener::start(socket, &config, parts, &workers, &metrics);
        Self { listener, output, lines, registry, backends_tx, workers }
    }

    pub(crate) fn set_backends(&self, backends: &[SocketAddr]) {
        self.backends_tx.send_replace(backend_set(backends));
    }

    pub(crate) fn update(&self, overrides: Value) {
        let config = listener_config(overrides);
        self.listener.update(&config, listener_parts(&config, &self.backends_tx.subscribe(), &self.lines));
    }

    /// Like [`Self::update`], but leaves the backends of `route` unresolved. Use the returned sender to
    /// resolve them.
    pub(crate) fn update_unresolved(&self, overrides: Value, route: &str) -> watch::Sender<Arc<BackendSet>> {
        let config = listener_config(overrides);
        let mut parts = listener_parts(&config, &self.backends_tx.subscribe(), &self.lines);
        let (sender, backends) = watch::channel(Arc::default());
        parts.route_backends.iter_mut().find(|site| site.name == route).unwrap().backends = backends;
        self.listener.update(&config, parts);
        sender
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.address().ip().unwrap()
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        with_step_timeout("connecting", TcpStream::connect(self.address())).await.unwrap()
    }

    /// Connects and returns `true` if the connection is closed or reset before any data arrives. The reset
    /// may arrive before `connect` returns.
    pub(crate) async fn rejects_connection(&self) -> bool {
        match with_step_timeout("connecting", TcpStream::connect(self.address())).await {
            Ok(mut stream) => with_step_timeout("the connection to close", stream.read_u8()).await.is_err(),
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }

    /// Connects and reads the backend's greeting. Returns the stream and the backend's name.
    pub(crate) async fn connect_and_greet(&self) -> (TcpStream, u8) {
        let mut stream = self.connect().await;
        let name = with_step_timeout("a greeting", stream.read_u8()).await.unwrap();
        (stream, name)
    }

    /// Returns the [`testkit::metric_sum`] of the current metrics.
    pub(crate) fn metric(&self, series: &str) -> f64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        testkit::metric_sum(&text, series)
    }

    /// Shuts down gracefully, as on SIGTERM.
    pub(crate) async fn drain(self, drain_timeout: Duration) {
        self.listener.drain(drain_timeout).await;
        self.workers.shutdown(Duration::from_secs(1)).await;
    }
}

fn listener_parts(
    config: &Config,
    backends_rx: &watch::Receiver<Arc<BackendSet>>,
    lines: &AccessLogWriter,
) -> TcpListenerParts {
    let server = config.tls.as_ref().map(|tls| TlsServer::load(&tls.settings, ALPN).unwrap());
    let client = config.backend_tls.as_ref();
    let client = client
        .map(|tls| TlsClient::load_with_mode(&tls.settings, TlsStartMode::for_listener(config)).unwrap());
    let tls = client.map(Arc::new);
    let backends = SiteInput { name: "all".into(), backends: backends_rx.clone(), tls, protocol: None };
    let access = config.settings.access_log.as_ref().map(|log| Arc::new(ConnectionLogger::new(log, lines)));
    let routes = config.routes.iter().map(|route| static_site(&route.name, &route.backends)).collect();
    let sites: Vec<_> = config.sites.iter().map(|site| static_site(&site.name, &site.backends)).collect();
    TcpListenerParts {
        tls: server.map(Arc::new),
        access_log: access,
        sites: if sites.is_empty() { vec![backends] } else { sites },
        route_backends: routes,
        health_check_tls: None,
        health_checks: HealthChecks::default(),
    }
}

fn static_site(name: &str, sources: &[WeightedSource]) -> SiteInput {
    let patterns = sources.iter().flat_map(|backend| match &backend.source {
        BackendSource::Addresses(patterns) => patterns.as_slice(),
        _ => &[],
    });
    let addresses: Vec<_> = patterns.map(|pattern| pattern.to_string().parse().unwrap()).collect();
    SiteInput {
        name: name.to_owned(),
        backends: watch::channel(backend_set(&addresses)).1,
        tls: None,
        protocol: None,
    }
}

/// A server that greets each client with its one-byte name and then echoes its input. It closes on EOF.
pub(crate) struct EchoBackend {
    pub(crate) address: SocketAddr,
    open_connections: Arc<AtomicUsize>,
    _connections: Arc<Mutex<Vec<AbortOnDropHandle<()>>>>,
    _accept_task: AbortOnDropHandle<()>,
}

impl EchoBackend {
    pub(crate) async fn start(name: u8) -> Self {
        Self::from_listener(TcpListener::bind("127.0.0.1:0").await.unwrap(), name)
    }

    pub(crate) fn from_listener(socket: TcpListener, name: u8) -> Self {
        let address = socket.local_addr().unwrap();
        let open_connections = Arc::<AtomicUsize>::default();
        let connections = Arc::<Mutex<Vec<_>>>::default();
        let count = Arc::clone(&open_connections);
        let tasks = Arc::clone(&connections);
        let accept_task = tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                let count = Arc::clone(&count);
                let task = tokio::spawn(async move {
                    // Health check connections are counted too, but close immediately.
                    count.fetch_add(1, Ordering::Relaxed);
                    let _guard = ConnectionGuard(count);
                    echo(stream, name).await;
                });
                tasks.lock().unwrap().push(AbortOnDropHandle::new(task));
            }
        });
        Self {
            address,
            open_connections,
            _connections: connections,
            _accept_task: AbortOnDropHandle::new(accept_task),
        }
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.open_connections.load(Ordering::Relaxed)
    }
}

struct ConnectionGuard(Arc<AtomicUsize>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn echo(mut stream: TcpStream, name: u8) {
    if stream.write_u8(name).await.is_ok() {
        let (mut read, mut write) = stream.split();
        let _ = tokio::io::copy(&mut read, &mut write).await;
        let _ = write.shutdown().await;
    }
}

/// Accepts the next client connection, skipping health checks, which close without sending data.
pub(crate) async fn accept_client(socket: &TcpListener) -> TcpStream {
    loop {
        let (stream, _) = with_step_timeout("a connection", socket.accept()).await.unwrap();
        let mut byte = [0];
        // A health check connection is already closed or will close shortly.
        match tokio::time::timeout(Duration::from_millis(500), stream.peek(&mut byte)).await {
            Ok(Ok(0)) | Ok(Err(_)) => {}
            _ => return stream,
        }
    }
}

/// Returns an address that refuses connections and that no other test will bind.
pub(crate) fn closed_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

/// Returns an address at which connects hang because its listen backlog is full. It stays so until the guard
/// is dropped.
pub(crate) async fn blackhole_address() -> (SocketAddr, impl Sized) {
    let (address, socket) = listen_without_accepting();
    (address, (socket, fill_backlog(address).await))
}

/// Returns a listening socket with a minimal backlog that never accepts.
pub(crate) fn listen_without_accepting() -> (SocketAddr, impl Sized) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    socket.listen(0).unwrap();
    (socket.local_addr().unwrap().as_socket().unwrap(), socket)
}

/// Opens connections until the listen backlog at `address` is full.
pub(crate) async fn fill_backlog(address: SocketAddr) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    while let Ok(Ok(stream)) =
        tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(address)).await
    {
        clients.push(stream);
    }
    clients
}
