//! Decides the rules of a pod. `nft list ruleset` in the pod's network namespace prints them.

mod caller;
mod destinations;
mod forwarded;
mod inbound;
mod outbound;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;

use super::{
    RedirectArgs,
    features::KernelFeature,
    nftables::{Chain, Hook, IpFamily, Meta, Rule, Set, SetKey, Table},
};

/// The address whose translation shows a waiting init container that the rules exist.
pub(super) const MARKER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 80, 255, 254);

/// The set of the application's ports that have been called through the sidecar. All of their remote traffic is
/// translated, so untranslated packets can be stopped there without harming connections that bypass the sidecar.
const SERVED_PORTS: &str = "served";

/// The inputs for the table of one IP family.
pub(super) struct TableSpec<'a> {
    pub(super) args: &'a RedirectArgs,
    pub(super) family: IpFamily,
    pub(super) missing_features: &'a [KernelFeature],
    /// The features that the IPv6 table does without. Only the IPv4 table has markers.
    pub(super) missing_for_ipv6: &'a [KernelFeature],
}

impl TableSpec<'_> {
    pub(super) fn build(&self) -> Table {
        let mut sets = Vec::new();
        let mut chains = vec![Chain::nat("output", Hook::Output, outbound::redirect(self))];
        if self.args.inbound {
            sets.push(Set { name: SERVED_PORTS, key: SetKey::Port, timeout: None });
            sets.extend(destinations::sets());
            sets.extend(forwarded::sets());
            chains.extend([
                Chain::filter("input", Hook::Input, inbound::filter(self)),
                Chain::nat("prerouting", Hook::Prerouting, inbound::redirect(self)),
                Chain::filter("forward", Hook::Forward, forwarded::filter(self)),
                Chain::raw("control", Hook::Output, destinations::consume_datagrams(self)),
                Chain::filter("guard", Hook::Output, caller::guard(self)),
                Chain::nat("postrouting", Hook::Postrouting, caller::translate_source(self)),
            ]);
        }
        Table { family: self.family, sets, timeouts: caller::timeouts(self), chains }
    }

    fn has(&self, feature: KernelFeature) -> bool {
        !self.missing_features.contains(&feature)
    }

    fn rule(&self) -> Rule {
        Rule::new(self.family)
    }

    /// Starts a rule that matches only the sidecar's packets.
    fn sidecar_rule(&self) -> Rule {
        self.rule().when(Meta::Group(self.args.except_group))
    }

    fn accept_port(&self, port: u16) -> Rule {
        self.rule().tcp().destination_port(port).accept()
    }
}
