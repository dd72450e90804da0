//! Validates the configurations that the sources deliver, selects the one to apply, and reports the others.
//! Errors are fatal: they mean that a required configuration is missing or invalid.

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use crds::admin::{self, RejectedConfiguration};
use sidecar_core::{
    config::{
        Problem, RuntimeConfig, load,
        source::{
            ConfigDocument, ConfigOrigin,
            precedence::{ConfigVersion, FileLag, ReloadDecision, decide_reload},
        },
    },
    telemetry::metrics::ControlMetrics,
};

use super::ConfigInput;
use crate::admin::{LifecyclePhase, RejectedListener, SidecarHealth, health::truncate_problems};

/// Maximum number of problems logged per configuration. `sidecar check` prints all of them.
const MAX_LOGGED_PROBLEMS: usize = 20;

pub(super) struct ConfigSelector {
    input: ConfigInput,
    pub(super) admin_address: SocketAddr,
    health: Arc<SidecarHealth>,
    metrics: ControlMetrics,
    active: Option<ConfigVersion>,
    /// The fields of the active configuration that hold back a part other than a listener.
    unknown_fields: Vec<Problem>,
    file_lag: FileLag,
    /// The last rejected configuration from each source, so that it is not reported twice.
    rejected: HashMap<ConfigOrigin, RejectedConfiguration>,
    /// For each source that has no configuration, a description of what is missing.
    missing: HashMap<ConfigOrigin, String>,
}

impl ConfigSelector {
    pub(super) fn new(
        input: ConfigInput,
        admin_address: SocketAddr,
        health: Arc<SidecarHealth>,
        metrics: ControlMetrics,
    ) -> Self {
        let (active, unknown_fields, file_lag, rejected, missing) = Default::default();
        Self { input, admin_address, health, metrics, active, unknown_fields, file_lag, rejected, missing }
    }

    /// Returns `true` if the process must exit unless the next configuration applies in full.
    pub(super) fn is_failure_fatal(&self) -> bool {
        self.active.is_none() && self.input.is_required()
    }

    /// Returns the document's configuration if it is valid and replaces the active one, whose listeners have
    /// `failures`.
    pub(super) fn select(
        &mut self,
        origin: ConfigOrigin,
        document: &ConfigDocument,
        failures: &[RejectedListener],
    ) -> Result<Option<RuntimeConfig>, String> {
        self.missing.remove(&origin);
        let fingerprint = document.fingerprint();
        if self.file_lag.record(origin, fingerprint)
            && let Some(current) = &mut self.active
            && current.origin == ConfigOrigin::Api
        {
            // The file has had the active version too, so its next version replaces it.
            current.origin = ConfigOrigin::File;
        }
        if let Some(current) = &mut self.active
            && current.fingerprint == fingerprint
        {
            // Record that this version came from the API server, so that an outdated mounted file can no
            // longer replace it.
            if origin == ConfigOrigin::Api {
                current.origin = origin;
            }
            self.rejected.remove(&origin);
            self.metrics.record_config_applied(None, failures.is_empty() && self.unknown_fields.is_empty());
            return Ok(None);
        }
        let loaded = match sidecar_base::on_new_thread(|| load(&document.bytes, self.admin_address)) {
            Ok(loaded) => loaded,
            Err(rejected) => return self.reject(origin, document, &rejected.problems).map(|()| None),
        };
        let version = ConfigVersion { origin, policy: loaded.config.policy().cloned(), fingerprint };
        if decide_reload(self.active.as_ref(), &version) != ReloadDecision::Apply {
            tracing::debug!(source = origin.name(), name = document.name, "ignoring older configuration");
            return Ok(None);
        }
        for warning in loaded.warnings.iter().take(MAX_LOGGED_PROBLEMS) {
            tracing::warn!(source = origin.name(), name = document.name, "{warning}");
        }
        self.active = Some(version);
        self.unknown_fields = loaded.config.other_unknown_fields().cloned().collect();
        self.rejected.clear();
        self.missing.clear();
        Ok(Some(loaded.config.compacted()))
    }

    pub(super) fn report_missing(&mut self, origin: ConfigOrigin, missing: String) -> Result<(), String> {
        if self.active.is_some() {
            tracing::warn!(
                source = origin.name(),
                missing,
                "configuration source is unavailable; keeping the current configuration"
            );
            // With two sources, one of them may lag, and the operator reports a missing policy.
            if self.input.has_no_api_server_source() {
                self.metrics.record_config_rejected();
                self.rejected.remove(&origin);
                self.missing.insert(origin, missing);
            }
        } else if self.missing.get(&origin) != Some(&missing) {
            if self.input.is_required() {
                return Err(format!("no configuration: {missing}"));
            } else if self.input.has_no_api_server_source() {
                tracing::warn!(
                    awaited = missing,
                    "no configuration found; not serving until one is available"
                );
            } else {
                tracing::info!(source = origin.name(), awaited = missing, "waiting for a configuration");
            }
            self.missing.insert(origin, missing);
            let waiting = self.missing.values().map(|missing| format!("no configuration: {missing}"));
            self.health.set_phase(LifecyclePhase::Starting(waiting.collect()));
        }
        Ok(())
    }

    fn reject(
        &mut self,
        origin: ConfigOrigin,
        document: &ConfigDocument,
        problems: &[Problem],
    ) -> Result<(), String> {
        let hash = admin::format_fingerprint(document.fingerprint());
        let rejected = RejectedConfiguration { hash: hash.clone(), problems: truncate_problems(problems) };
        if self.rejected.insert(origin, rejected).is_some_and(|previous| previous.hash == hash) {
            tracing::debug!(name = document.name, "configuration rejected again");
            return Ok(());
        }
        self.metrics.record_config_rejected();
        let logged = problems.iter().take(MAX_LOGGED_PROBLEMS);
        let reasons: Vec<_> = logged.clone().map(|problem| format!("{}: {problem}", document.name)).collect();
        if self.is_failure_fatal() {
            return Err(reasons.join("\n"));
        }
        let outcome = if self.active.is_some() {
            "keeping the current configuration"
        } else {
            self.health.set_phase(LifecyclePhase::Starting(reasons));
            "no valid configuration yet"
        };
        tracing::error!(
            source = origin.name(),
            name = document.name,
            problems = problems.len(),
            "configuration rejected; {outcome}"
        );
        logged.for_each(|problem| tracing::error!(name = document.name, "{problem}"));
        Ok(())
    }

    pub(super) fn has_reload_errors(&self) -> bool {
        !self.rejected.is_empty() || !self.missing.is_empty() || !self.unknown_fields.is_empty()
    }

    /// Publishes the active and rejected configurations to `/status` and `/ready`. A configuration that
    /// several sources delivered is listed once. The active configuration is reported as rejected if one of its
    /// parts is not applied.
    pub(super) fn publish_status(&self, failures: &[RejectedListener]) {
        let version = self.active.as_ref();
        let generation = version.and_then(|version| Some(version.policy.as_ref()?.generation));
        let hash = version.map(|version| admin::format_fingerprint(version.fingerprint));
        let mut rejected: Vec<RejectedConfiguration> = self.rejected.values().cloned().collect();
        rejected.sort_by(|a, b| a.hash.cmp(&b.hash));
        rejected.dedup_by(|a, b| a.hash == b.hash);
        let problems = rejected.iter().flat_map(|config| &config.problems);
        let invalid = problems.map(|problem| format!("rejected configuration: {problem}"));
        let missing =
            self.missing.values().map(|missing| format!("failed to read the configuration: {missing}"));
        let unknown = self.unknown_fields.iter().map(ToString::to_string);
        self.health.set_reload_errors(invalid.chain(unknown.clone()).collect(), missing.collect());
        let unapplied: Vec<String> = failures.iter().map(ToString::to_string).chain(unknown).collect();
        let fully_applied = unapplied.is_empty();
        if let Some(hash) = hash.clone().filter(|_| !fully_applied) {
            rejected.push(RejectedConfiguration { hash, problems: truncate_problems(&unapplied) });
        }
        self.health.set_config_status(generation, hash.filter(|_| fully_applied), rejected);
    }
}
