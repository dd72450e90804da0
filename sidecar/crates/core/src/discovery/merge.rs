//! Merges the sets of a site's sources into one, and republishes it whenever one of them changes.

use std::sync::Arc;

use futures::future::select_all;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

use super::{BackendSetReceiver, SourceSubscription, send_if_changed};
use crate::balance::{BackendSet, Endpoint};

/// Publishes the merged set until all receivers are dropped. Each subscription is paired with its weight.
/// `base` is an empty set with the settings of the merged one.
pub(super) fn spawn_merger(
    static_sets: Vec<BackendSet>,
    subscriptions: Vec<(Arc<SourceSubscription>, u32)>,
    base: BackendSet,
    tasks: &TaskTracker,
) -> BackendSetReceiver {
    let source = |(subscription, weight): (Arc<SourceSubscription>, u32)| MergeInput {
        backends: subscription.backends.clone(),
        subscription,
        weight,
    };
    let mut sources: Vec<MergeInput> = subscriptions.into_iter().map(source).collect();
    let (sender, backends) = watch::channel(Arc::new(merge(&static_sets, &mut sources, &base)));
    if sources.is_empty() {
        return backends;
    }
    tasks.spawn(async move {
        loop {
            let changes = sources.iter_mut().map(|source| Box::pin(source.backends.changed()));
            let stopped = tokio::select! {
                (change, _, _) = select_all(changes) => change.is_err(),
                () = sender.closed() => true,
            };
            if stopped {
                return;
            }
            send_if_changed(&sender, Arc::new(merge(&static_sets, &mut sources, &base)));
        }
    });
    backends
}

/// One discovery source of a site, with the weight that the site gives it.
struct MergeInput {
    /// Holding the subscription keeps its task alive.
    subscription: Arc<SourceSubscription>,
    weight: u32,
    backends: BackendSetReceiver,
}

fn merge(static_sets: &[BackendSet], sources: &mut [MergeInput], base: &BackendSet) -> BackendSet {
    let mut merged = BackendSet { synced: true, ..base.clone() };
    for set in static_sets {
        append_set(&mut merged, set, Endpoint::clone);
    }
    for MergeInput { subscription, weight, backends } in sources {
        merged.sources.push(subscription.source.clone());
        let map_endpoint = |endpoint: &Endpoint| Endpoint {
            host: Some(Arc::clone(&subscription.source.host)),
            service: subscription.service.clone(),
            // Multiply, to preserve the relative weights of DNS records.
            weight: endpoint.weight.saturating_mul(*weight),
            ..endpoint.clone()
        };
        append_set(&mut merged, &backends.borrow_and_update(), map_endpoint);
    }
    sort_and_dedup(&mut merged.endpoints);
    merged
}

fn append_set(merged: &mut BackendSet, set: &BackendSet, map_endpoint: impl Fn(&Endpoint) -> Endpoint) {
    merged.endpoints.extend(set.endpoints.iter().map(map_endpoint));
    merged.unavailable_sources.extend_from_slice(&set.unavailable_sources);
    merged.synced &= set.synced;
}

/// Sorts endpoints and deduplicates them by address, keeping the highest weight. An endpoint that moves
/// between EndpointSlices can be listed as both ready and terminating; the ready entry is kept.
pub(super) fn sort_and_dedup(endpoints: &mut Vec<Endpoint>) {
    endpoints.sort_unstable();
    endpoints.dedup_by(|next, retained| {
        let same = next.address == retained.address;
        if same {
            retained.weight = retained.weight.max(next.weight);
        }
        same
    });
}
