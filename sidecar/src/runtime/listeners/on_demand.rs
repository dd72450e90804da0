//! Opens the mesh's listeners on first use, keeps them in step with the directory, and closes unused ones.

use std::{collections::HashMap, sync::Arc, time::Duration};

use crds::diagnosis::SidecarProblem;
use sidecar_core::balance::HealthChecks;
use sidecar_mesh::{ListenerHandle, ListenerKey, ListenerSpec, Mesh, NO_TIMEOUT};
use sidecar_net::limits::LogThrottle;
use tokio::time::Instant;

use super::{
    listener::{Binding, Listener, ListenerHost},
    parts::{ListenerBuilder, PreparedListener},
};

/// A listener without connections closes after one to two times this, which also ends its watch.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Callers choose the ports of inbound listeners, so their number is limited.
const MAX_INBOUND_LISTENERS: usize = 256;

#[derive(Default)]
pub(super) struct OnDemandListeners {
    open: HashMap<ListenerKey, OpenListener>,
    last_idle_check: Option<Instant>,
    log_throttle: LogThrottle,
}

struct OpenListener {
    spec: ListenerSpec,
    prepared: PreparedListener,
    listener: Box<dyn Listener>,
    handle: Arc<ListenerHandle>,
}

impl OnDemandListeners {
    pub(super) fn get_or_open(
        &mut self,
        key: ListenerKey,
        mesh: &Mesh,
        host: &mut ListenerHost,
    ) -> Option<Arc<ListenerHandle>> {
        if let Some(open) = self.open.get(&key) {
            return Some(Arc::clone(&open.handle));
        }
        if let ListenerKey::Inbound(application) = key
            && self.inbound().count() >= MAX_INBOUND_LISTENERS
        {
            if self.log_throttle.should_log() {
                tracing::warn!(%application, "rejecting a tunnel: HTTP is already served on {MAX_INBOUND_LISTENERS} ports");
            }
            return None;
        }
        let spec = mesh.listener_spec(&key)?;
        let prepared = prepare(&spec, None, host)?;
        let listener = host.open(&prepared, Binding::Unbound).ok()?;
        let handle = ListenerHandle::new(listener.feeder()?, listener.synced());
        mesh.handles().insert(key.clone(), Arc::clone(&handle));
        self.open.insert(key, OpenListener { spec, prepared, listener, handle: Arc::clone(&handle) });
        Some(handle)
    }

    /// Updates the listeners whose Service has changed, and closes those whose Service has left the mesh.
    pub(super) fn apply(&mut self, mesh: &Mesh, host: &mut ListenerHost) {
        let removed = self.open.extract_if(|key, open| {
            let Some(spec) = mesh.listener_spec(key) else { return true };
            open.spec = spec;
            if open.spec.config != open.prepared.config
                && let Some(prepared) = prepare(&open.spec, Some(&open.prepared), host)
            {
                open.listener.update(&prepared);
                open.prepared = prepared;
            }
            false
        });
        close(removed.collect(), mesh, host);
    }

    pub(super) fn close_unused(&mut self, mesh: &Mesh, host: &mut ListenerHost) {
        if self.last_idle_check.is_some_and(|checked| checked.elapsed() < IDLE_TIMEOUT) {
            return;
        }
        self.last_idle_check = Some(Instant::now());
        let unused =
            self.open.extract_if(|_, open| !open.handle.take_was_used() && open.listener.connections() == 0);
        close(unused.collect(), mesh, host);
    }

    /// Returns the listeners that serve other pods.
    pub(super) fn inbound(&self) -> impl Iterator<Item = &dyn Listener> {
        let inbound = self.open.iter().filter(|(key, _)| matches!(key, ListenerKey::Inbound(_)));
        inbound.map(|(_, open)| &*open.listener)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = SidecarProblem> {
        self.open.values().flat_map(|open| open.listener.problems())
    }

    pub(super) fn into_listeners(self) -> impl Iterator<Item = Box<dyn Listener>> {
        self.open.into_values().map(|open| open.listener)
    }
}

fn prepare(
    spec: &ListenerSpec,
    previous: Option<&PreparedListener>,
    host: &mut ListenerHost,
) -> Option<PreparedListener> {
    let mut builder = ListenerBuilder {
        tls: &host.tls,
        services: &host.services,
        health_checks: &HealthChecks::default(),
        subscribe_to_sources: &mut |_, sources| spec.subscribe(&mut host.discovery, sources),
        zone: None,
        mesh_spec: Some(spec),
        backend_sets: Vec::new(),
    };
    let report = |problems: Vec<_>| {
        problems.iter().for_each(|problem| tracing::error!(listener = spec.config.name(), "{problem}"));
    };
    builder.prepare(&spec.config, previous).map_err(report).ok()
}

/// Closes listeners. Their TCP connections stay open, as they would with kube-proxy.
fn close(listeners: Vec<(ListenerKey, OpenListener)>, mesh: &Mesh, host: &mut ListenerHost) {
    for (key, open) in listeners {
        mesh.handles().remove(&key);
        host.drain_in_background(open.listener.drain(NO_TIMEOUT.as_std()));
    }
}
