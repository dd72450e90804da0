//! Extracts the endpoints of the configured port from a core/v1 Endpoints object.

use std::net::IpAddr;

use crds::config::{AddressFamily, ServiceBackend, Transport};
use k8s_openapi::api::core::v1::Endpoints;

use super::{ServiceEndpoints, pod_name, pod_uid};
use crate::balance::Endpoint;

pub fn extract_endpoints(object: &Endpoints, service: &ServiceBackend) -> ServiceEndpoints {
    let mut extracted = ServiceEndpoints::default();
    for subset in object.subsets.iter().flatten() {
        let ports = subset.ports.as_deref().unwrap_or_default();
        extracted.port_names.extend(ports.iter().map(|port| port.name.clone().unwrap_or_default()));
        let port = ports.iter().find(|port| {
            port.name.as_deref().unwrap_or_default() == service.port_name
                && Transport::from_protocol(port.protocol.as_deref()) == Some(service.transport)
        });
        let Some(port_number) = port.and_then(|port| u16::try_from(port.port).ok()) else { continue };
        extracted.endpoints.extend(subset.addresses.iter().flatten().filter_map(|address| {
            let ip = address.ip.parse::<IpAddr>().ok()?;
            (ip.is_ipv4() == (service.family == AddressFamily::IPv4)).then(|| Endpoint {
                pod_name: pod_name(address.target_ref.as_ref()),
                pod_uid: pod_uid(address.target_ref.as_ref()),
                ..Endpoint::new((ip, port_number))
            })
        }));
        extracted.not_ready_count += subset.not_ready_addresses.iter().flatten().count();
    }
    extracted
}
