//! Runs a task for each connection in one of the mesh's queues.

use std::sync::{Arc, atomic::Ordering};

use sidecar_net::{AcceptedConnection, WorkerQueue, Workers};
use tokio::task::{JoinSet, spawn_local};

use super::MeshState;

/// Serves each of `queues` on its worker thread.
pub(super) fn spawn_all<F: Future<Output = ()> + 'static>(
    workers: &Workers,
    queues: Vec<WorkerQueue>,
    state: &Arc<MeshState>,
    serve: fn(Arc<MeshState>, AcceptedConnection) -> F,
) {
    for (worker, queue) in workers.worker_handles().iter().zip(queues) {
        let state = Arc::clone(state);
        worker.run(move || drop(spawn_local(run(queue, state, serve))));
    }
}

/// Returns when the queue has closed and its connections have finished, or when its socket is dropped.
async fn run<F: Future<Output = ()> + 'static>(
    mut incoming: WorkerQueue,
    state: Arc<MeshState>,
    serve: fn(Arc<MeshState>, AcceptedConnection) -> F,
) {
    // Until the mode is known, neither a tunnel nor a plaintext call may be allowed.
    tokio::select! {
        biased;
        () = state.wait_until_configured() => {}
        _ = incoming.phase.changed() => return,
    }
    let mut connections = JoinSet::new();
    let mut is_accepting = true;
    while is_accepting || !connections.is_empty() {
        tokio::select! {
            biased;
            changed = incoming.phase.changed() => {
                if changed.is_err() {
                    break;
                }
            }
            Some(_) = connections.join_next() => {
                state.connections.fetch_sub(1, Ordering::Relaxed);
            }
            accepted = incoming.queue.recv(), if is_accepting => match accepted {
                Some(accepted) => {
                    state.connections.fetch_add(1, Ordering::Relaxed);
                    connections.spawn_local(serve(Arc::clone(&state), accepted));
                }
                None => is_accepting = false,
            },
        }
    }
    connections.shutdown().await;
}
