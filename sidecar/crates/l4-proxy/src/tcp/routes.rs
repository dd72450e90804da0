//! SNI-based routes. Each route has its own backends, balancer and queue, which survive updates as long as
//! the route keeps its name.

use std::{collections::HashMap, mem, sync::Arc};

use crds::config::TcpListener;
use parking_lot::Mutex;
use sidecar_core::balance::{
    BackendInfo, BackendList, BackendPicker, Balancer, BalancerConfig, HealthChecks, SiteInput,
};
use tokio::{sync::watch, time::Instant};

use super::{counters::BackendCounters, queue::WaitQueue, server_names::ServerNameMatcher};

/// The backend picker and wait queue of one SNI route, shared with the workers and the metrics.
#[derive(Clone)]
pub(super) struct SniRoute {
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) queue: Arc<WaitQueue>,
}

/// A snapshot of all routes of a listener.
#[derive(Default)]
pub(super) struct SniRoutes {
    pub(super) matcher: ServerNameMatcher,
    /// Indexed by the result of `matcher`.
    pub(super) entries: Vec<SniRoute>,
    /// Whether there are default backends for clients that match no route.
    pub(super) has_default_backends: bool,
}

impl BackendList for SniRoutes {
    fn list(&self) -> Vec<BackendInfo> {
        self.entries.iter().flat_map(|route| route.picker.list()).collect()
    }
}

/// Owns the routes' balancers and publishes [`SniRoutes`] snapshots.
pub(super) struct SniRouteManager {
    health_checks: HealthChecks,
    states: Mutex<HashMap<String, RouteState>>,
    routes: watch::Sender<Arc<SniRoutes>>,
}

struct RouteState {
    balancer: Balancer<BackendCounters>,
    route: SniRoute,
}

impl SniRouteManager {
    /// Creates the manager with the configured routes. `sites` holds the backends of each route. Must be
    /// called on the control runtime.
    pub(super) fn new(
        config: &TcpListener,
        health_checks: HealthChecks,
        rules: &BalancerConfig,
        sites: Vec<SiteInput>,
    ) -> Self {
        let routes = Self { health_checks, states: Mutex::default(), routes: watch::Sender::default() };
        routes.update(config, rules, sites, Instant::now());
        routes
    }

    /// Applies new routes. A route with an unchanged name keeps its backends' health and counters.
    /// Connections on removed routes stay open.
    ///
    /// Server names take effect immediately, but backends may take until `deadline`. Callers should therefore
    /// wait for service discovery first.
    pub(super) fn update(
        &self,
        config: &TcpListener,
        rules: &BalancerConfig,
        sites: Vec<SiteInput>,
        deadline: Instant,
    ) {
        let mut states = self.states.lock();
        let mut previous = mem::take(&mut *states);
        let mut entries = Vec::new();
        for site in sites {
            let name = site.name.clone();
            let state = match previous.remove(&name) {
                Some(state) => {
                    state.balancer.update_with_deadline(rules.clone(), vec![site], deadline);
                    state
                }
                None => {
                    let balancer =
                        Balancer::start(&config.name, &self.health_checks, rules.clone(), vec![site]);
                    let route = SniRoute { picker: balancer.picker(), queue: Arc::default() };
                    RouteState { balancer, route }
                }
            };
            entries.push(state.route.clone());
            states.insert(name, state);
        }
        let has_default = config.has_default_backends();
        self.routes.send_replace(Arc::new(SniRoutes {
            matcher: ServerNameMatcher::new(&config.routes),
            entries,
            has_default_backends: has_default,
        }));
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<SniRoutes>> {
        self.routes.subscribe()
    }

    /// Returns a flag that becomes `true` once service discovery has reported the backends of all routes, and
    /// the default backends if there are any.
    pub(super) fn all_backends_discovered(
        &self,
        default_synced: watch::Receiver<bool>,
    ) -> watch::Receiver<bool> {
        let mut flags: Vec<_> = self.states.lock().values().map(|item| item.balancer.synced()).collect();
        if flags.is_empty() {
            return default_synced;
        }
        flags.extend(self.routes.borrow().has_default_backends.then_some(default_synced));
        let synced = flags.iter().all(|item| *item.borrow());
        let (sender, receiver) = watch::channel(synced);
        if !synced {
            // Set the flag in the background once every route has its backends. The task exits early if the
            // returned receiver or the routes are dropped.
            tokio::spawn(async move {
                let all_synced = async {
                    for item in &mut flags {
                        if item.wait_for(|synced| *synced).await.is_err() {
                            return;
                        }
                    }
                    sender.send_replace(true);
                };
                tokio::select! {
                    () = all_synced => {}
                    () = sender.closed() => {}
                }
            });
        }
        receiver
    }
}
