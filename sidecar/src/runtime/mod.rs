//! Starts, runs and drains the sidecar. A single control loop owns and mutates all state.
//!
//! The loop validates and applies configuration updates until a signal starts the drain. All background tasks
//! belong to one [`TaskTracker`] and are stopped by one cancellation token.

mod admin_port;
mod app_exit;
pub mod check;
mod command_socket;
mod config_selector;
mod control;
mod drain;
pub(crate) mod hooks;
mod listeners;
mod own_faults;
pub(crate) mod process_socket;
mod service_manager;
mod services;
mod signals;
pub(crate) mod status_socket;
pub(crate) mod tap;

use std::{io, net::SocketAddr, num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use prometheus_client::registry::Registry;
use sidecar_base::problem::Problem;
use sidecar_core::{
    config::source::{self, ConfigDocument, ConfigOrigin, ConfigUpdate},
    discovery::Locality,
    telemetry,
};
use sidecar_mesh::MeshOptions;
use sidecar_net as net;
use tokio::{
    sync::{mpsc, oneshot},
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    config_selector::ConfigSelector, control::ControlLoop, services::Services, signals::ShutdownSignals,
};
use crate::admin::{self, AdminError, SidecarHealth};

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
    /// Where to write the certificate with which the listener `s3` also accepts HTTPS. Needs `state_dir`.
    pub s3_cert_dir: Option<PathBuf>,
    pub threads: NonZeroUsize,
    pub admin_address: SocketAddr,
    /// Whether to serve metrics only to clients on the same host or in the same pod.
    pub local_metrics: bool,
    pub locality: Locality,
    pub mode: ShutdownMode,
    /// The pod to watch in [`ShutdownMode::Container`], so that the sidecar exits when the application does.
    pub own_pod: Option<ObjectName>,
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
#[derive(Debug, Clone, derive_more::Display)]
pub enum ConfigInput {
    /// A file or directory that is watched for changes, optionally along with the ConfigMap that it is
    /// mounted from.
    #[display("{}", path.display())]
    Watched {
        path: PathBuf,
        config_map: Option<ObjectName>,
        /// Whether to exit if the initial configuration is missing or invalid.
        required: bool,
    },
    /// A fixed configuration that the caller has already validated. The process exits if a listener cannot be
    /// opened.
    #[display("{}", _0.name)]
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

/// A ConfigMap or pod to watch through the Kubernetes API.
#[derive(Debug, Clone)]
pub struct ObjectName {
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
    #[error("cannot serve HTTPS for --s3-cert-dir: {0}")]
    S3Certificate(Problem),
    /// A required configuration could not be applied, for example because an address is in use.
    #[error("{0}")]
    RequiredConfigFailed(String),
}

#[derive(Default)]
struct BackgroundTasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl BackgroundTasks {
    fn spawn(&self, task: impl Future<Output: Send + 'static> + Send + 'static) {
        self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    async fn shutdown(self) {
        self.stop.cancel();
        self.tracker.close();
        if time::timeout(TASK_SHUTDOWN_TIMEOUT, self.tracker.wait()).await.is_err() {
            tracing::debug!(tasks = self.tracker.len(), "timed out waiting for background tasks to exit");
        }
    }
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
    let tasks = BackgroundTasks::default();
    let mut registry = Registry::default();
    telemetry::process::register(&mut registry);
    let metrics = telemetry::metrics::ControlMetrics::register(&mut registry);
    let services = Services::start(&options, &mut registry, &tasks)?;
    let output = services.output.clone();

    let leave = CancellationToken::new();
    let health = Arc::new(SidecarHealth::new());
    tasks.spawn(service_manager::report_status_to_systemd(health.clone()));
    let tap = output.log_writer.tap.clone();
    if let Some(directory) = &options.state_dir {
        tasks.spawn(hooks::serve(directory.clone(), leave.clone(), health.clone(), tap));
    } else {
        tasks.spawn(process_socket::serve(tap));
    }
    let mut endpoints = admin::AdminEndpoints::new(health.clone(), registry);
    endpoints.credentials = services.credentials.clone();
    endpoints.mesh = services.listeners.mesh_state().cloned();
    endpoints.local_metrics = options.local_metrics;
    endpoints.quit_token = (options.mode == ShutdownMode::Container).then(|| app_exited.clone());
    let admin_address =
        admin_port::serve(options.admin_address, endpoints, &tasks.tracker, &tasks.stop).await?;

    if let Some(pod) = options.own_pod.take().filter(|_| options.mode == ShutdownMode::Container) {
        tasks.spawn(app_exit::watch_pod(services.cluster.clone(), pod, app_exited.clone()));
    }
    let mut config_updates = watch_config(&options.config, &services, &tasks);
    let selector =
        ConfigSelector::new(options.config.clone(), admin_address, health.clone(), metrics.clone());
    let mut control = ControlLoop::new(selector, services, health.clone(), metrics, options.admin_address_tx);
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
        output.flush(FLUSH_TIMEOUT).await;
    });
    tokio::select! {
        () = stopped => tracing::info!("stopped"),
        signal = signals.next() => {
            tracing::warn!(signal, "received a second signal; exiting immediately");
            output.flush(TASK_SHUTDOWN_TIMEOUT).await;
        }
    }
    tasks.shutdown().await;
    Ok(())
}

fn watch_config(
    input: &ConfigInput,
    services: &Services,
    tasks: &BackgroundTasks,
) -> mpsc::Receiver<source::ConfigUpdate> {
    let (sender, receiver) = mpsc::channel(CONFIG_QUEUE_CAPACITY);
    match input.clone() {
        ConfigInput::Watched { path, config_map, .. } => {
            tasks.spawn(source::file::watch(path, sender.clone()));
            if let Some(ObjectName { namespace, name }) = config_map {
                let identity = services.identity.clone();
                let on_bundle = move |pem: &str| identity.save_ca_bundle(pem);
                tasks.spawn(source::api::watch(services.cluster.clone(), namespace, name, sender, on_bundle));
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
