//! The differences between IPv4 and IPv6 tables.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;

/// Each family gets its own table, because a combined table requires a newer kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub(crate) fn from_address(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub(crate) fn loopback(self) -> IpAddr {
        if self == Self::V4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
    }

    pub(super) fn nfproto(self) -> u8 {
        if self == Self::V4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 }
    }

    pub(super) fn address_len(self) -> u32 {
        if self == Self::V4 { 4 } else { 16 }
    }

    /// Returns the offset of the source address in the IP header. The destination address follows it.
    pub(super) fn source_offset(self) -> u32 {
        if self == Self::V4 { 12 } else { 8 }
    }
}
