//! Redirects inbound connections to the sidecar, and keeps all others from reaching the application.

use crds::names::{ADMIN_PORT, KV_PEERS_PORT, MESH_TUNNEL_PORT};

use super::{SERVED_PORTS, TableSpec};
use crate::redirect::{
    features::KernelFeature,
    nftables::{ConntrackState, Meta, Port, Rule},
};

/// Changes only the port, so that the sidecar sees which of the pod's addresses was called.
pub(super) fn redirect(spec: &TableSpec<'_>) -> Vec<Rule> {
    let mut rule = spec.rule().syn();
    if spec.has(KernelFeature::RouteLookup) {
        rule = rule.destination_is_local();
    }
    if spec.has(KernelFeature::SocketLookup) {
        rule = rule.socket_exists();
    }
    let mut rules = accept_exempt_ports(spec);
    rules.push(rule.add_destination_port(SERVED_PORTS).dnat(None, Some(MESH_TUNNEL_PORT)));
    rules
}

/// Refuses every connection that has not been redirected: one to a closed port, to a port that has opened since
/// the socket lookup, or one that is not tracked.
pub(super) fn filter(spec: &TableSpec<'_>) -> Vec<Rule> {
    let mut rules = vec![spec.rule().when(Meta::FromLoopback).accept()];
    rules.extend(accept_exempt_ports(spec));
    rules.push(spec.rule().syn().reset());
    // The application's sockets have the callers' addresses, so they would accept these stray packets.
    let stray = |state| spec.rule().tcp().state(state).port_in(Port::Destination, SERVED_PORTS);
    rules.extend([stray(ConntrackState::InvalidOrUntracked).discard(), stray(ConntrackState::New).reset()]);
    rules
}

fn accept_exempt_ports(spec: &TableSpec<'_>) -> Vec<Rule> {
    let sidecar_ports = [MESH_TUNNEL_PORT, ADMIN_PORT, KV_PEERS_PORT];
    let ports = sidecar_ports.iter().chain(&spec.args.skip_ports);
    ports.map(|port| spec.accept_port(*port)).collect()
}
