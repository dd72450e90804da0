//! The networks of the cluster's pods and Services. Connections to other addresses never enter the mesh.

use std::net::IpAddr;

use crds::{mesh::kernel::DEFAULT_CLUSTER_NETWORKS, units::IpNetwork};
use itertools::Itertools;

/// Prefix lengths for IPv4 and IPv6 to which sampled ranges are widened, so that a new node or Service rarely
/// outdates the pods. A network that is too wide costs only lookups.
const WIDENED_PREFIXES: [(u32, u32); 3] = [(16, 48), (8, 32), (0, 0)];

/// With more networks than this, the next wider prefixes are used.
const MAX_WIDENED_NETWORKS: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNetworks {
    /// The sorted networks that meshed pods redirect. None covers another.
    pub all: Vec<IpNetwork>,
    /// The ranges of cluster IPs. They are never widened, because Strict mode refuses them in an outage.
    pub services: Vec<IpNetwork>,
}

impl Default for ClusterNetworks {
    fn default() -> Self {
        let all = DEFAULT_CLUSTER_NETWORKS.iter().filter_map(|network| network.parse().ok());
        Self { all: simplify(all), services: Vec::new() }
    }
}

impl ClusterNetworks {
    /// Uses the `configured` networks, or else the private ones with those of `services` and `pods`.
    pub fn new(configured: &[IpNetwork], services: Vec<IpNetwork>, pods: &[IpNetwork]) -> Self {
        let services = simplify(services.into_iter());
        if !configured.is_empty() {
            return Self { all: simplify(configured.iter().copied()), services };
        }
        let private = Self::default().all;
        let public = services.iter().chain(pods).filter(|network| !is_covered(network, &private));
        let widen = |(ipv4, ipv6): (u32, u32)| {
            simplify(public.clone().map(|network| {
                let limit = if network.address().is_ipv4() { ipv4 } else { ipv6 };
                IpNetwork::new(network.address(), network.prefix_len().min(limit))
            }))
        };
        let widened =
            WIDENED_PREFIXES.into_iter().map(widen).find(|networks| networks.len() <= MAX_WIDENED_NETWORKS);
        Self { all: simplify(widened.into_iter().flatten().chain(private)), services }
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.all.iter().any(|network| network.contains(address))
    }
}

pub(super) fn is_covered(network: &IpNetwork, others: &[IpNetwork]) -> bool {
    others.iter().any(|other| other.covers(network))
}

/// Sorts the networks, clears their host bits, and drops those that another one covers.
pub(super) fn simplify(networks: impl Iterator<Item = IpNetwork>) -> Vec<IpNetwork> {
    let networks = networks.map(|network| IpNetwork::new(network.address(), network.prefix_len()));
    networks.sorted().dedup_by(|earlier, later| earlier.covers(later)).collect()
}

/// Returns, for each IP family, the smallest network that holds all of its `addresses`.
pub(crate) fn enclosing_networks(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpNetwork> {
    let mut by_family: [Option<IpNetwork>; 2] = [None, None];
    for address in addresses.map(|address| address.to_canonical()) {
        let network =
            by_family[usize::from(address.is_ipv6())].get_or_insert(IpNetwork::new(address, u128::BITS));
        while !network.contains(address) {
            *network = IpNetwork::new(network.address(), network.prefix_len() - 1);
        }
    }
    by_family.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Vec<IpNetwork> {
        text.split_whitespace().map(|network| network.parse().unwrap()).collect()
    }

    #[test]
    fn public_ranges_become_few_stable_networks() {
        let scattered: Vec<String> = (0..200).map(|number| format!("240.{number}.1.0/24")).collect();
        for (services, pods, expected) in [
            ("10.96.0.0/12 fd00::/108", "10.244.1.0/24", ""),
            ("198.18.0.0/15", "240.1.1.0/24 240.1.2.0/24", "198.18.0.0/15 240.1.0.0/16"),
            ("2001:db8:1::/108", "2001:db8:2:1::/64 2001:db8:2:2::9", "2001:db8:1::/48 2001:db8:2::/48"),
            ("", scattered.join(" ").as_str(), "240.0.0.0/8"),
        ] {
            let mut networks = ClusterNetworks::new(&[], parse(services), &parse(pods));
            assert!(networks.contains([192, 168, 0, 1].into()));
            networks.all.retain(|network| !ClusterNetworks::default().all.contains(network));
            assert_eq!((networks.all, networks.services), (parse(expected), parse(services)));
        }
    }

    #[test]
    fn configured_networks_replace_the_others() {
        let networks =
            ClusterNetworks::new(&parse("10.1.2.0/24 10.1.2.3/16"), Vec::new(), &parse("240.1.1.0/24"));
        assert_eq!(networks.all, parse("10.1.0.0/16"));
    }

    #[test]
    fn estimate_is_no_wider_than_its_addresses() {
        let addresses = parse("10.96.0.1 2001:db8::1 10.96.9.9 2001:db8::a");
        let estimate = enclosing_networks(addresses.iter().map(IpNetwork::address));
        assert_eq!(estimate, parse("10.96.0.0/20 2001:db8::/124"));
    }
}
