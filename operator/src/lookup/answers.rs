//! Computes the answers about addresses and node ports. Performs no I/O.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
    net::{IpAddr, SocketAddr},
};

use crds::{
    config::{MeshProtocol, Transport},
    mesh::lookup::{LookupAnswer, LookupKey, LookupResponse, PodRecord, ServiceRecord},
};
use operator_injection::{
    index::{MeshedPod, ObjectKey, ServiceInfo},
    inject::mesh::has_tunneled_port,
    resolve::looked_up::resolve_looked_up_service,
};

use super::caller::CallerView;

/// A line of the response, with a digest by which streams notice that they have already sent it.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) text: bytes::Bytes,
    pub(super) digest: u64,
}

impl Line {
    pub(super) fn new(response: &LookupResponse) -> Self {
        // This cannot fail, because all map keys are strings.
        let mut text = serde_json::to_vec(response).unwrap_or_default();
        text.push(b'\n');
        let mut hasher = DefaultHasher::new();
        hasher.write(&text);
        Self { text: text.into(), digest: hasher.finish() }
    }

    pub(super) fn for_answer(key: &LookupKey, answer: LookupAnswer) -> Self {
        Self::new(&LookupResponse::Answer(key.clone(), answer))
    }
}

/// Describes an address. Anyone who can create a Service can claim any external IP, so pods, nodes and cluster
/// IPs take precedence over those.
pub(super) fn describe_address(view: &CallerView<'_>, ip: IpAddr) -> LookupAnswer {
    let services = view.book.services_at(&LookupKey::Address(ip));
    if let Some((key, service)) = services.iter().find(|(_, service)| service.cluster_ips.contains(&ip)) {
        return if view.is_disclosed(key) {
            describe_service(view, key, service)
        } else {
            LookupAnswer::Unknown
        };
    }
    if let Some(pod) = view.book.pod_at(ip) {
        return LookupAnswer::Pod(describe_pod(view, pod));
    }
    if view.book.is_node(ip) {
        return LookupAnswer::Node;
    }
    let headless = view
        .book
        .listings(ip)
        .filter(|found| found.service.headless && view.is_member(found.key, found.service));
    if let Some(key) = headless.map(|found| found.key).min() {
        return LookupAnswer::UnmeshedPod(key.to_string());
    }
    let external = services.iter().find(|(key, service)| handles_external_addresses(view, key, service));
    external.map_or(LookupAnswer::Unknown, |(key, service)| describe_service(view, key, service))
}

pub(super) fn describe_node_port(view: &CallerView<'_>, node_port: u16) -> LookupAnswer {
    let services = view.book.services_at(&LookupKey::NodePort(node_port));
    let mut handled = services.iter().filter(|(key, service)| handles_external_addresses(view, key, service));
    let address = handled.find_map(|(_, service)| {
        let mut ports = service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp));
        let port = ports.find(|port| port.node_port == Some(node_port))?;
        Some(SocketAddr::new(*service.cluster_ips.first()?, port.number))
    });
    address.map_or(LookupAnswer::Unknown, LookupAnswer::ServiceAddress)
}

pub(super) fn describe_host_port(view: &CallerView<'_>, address: SocketAddr) -> LookupAnswer {
    view.book.behind_host_port(address).map_or(LookupAnswer::Unknown, LookupAnswer::ServiceAddress)
}

/// Returns `true` if the Service's other addresses can be described by its cluster IP. The sidecar ignores
/// `internalTrafficPolicy` for them.
fn handles_external_addresses(view: &CallerView<'_>, key: &ObjectKey, service: &ServiceInfo) -> bool {
    view.is_disclosed(key) && !service.cluster_ips.is_empty()
}

fn describe_service(view: &CallerView<'_>, key: &ObjectKey, service: &ServiceInfo) -> LookupAnswer {
    let is_member = view.is_member(key, service);
    let domain = &view.settings.cluster_domain;
    let tunnel_ports = view.book.service(key).map(|entry| entry.summary.tunnel_ports.clone());
    LookupAnswer::Service(ServiceRecord {
        service: resolve_looked_up_service((key, service), &view.policy.key, is_member, view.index, domain),
        tunnel_ports: tunnel_ports.unwrap_or_default(),
        is_member,
    })
}

fn describe_pod(view: &CallerView<'_>, pod: &MeshedPod) -> PodRecord {
    let listings = pod.ips.iter().flat_map(|ip| view.book.listings(*ip));
    let mut listings: Vec<_> = listings.filter(|found| found.is_of(pod)).collect();
    let is_excluded =
        listings.iter().any(|found| found.service.headless && view.policy.excluded.contains(found.key));
    // Another namespace can list any address, but must not decide how the pod's ports are treated.
    listings.retain(|found| found.key.namespace == pod.namespace && has_tunneled_port(found.service));
    let mut protocols = BTreeMap::new();
    for (port, protocol) in listings.iter().flat_map(|found| found.protocols()) {
        let merged = protocols.entry(port).or_insert(protocol);
        if *merged == MeshProtocol::Opaque || protocol == MeshProtocol::Http {
            *merged = protocol;
        }
    }
    let service = listings.iter().min_by_key(|found| (!found.service.headless, found.key));
    PodRecord {
        uid: pod.uid.clone(),
        namespace: pod.namespace.clone(),
        account: pod.account.clone(),
        ips: pod.ips.clone(),
        same_port: pod.same_port,
        service: service.map(|found| found.key.to_string()).unwrap_or_default(),
        protocols: protocols.into_iter().filter(|(_, protocol)| *protocol != MeshProtocol::Detect).collect(),
        skip_ports: pod.skip_ports.clone(),
        is_excluded,
    }
}
