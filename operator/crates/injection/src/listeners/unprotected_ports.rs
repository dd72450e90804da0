//! Finds the application's ports through which a client can bypass a listener's authentication.

use std::collections::BTreeSet;

use crds::{
    config::ClientCaMode,
    listener::ListenerView,
    names::ADMIN_PORT,
    policy::{BackendReference, ListenerTlsSpec, SidecarPolicySpec},
    units::{Address, AddressPattern},
};
use itertools::Itertools;

/// Describes each listener whose client authentication can be bypassed by connecting to the application
/// directly.
pub fn describe_unprotected_ports(spec: &SidecarPolicySpec) -> Vec<String> {
    let http = spec.http.iter().filter_map(|listener| {
        let has_authentication = listener.authentication.is_some().then_some("authentication");
        Some((listener.view(0), mutual_tls_label(listener.tls.as_ref()).or(has_authentication)?))
    });
    let tcp = spec.tcp.iter().filter_map(|listener| {
        Some((listener.view(0), mutual_tls_label(listener.tls.as_ref().map(|tls| &tls.settings))?))
    });
    let describe = |(listener, protection): (ListenerView<'_, BackendReference>, &str)| {
        let ports =
            Some(application_ports(&listener, spec).iter().join(", ")).filter(|ports| !ports.is_empty())?;
        Some(format!(
            "the application's own port {ports} bypasses the {protection} of listener {} unless the application listens on 127.0.0.1 only: \
             bind it there, or close the port with a NetworkPolicy",
            listener.name
        ))
    };
    http.chain(tcp).filter_map(describe).collect()
}

fn mutual_tls_label(tls: Option<&ListenerTlsSpec>) -> Option<&'static str> {
    let settings = &tls?.settings;
    let requires_certificate =
        settings.client_ca.as_ref().is_some_and(|ca| ca.mode == ClientCaMode::Required);
    (settings.identity.is_some() || requires_certificate).then_some("mutual TLS")
}

/// Returns the loopback ports that an inbound listener forwards to, except those of the sidecar itself.
fn application_ports(
    listener: &ListenerView<'_, BackendReference>,
    spec: &SidecarPolicySpec,
) -> BTreeSet<u16> {
    if listener.is_captured || listener.address.ip().is_none_or(|ip| ip.is_loopback()) {
        return BTreeSet::new();
    }
    let is_sidecar_port = |port: &u16| {
        *port == ADMIN_PORT
            || spec.kv.as_ref().is_some_and(|kv| kv.uses_port(*port))
            || spec.listeners().any(|other| !other.is_captured && !other.is_udp() && other.port == *port)
    };
    let patterns =
        listener.backends.iter().copied().flatten().flat_map(|backend| &backend.addresses).flatten();
    let addresses = patterns.flat_map(AddressPattern::addresses).filter_map(Address::ip);
    let ports = addresses.filter(|address| address.ip().is_loopback()).map(|address| address.port());
    ports.filter(|port| !is_sidecar_port(port)).collect()
}
