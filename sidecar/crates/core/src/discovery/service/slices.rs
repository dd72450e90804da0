//! Extracts the endpoints of the configured port from an EndpointSlice.

use std::{net::IpAddr, sync::Arc};

use crds::config::{AddressFamily, ServiceBackend, Transport};
use k8s_openapi::api::discovery::v1::{EndpointConditions, EndpointPort, EndpointSlice};

use super::{ServiceEndpoints, pod_name, pod_uid};
use crate::{
    balance::{Endpoint, Proximity},
    discovery::Locality,
};

/// Returns the slice's endpoints, or none if the slice is for the other address family. `locality` determines
/// which endpoints count as local.
pub fn extract_endpoints(
    slice: &EndpointSlice,
    service: &ServiceBackend,
    locality: &Locality,
) -> ServiceEndpoints {
    let family = match service.family {
        AddressFamily::IPv4 => "IPv4",
        AddressFamily::IPv6 => "IPv6",
    };
    let mut extracted = ServiceEndpoints::default();
    if slice.address_type != family {
        return extracted;
    }
    let ports = slice.ports.as_deref().unwrap_or_default();
    extracted.port_names = ports.iter().map(|port| port.name.clone().unwrap_or_default()).collect();
    // With a named target port, the port number can differ between slices. A port without a number means "all
    // ports" and cannot be connected to.
    let Some(target_port) =
        ports.iter().find(|port| matches_service_port(port, service)).and_then(port_number)
    else {
        return extracted;
    };
    let node = locality.node.as_deref();
    let zone = locality.zone.as_deref();
    for endpoint in &slice.endpoints {
        // The API defines no semantics for addresses after the first.
        let Some(ip) = endpoint.addresses.first().and_then(|text| text.parse::<IpAddr>().ok()) else {
            continue;
        };
        let zones = endpoint.hints.iter().flat_map(|hints| hints.for_zones.iter().flatten());
        let nodes = endpoint.hints.iter().flat_map(|hints| hints.for_nodes.iter().flatten());
        let EndpointConditions { ready, serving, terminating } =
            endpoint.conditions.clone().unwrap_or_default();
        // As in kube-proxy, `ready` and `serving` default to true and `terminating` to false. A ready endpoint
        // counts as ready even while it is terminating. A Service with `publishNotReadyAddresses` relies on this.
        let is_ready = ready != Some(false);
        let is_draining = !is_ready && serving != Some(false) && terminating == Some(true);
        let backend = Endpoint {
            terminating: is_draining,
            is_pod_ready: serving == Some(true),
            is_pod_terminating: terminating == Some(true),
            zone_proximity: proximity(zone, endpoint.zone.as_deref()),
            zone_name: endpoint.zone.as_deref().map(Arc::from),
            zone_hint: proximity(zone, zones.map(|zone| zone.name.as_str())),
            node_hint: proximity(node, nodes.map(|node| node.name.as_str())),
            pod_name: pod_name(endpoint.target_ref.as_ref()),
            pod_uid: pod_uid(endpoint.target_ref.as_ref()),
            ..Endpoint::new((ip, target_port))
        };
        // An endpoint without a node name does not count as local.
        let is_on_other_node = node.is_some() && endpoint.node_name.as_deref() != node;
        if !is_ready && !is_draining {
            extracted.not_ready_count += 1;
        } else if service.node_local && is_on_other_node {
            extracted.other_node_count += 1;
        } else {
            extracted.endpoints.push(backend);
        }
    }
    extracted
}

/// Returns whether `names` (of zones or nodes) contains the local one. The result is unknown if `names` is
/// empty or `local` is `None`.
fn proximity<'a>(local: Option<&str>, names: impl IntoIterator<Item = &'a str>) -> Proximity {
    let mut names = names.into_iter().peekable();
    let Some(local) = local.filter(|_| names.peek().is_some()) else { return Proximity::Unknown };
    if names.any(|name| name == local) { Proximity::Local } else { Proximity::Remote }
}

fn matches_service_port(port: &EndpointPort, service: &ServiceBackend) -> bool {
    port.name.as_deref().unwrap_or_default() == service.port_name
        && Transport::from_protocol(port.protocol.as_deref()) == Some(service.transport)
}

fn port_number(port: &EndpointPort) -> Option<u16> {
    port.port.and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0)
}
