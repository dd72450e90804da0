//! IP networks in CIDR notation: `10.0.0.0/8`, `fd00::/8`, or a single address.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{
    ValueError,
    patterns::{IPV4, ipv6},
};
use crate::schema;

/// An IP network, given by an address and a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct IpNetwork(IpNet);

impl IpNetwork {
    /// Returns the network of the first `prefix_len` bits of `address`, or of all if it has fewer.
    pub fn new(address: IpAddr, prefix_len: u32) -> Self {
        let prefix_len = prefix_len.min(IpNet::from(address).max_prefix_len().into());
        Self(IpNet::new_assert(address, prefix_len as u8).trunc())
    }

    /// Returns `true` if every address of `other` is in this network.
    pub fn covers(&self, other: &Self) -> bool {
        self.prefix_len() <= other.prefix_len() && self.contains(other.address())
    }

    /// Returns the address as it was written, which may have bits set beyond the prefix.
    pub fn address(&self) -> IpAddr {
        self.0.addr()
    }

    pub fn prefix_len(&self) -> u32 {
        self.0.prefix_len().into()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        // `IpNet`'s own parser would read `010.0.0.0/8` as decimal, which other programs read as octal.
        let parse = || match text.split_once('/') {
            Some((_, prefix)) if prefix.starts_with('+') => None,
            Some((address, prefix)) => IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok(),
            None => text.parse::<IpAddr>().ok().map(IpNet::from),
        };
        parse().map(Self).ok_or_else(|| {
            let remedy = "use a CIDR range such as 10.0.0.0/8 or fd00::/8, or a single address";
            ValueError::not(text, "an IP network", remedy)
        })
    }
}

text_unit!(
    IpNetwork,
    schema::string_schema(
        &format!("^(({IPV4})(/(3[0-2]|[12]?[0-9]))?|({})(/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))?)$", ipv6("")),
        43,
        "A CIDR range such as 10.0.0.0/8 or fd00::/8, or a single address.",
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_addresses_with_matching_prefix() {
        for (network, address, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.1.2.3/8", "10.9.9.9", true),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/8", "fdff::1", true),
            ("fd00::/8", "fe00::1", false),
            ("::/0", "::1", true),
            ("::/0", "1.2.3.4", false),
            ("::1", "::1", true),
        ] {
            let network: IpNetwork = network.parse().unwrap();
            assert_eq!(network.contains(address.parse().unwrap()), expected, "{network} {address}");
            assert_eq!(network.to_string().parse::<IpNetwork>().unwrap(), network);
        }
        for text in [
            "",
            "10.0.0.0/",
            "10.0.0.0/33",
            "10.0.0.0/+8",
            "10.0.0/8",
            "::/129",
            "a/8",
            "10.0.0.0/8/8",
            "010.0.0.0/8",
        ] {
            assert!(text.parse::<IpNetwork>().is_err(), "{text}");
        }
    }
}
