//! The parts of a running sidecar, and the order in which they start, take a configuration, become ready, report
//! problems and drain. A new part is added here.

use std::{io, path::Path, sync::Arc, time::Duration};

use crds::{
    diagnosis::{Code, OwnFault, Severity, SidecarProblem},
    names,
};
use itertools::Itertools;
use prometheus_client::registry::Registry;
use sidecar_auth::{CredentialStores, JwksRegistry, OidcClients};
use sidecar_core::{
    config::RuntimeConfig,
    discovery::Discovery,
    kubernetes::Cluster,
    state::StateDir,
    telemetry::{log_writer::AccessLogWriter, spans::SpanExporters},
};
use sidecar_http_balancer as http;
use sidecar_kv_server::{
    KvMetrics,
    files::{FileManager, FileManagerDeps, KeyValueSource},
};
use sidecar_l4_proxy as l4;
use sidecar_mesh::Mesh;
use sidecar_net::{ThrottlingMonitor, Workers, dns::SystemDns, tls::TlsStore};
use sidecar_s3_cache::{CacheStoreMetrics, credentials::CredentialsEndpoint};
use tokio::time::{self, Instant};
use tokio_util::task::TaskTracker;

use super::{
    BackgroundTasks, ConfigInput, RuntimeError, RuntimeOptions, ShutdownMode, drain,
    listeners::{AllListenerMetrics, ListenerManager},
    own_faults::{first_error, take_blame},
    status_socket,
};
use crate::{
    acme::CertificateManager,
    admin::{RejectedListener, health::remarks},
    identity::{IdentityManager, IdentityPaths},
    redirect::platform::PlatformCheck,
};

pub(super) struct Services {
    pub(super) state: Arc<StateDir>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) identity: IdentityManager,
    pub(super) listeners: ListenerManager,
    files: FileManager,
    pub(super) credentials: Arc<CredentialsEndpoint>,
    certificates: CertificateManager,
    pub(super) output: BufferedOutput,
    platform: PlatformCheck,
    tls: TlsStore,
    throttling: Option<ThrottlingMonitor>,
}

/// The cache writes, access log lines and spans that can still be pending after the last request.
#[derive(Clone)]
pub(super) struct BufferedOutput {
    caches: http::CacheRegistry,
    pub(super) log_writer: AccessLogWriter,
    span_exports: TaskTracker,
}

impl Services {
    pub(super) fn start(
        options: &RuntimeOptions,
        registry: &mut Registry,
        tasks: &BackgroundTasks,
    ) -> Result<Self, RuntimeError> {
        let workers = Workers::start(options.threads.get()).map_err(RuntimeError::ThreadSpawn)?;
        // Listeners size their buffers by the budget, which the first measurement sets.
        sidecar_net::memory::refresh_level();
        tasks.spawn(sidecar_net::memory_monitor::run(workers.worker_handles()));
        let metrics = AllListenerMetrics {
            http: http::HttpMetrics::register(registry),
            tcp: l4::Metrics::register(registry),
            udp: l4::UdpMetrics::register(registry),
            kv: KvMetrics::register(registry),
        };
        if let Some(path) = options.status_socket.clone() {
            tasks.spawn(status_socket::serve(path, metrics.tcp.clone(), metrics.udp.clone()));
        }
        let state = Arc::new(StateDir::new(options.state_dir.clone()));
        state.create_dir();
        let mut tls = TlsStore::register(registry);
        if let (Some(key_dir), Some(certificate_dir)) = (&options.state_dir, &options.s3_cert_dir) {
            tls = tls.with_loopback_server(key_dir, certificate_dir).map_err(RuntimeError::S3Certificate)?;
        }
        tasks.spawn(tls.clone().watch_files());
        let dns = Arc::new(SystemDns::default());
        let credentials = Arc::new(CredentialsEndpoint::new(options.state_dir.as_deref()));
        let (shared, output) = start_http_services(registry, &tls, &dns, &credentials, tasks)?;
        let challenge = shared.acme_challenge.clone();
        let certificates = CertificateManager::register(registry, tls.clone(), dns.clone(), challenge);
        tasks.spawn(certificates.clone().run());
        let paths = identity_paths(options);
        let identity = IdentityManager::register(registry, tls.identity().clone(), paths, dns.clone());
        tasks.spawn(identity.clone().run());
        let allow_commands = options.config.has_no_api_server_source();
        let deps =
            FileManagerDeps { tls: tls.clone(), dns: dns.clone(), state_dir: state.clone(), allow_commands };
        let files = FileManager::start(deps, registry, &tasks.tracker, tasks.stop.clone());
        let start_mesh = |options| Mesh::start(options, tls.identity(), &state, &workers, registry);
        let mesh = options.mesh.clone().map(start_mesh).transpose()?;
        let cluster = Arc::new(Cluster::default().with_identity(tls.identity().clone()));
        let discovery =
            Discovery::new(cluster.clone(), dns, state.clone(), tasks.tracker.clone(), tasks.stop.clone())
                .with_locality(options.locality.clone())
                .with_tunnels(mesh.as_ref().map(|mesh| Arc::clone(&mesh.state.client)));
        let listeners = ListenerManager::new(workers, discovery, metrics, tls.clone(), shared, mesh, &state);
        let platform = PlatformCheck::start(options.mesh.as_ref().map(|mesh| mesh.capture));
        Ok(Self {
            state,
            cluster,
            identity,
            listeners,
            files,
            credentials,
            certificates,
            output,
            platform,
            tls,
            throttling: ThrottlingMonitor::for_this_process(),
        })
    }

    /// Applies a configuration, and returns it as the listeners use it. Fails only if `is_failure_fatal` is set
    /// and a listener cannot be opened.
    pub(super) async fn apply(
        &mut self,
        config: RuntimeConfig,
        previous: Option<&RuntimeConfig>,
        is_failure_fatal: bool,
    ) -> Result<RuntimeConfig, String> {
        let config =
            config.with_previous_parts(previous, self.listeners.mesh.as_ref().map(Mesh::config).as_deref());
        self.cluster.set_relay_url(config.identity().and_then(|identity| identity.relay.as_ref()));
        self.identity.configure(config.identity(), config.needs_identity() || self.listeners.mesh.is_some());
        self.credentials.apply_settings(config.aws_credentials());
        let config = self.listeners.apply_mesh(config);
        let failures = self.listeners.apply(&config).await;
        if is_failure_fatal && !failures.is_empty() {
            return Err(failures.iter().map(|failure| &failure.reason).join("; "));
        }
        self.listeners.failures.record(failures, &config);
        let store = self.listeners.kv_service().shared_store();
        let store = store.map(|store| Arc::clone(store) as Arc<dyn KeyValueSource>);
        self.files.apply(config.files(), store.as_ref());
        self.certificates.configure(&config);
        Ok(config)
    }

    /// Waits until the application can start. The wait for backends and credentials ends at `deadline`.
    pub(super) async fn wait_until_ready(&self, deadline: Instant) {
        let _ = tokio::join!(
            time::timeout_at(deadline, self.listeners.configured.wait_for_discovery()),
            self.identity.wait_for_identity(),
            self.files.wait_until_present(),
            time::timeout_at(deadline, self.credentials.wait_for_first_fetch()),
        );
        if let Some(mesh) = self.listeners.mesh_state() {
            mesh.wait_until_configured().await;
            // Without an identity, the pod can neither call nor be called within the mesh, so it must not replace
            // a working one in a rollout. The startup probe limits this wait.
            if mesh.needs_identity() {
                self.identity.wait_for_certificate().await;
            }
            mesh.wait_for_first_answers().await;
        }
        self.listeners.kv_service().wait_until_ready().await;
        let listeners = self.listeners.configured.names_awaiting_discovery();
        let files = remarks(&self.files.problems());
        if !listeners.is_empty() {
            tracing::warn!(?listeners, "started before all backends were discovered");
        }
        if !files.is_empty() {
            tracing::warn!(?files, "started before all files were up to date");
        }
    }

    pub(super) fn reasons_not_ready(&self) -> Vec<String> {
        let mut reasons: Vec<String> = self.failed_listeners().iter().map(ToString::to_string).collect();
        for name in self.listeners.configured.names_awaiting_discovery() {
            reasons.push(format!("listener {name}: waiting for backend discovery"));
        }
        if !self.listeners.kv_service().is_ready() {
            reasons.push("the key-value store has not synced yet".to_owned());
            reasons.extend(remarks(&self.listeners.kv_service().problems()));
        }
        if self.identity.is_required_but_missing() {
            reasons.push("waiting for the identity certificate".to_owned());
        }
        reasons.extend(remarks(&self.files.problems()));
        reasons.extend(self.listeners.mesh_state().iter().flat_map(|mesh| remarks(&mesh.problems())));
        reasons
    }

    pub(super) fn problems(&self) -> Vec<SidecarProblem> {
        let mut listeners = self.listeners.kv_service().problems();
        listeners.extend(self.listeners.problems());
        let mut memory = sidecar_net::memory::problems();
        let mut certificates = self.tls.problems();
        let mut throttling = self.throttling.as_ref().and_then(ThrottlingMonitor::problem);
        take_blame(OwnFault::Overloaded, first_error(&mut memory), &mut listeners);
        take_blame(OwnFault::CertificateExpired, first_error(&mut certificates), &mut listeners);
        take_blame(OwnFault::CpuThrottled, throttling.as_mut(), &mut listeners);

        let mut problems = Vec::from_iter(self.identity.problem());
        problems.extend(memory.into_iter().chain(throttling).chain(certificates));
        problems.extend(self.files.problems());
        problems.extend(sidecar_base::watched_file::reload_failures().iter().map(|failure| {
            let problem = failure.problem.clone().with_context("the file is broken");
            let problem = problem.into_status(Code::FileOutdated, format!("file {}", failure.path));
            SidecarProblem { severity: Severity::Warning, ..problem }
        }));
        problems.extend(self.output.caches.problems());
        problems.extend(listeners);
        problems.extend(self.credentials.problem());
        problems.extend(self.certificates.problems());
        problems.extend(self.listeners.mesh_state().iter().flat_map(|mesh| mesh.problems()));
        problems.extend(self.listeners.discovery().problems());
        problems.extend(self.platform.problems());
        problems
    }

    pub(super) fn failed_listeners(&self) -> &[RejectedListener] {
        &self.listeners.failures.listeners
    }

    /// Drains the listeners. The other parts keep running until that has finished.
    pub(super) async fn drain(self, mode: ShutdownMode, timeout: Duration) {
        drain::drain(self.listeners, mode, timeout).await;
    }
}

impl BufferedOutput {
    /// Finishes pending output. The background tasks must still be running, because they supply credentials and
    /// certificates.
    pub(super) async fn flush(&self, limit: Duration) {
        self.span_exports.close();
        let (cached, exported, ()) = tokio::join!(
            time::timeout(limit, self.caches.flush()),
            time::timeout(limit, self.span_exports.wait()),
            self.log_writer.finish(limit),
        );
        if cached.is_err() {
            tracing::warn!("exiting before all cache writes have finished; check the cache's disk and store");
        }
        if exported.is_err() {
            tracing::warn!("exiting before all spans were exported; check the collector");
        }
    }
}

fn start_http_services(
    registry: &mut Registry,
    tls: &TlsStore,
    dns: &Arc<SystemDns>,
    credentials: &Arc<CredentialsEndpoint>,
    tasks: &BackgroundTasks,
) -> Result<(http::SharedServices, BufferedOutput), RuntimeError> {
    let key_sets = JwksRegistry::register(registry, tls.clone(), dns.clone());
    let oidc_clients = OidcClients::register(registry);
    let credential_stores = CredentialStores { key_sets, oidc_clients, ..CredentialStores::default() };
    tasks.spawn(credential_stores.clone().watch());
    let log_writer = AccessLogWriter::start(io::stdout(), registry).map_err(RuntimeError::ThreadSpawn)?;
    // Do not give the span exporters the stop token, because canceling them would discard pending spans. They
    // exit on their own after sending their last span.
    let span_exports = TaskTracker::new();
    let exporters = SpanExporters::register(registry, tls.clone(), dns.clone(), span_exports.clone());
    let caches = http::CacheRegistry::new(CacheStoreMetrics::register(registry));
    let acme_challenge = http::HttpChallenge::default();
    let output = BufferedOutput { caches: caches.clone(), log_writer: log_writer.clone(), span_exports };
    let signing = http::SigningServices { credentials: credentials.clone(), dns: dns.clone() };
    Ok((
        http::SharedServices { log_writer, credential_stores, exporters, caches, acme_challenge, signing },
        output,
    ))
}

/// Returns the identity's paths. If the configuration is a mounted ConfigMap, the CA bundle is next to it.
fn identity_paths(options: &RuntimeOptions) -> IdentityPaths {
    let mounted = match &options.config {
        ConfigInput::Watched { path, .. } if path.is_dir() => Some(path.join(names::IDENTITY_BUNDLE)),
        ConfigInput::Watched { .. } | ConfigInput::Static(_) => None,
    };
    IdentityPaths {
        directory: options.state_dir.as_ref().map(|path| path.join(names::identity::CERTIFICATE_SUBDIR)),
        mounted_ca_bundle: mounted,
        token: Path::new(names::volumes::TOKEN_PATH).join(names::identity::TOKEN_FILE),
    }
}
