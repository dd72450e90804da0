//! Closes the ports that the pod forwards elsewhere, as Docker does for `docker run -p`. Their connections never
//! reach the sidecar, so it tells the kernel the mode and the open ports, with datagrams to the loopback address.

use crds::mesh::kernel::{ALL_FORWARDED_PORTS, DESTINATION_TIMEOUT, SocketPriority};

use super::TableSpec;
use crate::redirect::{
    features::KernelFeature,
    nftables::{
        Meta, Rule, Set, SetKey,
        SetOperation::{Add, Delete, Update},
    },
};

/// The flag never expires, so that the ports stay closed while the sidecar is down.
const STRICT: &str = "strict";
const OPEN: &str = "open";

/// The name that container runtimes give to the pod's interface. Networks inside the pod may call each other.
const POD_INTERFACE: &str = "eth0";

pub(super) fn sets() -> [Set; 2] {
    let ports = |name, timeout| Set { name, key: SetKey::Port, timeout };
    [ports(STRICT, None), ports(OPEN, Some(DESTINATION_TIMEOUT))]
}

pub(super) fn filter(spec: &TableSpec<'_>) -> Vec<Rule> {
    let inbound = || spec.rule().syn().input_interface(POD_INTERFACE).destination_is_translated();
    let skipped = spec.args.skip_ports.iter().map(|port| inbound().original_port(*port).accept());
    skipped.chain([inbound().original_port_in(OPEN).accept(), inbound().has_flag(STRICT).reset()]).collect()
}

/// Returns the rules that apply the sidecar's datagrams, without dropping them.
pub(super) fn read_datagrams(spec: &TableSpec<'_>) -> Vec<Rule> {
    // The ports could not be opened again.
    if !spec.has(KernelFeature::SetDeletion) {
        return Vec::new();
    }
    let datagram = |priority| {
        let rule = spec.sidecar_rule().when(Meta::Priority(priority)).empty_datagram();
        rule.destination_address(spec.family.loopback())
    };
    vec![
        datagram(SocketPriority::Refuse).destination_port(ALL_FORWARDED_PORTS).change_flag(Add, STRICT),
        datagram(SocketPriority::Restore).destination_port(ALL_FORWARDED_PORTS).change_flag(Delete, STRICT),
        datagram(SocketPriority::Direct).change_ports(Update, OPEN),
        datagram(SocketPriority::Restore).change_ports(Delete, OPEN),
    ]
}
