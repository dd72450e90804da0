//! Reconciles the running listeners with a configuration. A listener that fails to update keeps its previous
//! state, without blocking changes to the others. It is closed if it is new, or if the update adds a guard.

use std::{sync::Arc, time::Duration};

use crds::{config::WeightedSource, diagnosis::SidecarProblem};
use sidecar_core::{
    balance::HealthChecks,
    config::{KV_STORE_DISPLAY_NAME, Problem, RuntimeConfig, ValidatedListener},
    discovery::BackendSetReceiver,
    shared_store::SharedStore,
};
use sidecar_kv_server as kv;
use sidecar_mesh::WrittenListener;
use sidecar_net::{HandoverGuard, ListenerEndpoint};

use super::{
    listener::{Binding, Listener, ListenerHost},
    parts::{ListenerBuilder, PreparedListener},
    plan::{ListenerPlan, plan_changes},
};
use crate::admin::RejectedListener;

/// How long a replacement listener may wait for backend discovery while the old listener keeps serving. This
/// is long enough for one DNS query per search domain to time out.
const REPLACEMENT_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct ConfiguredListeners {
    running: Vec<RunningListener>,
    health_checks: HealthChecks,
}

struct RunningListener {
    desired: PreparedListener,
    listener: Box<dyn Listener>,
}

impl ConfiguredListeners {
    /// Opens, updates and closes listeners to match `config`. Returns the listeners that could not be opened
    /// or updated.
    pub(super) async fn apply(
        &mut self,
        config: &RuntimeConfig,
        host: &mut ListenerHost,
    ) -> Vec<RejectedListener> {
        let mut failures = Vec::new();
        let store = Self::prepare_kv_store(config, host);
        let desired = self.prepare_listeners(config, host, &mut failures);
        self.reconcile(&desired, config.drain_timeout(), host, &mut failures).await;
        match store {
            Some(Ok(store)) => host.kv_service.apply(store),
            Some(Err(reason)) => {
                let keeps_previous = host.kv_service.store().is_some();
                failures.push(RejectedListener::new(KV_STORE_DISPLAY_NAME, reason, keeps_previous));
            }
            None => host.kv_service.suspend(),
        }
        host.kv_service.set_listener_backends(self.backends_by_listener());
        let shared = host.kv_service.shared_store().map(|store| Arc::clone(store) as Arc<dyn SharedStore>);
        host.services.credential_stores.oidc_clients.set_store(shared);
        failures
    }

    async fn reconcile(
        &mut self,
        desired: &[PreparedListener],
        drain_timeout: Duration,
        host: &mut ListenerHost,
        failures: &mut Vec<RejectedListener>,
    ) {
        let ListenerPlan { to_open: open, to_update: update, unchanged: keep, to_close: close } = {
            let running: Vec<&ValidatedListener> = self.running.iter().map(RunningListener::config).collect();
            plan_changes(&running, &desired.iter().map(|desired| &desired.config).collect::<Vec<_>>())
        };
        let mut running: Vec<Option<RunningListener>> = self.running.drain(..).map(Some).collect();
        for new in &open {
            let takes_over =
                |open: &RunningListener| desired[*new].config.can_open_before_closing(open.config());
            if running.iter().flatten().any(takes_over) {
                desired[*new].wait_for_discovery(REPLACEMENT_DISCOVERY_TIMEOUT).await;
            }
        }
        let closing = close.iter().filter_map(|old| running[*old].as_ref());
        let handover = HandoverGuard::new(
            closing
                .flat_map(|open| [Some(open.config().into()), open.config().cache_group_endpoint()])
                .flatten(),
        );
        let mut failed = Vec::new();
        for new in open {
            match host.open(&desired[new], Binding::Bound) {
                Ok(listener) => {
                    self.running.push(RunningListener { desired: desired[new].clone(), listener })
                }
                Err(error) => failed.push((&desired[new].config, error)),
            }
        }
        drop(handover);
        for (old, new) in keep.into_iter().chain(update) {
            let Some(RunningListener { desired: previous, listener }) = running[old].take() else { continue };
            if previous.config != desired[new].config {
                listener.update(&desired[new]);
                tracing::info!(listener = previous.config.name(), "listener updated");
            }
            self.running.push(RunningListener { desired: desired[new].clone(), listener });
        }
        for (new, error) in failed {
            let name = new.name();
            // Keep the old listener running, unless another listener now has its address.
            let can_keep = |open: &mut RunningListener| {
                open.name() == name && !self.has_address_conflict(open) && !new.adds_guard_to(open.config())
            };
            let previous = close.iter().find_map(|old| running[*old].take_if(can_keep));
            let keeps_previous = previous.is_some();
            self.running.extend(previous);
            failures.push(RejectedListener::new(name, Problem::from(&error), keeps_previous));
        }
        for open in running.into_iter().flatten() {
            let listener_name = open.name();
            let address = open.config().socket_address();
            tracing::info!(listener = listener_name, %address, "listener closing");
            host.drain_in_background(open.listener.drain(drain_timeout));
        }
    }

    /// Returns `true` if a running listener's address conflicts with that of `other`.
    fn has_address_conflict(&self, other: &RunningListener) -> bool {
        self.running.iter().any(|open| open.config().conflicts_with(other.config()))
    }

    /// Returns the listeners that other pods or hosts can reach.
    pub(super) fn inbound(&self) -> impl Iterator<Item = &dyn Listener> {
        let is_reachable = |open: &&RunningListener| {
            open.config().socket_address().ip().is_some_and(|address| !address.ip().is_loopback())
        };
        self.running.iter().filter(is_reachable).map(|open| &*open.listener)
    }

    /// Returns the listeners to which tunnels can lead.
    pub(super) fn for_tunnels(&self) -> Vec<WrittenListener> {
        self.running
            .iter()
            .flat_map(|open| [open.for_tunnels(), open.cache_group_for_mesh()])
            .flatten()
            .collect()
    }

    /// Returns the names of listeners that are still waiting for their first backend discovery results.
    pub(crate) fn names_awaiting_discovery(&self) -> Vec<String> {
        let waiting = self.running.iter().filter(|open| !*open.listener.synced().borrow());
        waiting.map(|open| open.name().to_owned()).collect()
    }

    /// Waits until every listener has received its first backend discovery results.
    pub(crate) async fn wait_for_discovery(&self) {
        for open in &self.running {
            // An error means that the listener was dropped, so there is nothing to wait for.
            let _ = open.listener.synced().wait_for(|synced| *synced).await;
        }
    }

    /// Returns each listener's backends, which the key-value store exposes to its clients.
    fn backends_by_listener(&self) -> Vec<kv::ListenerBackends> {
        let listeners = self.running.iter().filter(|open| !open.config().backend_sources().is_empty());
        let listener = |open: &RunningListener| kv::ListenerBackends {
            name: open.name().to_owned(),
            backend_lists: open.listener.backend_lists(),
            backend_sets: open.desired.backend_sets.clone(),
        };
        listeners.map(listener).collect()
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = SidecarProblem> {
        self.running.iter().flat_map(|open| open.listener.problems())
    }

    /// Returns the number of open connections, excluding those of removed listeners.
    pub(crate) fn connection_count(&self) -> usize {
        self.running.iter().map(|open| open.listener.connections()).sum()
    }

    /// Returns the key-value store's listeners, and then all others.
    pub(super) fn into_listeners(self) -> [impl Iterator<Item = Box<dyn Listener>>; 2] {
        let (store, proxies): (Vec<_>, Vec<_>) =
            self.running.into_iter().partition(|open| open.config().is_kv());
        [store, proxies].map(|running| running.into_iter().map(|open| open.listener))
    }

    /// Prepares the key-value store's configuration. Returns `None` if no store is configured.
    fn prepare_kv_store(
        config: &RuntimeConfig,
        host: &mut ListenerHost,
    ) -> Option<Result<kv::PreparedKvConfig, Problem>> {
        let desired = config.kv()?;
        if let Some(problem) = config.blocked_reason(KV_STORE_DISPLAY_NAME) {
            return Some(Err(problem.clone()));
        }
        let prepared = host.kv_service.prepare(desired, |sources| host.discovery.subscribe(sources));
        Some(prepared.map_err(|error| Problem::from(&error)))
    }

    /// Loads each listener's resources and subscribes to its backend sources, reusing backend sets whose
    /// sources are unchanged. A listener that cannot be prepared keeps its previous configuration, unless
    /// that lacks a guard or another listener takes its address.
    fn prepare_listeners(
        &self,
        config: &RuntimeConfig,
        host: &mut ListenerHost,
        failures: &mut Vec<RejectedListener>,
    ) -> Vec<PreparedListener> {
        let sets = self.running.iter().map(|open| {
            let endpoint = ListenerEndpoint::from(open.config());
            let sources = open.config().backend_sources().into_iter();
            let sets = sources.zip(&open.desired.backend_sets);
            sets.map(move |(sources, backends)| (endpoint.clone(), sources, backends))
        });
        let existing: Vec<(ListenerEndpoint, &[WeightedSource], &BackendSetReceiver)> =
            sets.flatten().collect();
        let zone = host.discovery.locality().zone.clone();
        let mut subscribe = |endpoint: &ListenerEndpoint, sources: &[WeightedSource]| {
            let mut existing = existing.iter();
            match existing.find(|(from, existing, _)| from == endpoint && *existing == sources) {
                Some((_, _, backends)) => (*backends).clone(),
                None => host.discovery.subscribe_for_listener(endpoint, sources),
            }
        };
        let mut builder = ListenerBuilder {
            tls: &host.tls,
            services: &host.services,
            health_checks: &self.health_checks,
            subscribe_to_sources: &mut subscribe,
            zone: zone.as_deref(),
            mesh_spec: None,
            backend_sets: Vec::new(),
        };
        let mut desired = Vec::new();
        let mut failed = Vec::new();
        // A blocked store keeps its sockets too, because its unknown field may restrict a new one.
        let keeps_store = config.blocked_reason(KV_STORE_DISPLAY_NAME).is_some();
        for listener in config.listeners() {
            if listener.is_kv() && (keeps_store || host.kv_service.store().is_none()) {
                continue;
            }
            let previous = self.running.iter().find(|open| open.name() == listener.name());
            let previous = previous.map(|open| &open.desired);
            let prepared = match (config.blocked_reason(listener.name()), previous) {
                (Some(problem), _) => Err(problem.clone()),
                (None, Some(same)) if same.config == *listener => Ok(same.clone()),
                (None, _) => {
                    let prepared = builder.prepare(listener, previous);
                    prepared.map_err(|problems| first_problem(listener.name(), problems))
                }
            };
            match prepared {
                Ok(prepared) => desired.push(prepared),
                Err(reason) => {
                    let previous = previous.filter(|previous| !listener.adds_guard_to(&previous.config));
                    failed.push((listener.name(), previous, reason));
                }
            }
        }
        for (name, previous, reason) in failed {
            let is_address_free = |previous: &&PreparedListener| {
                !desired.iter().any(|other| other.config.conflicts_with(&previous.config))
            };
            let previous = previous.filter(is_address_free).cloned();
            failures.push(RejectedListener::new(name, reason, previous.is_some()));
            desired.extend(previous);
        }
        for open in self.running.iter().filter(|open| keeps_store && open.config().is_kv()) {
            if !desired.iter().any(|other| other.config.conflicts_with(open.config())) {
                desired.push(open.desired.clone());
            }
        }
        desired
    }
}

impl RunningListener {
    /// Describes the listener for the mesh, if tunnels can lead to it.
    fn for_tunnels(&self) -> Option<WrittenListener> {
        let (is_http, has_tls) = match self.config() {
            ValidatedListener::Http(http) => (true, http.tls.is_some()),
            ValidatedListener::Tcp(tcp) => (false, tcp.tls.is_some()),
            _ => return None,
        };
        Some(WrittenListener {
            endpoint: self.config().into(),
            feeder: self.listener.feeder()?,
            is_http,
            has_tls,
            is_cache_group: false,
        })
    }

    fn cache_group_for_mesh(&self) -> Option<WrittenListener> {
        Some(WrittenListener {
            endpoint: self.config().cache_group_endpoint()?,
            feeder: self.listener.cache_group_feeder()?,
            is_http: false,
            has_tls: true,
            is_cache_group: true,
        })
    }

    fn config(&self) -> &ValidatedListener {
        &self.desired.config
    }

    fn name(&self) -> &str {
        self.desired.config.name()
    }
}

/// Returns the first of a listener's problems. The others are omitted.
fn first_problem(listener: &str, problems: Vec<Problem>) -> Problem {
    let first = problems.into_iter().next().unwrap_or_else(|| Problem::new("invalid settings", ""));
    first.with_context(format!("listener {listener}"))
}
