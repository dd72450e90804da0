//! Checks that listener names and addresses are unique and do not conflict with the admin endpoint.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use crds::units::{Address, ListenAddress};
use serde_json::Value;

use super::{
    KV_PEERS_DISPLAY_NAME, KV_REDIS_DISPLAY_NAME, KV_STORE_DISPLAY_NAME, Problem,
    common::check_unique_name,
    field_scope::FieldScope,
    listeners::{AnyListener, ListenerSet},
};

/// The field path and bind address of a listening socket.
struct ListenerSocket<'a> {
    path: String,
    name: &'a str,
    /// Whether the name was chosen in the configuration, and so must be checked for uniqueness.
    has_configured_name: bool,
    listen_address: ListenAddress,
    port: u16,
    is_udp: bool,
    /// Whether the listener intercepts traffic to a Service. Each pod assigns such a listener its own
    /// address, so it cannot conflict with other listeners.
    has_per_pod_address: bool,
}

impl ListenerSocket<'_> {
    fn address(&self) -> Address {
        self.listen_address.with_port(self.port)
    }

    /// Returns `true` if the two sockets cannot both be bound. TCP and UDP have separate port spaces.
    fn conflicts_with(&self, other: &Self) -> bool {
        !(self.has_per_pod_address || other.has_per_pod_address)
            && self.is_udp == other.is_udp
            && self.address().conflicts_with(&other.address())
    }
}

pub(super) fn check_sockets(
    listeners: &ListenerSet<'_>,
    admin_address: SocketAddr,
    problems: &mut Vec<Problem>,
) {
    let sockets = collect_sockets(listeners);
    let mut names = HashMap::new();
    for (index, socket) in sockets.iter().enumerate() {
        let mut scope = FieldScope::new(&socket.path, problems);
        if socket.has_configured_name {
            check_unique_name(socket.name, "listener", &mut names, &mut scope);
        }
        check_bind_address(socket, admin_address, &mut scope);
        let earlier = sockets[..index].iter().find(|earlier| socket.conflicts_with(earlier));
        if let Some(earlier) = earlier {
            let (field, noun) = match &socket.listen_address {
                ListenAddress::Ip(_) => ("port", "port"),
                ListenAddress::Unix(_) => ("address", "path"),
            };
            let message = format!("{} is already used by listener {:?}", socket.address(), earlier.name);
            scope.field(field).report(message, format!("give each listener a unique {noun}"));
        }
    }
}

fn collect_sockets<'a>(listeners: &ListenerSet<'a>) -> Vec<ListenerSocket<'a>> {
    let listener_sockets = listeners.entries.iter().map(|(_, listener)| ListenerSocket {
        path: listener.field_path(),
        name: listener.name,
        has_configured_name: true,
        listen_address: listener.address.clone(),
        port: listener.port,
        is_udp: listener.is_udp(),
        has_per_pod_address: listener.is_captured,
    });
    let other_socket = |path: &str, name, listen_address, port| ListenerSocket {
        path: path.to_owned(),
        name,
        has_configured_name: false,
        listen_address,
        port,
        is_udp: false,
        has_per_pod_address: false,
    };
    let clients = listeners.kv.map(|store| {
        let port = if store.address.ip().is_some() { store.settings.port } else { 0 };
        other_socket("kv", KV_STORE_DISPLAY_NAME, store.address.clone(), port)
    });
    let redis = listeners
        .kv
        .and_then(|store| store.redis_socket())
        .map(|(address, port)| other_socket("kv.redis", KV_REDIS_DISPLAY_NAME, address, port));
    let peers = listeners.kv.and_then(|store| store.peers.as_ref()).map(|peers| {
        let listen_address = peers.address.clone().unwrap_or(ListenAddress::Ip(Ipv4Addr::UNSPECIFIED.into()));
        other_socket("kv.peers", KV_PEERS_DISPLAY_NAME, listen_address, peers.port)
    });
    let groups = listeners.entries.iter().filter_map(|(listener, view)| {
        let AnyListener::Http(http) = listener else { return None };
        let group = http.served_cache_group()?;
        let listen_address = group.address.clone().unwrap_or(ListenAddress::Ip(Ipv4Addr::UNSPECIFIED.into()));
        Some(other_socket(
            &format!("{}.cache.group", view.field_path()),
            view.name,
            listen_address,
            group.port,
        ))
    });
    listener_sockets.chain(clients).chain(redis).chain(peers).chain(groups).collect()
}

/// Reports listeners that have no port and are not Unix sockets. Checks the raw value, so that listeners that
/// fail to deserialize are covered too.
pub(super) fn check_missing_ports(value: &Value) -> Vec<Problem> {
    let needs_port = |listener: &Value| {
        let address = listener.get("address").and_then(Value::as_str).unwrap_or_default();
        listener.is_object()
            && listener.get("port").is_none_or(Value::is_null)
            && !address.starts_with("unix:")
    };
    let check_protocol = |kind: &'static str| {
        let listeners = value.get(kind).and_then(Value::as_array).into_iter().flatten();
        listeners.enumerate().filter(|(_, listener)| needs_port(listener)).map(move |(index, _)| {
            let path = format!("{kind}[{index}].port");
            Problem::for_field(path, "required field is missing", "add port (Port to listen on)")
        })
    };
    // The schema already requires a port for UDP listeners.
    check_protocol("http").chain(check_protocol("tcp")).collect()
}

fn check_bind_address(socket: &ListenerSocket<'_>, admin_address: SocketAddr, scope: &mut FieldScope<'_>) {
    let Some(ip) = socket.listen_address.ip() else {
        if socket.is_udp {
            scope
                .field("address")
                .report("UDP listeners cannot use Unix sockets", "use an IP address such as 127.0.0.1");
        } else if socket.port != 0 {
            scope.field("port").report("a Unix socket has no port", "remove it");
        }
        return;
    };
    if ip.is_multicast() || ip == IpAddr::from([255; 4]) {
        let message = format!("cannot listen on {ip}, which is a multicast or broadcast address");
        scope.field("address").report(message, "use 127.0.0.1, or 0.0.0.0 to accept external requests");
    }
    // A listener that intercepts a Service gets its own loopback address in each pod, so it cannot conflict
    // with the admin port.
    if !socket.is_udp && !socket.has_per_pod_address && socket.address().conflicts_with(&admin_address.into())
    {
        let message =
            format!("port {} is reserved for the sidecar's /live, /ready and /metrics", admin_address.port());
        scope.field("port").report(message, "choose another port");
    }
}
