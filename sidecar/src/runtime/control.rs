//! The control loop, which passes the selected configurations to the services and decides when startup ends.
//! The mesh takes its access rules from each update before the loop sees it, even if the update is rejected.

use std::{mem, net::SocketAddr, sync::Arc, time::Duration};

use sidecar_base::housekeeping::{HousekeepingTimer, record_activity};
use sidecar_core::{
    config::{
        RuntimeConfig,
        source::{ConfigDocument, ConfigOrigin, ConfigUpdate},
    },
    discovery::persisted_set_keys,
    state::CONFIG_FILE,
    telemetry::metrics::ControlMetrics,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{ShutdownMode, config_selector::ConfigSelector, services::Services, signals::ShutdownSignals};
use crate::admin::{LifecyclePhase, SidecarHealth};

/// How long startup waits for the first backend discovery results after the listeners have been opened.
const INITIAL_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ControlLoop {
    selector: ConfigSelector,
    services: Services,
    health: Arc<SidecarHealth>,
    metrics: ControlMetrics,
    active_config: Option<RuntimeConfig>,
    startup: Startup,
}

/// State that is needed only until the sidecar is ready.
#[derive(Default)]
struct Startup {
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
    deadline: Option<Instant>,
    /// Used to send the admin server's address to the caller, once the first configuration has been applied.
    admin_address_tx: Option<oneshot::Sender<SocketAddr>>,
}

impl ControlLoop {
    pub(super) fn new(
        selector: ConfigSelector,
        services: Services,
        health: Arc<SidecarHealth>,
        metrics: ControlMetrics,
        admin_address_tx: Option<oneshot::Sender<SocketAddr>>,
    ) -> Self {
        let name = "configuration saved by a previous run".to_owned();
        let saved = services.state.load_file(CONFIG_FILE).map(|bytes| ConfigDocument { name, bytes });
        let startup = Startup {
            is_process_restart: saved.is_some(),
            config_from_previous_run: saved,
            admin_address_tx,
            ..Startup::default()
        };
        Self { selector, services, health, metrics, active_config: None, startup }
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
        if let Some(mesh) = &mut self.services.listeners.mesh {
            mesh.follow_access_rules(updates, Arc::clone(&self.services.state), self.selector.admin_address);
        }
        let mut heartbeat = HousekeepingTimer::default();
        let mut leaving = false;
        let mut has_reloaded = false;
        loop {
            tokio::select! {
                signal = signals.next() => return Ok(signal),
                _ = heartbeat.tick() => {
                    self.health.record_heartbeat();
                    self.update_health();
                    sidecar_net::memory::set_stored_bytes(self.services.listeners.kv_service().stored_bytes());
                    self.retry_listeners().await;
                    self.services.listeners.close_unused();
                    // A reload briefly takes many times the size of the configuration.
                    if mem::take(&mut has_reloaded) {
                        sidecar_base::release_free_memory();
                    }
                    if !self.health.is_started() || self.services.listeners.failures.will_retry() {
                        record_activity();
                    }
                }
                () = self.health.wait_for_refresh_request() => {
                    self.health.record_heartbeat();
                    self.update_health();
                }
                Some(update) = updates.recv() => {
                    self.handle_update(update).await?;
                    has_reloaded = true;
                    record_activity();
                }
                Some(event) = self.services.listeners.next_mesh_event() => {
                    self.services.listeners.handle_mesh_event(event);
                }
                () = leave.cancelled(), if !leaving => {
                    leaving = true;
                    tracing::info!("pod is terminating; asking remote clients to disconnect");
                    self.services.listeners.ask_clients_to_disconnect();
                }
                Some(()) = self.wait_until_ready() => self.finish_startup(),
            }
        }
    }

    /// Drains all listeners. [`ShutdownMode`] determines when they stop accepting.
    pub(super) async fn drain(self, mode: ShutdownMode) {
        self.health.set_phase(LifecyclePhase::Draining);
        let timeout = self.active_config.map_or(Duration::ZERO, |config| config.drain_timeout());
        self.services.drain(mode, timeout).await;
    }

    async fn handle_update(&mut self, update: ConfigUpdate) -> Result<(), String> {
        let origin = match update {
            ConfigUpdate::Found { origin, document } => {
                self.try_apply(origin, document).await?;
                origin
            }
            ConfigUpdate::Missing { origin, description } => {
                if self.active_config.is_none() {
                    self.services.cluster.set_relay_url(None);
                }
                self.selector.report_missing(origin, description)?;
                self.selector.publish_status(self.services.failed_listeners());
                origin
            }
        };
        match self.startup.config_from_previous_run.take_if(|_| origin == ConfigOrigin::File) {
            Some(document) => self.try_apply(ConfigOrigin::LastGood, document).await,
            None => Ok(()),
        }
    }

    async fn try_apply(&mut self, origin: ConfigOrigin, document: ConfigDocument) -> Result<(), String> {
        let is_failure_fatal = self.selector.is_failure_fatal();
        let Some(config) = self.selector.select(origin, &document, self.services.failed_listeners())? else {
            self.selector.publish_status(self.services.failed_listeners());
            return Ok(());
        };
        let config = self.services.apply(config, self.active_config.as_ref(), is_failure_fatal).await?;
        let refused = self.services.failed_listeners().len() + config.other_unknown_fields().count();
        let generation = config.policy().map(|policy| policy.generation);
        tracing::info!(
            source = origin.name(),
            name = document.name,
            generation,
            listeners = config.listeners().len(),
            refused,
            "configuration applied"
        );
        self.persist(document.bytes, &config);
        self.metrics.record_config_applied(generation, refused == 0);
        if refused > 0 {
            self.metrics.record_config_rejected();
        }
        self.active_config = Some(config);
        self.on_listeners_changed();
        if let Some(serving) = self.startup.admin_address_tx.take() {
            // The receiver may have been dropped.
            let _ = serving.send(self.selector.admin_address);
        }
        Ok(())
    }

    fn persist(&mut self, bytes: Vec<u8>, config: &RuntimeConfig) {
        // Save the configuration only after startup has completed. A saved configuration tells a restarted
        // sidecar that the application is already running, so that sidecar becomes ready without waiting for
        // failed listeners.
        if self.startup.is_process_restart || self.health.is_started() {
            self.services.state.save_file(CONFIG_FILE, &bytes);
        } else {
            self.startup.config_to_persist = Some(bytes);
        }
        // Delete the saved backend lists that are no longer used. Skip this while the previous run's
        // configuration may still be applied, because that configuration may need them.
        if self.startup.config_from_previous_run.is_none() {
            self.services.state.prune_unused_files(&persisted_set_keys(config.backend_sources()));
        }
    }

    async fn retry_listeners(&mut self) {
        if let Some(config) = &self.active_config
            && self.services.listeners.retry(config).await
        {
            if self.services.failed_listeners().is_empty() {
                self.metrics.record_config_applied(None, !self.selector.has_reload_errors());
            }
            self.on_listeners_changed();
        }
    }

    /// Publishes the listeners that failed. On its first start, the sidecar stays unready while any of them can
    /// still be retried. After a restart, they do not affect readiness.
    fn on_listeners_changed(&mut self) {
        let failures = &self.services.listeners.failures;
        self.selector.publish_status(&failures.listeners);
        self.metrics.set_listeners_refused(failures.listeners.len());
        if !self.health.is_started() && (self.startup.is_process_restart || !failures.will_retry()) {
            self.startup.deadline.get_or_insert(Instant::now() + INITIAL_DISCOVERY_TIMEOUT);
        }
        self.update_health();
    }

    /// Returns `None` immediately unless startup is waiting for the services.
    async fn wait_until_ready(&self) -> Option<()> {
        self.services.wait_until_ready(self.startup.deadline?).await;
        Some(())
    }

    fn finish_startup(&mut self) {
        self.startup.deadline = None;
        if let Some(bytes) = self.startup.config_to_persist.take() {
            self.services.state.save_file(CONFIG_FILE, &bytes);
        }
        self.health.set_phase(LifecyclePhase::Started);
        self.update_health();
        self.metrics.record_started();
        tracing::info!("ready");
    }

    /// Publishes what startup is waiting for or, after startup, any current problems.
    fn update_health(&self) {
        self.metrics.set_service_fallbacks(self.services.listeners.discovery().service_fallback_count());
        self.health.set_rejected_listeners(self.services.failed_listeners().to_vec());
        if self.active_config.is_some() && !self.health.is_started() {
            self.health.set_phase(LifecyclePhase::Starting(self.services.reasons_not_ready()));
            // The listeners that are open already serve clients, and the store's problems can keep the pod unready.
            let listeners = &self.services.listeners;
            let failing = listeners.problems().filter(|problem| problem.failed_calls > 0);
            self.health.set_problems(failing.chain(listeners.kv_service().problems()).collect());
        } else {
            self.health.set_identity_missing(self.services.identity.problem().is_some());
            self.health.set_problems(self.services.problems());
        }
    }
}
