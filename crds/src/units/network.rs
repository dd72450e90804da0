//! IP networks in CIDR notation: `10.0.0.0/8`, `fd00::/8`, or a single address.

use std::{fmt, net::IpAddr, str::FromStr};

use super::{
    ValueError,
    patterns::{IPV4, IPV6},
};
use crate::schema;

/// An IP network, given by an address and a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IpNetwork {
    address: IpAddr,
    prefix_len: u32,
}

impl IpNetwork {
    /// Returns the network of the first `prefix_len` bits of `address`, or of all if it has fewer.
    pub fn new(address: IpAddr, prefix_len: u32) -> Self {
        match address {
            IpAddr::V4(address) => {
                let bits = address.to_bits() & !u32::MAX.unbounded_shr(prefix_len);
                Self { address: IpAddr::V4(bits.into()), prefix_len: prefix_len.min(u32::BITS) }
            }
            IpAddr::V6(address) => {
                let bits = address.to_bits() & !u128::MAX.unbounded_shr(prefix_len);
                Self { address: IpAddr::V6(bits.into()), prefix_len: prefix_len.min(u128::BITS) }
            }
        }
    }

    /// Returns `true` if every address of `other` is in this network.
    pub fn covers(&self, other: &Self) -> bool {
        self.prefix_len <= other.prefix_len && self.contains(other.address)
    }

    /// Returns the address as it was written, which may have bits set beyond the prefix.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    pub fn prefix_len(&self) -> u32 {
        self.prefix_len
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let network = self.address;
        address.is_ipv4() == network.is_ipv4()
            && (left_aligned_bits(address) ^ left_aligned_bits(network)).leading_zeros() >= self.prefix_len
    }
}

/// Returns the address bits left-aligned in a `u128`, for either IP family.
fn left_aligned_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)) << 96,
        IpAddr::V6(address) => address.into(),
    }
}

impl FromStr for IpNetwork {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let is_numeric =
            |prefix: &str| !prefix.is_empty() && prefix.bytes().all(|byte| byte.is_ascii_digit());
        let parse = || {
            let address: IpAddr = address.parse().ok()?;
            let max_prefix = if address.is_ipv4() { 32 } else { 128 };
            let prefix = match prefix {
                Some(prefix) => {
                    prefix.parse().ok().filter(|length| is_numeric(prefix) && *length <= max_prefix)?
                }
                None => max_prefix,
            };
            Some(Self { address, prefix_len: prefix })
        };
        parse().ok_or_else(|| {
            ValueError::new(
                format!("{text:?} is not an IP network"),
                "use a CIDR range such as 10.0.0.0/8 or fd00::/8, or a single address",
            )
        })
    }
}

impl fmt::Display for IpNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_len)
    }
}

text_unit!(
    IpNetwork,
    schema::string_schema(
        &format!("^(({IPV4})(/(3[0-2]|[12]?[0-9]))?|({IPV6})(/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))?)$"),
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
        for text in
            ["", "10.0.0.0/", "10.0.0.0/33", "10.0.0.0/+8", "10.0.0/8", "::/129", "a/8", "10.0.0.0/8/8"]
        {
            assert!(text.parse::<IpNetwork>().is_err(), "{text}");
        }
    }
}
