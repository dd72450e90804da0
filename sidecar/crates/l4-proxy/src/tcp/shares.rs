//! Computes how many connections to close on each backend so that new backends reach their share of
//! connections. Does no I/O.
//!
//! A plan never closes more connections in total than the new backends should gain. Without that limit,
//! clients that are slow to reconnect would cause every connection to be closed.

use std::collections::HashSet;

/// A backend's current load and target share.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct BackendLoad {
    pub(super) backend_id: u64,
    /// The fraction of all connections that this backend should have.
    pub(super) target_share: f64,
    pub(super) connections: usize,
}

/// Tracks the progress of rebalancing toward newly added backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RebalancePlan {
    /// The IDs of the newly added backends toward which this plan shifts connections.
    pub(super) new_backends: HashSet<u64>,
    /// Connections across all backends when the plan was created.
    initial_connections: usize,
    /// Connections on the new backends when the plan was created.
    initial_connections_on_new_backends: usize,
    closed_connections: usize,
}

impl RebalancePlan {
    pub(super) fn new(loads: &[BackendLoad], new_backends: HashSet<u64>) -> Self {
        let initial_on_new = loads
            .iter()
            .filter(|load| new_backends.contains(&load.backend_id))
            .map(|load| load.connections)
            .sum();
        Self {
            new_backends,
            initial_connections: total_connections(loads),
            initial_connections_on_new_backends: initial_on_new,
            closed_connections: 0,
        }
    }

    /// Returns how many connections to close on each backend, up to `batch_size` in total. The most
    /// overloaded backends are chosen first.
    pub(super) fn next_batch(&self, loads: &[BackendLoad], batch_size: usize) -> Vec<(u64, usize)> {
        let total = total_connections(loads).max(self.initial_connections);
        let (new_backends, existing): (Vec<&BackendLoad>, Vec<&BackendLoad>) =
            loads.iter().partition(|load| self.new_backends.contains(&load.backend_id));
        let target: usize = new_backends.iter().map(|load| load.target_connections_floor(total)).sum();
        let missing = new_backends
            .iter()
            .map(|load| load.target_connections_floor(total).saturating_sub(load.connections))
            .sum();
        let budget = batch_size
            .min(missing)
            .min(target.saturating_sub(self.initial_connections_on_new_backends + self.closed_connections));
        let mut excess: Vec<(u64, usize)> = existing
            .iter()
            .map(|load| {
                (load.backend_id, load.connections.saturating_sub(load.target_connections_ceil(total)))
            })
            .filter(|(_, count)| *count > 0)
            .collect();
        let mut to_close: Vec<(u64, usize)> = excess.iter().map(|(id, _)| (*id, 0)).collect();
        for _ in 0..budget {
            let Some(index) = (0..excess.len()).max_by_key(|index| excess[*index].1) else { break };
            if excess[index].1 == 0 {
                break;
            }
            excess[index].1 -= 1;
            to_close[index].1 += 1;
        }
        to_close.retain(|(_, count)| *count > 0);
        to_close
    }

    pub(super) fn record_closed(&mut self, count: usize) {
        self.closed_connections += count;
    }
}

impl BackendLoad {
    fn target_connections_floor(&self, total: usize) -> usize {
        (self.target_share * total as f64 + ROUNDING_EPSILON).floor() as usize
    }

    fn target_connections_ceil(&self, total: usize) -> usize {
        (self.target_share * total as f64 - ROUNDING_EPSILON).ceil().max(0.0) as usize
    }
}

/// Absorbs floating-point error, so that 1/3 of 3 rounds to exactly 1.
const ROUNDING_EPSILON: f64 = 1e-6;

fn total_connections(loads: &[BackendLoad]) -> usize {
    loads.iter().map(|load| load.connections).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn loads(backends: &[(u32, usize)]) -> Vec<BackendLoad> {
        let sum: u32 = backends.iter().map(|(weight, _)| weight).sum();
        let load = |(id, (weight, connections)): (usize, &(u32, usize))| BackendLoad {
            backend_id: id as u64,
            target_share: f64::from(*weight) / f64::from(sum.max(1)),
            connections: *connections,
        };
        backends.iter().enumerate().map(load).collect()
    }

    #[test]
    fn overloaded_backends_shed_connections() {
        for (backends, new_backends, batch_size, expected) in [
            (&[(1, 10), (1, 10), (1, 0)][..], &[2][..], 100, &[(0, 3), (1, 3)][..]),
            (&[(1, 10), (1, 10), (1, 0)], &[2], 1, &[(1, 1)]),
            (&[(1, 30), (1, 6), (1, 0)], &[2], 5, &[(0, 5)]),
            (&[(3, 30), (1, 10), (4, 0)], &[2], 100, &[(0, 15), (1, 5)]),
            // A terminating backend has no share, so it gives up all the connections needed.
            (&[(0, 4), (1, 4), (1, 0)], &[2], 100, &[(0, 4)]),
            // Nothing is closed if the new backend already has its share, or if the listener is idle.
            (&[(1, 10), (1, 4), (1, 7)], &[2], 100, &[]),
            (&[(1, 0), (1, 0)], &[0, 1], 100, &[]),
            // Fractional targets round down.
            (&[(1, 1), (1, 1), (1, 0)], &[2], 100, &[]),
        ] {
            let loads = loads(backends);
            let plan = RebalancePlan::new(&loads, new_backends.iter().copied().collect());
            assert_eq!(plan.next_batch(&loads, batch_size), expected, "{backends:?}");
        }
    }

    #[test]
    fn closes_only_target_without_reconnects() {
        let mut current = loads(&[(1, 10), (1, 10), (1, 0)]);
        let mut plan = RebalancePlan::new(&current, [2].into());
        let mut closed = 0;
        for _ in 0..100 {
            for (id, count) in plan.next_batch(&current, 2) {
                current[id as usize].connections -= count;
                plan.record_closed(count);
                closed += count;
            }
        }
        assert_eq!(closed, 6);
        assert_eq!(current.iter().map(|load| load.connections).collect::<Vec<_>>(), [7, 7, 0]);
    }

    proptest! {
        /// Each closed connection reconnects to the backend with the fewest connections for its weight.
        #[test]
        fn converges_without_closing_too_many(
            before in prop::collection::vec((1u32..5, 0usize..60), 1..6), joining in prop::collection::vec(1u32..5, 1..3), batch_size in 1usize..20,
        ) {
            let new_backends: HashSet<u64> = (before.len()..before.len() + joining.len()).map(|id| id as u64).collect();
            let backends: Vec<_> = before.iter().copied().chain(joining.iter().map(|weight| (*weight, 0))).collect();
            let mut current = loads(&backends);
            let mut plan = RebalancePlan::new(&current, new_backends.clone());
            let total = total_connections(&current);
            let target: usize = current.iter().filter(|load| new_backends.contains(&load.backend_id)).map(|load| load.target_connections_floor(total)).sum();
            let mut closed = 0;
            loop {
                let next = plan.next_batch(&current, batch_size);
                let count: usize = next.iter().map(|(_, count)| count).sum();
                prop_assert!(count <= batch_size);
                if count == 0 { break; }
                for (id, count) in next {
                    prop_assert!(!new_backends.contains(&id));
                    current[id as usize].connections -= count;
                    prop_assert!(current[id as usize].connections >= current[id as usize].target_connections_ceil(total));
                }
                plan.record_closed(count);
                closed += count;
                for _ in 0..count {
                    let weighted_load = |load: &&mut BackendLoad| ((load.connections + 1) as f64 / load.target_share * 1e6) as u64;
                    if let Some(load) = current.iter_mut().min_by_key(weighted_load) { load.connections += 1; }
                }
            }
            prop_assert!(closed <= target);
            prop_assert_eq!(super::total_connections(&current), total);
        }
    }
}
