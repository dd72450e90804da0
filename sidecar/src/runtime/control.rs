//! The control loop, which validates, applies and persists configuration updates. An update that is rejected
//! changes nothing here. The mesh takes its access rules from each update before the loop sees it.

use std::{collections::HashMap, mem, net::SocketAddr, sync::Arc, time::Duration};

use crds::admin::{self, RejectedConfiguration};
use sidecar_core::{
    config::{
        Problem, RuntimeConfig, load, on_new_thread,
        source::{
            ConfigDocument, ConfigOrigin, ConfigUpdate,
            precedence::{ConfigVersion, FileLag, ReloadDecision, decide_reload},
        },
    },
    discovery::persisted_set_keys,
    state::StateDir,
    telemetry::metrics,
};
use sidecar_http_balancer as http;
use sidecar_kv_server::files::{FileManager, KeyValueSource};
use sidecar_net::{captured, pod_ip, wildcard_address};
use sidecar_s3_cache::credentials;
use tokio::{
    sync::{mpsc, oneshot},
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

use super::{ConfigInput, ShutdownMode, drain, listeners::ListenerManager, signals::ShutdownSignals};
use crate::{
    acme::CertificateManager,
    admin::{LifecyclePhase, RejectedListener, SidecarHealth, health::truncate_problems},
    identity,
    mesh::Mesh,
};

/// How long startup waits for the first backend discovery results after the listeners have been opened.
const INITIAL_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before first retrying listeners that failed to open. It doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum number of problems logged per configuration. `sidecar check` prints all of them.
const MAX_LOGGED_PROBLEMS: usize = 20;

pub(super) struct ControlLoop {
    config_input: ConfigInput,
    admin_address: SocketAddr,
    listeners: ListenerManager,
    identity: identity::IdentityManager,
    certificates: CertificateManager,
    metrics: metrics::ControlMetrics,
    state: Arc<StateDir>,
    files: FileManager,
    credentials: Arc<credentials::CredentialsEndpoint>,
    caches: http::CacheRegistry,
    health: Arc<SidecarHealth>,
    /// The active configuration.
    active_config: Option<(ConfigVersion, RuntimeConfig)>,
    file_lag: FileLag,
    /// Listeners of the active configuration that failed to open or update.
    failed_listeners: Vec<RejectedListener>,
    /// When to retry the failed listeners, and the current backoff.
    listener_retry_time_and_backoff: Option<(Instant, Duration)>,
    /// The last rejected configuration from each source, so that it is not reported twice.
    rejected_by_source: HashMap<ConfigOrigin, RejectedConfiguration>,
    /// For each source that has no configuration yet, a description of what is missing. Cleared once a
    /// configuration is applied.
    missing_config_reasons: HashMap<ConfigOrigin, String>,
    /// The active configuration, to be persisted once startup has completed.
    config_to_persist: Option<Vec<u8>>,
    /// The configuration saved by a previous run of the sidecar. After the configuration file has been read
    /// for the first time, this one is tried once and the field is cleared.
    config_from_previous_run: Option<ConfigDocument>,
    /// Whether the sidecar was restarted. The application is then already running, so readiness does not wait
    /// for failed listeners.
    is_process_restart: bool,
    /// When startup stops waiting for backend discovery and AWS credentials. `None` unless startup is
    /// waiting.
    startup_deadline: Option<Instant>,
    /// Used to send the admin server's address to the caller, once the first configuration has been applied.
    admin_address_tx: Option<oneshot::Sender<SocketAddr>>,
    /// Set if a required configuration cannot be applied, which makes the process exit.
    fatal_error: Option<String>,
}

impl ControlLoop {
    #[allow(clippy::too_many_arguments)]
    pub(super) fn new(
        config_input: ConfigInput,
        admin_address: SocketAddr,
        listeners: ListenerManager,
        caches: http::CacheRegistry,
        identity: identity::IdentityManager,
        certificates: CertificateManager,
        metrics: metrics::ControlMetrics,
        state: Arc<StateDir>,
        files: FileManager,
        credentials: Arc<credentials::CredentialsEndpoint>,
        health: Arc<SidecarHealth>,
        admin_address_tx: Option<oneshot::Sender<SocketAddr>>,
    ) -> Self {
        let saved_config = state.load_config().map(|bytes| {
            let name = "configuration saved by a previous run".to_owned();
            ConfigDocument { name, bytes }
        });
        Self {
            config_input,
            admin_address,
            caches,
            listeners,
            identity,
            certificates,
            metrics,
            state,
            files,
            credentials,
            health,
            active_config: None,
            file_lag: FileLag::default(),
            config_to_persist: None,
            failed_listeners: Vec::new(),
            listener_retry_time_and_backoff: None,
            rejected_by_source: HashMap::new(),
            missing_config_reasons: HashMap::new(),
            is_process_restart: saved_config.is_some(),
            config_from_previous_run: saved_config,
            startup_deadline: None,
            admin_address_tx,
            fatal_error: None,
        }
    }

    /// Processes configuration updates until a shutdown signal arrives, and returns the signal's name.
    /// Returns an error if a required configuration cannot be applied. The `leave` token is canceled when the
    /// pod starts terminating. The loop then keeps serving but asks remote clients to disconnect.
    pub(super) async fn run(
        &mut self,
        updates: &mut mpsc::Receiver<ConfigUpdate>,
        signals: &mut ShutdownSignals,
        leave: &CancellationToken,
    ) -> Result<&'static str, String> {
        if let Some(mesh) = &mut self.listeners.mesh {
            mesh.follow_access_rules(updates, Arc::clone(&self.state), self.admin_address);
        }
        let mut heartbeat = time::interval(SidecarHealth::HEARTBEAT_INTERVAL);
        let mut leaving = false;
        let mut has_reloaded = false;
        loop {
            tokio::select! {
                signal = signals.next() => return Ok(signal),
                _ = heartbeat.tick() => {
                    self.health.record_heartbeat();
                    self.update_health();
                    self.retry_listeners().await;
                    self.listeners.close_unused();
                    // A reload briefly takes many times the size of the configuration.
                    if mem::take(&mut has_reloaded) {
                        sidecar_base::release_free_memory();
                    }
                }
                Some(update) = updates.recv() => {
                    self.handle_update(update).await;
                    has_reloaded = true;
                }
                Some(request) = self.listeners.next_request() => self.listeners.open_requested(request),
                () = leave.cancelled(), if !leaving => {
                    leaving = true;
                    tracing::info!("pod is terminating; asking remote clients to disconnect");
                    self.listeners.ask_clients_to_disconnect();
                }
                () = self.wait_until_ready(), if self.startup_deadline.is_some() => self.finish_startup(),
            }
            if let Some(reason) = self.fatal_error.take() {
                return Err(reason);
            }
        }
    }

    /// Drains all listeners. [`ShutdownMode`] determines when they stop accepting.
    pub(super) async fn drain(self, mode: ShutdownMode) {
        self.health.set_phase(LifecyclePhase::Draining);
        let timeout = self.active_config.map_or(Duration::ZERO, |(_, config)| config.drain_timeout());
        drain::drain(self.listeners, mode, timeout).await;
    }

    async fn handle_update(&mut self, update: ConfigUpdate) {
        let from_file = match update {
            ConfigUpdate::Found { origin, document } => {
                self.missing_config_reasons.remove(&origin);
                self.try_apply(origin, &document).await;
                origin == ConfigOrigin::File
            }
            ConfigUpdate::Missing { origin, description: missing } => {
                self.report_missing_config(origin, missing);
                origin == ConfigOrigin::File
            }
        };
        if let Some(document) = self.config_from_previous_run.take_if(|_| from_file) {
            self.try_apply(ConfigOrigin::LastGood, &document).await;
        }
    }

    fn report_missing_config(&mut self, origin: ConfigOrigin, missing: String) {
        if self.active_config.is_none() {
            self.listeners.discovery().set_relay_url(None);
        }
        if self.active_config.is_some() {
            tracing::warn!(
                source = origin.as_str(),
                missing,
                "configuration source is unavailable; keeping the current configuration"
            );
        } else if self.missing_config_reasons.get(&origin) != Some(&missing) {
            if self.config_input.is_required() {
                self.fatal_error = Some(format!("no configuration: {missing}"));
            } else if self.config_input.has_no_api_server_source() {
                tracing::warn!(
                    awaited = missing,
                    "no configuration found; not serving until one is available"
                );
            } else {
                tracing::info!(source = origin.as_str(), awaited = missing, "waiting for a configuration");
            }
            self.missing_config_reasons.insert(origin, missing);
            let waiting =
                self.missing_config_reasons.values().map(|missing| format!("no configuration: {missing}"));
            self.health.set_phase(LifecyclePhase::Starting(waiting.collect()));
        }
    }

    async fn try_apply(&mut self, origin: ConfigOrigin, document: &ConfigDocument) {
        let fingerprint = document.fingerprint();
        if self.file_lag.record(origin, fingerprint)
            && let Some((current, _)) = &mut self.active_config
            && current.origin == ConfigOrigin::Api
        {
            // The file has had the active version too, so its next version replaces it.
            current.origin = ConfigOrigin::File;
        }
        if let Some((current, _)) = &mut self.active_config
            && current.fingerprint == fingerprint
        {
            // Record that this version came from the API server, so that an outdated mounted file can no
            // longer replace it.
            if origin == ConfigOrigin::Api {
                current.origin = origin;
            }
            self.rejected_by_source.remove(&origin);
            self.publish_config_status();
            return self.metrics.record_config_applied(None, self.failed_listeners.is_empty());
        }
        let loaded = on_new_thread(|| load(&document.bytes, self.admin_address));
        // Long-lived values would otherwise reuse the parser's pages, and keep all of them resident.
        sidecar_base::release_free_memory();
        let loaded = match loaded {
            Ok(loaded) => loaded,
            Err(rejected) => {
                return self.reject_config(origin, document, &rejected.problems);
            }
        };
        let config = match self.listeners.mesh.is_some() {
            true => loaded.config,
            false => ignore_mesh(loaded.config),
        };
        let config = config
            .with_usable_wildcards(wildcard_address(), pod_ip())
            .with_captured_ports(captured::pod_ports());
        let version = ConfigVersion { origin, policy: config.policy().cloned(), fingerprint };
        let active = self.active_config.as_ref().map(|(version, _)| version);
        if decide_reload(active, &version) != ReloadDecision::Apply {
            return tracing::debug!(
                source = origin.as_str(),
                name = document.name,
                "ignoring older configuration"
            );
        }
        self.listeners
            .discovery()
            .set_relay_url(config.identity().and_then(|identity| identity.relay.as_ref()));
        self.identity.configure(config.identity(), config.needs_identity() || self.listeners.mesh.is_some());
        let config = self.listeners.apply_mesh(config);
        let failures = self.listeners.apply(&config).await;
        if !failures.is_empty() && self.active_config.is_none() && self.config_input.is_required() {
            let reasons: Vec<String> = failures.into_iter().map(|failures| failures.reason).collect();
            self.fatal_error = Some(reasons.join("; "));
            return;
        }
        for warning in loaded.warnings.iter().take(MAX_LOGGED_PROBLEMS) {
            tracing::warn!(source = origin.as_str(), name = document.name, "{warning}");
        }
        self.listener_retry_time_and_backoff = None;
        self.commit_config(version, config, failures, document);
    }

    fn commit_config(
        &mut self,
        version: ConfigVersion,
        config: RuntimeConfig,
        failures: Vec<RejectedListener>,
        document: &ConfigDocument,
    ) {
        let generation = config.policy().map(|policy| policy.generation);
        tracing::info!(
            source = version.origin.as_str(),
            name = document.name,
            generation,
            listeners = config.listeners().len(),
            refused = failures.len(),
            "configuration applied"
        );
        // Save the configuration only after startup has completed. A saved configuration tells a restarted
        // sidecar that the application is already running, so that sidecar becomes ready without waiting for
        // failed listeners.
        if self.is_process_restart || self.health.is_started() {
            self.state.save_config(&document.bytes);
        } else {
            self.config_to_persist = Some(document.bytes.clone());
        }
        // Delete the saved backend lists that are no longer used. Skip this while the previous run's
        // configuration may still be applied, because that configuration may need them.
        if self.config_from_previous_run.is_none() {
            self.state.prune_unused_files(&persisted_set_keys(config.backend_sources()));
        }
        let store = self
            .listeners
            .kv_service()
            .shared_store()
            .map(|store| Arc::clone(store) as Arc<dyn KeyValueSource>);
        self.files.apply(config.files(), store.as_ref());
        self.credentials.apply_settings(config.aws_credentials());
        self.metrics.record_config_applied(generation, failures.is_empty());
        if !failures.is_empty() {
            self.metrics.record_config_rejected();
        }
        self.rejected_by_source.clear();
        self.missing_config_reasons.clear();
        self.certificates.configure(&config);
        self.active_config = Some((version, config));
        self.record_listener_failures(failures);
        if let Some(serving) = self.admin_address_tx.take() {
            // The receiver may have been dropped.
            let _ = serving.send(self.admin_address);
        }
    }

    /// Retries the failed listeners once the backoff has elapsed. An address may have been freed, or a
    /// missing file created.
    async fn retry_listeners(&mut self) {
        if self.listener_retry_time_and_backoff.is_none_or(|(at, _)| Instant::now() < at) {
            return;
        }
        if let Some((_, config)) = &self.active_config {
            let failures = self.listeners.apply(config).await;
            if failures.is_empty() {
                self.metrics.record_config_applied(None, self.rejected_by_source.is_empty());
            }
            self.record_listener_failures(failures);
        }
    }

    fn reject_config(&mut self, origin: ConfigOrigin, document: &ConfigDocument, problems: &[Problem]) {
        let hash = admin::format_fingerprint(document.fingerprint());
        let rejected = RejectedConfiguration { hash: hash.clone(), problems: truncate_problems(problems) };
        let previous = self.rejected_by_source.insert(origin, rejected);
        self.publish_config_status();
        if previous.is_some_and(|previous| previous.hash == hash) {
            return tracing::debug!(name = document.name, "configuration rejected again");
        }
        self.metrics.record_config_rejected();
        if self.active_config.is_none() && self.config_input.is_required() {
            let reasons = problems
                .iter()
                .take(MAX_LOGGED_PROBLEMS)
                .map(|problem| format!("{}: {problem}", document.name));
            self.fatal_error = Some(reasons.collect::<Vec<_>>().join("\n"));
            return;
        }
        let outcome = if self.active_config.is_some() {
            "keeping the current configuration"
        } else {
            "no valid configuration yet"
        };
        tracing::error!(
            source = origin.as_str(),
            name = document.name,
            problems = problems.len(),
            "configuration rejected; {outcome}"
        );
        for problem in problems.iter().take(MAX_LOGGED_PROBLEMS) {
            tracing::error!(name = document.name, "{problem}");
        }
        if self.active_config.is_none() {
            let rejected = problems
                .iter()
                .take(MAX_LOGGED_PROBLEMS)
                .map(|problem| format!("{}: {problem}", document.name));
            self.health.set_phase(LifecyclePhase::Starting(rejected.collect()));
        }
    }

    /// Waits until backends are discovered and the credentials, files, identity and key-value store are
    /// ready. The wait for backends and credentials ends at `startup_deadline`.
    async fn wait_until_ready(&self) {
        let Some(deadline) = self.startup_deadline else { return };
        let synced = time::timeout_at(deadline, self.listeners.configured.wait_for_discovery());
        let credentials = time::timeout_at(deadline, self.credentials.wait_for_first_fetch());
        let _ = tokio::join!(
            synced,
            self.identity.wait_for_identity(),
            self.files.wait_until_present(),
            credentials
        );
        if let Some(mesh) = self.listeners.mesh.as_ref().map(Mesh::state) {
            mesh.wait_until_configured().await;
            // A Strict pod without an identity can neither call nor be called, so it must not replace a
            // working one in a rollout. The startup probe limits this wait.
            if mesh.is_strict() {
                self.identity.wait_for_certificate().await;
            }
        }
        self.listeners.kv_service().wait_until_ready().await;
    }

    fn finish_startup(&mut self) {
        self.startup_deadline = None;
        if let Some(bytes) = self.config_to_persist.take() {
            self.state.save_config(&bytes);
        }
        let listeners = self.listeners.configured.names_awaiting_discovery();
        let files = self.files.problems();
        if !listeners.is_empty() {
            tracing::warn!(?listeners, "started before all backends were discovered");
        }
        if !files.is_empty() {
            tracing::warn!(?files, "started before all files were up to date");
        }
        self.health.set_phase(LifecyclePhase::Started);
        self.update_health();
        self.metrics.record_started();
        tracing::info!("ready");
    }

    /// Publishes the active and rejected configurations to `/status`. A configuration that several sources
    /// delivered is listed once. The active configuration is reported as rejected if one of its listeners
    /// failed.
    fn publish_config_status(&self) {
        let version = self.active_config.as_ref().map(|(version, _)| version);
        let generation = version.and_then(|version| Some(version.policy.as_ref()?.generation));
        let hash = version.map(|version| admin::format_fingerprint(version.fingerprint));
        let mut rejected: Vec<RejectedConfiguration> = self.rejected_by_source.values().cloned().collect();
        rejected.sort_by(|a, b| a.hash.cmp(&b.hash));
        rejected.dedup_by(|a, b| a.hash == b.hash);
        let fully_applied = self.failed_listeners.is_empty();
        if let Some(hash) = hash.clone().filter(|_| !fully_applied) {
            rejected
                .push(RejectedConfiguration { hash, problems: truncate_problems(&self.failed_listeners) });
        }
        self.health.set_config_status(generation, hash.filter(|_| fully_applied), rejected);
    }

    /// Records the listeners that failed and schedules a retry. On its first start, the sidecar stays unready
    /// while any failed listener can still be retried. After a restart, failed listeners do not affect
    /// readiness.
    fn record_listener_failures(&mut self, failures: Vec<RejectedListener>) {
        for failures in failures.iter().filter(|failures| !self.failed_listeners.contains(failures)) {
            tracing::error!(listener = failures.listener, "{failures}");
        }
        let is_same_listener = |a: &RejectedListener, b: &RejectedListener| a.listener == b.listener;
        for previous in self
            .failed_listeners
            .iter()
            .filter(|previous| !failures.iter().any(|current| is_same_listener(previous, current)))
        {
            tracing::info!(listener = previous.listener, "listener recovered");
        }
        self.failed_listeners = failures;
        self.publish_config_status();
        self.metrics.set_listeners_refused(self.failed_listeners.len());
        let can_retry = self.has_retryable_listeners();
        self.listener_retry_time_and_backoff = can_retry.then(|| {
            let backoff = self
                .listener_retry_time_and_backoff
                .map_or(INITIAL_BACKOFF, |(_, backoff)| MAX_BACKOFF.min(backoff * 2));
            (Instant::now() + backoff, backoff)
        });
        if !self.health.is_started() && (self.is_process_restart || !can_retry) {
            let deadline = Instant::now() + INITIAL_DISCOVERY_TIMEOUT;
            self.startup_deadline.get_or_insert(deadline);
        }
        self.update_health();
    }

    /// Returns `true` if any failed listener might still open without a configuration change.
    fn has_retryable_listeners(&self) -> bool {
        let Some((_, config)) = &self.active_config else { return false };
        let is_blocked = |listener: &String| config.blocked_reason(listener).is_some();
        self.failed_listeners.iter().any(|failure| !is_blocked(&failure.listener))
    }

    /// Publishes what startup is waiting for or, after startup, any current problems.
    fn update_health(&self) {
        self.metrics.set_service_fallbacks(self.listeners.discovery().service_fallback_count());
        self.health.set_rejected_listeners(self.failed_listeners.clone());
        if self.active_config.is_some() && !self.health.is_started() {
            let waiting = self.listeners.configured.names_awaiting_discovery().into_iter();
            let waiting = waiting.map(|name| format!("listener {name}: waiting for backend discovery"));
            let store = (!self.listeners.kv_service().is_ready())
                .then(|| "the key-value store has not synced with its peers yet".to_owned());
            let identity = self
                .identity
                .is_required_but_missing()
                .then(|| "waiting for the identity certificate".to_owned());
            let failures = self.failed_listeners.iter().map(ToString::to_string);
            let waiting = failures.chain(waiting).chain(store).chain(identity).chain(self.files.problems());
            let waiting = waiting.chain(self.listeners.mesh.iter().flat_map(|mesh| mesh.state().problems()));
            self.health.set_phase(LifecyclePhase::Starting(waiting.collect()));
        } else {
            let identity = self.identity.describe_missing_or_expired();
            self.health.set_identity_missing(identity.is_some());
            let warnings = identity.into_iter().chain(self.listeners.kv_service().replication_warning());
            let warnings = warnings.chain(self.files.problems()).chain(self.caches.problems());
            let warnings = warnings.chain(self.listeners.problems()).chain(self.credentials.error_message());
            let warnings = warnings.chain(self.certificates.problems());
            let warnings =
                warnings.chain(self.listeners.mesh.iter().flat_map(|mesh| mesh.state().problems()));
            self.health.set_warnings(warnings.chain(self.listeners.discovery().problems()).collect());
        }
    }
}

/// Removes the mesh from the configuration of a sidecar that was started without `--mesh`.
fn ignore_mesh(config: RuntimeConfig) -> RuntimeConfig {
    // In a pod, the operator reports this instead.
    if config.mesh().is_some() && config.policy().is_none() {
        tracing::warn!("the mesh section has no effect; start the sidecar with --mesh");
    }
    config.without_mesh()
}
