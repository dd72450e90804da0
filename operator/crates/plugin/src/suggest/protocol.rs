//! Chooses the kind of listener for an address.
//!
//! A TCP listener passes anything through, whereas an HTTP listener breaks all but plaintext HTTP. One doubt
//! therefore outweighs any evidence for HTTP.

use crds::{config::MeshProtocol, listener::ListenerKind};
use operator_injection::inject::services::ServicePortInfo;

use crate::addresses::Address;

/// Schemes, and words in the names of ports, that mean plaintext HTTP.
const HTTP_WORDS: [&str; 4] = ["http", "grpc", "ws", "web"];
const OTHER_WORDS: [&str; 8] = ["https", "grpcs", "wss", "tls", "mtls", "ssl", "secure", "tcp"];
/// Without an `appProtocol`, a listener would send HTTP/1.1 to such a port.
const HTTP2_WORDS: [&str; 2] = ["h2c", "http2"];
/// The ports of HTTP, gRPC, OTLP and Zipkin.
const HTTP_PORTS: [u16; 6] = [80, 8080, 50051, 4317, 4318, 9411];
const TLS_PORTS: [u16; 4] = [443, 6443, 8443, 9443];

/// Returns the `health` of a server that a TCP listener can check in its own protocol, and what that gains.
pub(super) fn choose_health_check(
    address: &Address,
    port: &ServicePortInfo,
) -> Option<(&'static str, &'static str)> {
    let declared = [&port.name, &port.app_protocol].map(|name| name.trim_start_matches("tcp-"));
    let is = |names: [&str; 2], usual_port| match &address.scheme {
        Some(scheme) => scheme.split([':', '+']).any(|word| names.contains(&word)),
        None => port.number == usual_port || declared.iter().any(|name| names.contains(name)),
    };
    if is(["postgres", "postgresql"], 5432) {
        Some(("postgres", "skips a server that accepts no sessions"))
    } else if is(["mysql", "mariadb"], 3306) {
        Some((
            "mysql",
            "skips a server that accepts no logins; create the user sidecar to keep its log quiet",
        ))
    } else if is(["redis", "valkey"], 6379) && address.tls_source.is_none() {
        Some(("redis", "skips a server that is loading its data; add passwordSecret if it has a password"))
    } else {
        None
    }
}

/// Returns the kind of listener, and the reason for it. `probe` is the scheme by which the kubelet probes the port.
pub(super) fn choose_listener(
    address: &Address,
    port: &ServicePortInfo,
    probe: Option<&str>,
) -> (ListenerKind, String) {
    let target_name = port.target_port_name.as_deref().unwrap_or_default();
    let is_named =
        |words: &[&str]| port.name.split('-').chain(target_name.split('-')).any(|word| words.contains(&word));
    let is_http_url = address.scheme.as_deref().map(|scheme| HTTP_WORDS.contains(&scheme));
    let is_tls_port = TLS_PORTS.iter().any(|tls| port.number == *tls || port.target_port == Some(*tls));
    let is_http_port = port.number == 80 || port.name.is_empty() && HTTP_PORTS.contains(&port.number);
    let tls_source = address.tls_source.as_ref().filter(|_| is_http_url.is_none());
    let doubts = [
        (address.is_proxy, "it may be a forward proxy"),
        (
            address.scheme.as_ref().is_some_and(|scheme| scheme.ends_with("+srv")),
            "its client looks up the servers itself",
        ),
        (probe == Some("HTTPS"), "its pods are probed with HTTPS"),
        (is_http_url == Some(false), "the URL is not plaintext HTTP"),
        (port.mesh_protocol == MeshProtocol::Opaque, "its appProtocol is not plaintext HTTP"),
        (is_named(&OTHER_WORDS), "the port's name says TLS or TCP"),
        (is_named(&HTTP2_WORDS) && !port.declares_http2, "HTTP/2 needs an appProtocol on the port"),
        (is_tls_port, "the port's number usually means TLS"),
    ];
    let evidence = [
        (is_http_url == Some(true), "the URL is plaintext HTTP"),
        (port.mesh_protocol == MeshProtocol::Http, "its appProtocol says HTTP or gRPC"),
        (is_named(&HTTP_WORDS), "the port's name says HTTP or gRPC"),
        (probe.is_some(), "its pods are probed with HTTP on that port"),
        (is_http_port, "the port's number usually means HTTP or gRPC"),
    ];
    let first =
        |reasons: &[(bool, &str)]| reasons.iter().find(|(holds, _)| *holds).map(|(_, why)| (*why).to_owned());
    match (first(&doubts), first(&evidence), tls_source) {
        (Some(doubt), ..) => (ListenerKind::Tcp, doubt),
        (None, None, _) => (ListenerKind::Tcp, "nothing says that it is HTTP".to_owned()),
        (None, Some(_), Some(source)) => (ListenerKind::Tcp, format!("{source} may turn TLS on")),
        (None, Some(evidence), None) => (ListenerKind::Http, evidence),
    }
}
