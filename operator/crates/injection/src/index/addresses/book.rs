//! Joins pods, EndpointSlices, Services and nodes by address, and reports the answers that each change affects.
//! The watches are independent, so events may arrive in any order.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use crds::{config::MeshProtocol, mesh::lookup::LookupKey};
use itertools::Itertools;

use super::{
    changes::AddressChange,
    multimap::MultiMap,
    pod::MeshedPod,
    service::{ServiceEntry, SliceEntry},
    slice::{EndpointInfo, SliceId, SliceInfo},
};
use crate::index::{CacheChange, ObjectKey, ServiceInfo};

#[derive(Default)]
pub struct AddressBook {
    pub has_listed_pods: bool,
    pub(super) has_listed_slices: bool,
    /// Counts the changes of slices.
    version: u64,
    pods_by_uid: HashMap<String, Arc<MeshedPod>>,
    services: BTreeMap<ObjectKey, ServiceEntry>,
    pods_by_ip: MultiMap<IpAddr, Arc<MeshedPod>>,
    pods_by_host_port: MultiMap<SocketAddr, Arc<MeshedPod>>,
    slices_by_ip: MultiMap<IpAddr, Arc<SliceId>>,
    nodes_by_ip: MultiMap<IpAddr, String>,
    /// The Services by their IPs and node ports.
    services_by_address: MultiMap<LookupKey, ObjectKey>,
}

/// The consequences of a change to the book.
#[derive(Default)]
pub(super) struct BookUpdate {
    pub(super) changes: BTreeSet<AddressChange>,
    /// The Services that gained their first, or lost their last, meshed or unmeshed pod.
    pub(super) membership_changed: BTreeSet<ObjectKey>,
}

/// A Service that lists an address among its endpoints.
pub struct Listing<'a> {
    pub key: &'a ObjectKey,
    pub service: &'a ServiceInfo,
    entry: &'a ServiceEntry,
    slice: &'a SliceInfo,
    endpoint: &'a EndpointInfo,
}

impl AddressBook {
    pub fn is_synced(&self) -> bool {
        self.has_listed_pods && self.has_listed_slices
    }

    pub fn knows_address_of(&self, pod_uid: &str) -> bool {
        self.pods_by_uid.get(pod_uid).is_some_and(|pod| !pod.ips.is_empty())
    }

    /// Returns the meshed pod that has this address. The object of a pod can outlive its address.
    pub fn pod_at(&self, ip: IpAddr) -> Option<&MeshedPod> {
        let pod = self.newest_pod_at(ip)?;
        let is_successor = |listing: Listing<'_>| {
            !listing.service.selector.is_empty() && !listing.endpoint.is_terminating && !listing.is_of(pod)
        };
        let is_replaced = pod.is_terminating && self.listings(ip).any(is_successor);
        (!is_replaced).then_some(pod)
    }

    /// Returns the address of the meshed pod to which a node forwards this address.
    pub fn behind_host_port(&self, address: SocketAddr) -> Option<SocketAddr> {
        let pods = self.pods_by_host_port.get(&address).iter();
        let pod = pods.max_by_key(|pod| (!pod.is_terminating, pod.created_at))?;
        pod.host_ports.iter().find(|(host, _)| *host == address).map(|(_, own)| *own)
    }

    pub fn is_node(&self, ip: IpAddr) -> bool {
        !self.nodes_by_ip.get(&ip).is_empty()
    }

    pub fn service(&self, key: &ObjectKey) -> Option<&ServiceEntry> {
        self.services.get(key)
    }

    pub fn services(&self) -> impl Iterator<Item = (&ObjectKey, &ServiceEntry)> {
        self.services.iter()
    }

    pub fn services_in(&self, namespace: &str) -> impl Iterator<Item = (&ObjectKey, &ServiceEntry)> {
        self.services
            .range(ObjectKey::new(namespace, "")..)
            .take_while(move |(key, _)| key.namespace == namespace)
    }

    /// Returns the Services that have this IP or node port, sorted by namespace and name.
    pub fn services_at(&self, address: &LookupKey) -> Vec<(&ObjectKey, &ServiceInfo)> {
        let keys = self.services_by_address.get(address).iter();
        keys.sorted().filter_map(|key| Some((key, self.services.get(key)?.info.as_deref()?))).collect()
    }

    pub fn listings(&self, ip: IpAddr) -> impl Iterator<Item = Listing<'_>> {
        let slices = self.slices_by_ip.get(&ip).iter().filter_map(|id| {
            let entry = self.services.get(&id.service)?;
            Some((&id.service, entry, entry.info.as_deref()?, &*entry.slice(&id.name)?.info))
        });
        slices.flat_map(move |(key, entry, service, slice)| {
            let endpoints = slice.endpoints.iter().filter(move |endpoint| endpoint.ip == ip);
            endpoints.map(move |endpoint| Listing { key, service, entry, slice, endpoint })
        })
    }

    pub(super) fn apply_nodes(&mut self, changes: &[CacheChange<Vec<IpAddr>>]) -> BookUpdate {
        let mut update = BookUpdate::default();
        for CacheChange { key, before, after } in changes {
            for ip in before.as_deref().into_iter().flatten() {
                self.nodes_by_ip.remove(ip, &key.name);
                update.add(LookupKey::Address(*ip));
            }
            for ip in after.as_deref().into_iter().flatten() {
                self.nodes_by_ip.insert(*ip, key.name.clone());
                update.add(LookupKey::Address(*ip));
            }
        }
        update
    }

    pub(super) fn apply_pods(&mut self, changes: &[CacheChange<MeshedPod>]) -> BookUpdate {
        let mut update = BookUpdate::default();
        let mut slices = BTreeSet::new();
        for CacheChange { before, after, .. } in changes {
            if let Some(pod) = before {
                self.pods_by_uid.remove(&pod.uid);
                pod.ips.iter().for_each(|ip| self.pods_by_ip.remove(ip, pod));
                pod.host_ports.iter().for_each(|(host, _)| self.pods_by_host_port.remove(host, pod));
            }
            if let Some(pod) = after {
                self.pods_by_uid.insert(pod.uid.clone(), Arc::clone(pod));
                pod.ips.iter().for_each(|ip| self.pods_by_ip.insert(*ip, Arc::clone(pod)));
                pod.host_ports
                    .iter()
                    .for_each(|(host, _)| self.pods_by_host_port.insert(*host, Arc::clone(pod)));
            }
            for (host, _) in before.iter().chain(after).flat_map(|pod| &pod.host_ports) {
                update.add(LookupKey::for_host_port(*host));
            }
            for ip in before.iter().chain(after).flat_map(|pod| &pod.ips) {
                update.add(LookupKey::Address(*ip));
                slices.extend(self.slices_by_ip.get(ip).iter().cloned());
            }
        }
        for id in &slices {
            let slice = self.services.get(&id.service).and_then(|entry| entry.slice(&id.name));
            if let Some(info) = slice.map(|slice| Arc::clone(&slice.info)) {
                self.store_slice(&info, &mut update);
            }
        }
        self.summarize(slices.iter().map(|id| &id.service).collect(), update)
    }

    pub(super) fn apply_slices(&mut self, changes: &[CacheChange<SliceInfo>]) -> BookUpdate {
        let mut update = BookUpdate::default();
        let mut services = BTreeSet::new();
        for CacheChange { before, after, .. } in changes {
            if let Some(slice) = before {
                slice.endpoints.iter().for_each(|endpoint| self.slices_by_ip.remove(&endpoint.ip, &slice.id));
                if after.as_ref().is_none_or(|after| after.id != slice.id) {
                    self.remove_slice(&slice.id, &mut update);
                }
            }
            if let Some(slice) = after {
                for endpoint in &slice.endpoints {
                    self.slices_by_ip.insert(endpoint.ip, Arc::clone(&slice.id));
                }
                self.store_slice(slice, &mut update);
            }
            for (slice, other) in [(before, after), (after, before)] {
                let Some(slice) = slice else { continue };
                services.insert(&slice.id.service);
                let other = other.as_ref().filter(|other| other.id == slice.id && other.ports == slice.ports);
                for endpoint in &slice.endpoints {
                    if other.is_none_or(|other| !other.endpoints.contains(endpoint)) {
                        self.add_endpoint(endpoint.ip, &mut update);
                    }
                }
            }
        }
        self.summarize(services, update)
    }

    pub(super) fn apply_services<'a>(
        &mut self,
        services: impl Iterator<Item = (&'a ObjectKey, Option<Arc<ServiceInfo>>)>,
    ) -> BookUpdate {
        let mut update = BookUpdate::default();
        update.changes.insert(AddressChange::AllCallers);
        let mut keys = BTreeSet::new();
        for (key, info) in services {
            keys.insert(key);
            let entry = self.services.entry(key.clone()).or_default();
            for address in service_addresses(entry) {
                self.services_by_address.remove(&address, key);
                update.add(address);
            }
            entry.info = info;
            for address in service_addresses(entry) {
                self.services_by_address.insert(address.clone(), key.clone());
                update.add(address);
            }
            update.add(LookupKey::Endpoints(key.to_string()));
            let slices = self.services.get(key).into_iter().flat_map(|entry| &entry.slices);
            for endpoint in slices.flat_map(|slice| &slice.info.endpoints) {
                self.add_endpoint(endpoint.ip, &mut update);
            }
        }
        self.summarize(keys, update)
    }

    fn newest_pod_at(&self, ip: IpAddr) -> Option<&Arc<MeshedPod>> {
        self.pods_by_ip.get(&ip).iter().max_by_key(|pod| (!pod.is_terminating, pod.created_at))
    }

    /// Adds an endpoint's address to `update`, along with its pod's address of the other IP family.
    fn add_endpoint(&self, ip: IpAddr, update: &mut BookUpdate) {
        let others = self.pods_by_ip.get(&ip).iter().flat_map(|pod| &pod.ips);
        others.chain([&ip]).for_each(|ip| update.add(LookupKey::Address(*ip)));
    }

    /// Adds or replaces a slice, and finds the pods behind its endpoints.
    fn store_slice(&mut self, info: &Arc<SliceInfo>, update: &mut BookUpdate) {
        let SliceId { service, name } = &*info.id;
        let previous = self.services.get(service).and_then(|entry| entry.slice(name));
        let find_pod = |endpoint: &EndpointInfo| match &endpoint.pod_uid {
            // A deleted pod stays in its slices for a moment, and must not look unmeshed there.
            Some(uid) => self
                .pods_by_uid
                .get(uid)
                .or_else(|| previous?.pods.iter().flatten().find(|pod| pod.uid == *uid)),
            None => self.newest_pod_at(endpoint.ip),
        };
        let pods: Vec<_> = info.endpoints.iter().map(|endpoint| find_pod(endpoint).cloned()).collect();
        let is_unchanged = |previous: &&SliceEntry| {
            Arc::ptr_eq(&previous.info, info)
                && previous.pods.iter().map(Option::is_some).eq(pods.iter().map(Option::is_some))
        };
        let version = previous.filter(is_unchanged).map(|previous| previous.version);
        let version = version.unwrap_or_else(|| self.next_version(service, update));
        let entry = self.services.entry(service.clone()).or_default();
        entry.version = entry.version.max(version);
        entry.slices.retain(|slice| slice.info.id.name != *name);
        entry.slices.reserve_exact(1);
        entry.slices.push(SliceEntry { info: Arc::clone(info), pods, version });
    }

    fn remove_slice(&mut self, id: &SliceId, update: &mut BookUpdate) {
        let version = self.next_version(&id.service, update);
        if let Some(entry) = self.services.get_mut(&id.service) {
            entry.slices.retain(|slice| slice.info.id.name != id.name);
            entry.version = version;
        }
    }

    fn next_version(&mut self, service: &ObjectKey, update: &mut BookUpdate) -> u64 {
        update.add(LookupKey::Endpoints(service.to_string()));
        self.version += 1;
        self.version
    }

    /// Updates the summaries of these Services, and drops the entries of which nothing is left.
    fn summarize(&mut self, services: BTreeSet<&ObjectKey>, mut update: BookUpdate) -> BookUpdate {
        for key in services {
            let Some(entry) = self.services.get_mut(key) else { continue };
            let summary = entry.summarize();
            let before = mem::replace(&mut entry.summary, summary);
            let after = &entry.summary;
            if before.is_meshed != after.is_meshed || before.tunnel_ports != after.tunnel_ports {
                service_addresses(entry).for_each(|address| update.add(address));
                update.changes.insert(AddressChange::CallersIn(key.namespace.clone()));
            }
            if before.empty_addresses != after.empty_addresses || before.is_meshed != after.is_meshed {
                update.changes.insert(AddressChange::AllCallers);
            }
            if before.is_meshed != after.is_meshed || before.has_unmeshed_pod != after.has_unmeshed_pod {
                update.membership_changed.insert(key.clone());
            }
            if entry.info.is_none() && entry.slices.is_empty() {
                self.services.remove(key);
            }
        }
        update
    }
}

impl BookUpdate {
    fn add(&mut self, key: LookupKey) {
        self.changes.insert(AddressChange::Answer(key));
    }
}

impl Listing<'_> {
    /// Returns `false` if the endpoint names another pod, which had or has the same address.
    pub fn is_of(&self, pod: &MeshedPod) -> bool {
        self.endpoint.pod_uid.as_ref().is_none_or(|uid| *uid == pod.uid)
    }

    /// Returns the endpoint's TCP ports, each with the protocol that the Service declares.
    pub fn protocols(&self) -> impl Iterator<Item = (u16, MeshProtocol)> {
        self.entry
            .tcp_ports()
            .filter_map(|port| Some((self.slice.target_port(&port.name)?, port.mesh_protocol)))
    }
}

fn service_addresses(entry: &ServiceEntry) -> impl Iterator<Item = LookupKey> {
    let ips = entry.info.iter().flat_map(|info| info.cluster_ips.iter().chain(&info.external_ips));
    let node_ports = entry.tcp_ports().filter_map(|port| port.node_port);
    ips.copied().map(LookupKey::Address).chain(node_ports.map(LookupKey::NodePort))
}
