//! Starts, runs and drains the sidecar. A single control loop owns and mutates all state.
//!
//! The loop validates and applies configuration updates until a signal starts the drain. All background tasks
//! belong to one [`TaskTracker`] and are stopped by one cancellation token.

mod admin_port;
mod app_exit;
pub mod check;
mod command_socket;
mod control;
mod drain;
pub(crate) mod hooks;
mod listeners;
mod service_manager;
mod signals;
pub(crate) mod status_socket;
pub(crate) mod tap;

use std::{
    fmt, io,
    net::SocketAddr,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

pub use app_exit::PodName;
use crds::names;
use prometheus_client::registry::Registry;
use sidecar_core::{
    config::source::{self, ConfigDocument, ConfigOrigin, ConfigUpdate},
    discovery::{Discovery, Locality},
    kubernetes::Cluster,
    state::StateDir,
    telemetry::{self, log_writer::AccessLogWriter, spans::SpanExporters},
};
use sidecar_http_balancer as http;
use sidecar_kv_server as kv;
use sidecar_kv_server::files::{self, FileManager};
use sidecar_l4_proxy as l4;
use sidecar_net as net;
use sidecar_net::{Workers, dns::SystemDns};
use sidecar_s3_cache as cache;
use sidecar_s3_cache::credentials;
use tokio::{
    sync::{mpsc, oneshot},
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{control::ControlLoop, signals::ShutdownSignals};
use crate::{
    acme::CertificateManager,
    admin::{self, AdminError, SidecarHealth},
    identity,
    mesh::{Mesh, MeshOptions},
};

/// Time allowed for background tasks to exit after all connections have closed.
const TASK_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed at shutdown for pending cache writes, access log lines and spans to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Capacity of the channel that carries configuration updates to the control loop. Sources wait when it is
/// full.
const CONFIG_QUEUE_CAPACITY: usize = 4;

/// Startup options for [`run`].
#[derive(Debug)]
pub struct RuntimeOptions {
    pub config: ConfigInput,
    pub state_dir: Option<PathBuf>,
    pub threads: NonZeroUsize,
    pub admin_address: SocketAddr,
    /// Whether to serve metrics only to clients on the same host or in the same pod.
    pub local_metrics: bool,
    pub locality: Locality,
    pub mode: ShutdownMode,
    /// The pod to watch in [`ShutdownMode::Container`], so that the sidecar exits when the application does.
    pub own_pod: Option<PodName>,
    /// Canceling this token shuts the sidecar down, like a signal.
    pub stop: CancellationToken,
    /// Used to send the admin server's address to the caller, once the first configuration has been applied.
    pub admin_address_tx: Option<oneshot::Sender<SocketAddr>>,
    /// Path of a Unix socket that reports whether any TCP listener has a healthy backend.
    pub status_socket: Option<PathBuf>,
    /// Set if the pod is part of a mesh.
    pub mesh: Option<MeshOptions>,
}

/// Where the configuration comes from.
#[derive(Debug, Clone)]
pub enum ConfigInput {
    /// A file or directory that is watched for changes, optionally along with the ConfigMap that it is
    /// mounted from.
    Watched {
        path: PathBuf,
        config_map: Option<ConfigMapName>,
        /// Whether to exit if the initial configuration is missing or invalid.
        required: bool,
    },
    /// A fixed configuration that the caller has already validated. The process exits if a listener cannot be
    /// opened.
    Static(ConfigDocument),
}

impl ConfigInput {
    /// Returns `true` if the process must exit when it cannot apply its initial configuration.
    fn is_required(&self) -> bool {
        matches!(self, Self::Watched { required: true, .. } | Self::Static(_))
    }

    /// Returns `true` if the configuration comes only from a file or the command line, and not also from the
    /// API server.
    fn has_no_api_server_source(&self) -> bool {
        !matches!(self, Self::Watched { config_map: Some(_), .. })
    }
}

impl fmt::Display for ConfigInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watched { path, .. } => path.display().fmt(f),
            Self::Static(document) => f.write_str(&document.name),
        }
    }
}

/// The ConfigMap to watch through the Kubernetes API.
#[derive(Debug, Clone)]
pub struct ConfigMapName {
    pub namespace: String,
    pub name: String,
}

/// When to stop accepting connections after SIGTERM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ShutdownMode {
    /// Stop accepting immediately. For a native sidecar, which Kubernetes stops only after the application
    /// has exited.
    Native,
    /// Keep accepting until the application has no connections left. For a regular container, which receives
    /// SIGTERM at the same time as the application.
    Container,
}

/// Why the sidecar could not start.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("failed to start threads ({0}); check the pod's process and memory limits")]
    ThreadSpawn(#[source] io::Error),
    #[error("failed to install signal handlers ({0})")]
    SignalHandlerSetup(#[source] io::Error),
    #[error(transparent)]
    AdminServer(#[from] AdminError),
    #[error(transparent)]
    MeshPort(#[from] net::BindError),
    /// A required configuration could not be applied, for example because an address is in use.
    #[error("{0}")]
    RequiredConfigFailed(String),
}

/// Runs the sidecar until it receives a shutdown signal and has drained.
pub fn run(options: RuntimeOptions) -> Result<(), RuntimeError> {
    // One thread is enough for the control loop and its tasks, since traffic is handled by the worker
    // threads.
    let control = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let control = control.map_err(RuntimeError::ThreadSpawn)?;
    let result = control.block_on(serve(options));
    control.shutdown_timeout(TASK_SHUTDOWN_TIMEOUT);
    result
}

async fn serve(mut options: RuntimeOptions) -> Result<(), RuntimeError> {
    let app_exited = CancellationToken::new();
    let mut signals = ShutdownSignals::install(options.stop.clone(), app_exited.clone())
        .map_err(RuntimeError::SignalHandlerSetup)?;
    net::raise_descriptor_limit();
    let workers = Workers::start(options.threads.get()).map_err(RuntimeError::ThreadSpawn)?;
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();

    let mut registry = Registry::default();
    telemetry::process::register(&mut registry);
    let metrics = telemetry::metrics::ControlMetrics::register(&mut registry);
    let listener_metrics = listeners::AllListenerMetrics {
        http: http::HttpMetrics::register(&mut registry),
        tcp: l4::Metrics::register(&mut registry),
        udp: l4::UdpMetrics::register(&mut registry),
        kv: kv::KvMetrics::register(&mut registry),
    };
    if let Some(path) = options.status_socket.take() {
        let server = status_socket::serve(path, listener_metrics.tcp.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(server));
    }
    let tls = net::tls::TlsStore::register(&mut registry);
    let dns = Arc::new(SystemDns::default());
    let key_sets = sidecar_auth::JwksRegistry::register(&mut registry, tls.clone(), dns.clone());
    let oidc_clients = sidecar_auth::OidcClients::register(&mut registry);
    let credential_stores = sidecar_auth::CredentialStores {
        key_sets,
        oidc_clients,
        ..sidecar_auth::CredentialStores::default()
    };
    tasks.spawn(stop.clone().run_until_cancelled_owned(credential_stores.clone().watch()));
    let log_writer =
        AccessLogWriter::start(io::stdout(), &mut registry).map_err(RuntimeError::ThreadSpawn)?;
    // Do not give the span exporters the stop token, because canceling them would discard pending spans. They
    // exit on their own after sending their last span.
    let span_exports = TaskTracker::new();
    let exporters = SpanExporters::register(&mut registry, tls.clone(), dns.clone(), span_exports.clone());
    let caches = http::CacheRegistry::new(cache::CacheStoreMetrics::register(&mut registry));
    let acme_challenge = http::HttpChallenge::default();
    let shared_services = http::SharedServices {
        log_writer: log_writer.clone(),
        credential_stores,
        exporters,
        caches: caches.clone(),
        acme_challenge: acme_challenge.clone(),
    };
    let certificates = CertificateManager::register(&mut registry, tls.clone(), dns.clone(), acme_challenge);
    tasks.spawn(stop.clone().run_until_cancelled_owned(certificates.clone().run()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(tls.clone().watch_files()));
    let leave = CancellationToken::new();
    let health = Arc::new(SidecarHealth::new());
    tasks.spawn(
        stop.clone().run_until_cancelled_owned(service_manager::report_status_to_systemd(health.clone())),
    );
    let state = Arc::new(StateDir::new(options.state_dir.clone()));
    state.create_dir();
    if let Some(directory) = &options.state_dir {
        let hooks = hooks::serve(directory.clone(), leave.clone(), health.clone(), log_writer.tap().clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(hooks));
    }
    let identity = build_identity_manager(&options, &mut registry, &tls, dns.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(identity.clone().run()));
    let allow_commands = options.config.has_no_api_server_source();
    let services = files::FileManagerDeps {
        tls: tls.clone(),
        dns: dns.clone(),
        state_dir: state.clone(),
        allow_commands,
    };
    let files = FileManager::start(services, &mut registry, &tasks, stop.clone());
    let mesh =
        options.mesh.take().map(|options| Mesh::start(options, tls.identity(), &workers, &mut registry));
    let mesh = mesh.transpose()?;
    let mesh_state = mesh.as_ref().map(|mesh| Arc::clone(mesh.state()));
    let credentials = Arc::new(credentials::CredentialsEndpoint::default());
    let mut endpoints = admin::AdminEndpoints::new(health.clone(), registry)
        .with_credentials(credentials.clone())
        .with_mesh(mesh_state.clone());
    if options.local_metrics {
        endpoints = endpoints.restrict_metrics_to_pod();
    }
    if options.mode == ShutdownMode::Container {
        endpoints = endpoints.with_quit_endpoint(app_exited.clone());
    }
    let admin_address = admin_port::serve(options.admin_address, endpoints, &tasks, &stop).await?;

    let cluster = Arc::new(Cluster::default().with_identity(tls.identity().clone()));
    if let Some(pod) = options.own_pod.take().filter(|_| options.mode == ShutdownMode::Container) {
        let pod_watch = app_exit::watch_pod(cluster.clone(), pod, app_exited.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(pod_watch));
    }
    let discovery = Discovery::new(cluster.clone(), dns, state.clone(), tasks.clone(), stop.clone())
        .with_locality(options.locality.clone())
        .with_tunnels(mesh_state.map(|mesh| Arc::clone(mesh.tunnel_client())));
    let mut config_updates = watch_config(&options, &cluster, &identity, &tasks, &stop);
    let admin_address_tx = options.admin_address_tx.take();
    let listeners = listeners::ListenerManager::new(
        workers,
        discovery,
        listener_metrics,
        tls,
        shared_services,
        mesh,
        &state,
    );
    let mut control = ControlLoop::new(
        options.config.clone(),
        admin_address,
        listeners,
        caches.clone(),
        identity,
        certificates,
        metrics,
        state,
        files,
        credentials,
        health.clone(),
        admin_address_tx,
    );
    tracing::info!(config = %options.config, threads = options.threads, "started");

    let signal = control
        .run(&mut config_updates, &mut signals, &leave)
        .await
        .map_err(RuntimeError::RequiredConfigFailed)?;
    // If the application has already exited, there is no need to wait for it.
    let mode = if app_exited.is_cancelled() { ShutdownMode::Native } else { options.mode };
    tracing::info!(signal, ?mode, "stopping");
    let stopped = health.run_with_heartbeat(async {
        control.drain(mode).await;
        flush(&caches, &log_writer, &span_exports, FLUSH_TIMEOUT).await;
    });
    tokio::select! {
        () = stopped => tracing::info!("stopped"),
        signal = signals.next() => {
            tracing::warn!(signal, "received a second signal; exiting immediately");
            flush(&caches, &log_writer, &span_exports, TASK_SHUTDOWN_TIMEOUT).await;
        }
    }
    stop.cancel();
    tasks.close();
    if time::timeout(TASK_SHUTDOWN_TIMEOUT, tasks.wait()).await.is_err() {
        tracing::debug!(tasks = tasks.len(), "timed out waiting for background tasks to exit");
    }
    Ok(())
}

/// Finishes pending output after the last request. The background tasks must still be running, because they
/// supply credentials and certificates.
async fn flush(
    caches: &http::CacheRegistry,
    log_writer: &AccessLogWriter,
    span_exports: &TaskTracker,
    limit: Duration,
) {
    span_exports.close();
    let (cached, exported, ()) = tokio::join!(
        time::timeout(limit, caches.flush()),
        time::timeout(limit, span_exports.wait()),
        log_writer.finish(limit),
    );
    if cached.is_err() {
        tracing::warn!("exiting before all cache writes have finished; check the cache's disk and store");
    }
    if exported.is_err() {
        tracing::warn!("exiting before all spans were exported; check the collector");
    }
}

/// Creates the identity manager. If the configuration is a mounted ConfigMap, the CA bundle is read from the
/// same directory.
fn build_identity_manager(
    options: &RuntimeOptions,
    registry: &mut Registry,
    tls: &net::tls::TlsStore,
    dns: Arc<SystemDns>,
) -> identity::IdentityManager {
    let mounted = match &options.config {
        ConfigInput::Watched { path, .. } if path.is_dir() => Some(path.join(names::IDENTITY_BUNDLE)),
        ConfigInput::Watched { .. } | ConfigInput::Static(_) => None,
    };
    let paths = identity::IdentityPaths {
        directory: options.state_dir.as_ref().map(|path| path.join(names::identity::CERTIFICATE_SUBDIR)),
        mounted_ca_bundle: mounted,
        token: Path::new(names::volumes::TOKEN_PATH).join(names::identity::TOKEN_FILE),
    };
    identity::IdentityManager::register(registry, tls.identity().clone(), paths, dns)
}

fn watch_config(
    options: &RuntimeOptions,
    cluster: &Arc<Cluster>,
    identity: &identity::IdentityManager,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> mpsc::Receiver<source::ConfigUpdate> {
    let (sender, receiver) = mpsc::channel(CONFIG_QUEUE_CAPACITY);
    match options.config.clone() {
        ConfigInput::Watched { path, config_map, .. } => {
            let file = source::file::watch(path, sender.clone());
            tasks.spawn(stop.clone().run_until_cancelled_owned(file));
            if let Some(ConfigMapName { namespace, name }) = config_map {
                let identity = identity.clone();
                let on_bundle = move |pem: &str| identity.save_ca_bundle(pem);
                let api = source::api::watch(cluster.clone(), namespace, name, sender, on_bundle);
                tasks.spawn(stop.clone().run_until_cancelled_owned(api));
            }
        }
        ConfigInput::Static(document) => {
            tasks.spawn(async move {
                sender.send(ConfigUpdate::Found { origin: ConfigOrigin::CommandLine, document }).await
            });
        }
    }
    receiver
}
