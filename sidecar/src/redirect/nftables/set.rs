//! Sets whose elements are added and removed by rules.

use std::time::Duration;

use super::{IpFamily, netlink::NetlinkAttrs};

const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;

// The kernel ignores a key's type, but `nft list` needs it.
const TYPE_IPADDR: u32 = 7;
const TYPE_IP6ADDR: u32 = 8;
const TYPE_INET_SERVICE: u32 = 13;
const TYPE_BITS: u32 = 6;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Set {
    pub(crate) name: &'static str,
    pub(crate) key: SetKey,
    /// `None` if the elements never expire.
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum SetKey {
    Port,
    /// A pair of an address and a port.
    Destination {
        capacity: u32,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum SetOperation {
    Add = 0,
    /// Adds the element, or restarts its timeout.
    Update = 1,
    Delete = 2,
}

impl Set {
    /// Appends the set's definition to the attributes that identify its table.
    pub(super) fn encode(self, table: NetlinkAttrs, family: IpFamily) -> NetlinkAttrs {
        let flags = if self.timeout.is_some() { NFT_SET_EVAL | NFT_SET_TIMEOUT } else { NFT_SET_EVAL };
        let set = table.put_str(2, self.name).put_u32(3, flags);
        let set = match self.key {
            SetKey::Port => set.put_u32(4, TYPE_INET_SERVICE).put_u32(5, 2),
            SetKey::Destination { capacity } => {
                let address_type = if family == IpFamily::V4 { TYPE_IPADDR } else { TYPE_IP6ADDR };
                set.put_u32(4, address_type << TYPE_BITS | TYPE_INET_SERVICE)
                    // The port is padded to a 32-bit register.
                    .put_u32(5, family.address_len() + 4)
                    .put_nested(9, &NetlinkAttrs::new().put_u32(1, capacity))
            }
        };
        match self.timeout {
            Some(timeout) => set.put_bytes(11, &(timeout.as_secs() * 1000).to_be_bytes()),
            None => set,
        }
    }
}
