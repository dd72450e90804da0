//! Limits the number of concurrent connections per IP address.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

/// Counts open connections per IP address. Addresses without connections are removed.
#[derive(Debug, Clone, derive_ctor::ctor)]
pub(super) struct PerIpLimiter {
    max_per_ip: usize,
    #[ctor(default)]
    open_connections: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// Counts one connection against its address's limit until dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    address: IpAddr,
    limiter: PerIpLimiter,
}

impl PerIpLimiter {
    /// Reserves a connection slot, or returns `None` if the address is at its limit.
    pub(super) fn try_acquire(&self, address: IpAddr) -> Option<ConnectionSlot> {
        let mut open = self.open_connections.lock();
        let count = open.get(&address).copied().unwrap_or_default();
        if count >= self.max_per_ip {
            return None;
        }
        open.insert(address, count + 1);
        Some(ConnectionSlot { address, limiter: self.clone() })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.limiter.open_connections.lock();
        match open.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(open.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_per_address() {
        let limiter = PerIpLimiter::new(64);
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        let mut slots: Vec<ConnectionSlot> = (0..64).filter_map(|_| limiter.try_acquire(greedy)).collect();
        assert_eq!(slots.len(), 64);
        assert!(limiter.try_acquire(greedy).is_none(), "the 65th connection is rejected");
        assert!(limiter.try_acquire(other).is_some());
        slots.pop();
        assert!(limiter.try_acquire(greedy).is_some(), "a released slot can be reused");
        drop(slots);
        assert!(limiter.open_connections.lock().is_empty(), "addresses without connections are forgotten");
    }
}
