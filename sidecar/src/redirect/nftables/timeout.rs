//! Conntrack timeouts that a rule can assign to a TCP connection.

use super::{IpFamily, netlink::NetlinkAttrs};

const NFT_OBJECT_CT_TIMEOUT: u32 = 7;
const CTA_TIMEOUT_TCP_SYN_SENT: u16 = 1;
const CTA_TIMEOUT_TCP_CLOSE: u16 = 8;
const IPPROTO_TCP: u8 = 6;

/// The other states keep the timeouts that the network namespace has when the policy is created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeoutPolicy {
    pub(crate) name: &'static str,
    pub(crate) seconds_after_syn: u32,
    pub(crate) seconds_after_reset: u32,
}

impl TimeoutPolicy {
    /// Appends the policy's definition to the attributes that identify its table.
    pub(super) fn encode(self, table: NetlinkAttrs, family: IpFamily) -> NetlinkAttrs {
        let timeouts = NetlinkAttrs::new()
            .put_u32(CTA_TIMEOUT_TCP_SYN_SENT, self.seconds_after_syn)
            .put_u32(CTA_TIMEOUT_TCP_CLOSE, self.seconds_after_reset);
        let policy = NetlinkAttrs::new()
            .put_bytes(1, &u16::from(family.nfproto()).to_be_bytes())
            .put_bytes(2, &[IPPROTO_TCP])
            .put_nested(3, &timeouts);
        table.put_str(2, self.name).put_u32(3, NFT_OBJECT_CT_TIMEOUT).put_nested(4, &policy)
    }

    pub(super) fn reference(self) -> NetlinkAttrs {
        NetlinkAttrs::new().put_u32(1, NFT_OBJECT_CT_TIMEOUT).put_str(2, self.name)
    }
}
