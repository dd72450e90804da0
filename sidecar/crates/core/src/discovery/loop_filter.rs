//! Tracks the backend sets of all listeners, and republishes each without the backends that [loop
//! back](super::loops) to its listener.

use std::sync::Arc;

use crds::diagnosis::{Code, SidecarProblem};
use parking_lot::Mutex;
use sidecar_net::ListenerEndpoint;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

use super::{BackendSetReceiver, addresses::ListenerMap, loops::ListenerGraph, send_if_changed};
use crate::balance::{BackendSet, Endpoint};

/// Removes looping backends from the sets of all listeners. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct LoopFilter(Arc<LoopFilterInner>);

#[derive(Default)]
struct LoopFilterInner {
    sets: Mutex<RegisteredSets>,
    /// Notifies the filter tasks whenever a backend set changes. The channel's value counts how many times a
    /// set was registered or unregistered.
    sets_changed: watch::Sender<u64>,
}

#[derive(Default)]
struct RegisteredSets {
    entries: Vec<ListenerBackendSet>,
    listeners: ListenerMap,
    /// The cached listener graph. It is built on demand and discarded on every change.
    graph: Option<Arc<ListenerGraph>>,
}

struct ListenerBackendSet {
    id: u64,
    listener: ListenerEndpoint,
    /// The unfiltered backend set.
    unfiltered_backends: BackendSetReceiver,
    /// Why backends were excluded. Empty if none were.
    exclusion_reasons: String,
    /// Set if every backend was excluded.
    problem: Option<SidecarProblem>,
}

/// Keeps a backend set registered with the filter until dropped.
struct SetRegistration {
    id: u64,
    filter: LoopFilter,
}

impl LoopFilter {
    /// Returns a receiver for the `discovered` backend set, minus the backends that would loop back to
    /// `listener`. A background task keeps it up to date until all receivers are dropped.
    pub(super) fn filter(
        &self,
        listener: &ListenerEndpoint,
        mut discovered: BackendSetReceiver,
        tasks: &TaskTracker,
    ) -> BackendSetReceiver {
        let mut changed = self.0.sets_changed.subscribe();
        let registration = self.register(listener, &discovered);
        let mut generation = *changed.borrow_and_update();
        let (initial, mut targets_listeners) =
            registration.remove_loops(listener, &discovered.borrow_and_update());
        let (sender, backends) = watch::channel(initial);
        let listener = listener.clone();
        tasks.spawn(async move {
            loop {
                tokio::select! {
                    // The channel of a static backend set is always closed. The `Ok` pattern disables this
                    // branch then.
                    Ok(()) = discovered.changed() => registration.filter.modify_sets(|_| {}),
                    Ok(()) = changed.changed() => {
                        // Skip refiltering if no backend set was added or removed and none of this set's
                        // backends is a listener. A change in another set cannot create a loop for this one
                        // then.
                        let previous = std::mem::replace(&mut generation, *changed.borrow_and_update());
                        if previous == generation && !targets_listeners {
                            continue;
                        }
                    }
                    () = sender.closed() => return,
                }
                let filtered;
                (filtered, targets_listeners) =
                    registration.remove_loops(&listener, &discovered.borrow_and_update());
                send_if_changed(&sender, filtered);
            }
        });
        backends
    }

    /// Describes the listeners that have no backends because all of them would loop back.
    pub(super) fn problems(&self) -> Vec<SidecarProblem> {
        self.0.sets.lock().entries.iter().filter_map(|set| set.problem.clone()).collect()
    }

    fn register(&self, listener: &ListenerEndpoint, discovered: &BackendSetReceiver) -> SetRegistration {
        let mut id = 0;
        self.modify_sets(|sets| {
            id = sets.entries.last().map_or(0, |last| last.id + 1);
            sets.listeners.add(listener);
            sets.entries.push(ListenerBackendSet {
                id,
                listener: listener.clone(),
                unfiltered_backends: discovered.clone(),
                exclusion_reasons: String::new(),
                problem: None,
            });
        });
        SetRegistration { id, filter: self.clone() }
    }

    /// Applies `change`, discards the cached graph and notifies all filter tasks.
    fn modify_sets(&self, change: impl FnOnce(&mut RegisteredSets)) {
        let mut sets = self.0.sets.lock();
        let before = sets.entries.len();
        change(&mut sets);
        sets.graph = None;
        let listeners_changed = sets.entries.len() != before;
        drop(sets);
        self.0.sets_changed.send_modify(|changes| *changes += u64::from(listeners_changed));
    }
}

impl RegisteredSets {
    fn graph(&mut self) -> Arc<ListenerGraph> {
        let all = &self.entries;
        let graph = self.graph.get_or_insert_with(|| {
            let sets = all.iter().map(|set| (set.listener.clone(), set.unfiltered_backends.borrow().clone()));
            Arc::new(ListenerGraph::from_sets(&sets.collect::<Vec<_>>()))
        });
        Arc::clone(graph)
    }
}

impl SetRegistration {
    /// Returns the set without its looping backends, and whether it pointed to any listener. Logs the
    /// exclusions when they change.
    fn remove_loops(
        &self,
        listener: &ListenerEndpoint,
        discovered: &Arc<BackendSet>,
    ) -> (Arc<BackendSet>, bool) {
        let mut sets = self.filter.0.sets.lock();
        let mut addresses = discovered.endpoints.iter().flat_map(Endpoint::addresses);
        let targets_listeners =
            addresses.any(|address| sets.listeners.listeners_at(address, listener.is_udp).next().is_some());
        let without_loops = targets_listeners
            .then(|| sets.graph())
            .and_then(|graph| graph.without_loops(listener, discovered));
        let (filtered, excluded) = match without_loops {
            Some((filtered, excluded)) => (Arc::new(filtered), excluded),
            None => (Arc::clone(discovered), Vec::new()),
        };
        let reasons = excluded.iter().map(ToString::to_string);
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        if let Some(set) = sets.entries.iter_mut().find(|set| set.id == self.id) {
            if !reasons.is_empty() && set.exclusion_reasons != reasons {
                tracing::info!(listener = %listener.name, reasons, "excluding backends that loop back to their listener");
            }
            set.problem = excluded.first().filter(|_| filtered.endpoints.is_empty()).map(|source| {
                let subject = format!("listener {}", listener.name);
                let message = format!("{subject} has no backends: {}: {}", source.name, source.message);
                SidecarProblem::new(Code::DiscoveryFailing, subject, message, source.fix.unwrap_or_default())
            });
            set.exclusion_reasons = reasons;
        }
        (filtered, targets_listeners)
    }
}

impl Drop for SetRegistration {
    fn drop(&mut self) {
        self.filter.modify_sets(|sets| {
            if let Some(position) = sets.entries.iter().position(|set| set.id == self.id) {
                let removed = sets.entries.remove(position);
                sets.listeners.remove(&removed.listener);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use crds::units::Address;

    use super::{super::addresses::ADDRESS_COMPARISONS, *};

    #[tokio::test]
    async fn set_change_does_not_rescan_other_sets() {
        const LISTENERS: u16 = 1_000;
        let filter = LoopFilter::default();
        let tasks = TaskTracker::new();
        let set = |address: &str| {
            let endpoints = vec![Endpoint::new(address.parse::<Address>().unwrap())];
            Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })
        };
        let (sources, mut backends): (Vec<_>, Vec<_>) = (1..=LISTENERS)
            .map(|port| {
                let listener = ListenerEndpoint {
                    name: "a".into(),
                    address: ([127, 0, 0, 1], port).into(),
                    is_udp: false,
                };
                let (source, discovered) = watch::channel(set("192.0.2.1:2000"));
                (source, filter.filter(&listener, discovered, &tasks))
            })
            .unzip();
        // Let each task see the listeners that were added after it.
        for _ in 0..LISTENERS {
            tokio::task::yield_now().await;
        }
        ADDRESS_COMPARISONS.set(0);
        sources[0].send_replace(set("192.0.2.2:999"));
        backends[0].changed().await.unwrap();
        assert!(ADDRESS_COMPARISONS.get() <= 4, "{}", ADDRESS_COMPARISONS.get());
        sources[0].send_replace(set("127.0.0.1:1"));
        backends[0].changed().await.unwrap();
        assert!(backends[0].borrow().endpoints.is_empty() && filter.problems().len() == 1);
        assert!(ADDRESS_COMPARISONS.get() <= 2 * usize::from(LISTENERS), "{}", ADDRESS_COMPARISONS.get());
    }
}
