//! Discovers the local addresses of this machine or pod. No packets are sent.

use std::{
    cell::RefCell,
    collections::HashMap,
    env,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

/// Addresses for finding the default route. They are reserved for documentation, so no more specific route
/// should match them.
const DEFAULT_ROUTE_PROBE_ADDRESSES: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];
const ROUTE_CACHE_LIFETIME: Duration = Duration::from_secs(1);
const MAX_CACHED_ROUTES: usize = 256;

/// Returns the source address of the default route, or `None` if there is no such route.
pub fn primary_address() -> Option<IpAddr> {
    DEFAULT_ROUTE_PROBE_ADDRESSES
        .into_iter()
        .filter_map(source_address_for)
        .find(|address| !address.is_unspecified() && !address.is_loopback())
}

/// Returns the pod's primary IP, which the operator injects as `POD_IP`, or `None` outside Kubernetes.
pub fn pod_ip() -> Option<IpAddr> {
    env::var("POD_IP").ok()?.parse().ok()
}

/// Returns `true` if a connection to `target` would leave this machine or pod.
pub(crate) fn is_remote_target(target: IpAddr) -> bool {
    let target = target.to_canonical();
    !target.is_loopback() && cached_source_address_for(target) != Some(target)
}

/// Returns `true` if a connection that was accepted on `local` came from another machine or pod. Clients are too many
/// to look up their routes.
pub(crate) fn is_remote_client(client: IpAddr, local: IpAddr) -> bool {
    let (client, local) = (client.to_canonical(), local.to_canonical());
    !client.is_loopback() && !local.is_loopback() && client != local
}

/// Returns the address that binds to all interfaces: `::`, or `0.0.0.0` if the kernel has no IPv6 support.
pub fn wildcard_address() -> IpAddr {
    let has_ipv6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// Returns `true` if `address` belongs to this machine. It uses a route lookup: for a local destination, the
/// kernel picks that same address as the source.
pub fn is_local_address(address: IpAddr) -> bool {
    // Connecting to `0.0.0.0` or `::` reaches the loopback address, so these count as local.
    address.is_loopback()
        || address.is_unspecified()
        || source_address_for((address, DEFAULT_ROUTE_PROBE_ADDRESSES[0].port()).into()) == Some(address)
}

/// Like [`source_address_for`], but remembers recent routes, because a lookup takes a socket and five system calls.
pub(crate) fn cached_source_address_for(target: IpAddr) -> Option<IpAddr> {
    thread_local! {
        static ROUTES: RefCell<HashMap<IpAddr, (IpAddr, Instant)>> = RefCell::default();
    }
    ROUTES.with_borrow_mut(|routes| {
        if let Some((source, _)) = routes.get(&target).filter(|(_, at)| at.elapsed() < ROUTE_CACHE_LIFETIME) {
            return Some(*source);
        }
        if routes.len() >= MAX_CACHED_ROUTES {
            routes.clear();
        }
        let source = source_address_for((target, DEFAULT_ROUTE_PROBE_ADDRESSES[0].port()).into())?;
        routes.insert(target, (source, Instant::now()));
        Some(source)
    })
}

/// Returns the source address that the kernel picks for packets to `target`.
fn source_address_for(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Parses the hexadecimal `ADDRESS:PORT` of a socket table in `/proc/net`. The kernel prints each 32-bit word
/// of the address in host byte order.
pub fn parse_proc_net_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let bytes = hex::decode(address).ok()?;
    let words = bytes.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word));
    let octets: Vec<u8> = words.flat_map(u32::to_ne_bytes).collect();
    let ipv4 = <[u8; 4]>::try_from(&octets[..]).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_on_any_own_address_is_not_remote() {
        let own = primary_address().expect("this test needs a machine with a network");
        let [loopback, other] = ["::ffff:127.0.0.1", "198.51.100.7"].map(|address| address.parse().unwrap());
        for _ in 0..2 {
            assert_eq!([own, loopback, other].map(is_remote_target), [false, false, true]);
        }
        for (client, local, is_remote) in [(own, own, false), (own, loopback, false), (other, own, true)] {
            assert_eq!(is_remote_client(client, local), is_remote, "{client} to {local}");
        }
    }

    #[test]
    fn detects_local_addresses() {
        let primary = primary_address().expect("this test needs a machine with a network");
        assert!(!primary.is_loopback());
        assert!(UdpSocket::bind((primary, 0)).is_ok(), "{primary} is not a local address");
        assert!(is_local_address(primary));
        for (address, expected) in
            [("127.0.0.2", true), ("::1", true), ("0.0.0.0", true), ("192.0.2.1", false)]
        {
            assert_eq!(is_local_address(address.parse().unwrap()), expected, "{address}");
        }
    }
}
