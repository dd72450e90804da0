//! Shows the caller's address to the application. The sidecar connects from the pod's IP to `CALLER:PORT` with
//! [`SocketPriority::AsCaller`], and the rules turn that connection around by swapping its addresses.

use crds::mesh::kernel::SocketPriority;

use super::{SERVED_PORTS, TableSpec};
use crate::redirect::{
    features::KernelFeature,
    nftables::{ConntrackState, Meta, Port, Rule, TimeoutPolicy},
};

const AS_CALLER: Meta = Meta::Priority(SocketPriority::AsCaller);

/// The conntrack mark of a connection that is turned around.
const TURNED_MARK: u32 = 0x3c6e;
/// The conntrack mark of a connection from the sidecar to another host.
const REMOTE_MARK: u32 = 0x3c6f;

/// Also marks the sidecar's connections, for the other two chains.
pub(super) fn translate_destination(spec: &TableSpec<'_>) -> [Rule; 2] {
    let turned = spec.sidecar_rule().when(AS_CALLER).tcp().add_destination_port(SERVED_PORTS);
    [
        turned.set_connection_mark(TURNED_MARK).dnat_to_source_address(),
        spec.sidecar_rule().unless(Meta::ToLoopback).tcp().set_connection_mark(REMOTE_MARK),
    ]
}

pub(super) fn translate_source(spec: &TableSpec<'_>) -> Vec<Rule> {
    vec![spec.rule().connection_mark(TURNED_MARK).snat_to_original_destination()]
}

/// Makes the entry of an unanswered or reset connection expire before a SYN that [`guard`] has dropped is sent
/// again. The kernel's defaults are two minutes and ten seconds. A slower handshake still succeeds, because
/// connections that leave the pod are not translated.
pub(super) fn timeouts(spec: &TableSpec<'_>) -> Option<TimeoutPolicy> {
    let policy = TimeoutPolicy { name: "outbound", seconds_after_syn: 1, seconds_after_reset: 1 };
    (spec.args.inbound && spec.has(KernelFeature::TimeoutPolicies)).then_some(policy)
}

/// Stops the packets that got the wrong translation, or none.
///
/// A conntrack entry can outlive its socket, for example after a reset. A new connection with the
/// same addresses and ports then inherits its translation. A socket can also outlive its entry.
pub(super) fn guard(spec: &TableSpec<'_>) -> Vec<Rule> {
    let untranslated = || spec.rule().tcp().state(ConntrackState::InvalidOrUntracked);
    vec![
        // These connections would reach the pod itself, or bypass the sidecar. A retransmission succeeds.
        spec.rule().syn().connection_mark(TURNED_MARK).unless(AS_CALLER).discard(),
        spec.rule().syn().connection_mark(REMOTE_MARK).unless(Meta::Group(spec.args.except_group)).discard(),
        spec.rule().connection_mark(TURNED_MARK).accept(),
        // This connection would really go to the caller. The sidecar tries again from another port.
        spec.sidecar_rule().when(AS_CALLER).syn().reset(),
        spec.rule().when(Meta::ToLoopback).accept(),
        // Both ends of a turned connection address their plaintext to the caller.
        untranslated().port_in(Port::Source, SERVED_PORTS).discard(),
        untranslated().port_in(Port::Destination, SERVED_PORTS).discard(),
        spec.rule().state(ConntrackState::New).not_syn().port_in(Port::Source, SERVED_PORTS).reset(),
    ]
}
