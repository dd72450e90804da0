//! Builds the netlink messages that `nft` would send for these rules:
//!
//! ```text
//! table ip sidecar {
//!     chain output {
//!         type nat hook output priority -100; policy accept;
//!         ip daddr 127.80.255.254 dnat to 127.0.0.1                # --wait
//!         meta skgid 15470 accept
//!         ip daddr 10.96.0.10 tcp dport 80 dnat to 127.80.0.1:15480
//!         oif lo accept                                            # --all-tcp
//!         meta l4proto tcp dnat to 127.0.0.1:15473                 # --all-tcp
//!     }
//!     chain input {                                                # --filter
//!         type filter hook input priority 0; policy accept;
//!         iif lo accept
//!         tcp flags & (syn | ack) != syn accept
//!         tcp dport 15470 accept                                   # and 15471, 15472 and each --open
//!         meta l4proto tcp reject with tcp reset
//!     }
//! }
//! ```
//!
//! Each IP family gets its own table, because a combined table requires a newer kernel.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crds::{
    captured::RedirectRule,
    config::Transport,
    names::{ADMIN_PORT, KV_PEERS_PORT, MESH_REDIRECT_PORT, MESH_TUNNEL_PORT},
};

use super::{
    RedirectArgs,
    netlink::{NLM_F_APPEND, NLM_F_CREATE, NetlinkAttrs, NetlinkBatch},
};

/// The address whose translation shows a waiting init container that the rules exist.
pub(super) const MARKER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 80, 255, 254);

const TABLE_NAME: &str = "sidecar";
const OUTPUT_CHAIN: Chain =
    Chain { name: "output", kind: "nat", hook: NF_INET_LOCAL_OUT, priority: NF_IP_PRI_NAT_DST };
const INPUT_CHAIN: Chain =
    Chain { name: "input", kind: "filter", hook: NF_INET_LOCAL_IN, priority: NF_IP_PRI_FILTER };

/// The loopback interface has this index in every network namespace.
const LOOPBACK_IFINDEX: u32 = 1;

// The following constants are from linux/netfilter.h and linux/netfilter/nf_tables.h.
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
const NF_INET_LOCAL_IN: u32 = 1;
const NF_INET_LOCAL_OUT: u32 = 3;
/// The standard hook priority for destination NAT.
const NF_IP_PRI_NAT_DST: i32 = -100;
const NF_IP_PRI_FILTER: i32 = 0;

const NFT_MSG_NEWTABLE: u16 = 0;
const NFT_MSG_DELTABLE: u16 = 2;
const NFT_MSG_NEWCHAIN: u16 = 3;
const NFT_MSG_NEWRULE: u16 = 6;

const NFT_REG_VERDICT: u32 = 0;
const NFT_REG_1: u32 = 1;
const NFT_REG_2: u32 = 2;

const NF_ACCEPT: u32 = 1;
const NFT_CMP_EQ: u32 = 0;
const NFT_CMP_NEQ: u32 = 1;
const NFT_REJECT_TCP_RST: u32 = 1;
const NFT_NAT_DNAT: u32 = 1;
const NFT_PAYLOAD_NETWORK_HEADER: u32 = 1;
const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;
const NFT_META_IIF: u32 = 4;
const NFT_META_OIF: u32 = 5;
const NFT_META_SKGID: u32 = 11;
const NFT_META_L4PROTO: u32 = 16;

const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;

const TCP_FLAGS_OFFSET: u32 = 13;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;

/// The expressions of one rule.
type Rule = Vec<NetlinkAttrs>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IpFamily {
    V4,
    V6,
}

/// A base chain, which accepts the packets that no rule matches.
struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
}

impl IpFamily {
    fn from_address(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    fn nfproto(self) -> u8 {
        if self == Self::V4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 }
    }

    fn loopback(self) -> IpAddr {
        if self == Self::V4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
    }
}

/// Builds a batch that replaces the family's table with one that holds these rules. Returns `None` if the
/// family needs no rules.
pub(super) fn build_replace_batch(args: &RedirectArgs, family: IpFamily) -> Option<NetlinkBatch> {
    let chains = [(OUTPUT_CHAIN, output_rules(args, family)), (INPUT_CHAIN, input_rules(args))];
    if chains.iter().all(|(_, rules)| rules.is_empty()) {
        return None;
    }
    let family = family.nfproto();
    let mut batch = NetlinkBatch::new();
    let table = NetlinkAttrs::new().put_str(1, TABLE_NAME);
    // Create the table first, because deleting one that does not exist fails.
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, family, &table);
    batch.add(NFT_MSG_DELTABLE, 0, family, &table);
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, family, &table);
    for (chain, rules) in chains.iter().filter(|(_, rules)| !rules.is_empty()) {
        batch.add(NFT_MSG_NEWCHAIN, NLM_F_CREATE, family, &chain_attrs(chain));
        for rule in rules {
            batch.add(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_APPEND, family, &rule_attrs(chain, rule));
        }
    }
    Some(batch)
}

fn output_rules(args: &RedirectArgs, family: IpFamily) -> Vec<Rule> {
    let redirections =
        args.redirections.iter().filter(|rule| IpFamily::from_address(rule.from.ip()) == family);
    let mut rules: Vec<Rule> = redirections.map(redirection_rule).collect();
    if args.all_tcp {
        rules.push(accept_if_meta(NFT_META_OIF, LOOPBACK_IFINDEX));
        rules.push([match_protocol(IPPROTO_TCP), dnat(family.loopback(), Some(MESH_REDIRECT_PORT))].concat());
    }
    if !rules.is_empty() {
        rules.insert(0, accept_if_meta(NFT_META_SKGID, args.except_group));
    }
    if args.wait && family == IpFamily::V4 {
        rules.insert(0, [match_address(MARKER_ADDRESS.into()), dnat(family.loopback(), None)].concat());
    }
    rules
}

/// Returns the filter's rules. They act only on the first packet of a connection, so they need no state.
fn input_rules(args: &RedirectArgs) -> Vec<Rule> {
    if !args.filter {
        return Vec::new();
    }
    let accept_unless_syn = vec![
        payload_expr(NFT_PAYLOAD_TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1),
        mask_expr(TCP_SYN | TCP_ACK),
        cmp_expr(NFT_CMP_NEQ, &[TCP_SYN]),
        accept_expr(),
    ];
    let ports = [ADMIN_PORT, KV_PEERS_PORT, MESH_TUNNEL_PORT].into_iter().chain(args.open.iter().copied());
    let accept_port = |port| [match_port(port), vec![accept_expr()]].concat();
    let reset = vec![expression("reject", &NetlinkAttrs::new().put_u32(1, NFT_REJECT_TCP_RST))];
    let tcp_rules = [accept_unless_syn].into_iter().chain(ports.map(accept_port)).chain([reset]);
    let tcp_rules = tcp_rules.map(|rule| [match_protocol(IPPROTO_TCP), rule].concat());
    [accept_if_meta(NFT_META_IIF, LOOPBACK_IFINDEX)].into_iter().chain(tcp_rules).collect()
}

fn chain_attrs(chain: &Chain) -> NetlinkAttrs {
    let hook = NetlinkAttrs::new().put_u32(1, chain.hook).put_u32(2, chain.priority.cast_unsigned());
    NetlinkAttrs::new()
        .put_str(1, TABLE_NAME)
        .put_str(3, chain.name)
        .put_nested(4, &hook)
        .put_u32(5, NF_ACCEPT)
        .put_str(7, chain.kind)
}

fn rule_attrs(chain: &Chain, expressions: &[NetlinkAttrs]) -> NetlinkAttrs {
    let list =
        expressions.iter().fold(NetlinkAttrs::new(), |list, expression| list.put_nested(1, expression));
    NetlinkAttrs::new().put_str(1, TABLE_NAME).put_str(2, chain.name).put_nested(4, &list)
}

fn redirection_rule(RedirectRule { from, to, transport }: &RedirectRule) -> Rule {
    let protocol = match transport {
        Transport::Tcp => IPPROTO_TCP,
        Transport::Udp => IPPROTO_UDP,
    };
    [
        match_address(from.ip()),
        match_protocol(protocol),
        match_port(from.port()),
        dnat(to.ip(), Some(to.port())),
    ]
    .concat()
}

fn accept_if_meta(key: u32, value: u32) -> Rule {
    vec![meta_expr(key), cmp_expr(NFT_CMP_EQ, &value.to_ne_bytes()), accept_expr()]
}

fn match_address(destination: IpAddr) -> Rule {
    let offset = if destination.is_ipv4() { 16 } else { 24 };
    let address = octets(destination);
    vec![payload_expr(NFT_PAYLOAD_NETWORK_HEADER, offset, address.len()), cmp_expr(NFT_CMP_EQ, &address)]
}

fn match_protocol(protocol: u8) -> Rule {
    vec![meta_expr(NFT_META_L4PROTO), cmp_expr(NFT_CMP_EQ, &[protocol])]
}

fn match_port(destination: u16) -> Rule {
    let load = payload_expr(NFT_PAYLOAD_TRANSPORT_HEADER, 2, size_of::<u16>());
    vec![load, cmp_expr(NFT_CMP_EQ, &destination.to_be_bytes())]
}

/// Returns the expressions that change the destination. Without a `port`, it keeps its port.
fn dnat(address: IpAddr, port: Option<u16>) -> Rule {
    let mut rule = vec![immediate_expr(NFT_REG_1, &data_value(&octets(address)))];
    let mut translation = NetlinkAttrs::new()
        .put_u32(1, NFT_NAT_DNAT)
        .put_u32(2, IpFamily::from_address(address).nfproto().into())
        .put_u32(3, NFT_REG_1);
    if let Some(port) = port {
        rule.push(immediate_expr(NFT_REG_2, &data_value(&port.to_be_bytes())));
        translation = translation.put_u32(5, NFT_REG_2);
    }
    rule.push(expression("nat", &translation));
    rule
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn expression(name: &str, data: &NetlinkAttrs) -> NetlinkAttrs {
    NetlinkAttrs::new().put_str(1, name).put_nested(2, data)
}

/// Returns an expression that loads packet metadata into register 1.
fn meta_expr(key: u32) -> NetlinkAttrs {
    expression("meta", &NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, key))
}

/// Returns an expression that loads part of the packet into register 1.
fn payload_expr(header: u32, offset: u32, length: usize) -> NetlinkAttrs {
    let length = u32::try_from(length).unwrap_or_default();
    let part =
        NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, header).put_u32(3, offset).put_u32(4, length);
    expression("payload", &part)
}

/// Returns an expression that stops evaluating the rule unless register 1 compares to `bytes` as specified.
fn cmp_expr(operator: u32, bytes: &[u8]) -> NetlinkAttrs {
    expression(
        "cmp",
        &NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, operator).put_nested(3, &data_value(bytes)),
    )
}

/// Returns an expression that keeps only the bits of `mask` in the first byte of register 1.
fn mask_expr(mask: u8) -> NetlinkAttrs {
    let registers = NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, NFT_REG_1).put_u32(3, 1);
    expression("bitwise", &registers.put_nested(4, &data_value(&[mask])).put_nested(5, &data_value(&[0])))
}

fn accept_expr() -> NetlinkAttrs {
    immediate_expr(
        NFT_REG_VERDICT,
        &NetlinkAttrs::new().put_nested(2, &NetlinkAttrs::new().put_u32(1, NF_ACCEPT)),
    )
}

fn immediate_expr(register: u32, data: &NetlinkAttrs) -> NetlinkAttrs {
    expression("immediate", &NetlinkAttrs::new().put_u32(1, register).put_nested(2, data))
}

fn data_value(bytes: &[u8]) -> NetlinkAttrs {
    NetlinkAttrs::new().put_bytes(1, bytes)
}
