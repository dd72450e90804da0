//! Encodes an nftables table as the netlink messages that `nft` would send. The constants and attribute numbers
//! are from linux/netfilter.h and linux/netfilter/nf_tables.h.

mod family;
mod netlink;
mod rule;
mod set;
mod table;
mod timeout;

pub(super) use family::IpFamily;
pub(super) use rule::{ConntrackState, Meta, Port, Rule};
pub(super) use set::{Set, SetKey, SetOperation};
pub(super) use table::{Chain, Hook, Table};
pub(super) use timeout::TimeoutPolicy;
