//! Runs all listeners: those of the configuration, and those that the mesh asks for. Only the former count for
//! readiness and the key-value store's `/backends`.

mod configured;
mod failures;
mod listener;
mod on_demand;
mod parts;
mod plan;

use std::{sync::Arc, time::Duration};

use crds::diagnosis::SidecarProblem;
use futures::future::{OptionFuture, join_all};
use sidecar_core::{config::RuntimeConfig, discovery::Discovery, state::StateDir};
use sidecar_http_balancer::SharedServices;
use sidecar_kv_server::KvService;
use sidecar_net::{Workers, captured, pod_ip, tls::TlsStore, wildcard_address};
use tokio::{
    task::JoinSet,
    time::{self, Instant},
};

use self::{
    configured::ConfiguredListeners,
    failures::ListenerFailures,
    listener::{Listener, ListenerHost},
    on_demand::OnDemandListeners,
};
pub(super) use self::{listener::AllListenerMetrics, parts::ListenerBuilder};
use sidecar_mesh::{ListenerRequest, Mesh, MeshEvent, MeshState};

use crate::admin::RejectedListener;

/// Time allowed for the key-value store's last snapshot and replication, even if the drain timeout is used up.
const MIN_KV_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for the worker threads to exit after their listeners have closed.
const WORKER_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct ListenerManager {
    pub(super) configured: ConfiguredListeners,
    pub(super) failures: ListenerFailures,
    on_demand: OnDemandListeners,
    pub(super) mesh: Option<Mesh>,
    host: ListenerHost,
    is_pod_terminating: bool,
}

impl ListenerManager {
    pub(super) fn new(
        workers: Workers,
        discovery: Discovery,
        metrics: AllListenerMetrics,
        tls: TlsStore,
        services: SharedServices,
        mesh: Option<Mesh>,
        state: &Arc<StateDir>,
    ) -> Self {
        let kv_service = KvService::new(metrics.kv.clone())
            .with_tls(tls.clone())
            .with_state_dir(state)
            .with_pod_volume(std::env::var_os(crds::names::volumes::STORE_VARIABLE).map(Into::into));
        let mesh_feeder = mesh.as_ref().map(Mesh::outbound_feeder).unwrap_or_default();
        let draining = JoinSet::new();
        let host =
            ListenerHost { workers, discovery, metrics, tls, services, kv_service, mesh_feeder, draining };
        Self {
            configured: ConfiguredListeners::default(),
            failures: ListenerFailures::default(),
            on_demand: OnDemandListeners::default(),
            mesh,
            host,
            is_pod_terminating: false,
        }
    }

    /// Applies the mesh's directory, and returns the rest of `config` with the addresses of this pod. The mesh
    /// makes its own copy, so the parser's memory pages can be released.
    pub(super) fn apply_mesh(&mut self, mut config: RuntimeConfig) -> RuntimeConfig {
        if let Some(mesh) = &self.mesh {
            mesh.apply(
                config.mesh().map(Arc::as_ref),
                config.identity().and_then(|identity| identity.issuer.as_ref()),
            );
            self.on_demand.apply(mesh, &mut self.host);
        } else {
            // In a pod, the operator reports this instead.
            if config.mesh().is_some() && config.policy().is_none() {
                tracing::warn!("the mesh section has no effect; start the sidecar with --mesh");
            }
            config = config.without_mesh();
        }
        let config = config.with_usable_wildcards(wildcard_address(), pod_ip());
        config.with_captured_ports(captured::pod_ports()).without_mesh()
    }

    /// Applies the listeners of `config`, and returns those that could not be opened or updated.
    pub(super) async fn apply(&mut self, config: &RuntimeConfig) -> Vec<RejectedListener> {
        let failures = self.configured.apply(config, &mut self.host).await;
        if let Some(mesh) = &self.mesh {
            mesh.state.set_written_listeners(self.configured.for_tunnels());
        }
        if self.is_pod_terminating {
            self.ask_clients_to_disconnect();
        }
        failures
    }

    /// Retries the failed listeners if their backoff has elapsed, and returns `true` if it did.
    pub(super) async fn retry(&mut self, config: &RuntimeConfig) -> bool {
        let is_due = self.failures.is_retry_due();
        if is_due {
            let failures = self.apply(config).await;
            self.failures.record_retry(failures, config);
        }
        is_due
    }

    /// Returns `None` immediately if there is no mesh.
    pub(super) async fn next_mesh_event(&self) -> Option<MeshEvent> {
        self.mesh.as_ref()?.next_event().await
    }

    pub(super) fn handle_mesh_event(&mut self, event: MeshEvent) {
        let Some(mesh) = &self.mesh else { return };
        let ListenerRequest { key, reply } = match event {
            MeshEvent::ListenerNeeded(request) => request,
            MeshEvent::ServiceChanged => return self.on_demand.apply(mesh, &mut self.host),
        };
        let handle = self.on_demand.get_or_open(key, mesh, &mut self.host);
        if self.is_pod_terminating {
            self.ask_clients_to_disconnect();
        }
        // The connection may have closed in the meantime.
        let _ = reply.send(handle);
    }

    pub(super) fn close_unused(&mut self) {
        if let Some(mesh) = &self.mesh {
            self.on_demand.close_unused(mesh, &mut self.host);
        }
    }

    /// Asks remote clients to disconnect after their next response, while still accepting connections. Also
    /// applies to listeners opened later. The application is exempt, because it cannot switch to another pod.
    pub(super) fn ask_clients_to_disconnect(&mut self) {
        self.is_pod_terminating = true;
        let inbound = self.configured.inbound().chain(self.on_demand.inbound());
        inbound.for_each(Listener::ask_clients_to_disconnect);
    }

    /// Returns the key-value service, which holds a store if one is configured.
    pub(super) fn kv_service(&self) -> &KvService {
        &self.host.kv_service
    }

    pub(super) fn mesh_state(&self) -> Option<&Arc<MeshState>> {
        self.mesh.as_ref().map(|mesh| &mesh.state)
    }

    pub(super) fn discovery(&self) -> &Discovery {
        &self.host.discovery
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = SidecarProblem> {
        let listeners = self.configured.problems().chain(self.on_demand.problems());
        listeners.chain(self.host.services.credential_stores.oidc_clients.problems())
    }

    /// Stops accepting on all listeners, lets requests finish and stops the workers. The key-value store shuts
    /// down as soon as its own clients have disconnected, which leaves it time to write its data to peers and
    /// to disk.
    pub(super) async fn drain(mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let tunnels = self.mesh_state().map(|mesh| Arc::clone(mesh.client.tunnels()));
        let [store, proxies] = self.configured.into_listeners();
        let proxies = proxies.chain(self.on_demand.into_listeners());
        let stop_store = async {
            join_all(store.map(|listener| listener.drain(timeout / 2))).await;
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.host.kv_service.shutdown(remaining.max(MIN_KV_SHUTDOWN_TIMEOUT)).await;
        };
        let (.., removed) = tokio::join!(
            join_all(proxies.map(|listener| listener.drain(timeout))),
            stop_store,
            OptionFuture::from(self.mesh.map(|mesh| mesh.drain(timeout))),
            time::timeout_at(deadline, self.host.draining.join_all()),
        );
        if removed.is_err() {
            tracing::debug!("timed out draining a removed listener");
        }
        if let Some(tunnels) = tunnels
            && time::timeout_at(deadline, tunnels.flush()).await.is_err()
        {
            tracing::warn!("drain timed out before the mesh's tunnels had delivered their data");
        }
        self.host.workers.shutdown(WORKER_SHUTDOWN_TIMEOUT).await;
    }
}
