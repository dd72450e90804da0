//! An index that finds the listener at an address without scanning all listeners.

use std::collections::HashMap;

use crds::units::Address;
use sidecar_net::ListenerEndpoint;

/// A map from port or socket path to the listeners bound there. A listener can be added several times, and
/// stays in the map until it is removed as many times.
#[derive(Debug, Default)]
pub(super) struct ListenerMap {
    listeners: HashMap<BindKey, Vec<ListenerEndpoint>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum BindKey {
    /// A port number together with its transport, because TCP and UDP ports are independent.
    Port {
        is_udp: bool,
        port: u16,
    },
    Path(Address),
}

impl ListenerMap {
    pub(super) fn add(&mut self, listener: &ListenerEndpoint) {
        let entries = self.listeners.entry(BindKey::new(&listener.address, listener.is_udp)).or_default();
        entries.push(listener.clone());
    }

    pub(super) fn remove(&mut self, listener: &ListenerEndpoint) {
        let key = BindKey::new(&listener.address, listener.is_udp);
        let Some(entries) = self.listeners.get_mut(&key) else { return };
        if let Some(index) = entries.iter().position(|entry| entry == listener) {
            entries.remove(index);
        }
        if entries.is_empty() {
            self.listeners.remove(&key);
        }
    }

    /// Returns the listeners that a client would reach at `address`. There are several only while one is
    /// replacing another.
    pub(super) fn listeners_at(
        &self,
        address: &Address,
        is_udp: bool,
    ) -> impl Iterator<Item = &ListenerEndpoint> {
        let entries = self.listeners.get(&BindKey::new(address, is_udp));
        entries.into_iter().flatten().filter(|listener| {
            #[cfg(test)]
            ADDRESS_COMPARISONS.set(ADDRESS_COMPARISONS.get() + 1);
            listener.is_reachable_at(address)
        })
    }
}

impl BindKey {
    fn new(address: &Address, is_udp: bool) -> Self {
        match address.ip() {
            Some(address) => Self::Port { is_udp, port: address.port() },
            None => Self::Path(address.clone()),
        }
    }
}

#[cfg(test)]
thread_local! {
    /// Counts comparisons with listener addresses, for complexity tests.
    pub(super) static ADDRESS_COMPARISONS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_stays_until_last_reference_removed() {
        let web = ListenerEndpoint { name: "web".into(), address: ([0, 0, 0, 0], 80).into(), is_udp: false };
        let address = Address::from(([127, 0, 0, 1], 80));
        let mut map = ListenerMap::default();
        map.add(&web);
        map.add(&web);
        map.remove(&web);
        assert_eq!(map.listeners_at(&address, false).collect::<Vec<_>>(), [&web]);
        assert_eq!(map.listeners_at(&address, true).count(), 0);
        map.remove(&web);
        assert_eq!(map.listeners_at(&address, false).count(), 0);
    }
}
