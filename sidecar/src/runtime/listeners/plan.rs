//! Computes which listeners to open, update and close to get from one configuration to the next.
//!
//! A listener is identified by its type, name, address and port, none of which an update can change. New
//! listeners are opened before old ones are closed.

use sidecar_core::config::ValidatedListener;

/// The listeners to open, update, keep and close for a new configuration. Each is identified by its index in
/// the list of running listeners or the list of desired listeners.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ListenerPlan {
    /// Desired listeners to open.
    pub(super) to_open: Vec<usize>,
    /// `(running, desired)` indexes of listeners to update in place.
    pub(super) to_update: Vec<(usize, usize)>,
    /// `(running, desired)` indexes of unchanged listeners.
    pub(super) unchanged: Vec<(usize, usize)>,
    /// Running listeners to close.
    pub(super) to_close: Vec<usize>,
}

pub(super) fn plan_changes(running: &[&ValidatedListener], desired: &[&ValidatedListener]) -> ListenerPlan {
    let mut plan = ListenerPlan::default();
    for (new, listener) in desired.iter().enumerate() {
        match running.iter().position(|old| old.can_update_in_place(listener)) {
            Some(old) if running[old] == *listener => plan.unchanged.push((old, new)),
            Some(old) => plan.to_update.push((old, new)),
            None => plan.to_open.push(new),
        }
    }
    let is_desired = |old: &usize| desired.iter().any(|new| running[*old].can_update_in_place(new));
    plan.to_close = (0..running.len()).filter(|old| !is_desired(old)).collect();
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidecar_core::config::load;

    /// Builds listeners from `(name, address, backend port)` tuples.
    fn listeners(list: &[(&str, &str, u16)]) -> Vec<ValidatedListener> {
        let items: Vec<_> = list
            .iter()
            .map(|(name, address, backend)| {
                let (ip, port) = address.rsplit_once(':').unwrap();
                let sites = serde_json::json!([
                    {"name": "s", "backends": [{"addresses": [format!("10.0.0.1:{backend}")]}]}
                ]);
                serde_json::json!({"name": name, "address": ip, "port": port.parse::<u16>().unwrap(), "sites": sites})
            })
            .collect();
        let text = serde_json::json!({ "http": items }).to_string();
        load(text.as_bytes(), "127.0.0.1:1".parse().unwrap()).unwrap().config.listeners().to_vec()
    }

    #[test]
    fn plans_minimal_listener_changes() {
        let running =
            listeners(&[("a", "127.0.0.1:100", 1), ("b", "127.0.0.1:200", 1), ("c", "127.0.0.1:300", 1)]);
        let running: Vec<_> = running.iter().collect();
        for (desired, expected) in [
            // One unchanged, one updated in place, one added and one removed.
            (
                listeners(&[("a", "127.0.0.1:100", 1), ("b", "127.0.0.1:200", 2), ("d", "127.0.0.1:400", 1)]),
                ListenerPlan {
                    unchanged: vec![(0, 0)],
                    to_update: vec![(1, 1)],
                    to_open: vec![2],
                    to_close: vec![2],
                },
            ),
            // Port changed.
            (
                listeners(&[("a", "127.0.0.1:101", 1), ("b", "127.0.0.1:200", 1), ("c", "127.0.0.1:300", 1)]),
                ListenerPlan {
                    unchanged: vec![(1, 1), (2, 2)],
                    to_open: vec![0],
                    to_close: vec![0],
                    ..ListenerPlan::default()
                },
            ),
            // Same port, changed to the wildcard address.
            (
                listeners(&[("a", "0.0.0.0:100", 1), ("b", "127.0.0.1:200", 1), ("c", "127.0.0.1:300", 1)]),
                ListenerPlan {
                    unchanged: vec![(1, 1), (2, 2)],
                    to_open: vec![0],
                    to_close: vec![0],
                    ..ListenerPlan::default()
                },
            ),
            // Swapped ports.
            (
                listeners(&[("a", "127.0.0.1:200", 1), ("b", "127.0.0.1:100", 1)]),
                ListenerPlan { to_open: vec![0, 1], to_close: vec![0, 1, 2], ..ListenerPlan::default() },
            ),
            (vec![], ListenerPlan { to_close: vec![0, 1, 2], ..ListenerPlan::default() }),
        ] {
            let desired: Vec<_> = desired.iter().collect();
            assert_eq!(plan_changes(&running, &desired), expected);
        }
    }
}
