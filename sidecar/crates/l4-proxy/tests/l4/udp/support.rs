//! A sidecar with one UDP listener, plus test backends and clients.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use crds::config::UdpListener as Config;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use sidecar_core::{
    balance::{BackendSet, HealthChecks, SiteInput},
    telemetry::log_writer::AccessLogWriter,
};
use sidecar_l4_proxy::{ConnectionLogger, UdpListener, UdpListenerParts, UdpMetrics};
use sidecar_net::{BindError, Workers};
use testkit::free_port;
use tokio::{net::UdpSocket, sync::watch, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::support::{CapturedOutput, backend_set, with_step_timeout};

/// A UDP listener on a free port, with two worker threads.
pub(crate) struct UdpSidecar {
    pub(crate) listener: UdpListener,
    /// Captures the access log.
    pub(crate) output: CapturedOutput,
    lines: AccessLogWriter,
    backends_tx: watch::Sender<Arc<BackendSet>>,
    registry: Registry,
    workers: Workers,
}

/// Builds a loopback listener configuration with `overrides` applied.
fn listener_config(overrides: Value) -> Config {
    let mut config = json!({"name": "test", "port": 0, "backends": []});
    config.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    serde_json::from_value(config).unwrap()
}

impl UdpSidecar {
    pub(crate) fn start(backends: &[SocketAddr]) -> Self {
        Self::with_config(json!({}), backends)
    }

    /// Starts a listener with `overrides` merged into the default configuration.
    pub(crate) fn with_config(overrides: Value, backends: &[SocketAddr]) -> Self {
        Self::try_start(&overrides, backends).unwrap()
    }

    /// Like [`Self::with_config`], but returns an error if the listener cannot bind.
    pub(crate) fn try_start(overrides: &Value, backends: &[SocketAddr]) -> Result<Self, BindError> {
        let workers = Workers::start(2).unwrap();
        let mut registry = Registry::default();
        let metrics = UdpMetrics::register(&mut registry);
        let backends_tx = watch::Sender::new(backend_set(backends));
        let output = CapturedOutput::default();
        let lines = AccessLogWriter::start(output.clone(), &mut registry).unwrap();
        let config = listener_config(overrides.clone());
        let parts = listener_parts(&config, &backends_tx, &lines);
        let listener = UdpListener::open(&config, parts, &workers, &metrics)?;
        Ok(Self { listener, output, lines, backends_tx, registry, workers })
    }

    /// Opens a second listener that shares this one's worker threads and backends.
    pub(crate) fn open_another(&self) -> UdpListener {
        let config = listener_config(json!({}));
        let metrics = UdpMetrics::register(&mut Registry::default());
        let parts = listener_parts(&config, &self.backends_tx, &self.lines);
        UdpListener::open(&config, parts, &self.workers, &metrics).unwrap()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.address().ip().unwrap()
    }

    pub(crate) fn set_backends(&self, backends: &[SocketAddr]) {
        self.backends_tx.send_replace(backend_set(backends));
    }

    /// Applies a new configuration and keeps the current backends.
    pub(crate) fn update(&self, overrides: Value) {
        let config = listener_config(overrides);
        self.listener.update(&config, listener_parts(&config, &self.backends_tx, &self.lines));
    }

    pub(crate) async fn new_client(&self) -> UdpClient {
        UdpClient::connect(self.address()).await
    }

    /// Returns the value of the first series that starts with `series`.
    pub(crate) fn metric(&self, series: &str) -> Option<f64> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        testkit::metric_values(&text, series).first().copied()
    }

    pub(crate) fn dropped_count(&self, cause: &str) -> f64 {
        self.metric(&format!("sidecar_udp_dropped_total{{listener=\"test\",cause=\"{cause}\"}}")).unwrap()
    }

    /// Returns the value of the metric `sidecar_udp_<family>` for `backend`.
    pub(crate) fn backend_metric(&self, family: &str, backend: SocketAddr) -> f64 {
        self.metric(&format!("sidecar_udp_{family}{{listener=\"test\",backend=\"{backend}\"}}")).unwrap()
    }

    /// Returns the listener and the workers, which must outlive it.
    pub(crate) fn into_parts(self) -> (UdpListener, Workers) {
        (self.listener, self.workers)
    }
}

fn listener_parts(
    config: &Config,
    backends_tx: &watch::Sender<Arc<BackendSet>>,
    lines: &AccessLogWriter,
) -> UdpListenerParts {
    let backends =
        SiteInput { name: "all".to_owned(), backends: backends_tx.subscribe(), tls: None, protocol: None };
    let access = config.settings.access_log.as_ref().map(|log| Arc::new(ConnectionLogger::new(log, lines)));
    UdpListenerParts {
        access_log: access,
        sites: vec![backends],
        health_check_tls: None,
        health_checks: HealthChecks::default(),
    }
}

/// A UDP server that answers each datagram with any number of replies.
pub(crate) struct UdpBackend {
    pub(crate) address: SocketAddr,
    sources: Arc<Mutex<Vec<SocketAddr>>>,
    task: AbortOnDropHandle<()>,
}

impl UdpBackend {
    /// Starts a backend that replies with `name`, a space, and the received payload.
    pub(crate) async fn named(name: &'static str) -> Self {
        Self::with_handler("127.0.0.1", move |datagram| vec![[name.as_bytes(), b" ", datagram].concat()])
            .await
    }

    pub(crate) async fn with_handler(
        ip: &str,
        handler: impl Fn(&[u8]) -> Vec<Vec<u8>> + Send + 'static,
    ) -> Self {
        let socket = UdpSocket::bind((ip.parse::<IpAddr>().unwrap(), free_port())).await.unwrap();
        socket2::SockRef::from(&socket).set_recv_buffer_size(1 << 20).unwrap();
        let address = socket.local_addr().unwrap();
        let sources = Arc::new(Mutex::new(Vec::new()));
        let task_sources = Arc::clone(&sources);
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                task_sources.lock().unwrap().push(from);
                for handler in handler(&buffer[..length]) {
                    // The session may already have ended.
                    let _ = socket.send_to(&handler, from).await;
                }
            }
        }));
        Self { address, sources, task }
    }

    /// Returns the source address of every datagram received, in order.
    pub(crate) fn sources(&self) -> Vec<SocketAddr> {
        self.sources.lock().unwrap().clone()
    }

    /// Closes the socket, so that further datagrams get ICMP port unreachable.
    pub(crate) async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

/// A connected UDP socket, which only accepts replies from its peer.
pub(crate) struct UdpClient(pub(crate) UdpSocket);

impl UdpClient {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let bind_address = if address.is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" };
        let socket = UdpSocket::bind(bind_address).await.unwrap();
        socket2::SockRef::from(&socket).set_recv_buffer_size(1 << 20).unwrap();
        socket.connect(address).await.unwrap();
        Self(socket)
    }

    pub(crate) async fn send(&self, datagram: impl AsRef<[u8]>) {
        self.0.send(datagram.as_ref()).await.unwrap();
    }

    pub(crate) async fn receive(&self) -> Vec<u8> {
        let mut buffer = vec![0; 1 << 16];
        let length = with_step_timeout("a reply", self.0.recv(&mut buffer)).await.unwrap();
        buffer.truncate(length);
        buffer
    }

    pub(crate) async fn exchange(&self, text: &str) -> String {
        self.send(text).await;
        String::from_utf8(self.receive().await).unwrap()
    }

    /// Resends `text` until a reply arrives. Returns the reply and the number of attempts.
    pub(crate) async fn exchange_with_retry(&self, text: &str) -> (String, usize) {
        let mut buffer = vec![0; 1 << 16];
        for tries in 1..100 {
            self.send(text).await;
            if let Ok(length) = timeout(Duration::from_millis(200), self.0.recv(&mut buffer)).await {
                return (String::from_utf8(buffer[..length.unwrap()].to_vec()).unwrap(), tries);
            }
        }
        panic!("no reply");
    }

    /// Returns `true` if no datagram is waiting to be received.
    pub(crate) fn has_no_pending_reply(&self) -> bool {
        self.0.try_recv(&mut [0; 16]).is_err()
    }
}
