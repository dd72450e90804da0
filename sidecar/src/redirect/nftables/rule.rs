//! Builds a rule from matches and statements. Most expressions pass their data in register 1.

use std::net::IpAddr;

use crds::{config::Transport, mesh::kernel::SocketPriority, units::IpNetwork};

use super::{IpFamily, SetOperation, TimeoutPolicy, netlink::NetlinkAttrs};

const NFT_REG_VERDICT: u32 = 0;
const NFT_REG_1: u32 = 1;
const NFT_REG_2: u32 = 2;
/// The first of the 32-bit registers, which overlap the 128-bit ones.
const NFT_REG32_00: u32 = 8;

const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
const NFT_CMP_EQ: u32 = 0;
const NFT_CMP_NEQ: u32 = 1;
const NFT_CMP_LTE: u32 = 3;
const NFT_REJECT_TCP_RST: u32 = 1;
const NFT_NAT_SNAT: u32 = 0;
const NFT_NAT_DNAT: u32 = 1;
const NFT_PAYLOAD_NETWORK_HEADER: u32 = 1;
const NFT_PAYLOAD_TRANSPORT_HEADER: u32 = 2;
const NFT_META_PRIORITY: u32 = 2;
const NFT_META_IIF: u32 = 4;
const NFT_META_OIF: u32 = 5;
const NFT_META_IIFNAME: u32 = 6;
const NFT_META_SKGID: u32 = 11;
const NFT_META_L4PROTO: u32 = 16;
const NFT_CT_STATE: u32 = 0;
const NFT_CT_STATUS: u32 = 2;
const NFT_CT_MARK: u32 = 3;
const NFT_CT_PROTO_DST: u32 = 12;
const NFT_CT_DST_IP: u32 = 20;
const NFT_CT_DST_IP6: u32 = 22;
const IP_CT_DIR_ORIGINAL: u8 = 0;
const IPS_DST_NAT: u32 = 0x20;
const NFT_SOCKET_TRANSPARENT: u32 = 0;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_DADDR: u32 = 2;
const RTN_LOCAL: u32 = 2;
const IFNAMSIZ: usize = 16;

/// The loopback interface has this index in every network namespace.
const LOOPBACK_IFINDEX: u32 = 1;

const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
const UDP_LENGTH_OFFSET: u32 = 4;
const UDP_HEADER_LEN: u16 = 8;
const TCP_FLAGS_OFFSET: u32 = 13;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;

/// The kernel evaluates a rule from left to right, and stops at the first part that does not match or fails.
#[derive(Debug, Clone, derive_ctor::ctor)]
pub(crate) struct Rule {
    family: IpFamily,
    #[ctor(expr(NetlinkAttrs::new()))]
    pub(super) expressions: NetlinkAttrs,
}

/// A property of a packet that is not in its headers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Meta {
    FromLoopback,
    ToLoopback,
    /// The group that owns the sending socket. Without an owner, neither this nor its negation matches.
    Group(u32),
    Priority(SocketPriority),
}

/// A port, by its offset in the TCP or UDP header.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Port {
    Source = 0,
    Destination = 2,
}

/// The bits of `ct state`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConntrackState {
    New = 0x08,
    /// Such packets skip address translation.
    InvalidOrUntracked = 0x41,
}

impl Rule {
    pub(crate) fn when(self, meta: Meta) -> Self {
        self.compare_meta(NFT_CMP_EQ, meta)
    }

    pub(crate) fn unless(self, meta: Meta) -> Self {
        self.compare_meta(NFT_CMP_NEQ, meta)
    }

    pub(crate) fn input_interface(self, name: &str) -> Self {
        let mut padded = name.as_bytes().to_vec();
        padded.resize(IFNAMSIZ, 0);
        self.load("meta", NFT_META_IIFNAME).compare(NFT_CMP_EQ, &padded)
    }

    pub(crate) fn transport(self, transport: Transport) -> Self {
        let protocol = match transport {
            Transport::Tcp => IPPROTO_TCP,
            Transport::Udp => IPPROTO_UDP,
        };
        self.load("meta", NFT_META_L4PROTO).compare(NFT_CMP_EQ, &[protocol])
    }

    pub(crate) fn tcp(self) -> Self {
        self.transport(Transport::Tcp)
    }

    /// Matches the TCP packets that open a connection.
    pub(crate) fn syn(self) -> Self {
        self.load_handshake_flags().compare(NFT_CMP_EQ, &[TCP_SYN])
    }

    /// Matches the TCP packets that [`Self::syn`] does not.
    pub(crate) fn not_syn(self) -> Self {
        self.load_handshake_flags().compare(NFT_CMP_NEQ, &[TCP_SYN])
    }

    pub(crate) fn empty_datagram(self) -> Self {
        self.transport(Transport::Udp)
            .load_payload(NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, UDP_LENGTH_OFFSET, 2)
            .compare(NFT_CMP_EQ, &UDP_HEADER_LEN.to_be_bytes())
    }

    pub(crate) fn destination_address(self, address: IpAddr) -> Self {
        self.load_destination_address().compare(NFT_CMP_EQ, &octets(address))
    }

    pub(crate) fn destination_network(self, network: IpNetwork) -> Self {
        let mask = (!u128::MAX.unbounded_shr(network.prefix_len())).to_be_bytes();
        let prefix: Vec<u8> =
            octets(network.address()).iter().zip(mask).map(|(byte, mask)| byte & mask).collect();
        self.load_destination_address().mask(&mask[..prefix.len()]).compare(NFT_CMP_EQ, &prefix)
    }

    pub(crate) fn destination_port(self, port: u16) -> Self {
        self.load_port(NFT_REG_1, Port::Destination).compare(NFT_CMP_EQ, &port.to_be_bytes())
    }

    pub(crate) fn destination_is_local(self) -> Self {
        let route = load_attrs(NFT_FIB_RESULT_ADDRTYPE).put_u32(3, NFTA_FIB_F_DADDR);
        self.push("fib", &route).compare(NFT_CMP_EQ, &RTN_LOCAL.to_ne_bytes())
    }

    /// Matches if a socket would receive the packet. The lookup prefers a socket in TIME_WAIT to the listener, and
    /// `transparent` is the only property that it can read from both. The value does not matter.
    pub(crate) fn socket_exists(self) -> Self {
        self.push("socket", &NetlinkAttrs::new().put_u32(1, NFT_SOCKET_TRANSPARENT).put_u32(2, NFT_REG_1))
            .compare(NFT_CMP_LTE, &[1])
    }

    pub(crate) fn state(self, state: ConntrackState) -> Self {
        self.load("ct", NFT_CT_STATE).mask(&(state as u32).to_ne_bytes()).compare(NFT_CMP_NEQ, &[0; 4])
    }

    pub(crate) fn destination_is_translated(self) -> Self {
        self.load("ct", NFT_CT_STATUS).mask(&IPS_DST_NAT.to_ne_bytes()).compare(NFT_CMP_NEQ, &[0; 4])
    }

    pub(crate) fn original_port(self, port: u16) -> Self {
        self.load_original_port().compare(NFT_CMP_EQ, &port.to_be_bytes())
    }

    pub(crate) fn original_port_in(self, set: &str) -> Self {
        self.load_original_port().look_up(set)
    }

    /// Matches if [`Self::change_flag`] has added the flag to this set of ports.
    pub(crate) fn has_flag(self, set: &str) -> Self {
        self.load_flag().look_up(set)
    }

    pub(crate) fn change_flag(self, operation: SetOperation, set: &str) -> Self {
        self.load_flag().change_set(operation, set)
    }

    pub(crate) fn change_ports(self, operation: SetOperation, set: &str) -> Self {
        self.load_port(NFT_REG_1, Port::Destination).change_set(operation, set)
    }

    pub(crate) fn connection_mark(self, mark: u32) -> Self {
        self.load("ct", NFT_CT_MARK).compare(NFT_CMP_EQ, &mark.to_ne_bytes())
    }

    pub(crate) fn port_in(self, port: Port, set: &str) -> Self {
        self.load_port(NFT_REG_1, port).look_up(set)
    }

    pub(crate) fn destination_in(self, set: &str) -> Self {
        self.load_destination().look_up(set)
    }

    pub(crate) fn add_destination_port(self, set: &str) -> Self {
        self.change_ports(SetOperation::Add, set)
    }

    /// Applies `operation` to the packet's destination. Adding to a full set ends the rule.
    pub(crate) fn change_destinations(self, operation: SetOperation, set: &str) -> Self {
        self.load_destination().change_set(operation, set)
    }

    pub(crate) fn set_connection_mark(self, mark: u32) -> Self {
        self.immediate(NFT_REG_1, &data_value(&mark.to_ne_bytes()))
            .push("ct", &NetlinkAttrs::new().put_u32(2, NFT_CT_MARK).put_u32(4, NFT_REG_1))
    }

    pub(crate) fn set_timeouts(self, policy: TimeoutPolicy) -> Self {
        self.push("objref", &policy.reference())
    }

    /// Changes the destination, and keeps the parts that are `None`.
    pub(crate) fn dnat(mut self, address: Option<IpAddr>, port: Option<u16>) -> Self {
        let mut translation = self.nat_attrs(NFT_NAT_DNAT);
        if let Some(address) = address {
            self = self.immediate(NFT_REG_1, &data_value(&octets(address)));
            translation = translation.put_u32(3, NFT_REG_1);
        }
        if let Some(port) = port {
            self = self.immediate(NFT_REG_2, &data_value(&port.to_be_bytes()));
            translation = translation.put_u32(5, NFT_REG_2);
        }
        self.push("nat", &translation)
    }

    pub(crate) fn dnat_to_source_address(self) -> Self {
        let family = self.family;
        let translation = self.nat_attrs(NFT_NAT_DNAT).put_u32(3, NFT_REG_1);
        self.load_payload(NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, family.source_offset(), family.address_len())
            .push("nat", &translation)
    }

    pub(crate) fn snat_to_original_destination(self) -> Self {
        let key = if self.family == IpFamily::V4 { NFT_CT_DST_IP } else { NFT_CT_DST_IP6 };
        let translation = self.nat_attrs(NFT_NAT_SNAT).put_u32(3, NFT_REG_1);
        self.push("ct", &load_attrs(key).put_bytes(3, &[IP_CT_DIR_ORIGINAL])).push("nat", &translation)
    }

    pub(crate) fn accept(self) -> Self {
        self.verdict(NF_ACCEPT)
    }

    pub(crate) fn discard(self) -> Self {
        self.verdict(NF_DROP)
    }

    pub(crate) fn reset(self) -> Self {
        self.push("reject", &NetlinkAttrs::new().put_u32(1, NFT_REJECT_TCP_RST))
    }

    fn compare_meta(self, operator: u32, meta: Meta) -> Self {
        let (key, value) = match meta {
            Meta::FromLoopback => (NFT_META_IIF, LOOPBACK_IFINDEX),
            Meta::ToLoopback => (NFT_META_OIF, LOOPBACK_IFINDEX),
            Meta::Group(group) => (NFT_META_SKGID, group),
            Meta::Priority(priority) => (NFT_META_PRIORITY, priority as u32),
        };
        self.load("meta", key).compare(operator, &value.to_ne_bytes())
    }

    fn load_handshake_flags(self) -> Self {
        self.tcp()
            .load_payload(NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1)
            .mask(&[TCP_SYN | TCP_ACK])
    }

    /// Loads the destination address and port into adjacent registers.
    fn load_destination(self) -> Self {
        let port_register = NFT_REG32_00 + self.family.address_len() / 4;
        self.load_destination_address().load_port(port_register, Port::Destination)
    }

    fn load_destination_address(self) -> Self {
        let length = self.family.address_len();
        let offset = self.family.source_offset() + length;
        self.load_payload(NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, offset, length)
    }

    /// Loads the destination port that the connection had before any translation.
    fn load_original_port(self) -> Self {
        self.push("ct", &load_attrs(NFT_CT_PROTO_DST).put_bytes(3, &[IP_CT_DIR_ORIGINAL]))
    }

    /// Loads port 0. Rules have no variables, so a flag is a set that has either this element or none.
    fn load_flag(self) -> Self {
        self.load_port(NFT_REG_1, Port::Destination).mask(&[0; 2])
    }

    fn load_port(self, register: u32, port: Port) -> Self {
        self.load_payload(register, NFT_PAYLOAD_TRANSPORT_HEADER, port as u32, 2)
    }

    fn load_payload(self, register: u32, header: u32, offset: u32, length: u32) -> Self {
        let part = NetlinkAttrs::new().put_u32(1, register).put_u32(2, header);
        self.push("payload", &part.put_u32(3, offset).put_u32(4, length))
    }

    fn load(self, expression: &str, key: u32) -> Self {
        self.push(expression, &load_attrs(key))
    }

    fn compare(self, operator: u32, bytes: &[u8]) -> Self {
        let comparison = NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, operator);
        self.push("cmp", &comparison.put_nested(3, &data_value(bytes)))
    }

    fn mask(self, mask: &[u8]) -> Self {
        let operation = NetlinkAttrs::new()
            .put_u32(1, NFT_REG_1)
            .put_u32(2, NFT_REG_1)
            .put_u32(3, u32::try_from(mask.len()).unwrap_or_default())
            .put_nested(4, &data_value(mask))
            .put_nested(5, &data_value(&vec![0; mask.len()]));
        self.push("bitwise", &operation)
    }

    fn look_up(self, set: &str) -> Self {
        self.push("lookup", &NetlinkAttrs::new().put_str(1, set).put_u32(2, NFT_REG_1))
    }

    fn change_set(self, operation: SetOperation, set: &str) -> Self {
        let change = NetlinkAttrs::new().put_str(1, set).put_u32(3, operation as u32).put_u32(4, NFT_REG_1);
        self.push("dynset", &change)
    }

    fn nat_attrs(&self, kind: u32) -> NetlinkAttrs {
        NetlinkAttrs::new().put_u32(1, kind).put_u32(2, self.family.nfproto().into())
    }

    fn verdict(self, code: u32) -> Self {
        self.immediate(
            NFT_REG_VERDICT,
            &NetlinkAttrs::new().put_nested(2, &NetlinkAttrs::new().put_u32(1, code)),
        )
    }

    fn immediate(self, register: u32, data: &NetlinkAttrs) -> Self {
        self.push("immediate", &NetlinkAttrs::new().put_u32(1, register).put_nested(2, data))
    }

    fn push(self, name: &str, data: &NetlinkAttrs) -> Self {
        let expression = NetlinkAttrs::new().put_str(1, name).put_nested(2, data);
        Self { family: self.family, expressions: self.expressions.put_nested(1, &expression) }
    }
}

/// Returns the attributes with which `meta`, `ct` and `fib` load a value into register 1.
fn load_attrs(key: u32) -> NetlinkAttrs {
    NetlinkAttrs::new().put_u32(1, NFT_REG_1).put_u32(2, key)
}

fn data_value(bytes: &[u8]) -> NetlinkAttrs {
    NetlinkAttrs::new().put_bytes(1, bytes)
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}
