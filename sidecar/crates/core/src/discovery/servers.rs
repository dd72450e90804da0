//! Resolves a DNS name into endpoints. If one of several lookups fails, its previous result is kept.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    time::Duration,
};

use crds::config::{DnsBackend, DnsRecordType};
use futures::{StreamExt, future::BoxFuture, stream};
use itertools::Itertools;
use sidecar_net::dns::{DnsAnswer, DnsResolver, LookupError, SrvRecord};

use crate::balance::Endpoint;

/// Maximum number of addresses per name. Any others are ignored.
const MAX_ADDRESSES: usize = 1024;

/// Delay before a failed lookup of an SRV target is retried.
const SRV_TARGET_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Maximum number of concurrent DNS lookups for one discovery source.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

/// SRV weights are scaled down to this maximum, so that they can be multiplied by source weights.
const MAX_SRV_WEIGHT: u32 = 1_000;

/// Resolves a DNS source, remembering earlier results in case a later lookup fails.
#[derive(Debug, Default)]
pub(super) struct EndpointResolver {
    /// The reverse DNS name of each address.
    reverse_names: HashMap<IpAddr, String>,
    /// The addresses of each SRV target.
    srv_targets: HashMap<String, Vec<IpAddr>>,
}

impl EndpointResolver {
    /// Returns an endpoint for each address, and their TTL. `previous` holds the endpoints of the last answer.
    pub(super) async fn resolve(
        &mut self,
        resolver: &dyn DnsResolver,
        dns: &DnsBackend,
        previous: &[Endpoint],
    ) -> Result<(Vec<Endpoint>, Duration), LookupError> {
        let (mut endpoints, ttl) = match dns.record {
            DnsRecordType::Addresses => {
                let previous_ips = unique_ips(previous);
                let DnsAnswer { addresses, ttl } = resolver.lookup(dns.host.as_str(), &previous_ips).await?;
                (addresses.into_iter().map(|ip| Endpoint::new((ip, dns.port))).collect(), ttl)
            }
            DnsRecordType::Srv => self.resolve_srv(resolver, dns.host.as_str(), !previous.is_empty()).await?,
        };
        endpoints.truncate(MAX_ADDRESSES);
        Ok((endpoints, ttl))
    }

    /// Merges the endpoints of each server, going by the reverse DNS names that are known so far.
    pub(super) fn group(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        group_by_name(endpoints, &self.reverse_names)
    }

    /// Looks up the reverse DNS name of each address. If a lookup fails, the address keeps its previous name.
    /// If the future is dropped, the answers that have arrived are kept.
    pub(super) async fn refresh_reverse_names(&mut self, resolver: &dyn DnsResolver, endpoints: &[Endpoint]) {
        let addresses = unique_ips(endpoints);
        self.reverse_names.retain(|address, _| addresses.contains(address));
        let look_up = |&address: &IpAddr| -> BoxFuture<'_, _> {
            Box::pin(async move { (address, resolver.reverse_lookup(address).await) })
        };
        let lookups: Vec<_> = addresses.iter().map(look_up).collect();
        let mut answers = stream::iter(lookups).buffer_unordered(MAX_CONCURRENT_LOOKUPS);
        while let Some((address, answer)) = answers.next().await {
            match answer {
                Ok(name) => drop(self.reverse_names.insert(address, name)),
                Err(error) if error.is_negative_answer() => drop(self.reverse_names.remove(&address)),
                Err(error) => tracing::debug!(%address, %error, "reverse DNS lookup failed"),
            }
        }
    }

    /// Returns the endpoints of the most preferred SRV priority that has any.
    ///
    /// If the address lookups for a priority fail and `has_previous` is set, this fails so that the caller
    /// keeps its previous endpoints. Without previous endpoints, it tries the next priority.
    async fn resolve_srv(
        &mut self,
        resolver: &dyn DnsResolver,
        host: &str,
        has_previous: bool,
    ) -> Result<(Vec<Endpoint>, Duration), LookupError> {
        let (records, mut ttl) = resolver.lookup_srv(host).await?;
        self.srv_targets.retain(|target, _| records.iter().any(|service| service.host == *target));
        let mut by_priority: BTreeMap<u16, Vec<SrvRecord>> = BTreeMap::new();
        for service in records.into_iter().take(MAX_ADDRESSES) {
            by_priority.entry(service.priority).or_default().push(service);
        }
        let mut last_error = LookupError::NoAddresses;
        for records in by_priority.values() {
            let max_weight = records.iter().map(|service| service.weight).max().unwrap_or(0);
            let mut endpoints = Vec::new();
            let mut failed = None;
            for (service, answer) in self.resolve_targets(resolver, records).await {
                match answer {
                    Ok(answer) => {
                        ttl = ttl.min(answer.ttl);
                        self.srv_targets.insert(service.host.clone(), answer.addresses);
                    }
                    Err(error) if error.is_negative_answer() => {
                        self.srv_targets.remove(&service.host);
                        last_error = error;
                    }
                    Err(error) => {
                        tracing::debug!(target = service.host, %error, "failed to resolve SRV target");
                        ttl = ttl.min(SRV_TARGET_RETRY_DELAY);
                        failed = Some(error);
                    }
                }
                let weight = scale_srv_weight(service.weight, max_weight);
                let addresses = self.srv_targets.get(&service.host).into_iter().flatten();
                endpoints
                    .extend(addresses.map(|&ip| Endpoint { weight, ..Endpoint::new((ip, service.port)) }));
            }
            match failed {
                _ if !endpoints.is_empty() => return Ok((endpoints, ttl)),
                Some(error) if has_previous => return Err(error),
                Some(error) => last_error = error,
                None => {}
            }
        }
        Err(last_error)
    }

    /// Resolves the targets of these SRV records concurrently.
    async fn resolve_targets<'a>(
        &self,
        resolver: &dyn DnsResolver,
        records: &'a [SrvRecord],
    ) -> Vec<(&'a SrvRecord, Result<DnsAnswer, LookupError>)> {
        let look_up = |service: &'a SrvRecord| -> BoxFuture<'_, _> {
            let previous_ips = self.srv_targets.get(&service.host).map_or(&[][..], Vec::as_slice);
            Box::pin(async move { (service, resolver.lookup(&service.host, previous_ips).await) })
        };
        let lookups: Vec<_> = records.iter().map(look_up).collect();
        stream::iter(lookups).buffered(MAX_CONCURRENT_LOOKUPS).collect().await
    }
}

/// Returns the IP addresses of the endpoints, sorted and deduplicated.
fn unique_ips(endpoints: &[Endpoint]) -> Vec<IpAddr> {
    let all = endpoints.iter().flat_map(Endpoint::addresses);
    all.filter_map(|address| Some(address.ip()?.ip())).sorted_unstable().dedup().collect()
}

/// Scales an SRV weight to at most [`MAX_SRV_WEIGHT`]. Weight 0 becomes 1, because RFC 2782 says that such a
/// record should still have a small chance of being picked.
fn scale_srv_weight(weight: u16, max_weight: u16) -> u32 {
    let scaled = u32::from(weight) * MAX_SRV_WEIGHT / u32::from(max_weight.max(1));
    if u32::from(max_weight) <= MAX_SRV_WEIGHT { u32::from(weight).max(1) } else { scaled.max(1) }
}

/// Merges the addresses that have the same reverse name and port into one endpoint. The address that sorts
/// first is the primary one.
///
/// If there is only one name, it may be that of a whole pool, and merging would send all connections to one
/// of its servers. In that case, only a pair of an IPv4 and an IPv6 address is merged. An address without a
/// name does not count as a second name, because it may have just joined the pool.
fn group_by_name(endpoints: Vec<Endpoint>, names: &HashMap<IpAddr, String>) -> Vec<Endpoint> {
    let distinct_names: HashSet<&String> =
        unique_ips(&endpoints).iter().filter_map(|ip| names.get(ip)).collect();
    let has_several_names = distinct_names.len() > 1;
    let mut groups: BTreeMap<(String, u16), Vec<Endpoint>> = BTreeMap::new();
    for endpoint in endpoints {
        let Some(address) = endpoint.address.ip() else { continue };
        let name = names.get(&address.ip()).cloned().unwrap_or_else(|| address.ip().to_string());
        groups.entry((name, address.port())).or_default().push(endpoint);
    }
    let servers = |mut members: Vec<Endpoint>| {
        members.sort_unstable();
        members.dedup_by(|a, b| a.address == b.address);
        let is_ipv4 = |member: &Endpoint| member.address.ip().is_some_and(|address| address.is_ipv4());
        let is_dual_stack = matches!(&members[..], [first, second] if is_ipv4(first) != is_ipv4(second));
        if is_dual_stack || (has_several_names && members.len() > 1) {
            let alternates = members.drain(1..).map(|member| member.address).collect();
            members[0].alternate_addresses = Some(alternates);
        }
        members
    };
    groups.into_values().flat_map(servers).collect()
}

#[cfg(test)]
mod tests {
    use crds::units::Address;

    use super::*;

    fn endpoints(list: &[&str]) -> Vec<Endpoint> {
        list.iter().map(|address| Endpoint::new(address.parse::<Address>().unwrap())).collect()
    }

    #[test]
    fn groups_dual_stack_addresses_by_name() {
        let names = [("10.0.0.1", "a."), ("fd00::1", "a."), ("10.0.0.2", "b.")];
        let servers = grouped(&names, &["[fd00::1]:80", "10.0.0.2:80", "10.0.0.1:80", "10.0.0.3:80"]);
        assert_eq!(servers, ["10.0.0.3:80", "10.0.0.1:80 [fd00::1]:80", "10.0.0.2:80"]);
    }

    #[test]
    fn servers_sharing_one_name_stay_separate() {
        let names = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1"].map(|ip| (ip, "db."));
        assert_eq!(grouped(&names, &["10.0.0.1:80", "10.0.0.2:80"]), ["10.0.0.1:80", "10.0.0.2:80"]);
        let all = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80", "[fd00::1]:80"];
        assert_eq!(grouped(&names, &all), all);
    }

    #[test]
    fn server_with_three_addresses_counts_once() {
        let names = [("10.0.0.1", "a."), ("10.0.0.2", "a."), ("10.0.0.3", "a."), ("10.0.0.4", "b.")];
        let servers = grouped(&names, &["10.0.0.3:80", "10.0.0.4:80", "10.0.0.1:80", "10.0.0.2:80"]);
        assert_eq!(servers, ["10.0.0.1:80 10.0.0.2:80 10.0.0.3:80", "10.0.0.4:80"]);
    }

    #[test]
    fn unnamed_or_removed_address_does_not_merge_pool() {
        let names = [("10.0.0.2", "db."), ("10.0.0.3", "db."), ("10.0.0.9", "removed.")];
        let all = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"];
        assert_eq!(grouped(&names, &all), all);
    }

    #[test]
    fn only_server_is_merged_if_dual_stack() {
        let names = [("10.0.0.1", "a."), ("fd00::1", "a.")];
        assert_eq!(grouped(&names, &["10.0.0.1:80", "[fd00::1]:80"]), ["10.0.0.1:80 [fd00::1]:80"]);
    }

    fn grouped(names: &[(&str, &str)], addresses: &[&str]) -> Vec<String> {
        let names = names.iter().map(|(ip, name)| (ip.parse().unwrap(), (*name).to_owned())).collect();
        let format_endpoint =
            |endpoint: &Endpoint| endpoint.addresses().map(Address::to_string).collect::<Vec<_>>().join(" ");
        group_by_name(endpoints(addresses), &names).iter().map(format_endpoint).collect()
    }

    #[test]
    fn srv_weights_scale_proportionally() {
        assert_eq!([0, 1, 3].map(|one| scale_srv_weight(one, 3)), [1, 1, 3]);
        assert_eq!([0, 30_000, 60_000].map(|one| scale_srv_weight(one, 60_000)), [1, 500, 1_000]);
        assert_eq!(scale_srv_weight(0, 0), 1);
    }
}
