//! Optional rebalancing of connections onto new or recovered backends. Finds the longest-idle connections of
//! overloaded backends across all workers and closes them at a limited rate, so that their clients reconnect.
//!
//! A connection is only closed if it has been idle for a while and its client is not waiting for a response.

use std::{collections::HashSet, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use futures::future::OptionFuture;
use sidecar_core::balance::{Backend, BackendPicker};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    counters::BackendCounters,
    open_connection::OpenConnection,
    settings::{ConnectionSettings, RebalanceSettings},
    shares::{BackendLoad, RebalancePlan},
};

/// Minimum interval between two batches of connections that the rebalancer closes.
const MIN_BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum and maximum delay before the rebalancer tries again after finding no idle connection to close.
const RETRY_DELAY_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// How long to keep rebalancing after the new backends finish slow start. A connection that is never idle
/// during this time stays open.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(600);

/// How long to wait for a worker's reply. A worker that takes longer is busy and is skipped.
const WORKER_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Capacity of each worker's command channel.
pub(super) const COMMAND_QUEUE_CAPACITY: usize = 4;

/// A command from the rebalancer to a worker.
#[derive(Debug)]
pub(super) enum RebalanceCommand {
    /// List the longest-idle connections. `quotas` holds pairs of backend ID and maximum count.
    ListIdle { quotas: Arc<[(u64, usize)]>, min_idle: Duration, reply: oneshot::Sender<Vec<IdleCandidate>> },
    /// Close these connections if they are still idle.
    Close { keys: Vec<usize>, min_idle: Duration },
}

/// An idle connection that is a candidate for closing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IdleCandidate {
    pub(super) backend_id: u64,
    /// The connection's key in the worker's slab.
    pub(super) connection_key: usize,
    pub(super) last_active: Instant,
}

/// Background task that rebalances the connections of one listener.
pub(super) struct Rebalancer {
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) settings: Arc<ArcSwap<ConnectionSettings>>,
    pub(super) workers: Vec<mpsc::Sender<RebalanceCommand>>,
}

/// A rebalance in progress.
struct ActiveRebalance {
    plan: RebalancePlan,
    next_batch_at: Instant,
    deadline: Instant,
}

impl Rebalancer {
    pub(super) async fn run(mut self) {
        let mut serving = HashSet::new();
        let mut active = self.update_plan(&mut serving, None);
        loop {
            let next_step = active.as_ref().map(|active| active.next_batch_at);
            tokio::select! {
                changed = self.picker.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    active = self.update_plan(&mut serving, active);
                }
                Some(()) = OptionFuture::from(next_step.map(sleep_until)) => {
                    if let Some(active) = &mut active {
                        self.close_next_batch(active).await;
                    }
                    active.take_if(|active| active.next_batch_at >= active.deadline);
                }
            }
        }
    }

    /// Handles a change of backends, and starts a rebalance if a backend was added.
    fn update_plan(
        &mut self,
        serving: &mut HashSet<u64>,
        active: Option<ActiveRebalance>,
    ) -> Option<ActiveRebalance> {
        let loads = backend_loads(&self.picker.borrow_and_update());
        let current: HashSet<u64> =
            loads.iter().filter(|load| load.target_share > 0.0).map(|load| load.backend_id).collect();
        let mut joined: HashSet<u64> = current.difference(serving).copied().collect();
        let is_initial = serving.is_empty();
        *serving = current;
        let rebalance = self.settings.load().rebalance?;
        if joined.is_empty() || is_initial {
            return active;
        }
        joined.extend(
            active.iter().flat_map(|active| &active.plan.new_backends).filter(|id| serving.contains(id)),
        );
        let start = Instant::now();
        let plan = RebalancePlan::new(&loads, joined);
        Some(ActiveRebalance {
            plan,
            next_batch_at: start,
            deadline: start + rebalance.slow_start + REBALANCE_TIMEOUT,
        })
    }

    /// Closes the next batch of idle connections and schedules the following batch.
    async fn close_next_batch(&self, active: &mut ActiveRebalance) {
        let now = Instant::now();
        let Some(RebalanceSettings { connections_per_second: per_second, min_idle, .. }) =
            self.settings.load().rebalance
        else {
            active.next_batch_at = active.deadline;
            return;
        };
        let interval = MIN_BATCH_INTERVAL.max(Duration::from_secs(1) / per_second);
        // The epsilon compensates for rounding, so that 1/3 * 3 is not truncated to 0.
        let batch_size = (interval.as_secs_f64() * f64::from(per_second) + 1e-6) as usize;
        let quotas = active.plan.next_batch(&backend_loads(&self.picker.borrow()), batch_size);
        let count =
            if quotas.is_empty() { 0 } else { self.close_idle_connections(quotas.into(), min_idle).await };
        active.plan.record_closed(count);
        active.next_batch_at = now
            + if count == 0 { min_idle.clamp(RETRY_DELAY_RANGE.0, RETRY_DELAY_RANGE.1) } else { interval };
    }

    /// Asks the workers to close the longest-idle connections and returns how many were selected.
    async fn close_idle_connections(&self, quotas: Arc<[(u64, usize)]>, min_idle: Duration) -> usize {
        let mut idle = self.collect_idle_connections(&quotas, min_idle).await;
        idle.sort_unstable_by_key(|(_, idle)| idle.last_active);
        let mut keys_by_worker = vec![Vec::new(); self.workers.len()];
        let mut count = 0;
        for (backend, quota) in &*quotas {
            for (worker, idle) in idle.iter().filter(|(_, idle)| idle.backend_id == *backend).take(*quota) {
                keys_by_worker[*worker].push(idle.connection_key);
                count += 1;
            }
        }
        for (worker, keys) in self.workers.iter().zip(keys_by_worker).filter(|(_, keys)| !keys.is_empty()) {
            if let Err(error) = worker.try_send(RebalanceCommand::Close { keys, min_idle }) {
                tracing::debug!(%error, "failed to send close command to worker; keeping its connections");
            }
        }
        count
    }

    /// Collects the longest-idle connections from all workers, each paired with its worker index.
    async fn collect_idle_connections(
        &self,
        quotas: &Arc<[(u64, usize)]>,
        min_idle: Duration,
    ) -> Vec<(usize, IdleCandidate)> {
        let request = |worker: &mpsc::Sender<RebalanceCommand>| {
            let (reply, response) = oneshot::channel();
            worker
                .try_send(RebalanceCommand::ListIdle { quotas: Arc::clone(quotas), min_idle, reply })
                .ok()
                .map(|()| response)
        };
        let responses: Vec<_> = self.workers.iter().map(request).collect();
        let mut idle = Vec::new();
        for (worker, response) in responses.into_iter().enumerate() {
            if let Some(response) = response
                && let Ok(Ok(response)) = timeout(WORKER_REPLY_TIMEOUT, response).await
            {
                idle.extend(response.into_iter().map(|idle| (worker, idle)));
            }
        }
        idle
    }
}

/// Returns the longest-idle connections of each backend in `quotas`, up to that backend's quota.
pub(super) fn list_idle_connections<'a>(
    connections: impl Iterator<Item = (usize, &'a OpenConnection)>,
    quotas: &[(u64, usize)],
    min_idle: Duration,
) -> Vec<IdleCandidate> {
    let now = Instant::now();
    let mut by_backend: Vec<Vec<IdleCandidate>> = vec![Vec::new(); quotas.len()];
    for (key, connection) in connections.filter(|(_, connection)| connection.is_idle(now, min_idle)) {
        if let Some(index) = quotas.iter().position(|(backend, _)| *backend == connection.backend_id) {
            by_backend[index].push(IdleCandidate {
                backend_id: connection.backend_id,
                connection_key: key,
                last_active: connection.last_active.get(),
            });
        }
    }
    for (idle, (_, quota)) in by_backend.iter_mut().zip(quotas) {
        idle.sort_unstable_by_key(|idle| idle.last_active);
        idle.truncate(*quota);
    }
    by_backend.concat()
}

fn backend_loads(picker: &BackendPicker<BackendCounters>) -> Vec<BackendLoad> {
    let load = |(backend, share): (&Arc<Backend<_>>, f64)| BackendLoad {
        backend_id: backend.id,
        target_share: share,
        connections: backend.in_flight(),
    };
    picker.traffic_shares().map(load).collect()
}

#[cfg(test)]
mod tests;
