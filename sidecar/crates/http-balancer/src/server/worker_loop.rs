//! A worker's main loop for one listener: serves accepted connections and applies configuration changes.

use std::{rc::Rc, sync::atomic::Ordering, time::Duration};

use futures::future::OptionFuture;
use sidecar_base::ticks::aligned_interval;
use tokio::{
    task::{JoinSet, spawn_local},
    time::Interval,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{
    accept, cache_group,
    worker::{HttpWorker, WorkerHandles, WorkerRole},
};

/// Interval for evicting idle backend connections and checking for credential changes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Serves connections from the accept queue until it is closed and they have finished, or until the listener
/// is dropped.
pub(super) async fn run(mut handles: WorkerHandles) {
    let worker = Rc::new(HttpWorker::new(&mut handles));
    worker.upstream.update(handles.picker.borrow_and_update().clone());
    let _reclaim_task =
        AbortOnDropHandle::new(spawn_local(Rc::clone(&worker.upstream).close_idle_connections_on_demand()));
    let enforced = Rc::clone(&worker);
    let role = handles.role;
    let enforcer = Rc::clone(&worker.client_cert_authorizations).enforce(move || match role {
        WorkerRole::Clients => enforced.tls()?.client_policy(),
        WorkerRole::CacheGroup => Some(enforced.filters().cache_group.as_ref()?.tls.client_policy()),
    });
    let _enforcer_task = AbortOnDropHandle::new(spawn_local(enforcer));
    let mut connections = JoinSet::new();
    // `None` while there is nothing to sweep.
    let mut sweep = None;
    let mut accepting = true;
    let mut watch_picker = true;
    let mut watch_filters = true;
    while accepting || !connections.is_empty() {
        tokio::select! {
            biased;
            changed = handles.picker.changed(), if watch_picker => match changed {
                Ok(()) => {
                    // Apply any pending filter update before the new backends. The filters contain the routes
                    // that refer to these backends, and were published first.
                    if watch_filters && handles.filters.has_changed().unwrap_or_default() {
                        worker.replace_filters(handles.filters.borrow_and_update().clone());
                    }
                    worker.upstream.update(handles.picker.borrow_and_update().clone());
                }
                Err(_) => watch_picker = false,
            },
            changed = handles.filters.changed(), if watch_filters => match changed {
                Ok(()) => worker.replace_filters(handles.filters.borrow_and_update().clone()),
                Err(_) => watch_filters = false,
            },
            changed = handles.incoming.phase.changed() => match changed {
                Ok(()) => worker.set_phase(*handles.incoming.phase.borrow_and_update()),
                Err(_) => break,
            },
            accepted = handles.incoming.queue.recv(), if accepting => match accepted {
                Some(accepted) => {
                    if sweep.is_none() {
                        worker.reauthorize_if_auth_changed();
                        sweep = Some(aligned_interval(SWEEP_INTERVAL));
                    }
                    worker.counters.open_connections.fetch_add(1, Ordering::Relaxed);
                    let span = accepted.span(worker.listener_name());
                    let worker = Rc::clone(&worker);
                    match role {
                        WorkerRole::Clients => connections.spawn_local(accept::serve(worker, accepted).instrument(span)),
                        WorkerRole::CacheGroup => {
                            connections.spawn_local(cache_group::serve(worker, accepted).instrument(span))
                        }
                    };
                }
                None => accepting = false,
            },
            Some(_) = connections.join_next() => {
                worker.counters.open_connections.fetch_sub(1, Ordering::Relaxed);
            }
            Some(_) = OptionFuture::from(sweep.as_mut().map(Interval::tick)) => {
                worker.upstream.evict_idle(worker.settings().timeouts.keep_alive);
                worker.upstream.start_due_probes();
                worker.group_client().inspect(|client| client.evict_idle());
                worker.reauthorize_if_auth_changed();
                worker.filter_state.flush();
                if connections.is_empty() && !worker.needs_sweep() {
                    sweep = None;
                }
            }
        }
    }
    worker.counters.open_connections.fetch_sub(connections.len(), Ordering::Relaxed);
    connections.shutdown().await;
    worker.mirrors.shutdown().await;
    worker.filter_state.flush();
    drop(handles.incoming.connections_closed_tx);
}
