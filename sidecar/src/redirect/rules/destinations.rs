//! The destinations that the kernel refuses or lets the application call directly. The sidecar has no capability
//! to change a set, so it sends the destination an empty datagram with a [`SocketPriority`].

use crds::mesh::kernel::{DESTINATION_TIMEOUT, MAX_DESTINATIONS, SocketPriority};

use super::{TableSpec, forwarded};
use crate::redirect::{
    features::KernelFeature,
    nftables::{
        Meta, Rule, Set, SetKey,
        SetOperation::{Delete, Update},
    },
};

const REFUSED: &str = "refused";
const DIRECT: &str = "direct";

pub(super) fn sets() -> [Set; 2] {
    let key = SetKey::Destination { capacity: MAX_DESTINATIONS };
    [REFUSED, DIRECT].map(|name| Set { name, key, timeout: Some(DESTINATION_TIMEOUT) })
}

/// Returns rules for the NAT chain, which established connections do not pass through.
pub(super) fn apply(spec: &TableSpec<'_>) -> [Rule; 2] {
    [spec.rule().syn().destination_in(REFUSED).reset(), spec.rule().tcp().destination_in(DIRECT).accept()]
}

pub(super) fn consume_datagrams(spec: &TableSpec<'_>) -> Vec<Rule> {
    let mut rules = vec![spec.rule().tcp().accept()];
    rules.extend(forwarded::read_datagrams(spec));
    for (priority, changes) in [
        (SocketPriority::Refuse, [(Update, REFUSED), (Delete, DIRECT)]),
        (SocketPriority::Direct, [(Update, DIRECT), (Delete, REFUSED)]),
        (SocketPriority::Restore, [(Delete, REFUSED), (Delete, DIRECT)]),
    ] {
        // Setting `IP_TOS` also changes a socket's priority, so datagrams with content are left alone.
        let datagram = || spec.sidecar_rule().when(Meta::Priority(priority)).empty_datagram();
        // An exemption that cannot be withdrawn could apply to a meshed pod that reuses the address.
        if spec.has(KernelFeature::SetDeletion) {
            rules.extend(changes.map(|(operation, set)| datagram().change_destinations(operation, set)));
        }
        // This is a separate rule, so that it also applies when a set is full.
        rules.push(datagram().discard());
    }
    rules
}
