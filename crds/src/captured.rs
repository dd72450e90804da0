//! Maps captured names to addresses inside a pod. A captured name is a Service or host name whose traffic
//! goes to the sidecar instead. The webhook writes the mapping to [`INTERCEPTED_PORTS_ENV_VAR`], and the
//! sidecar listens on those addresses.
//!
//! In hosts mode, the hosts file resolves a name to a sidecar address, and the sidecar listens on the name's
//! original ports. In redirect mode, a [`RedirectRule`] sends traffic for the Service's IPs to different
//! ports, because the application may be listening on the Service's ports.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
    str::FromStr,
};

use crate::{
    config::{Mesh, MeshPort, MeshService, Transport},
    units::ValueError,
};

/// Environment variable that lists the host names and ports whose traffic the sidecar intercepts, separated
/// by commas.
pub const INTERCEPTED_PORTS_ENV_VAR: &str = "SIDECAR_CAPTURED";

/// Ports on which the sidecar accepts redirected connections. Each redirected Service port needs one, so a
/// pod can redirect at most 256 Service ports.
pub const REDIRECTED_PORTS: RangeInclusive<u16> = 15480..=15735;

/// Suffix that marks a UDP port, as in the output of `kubectl get service`.
const UDP_SUFFIX: &str = "/UDP";

/// A host name and port whose traffic the sidecar intercepts, written as
/// `127.80.0.1:80=backend.shop.svc.cluster.local`. In redirect mode, the original port follows the name:
/// `127.80.0.1:15480=backend.shop.svc.cluster.local:80`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CapturedPort {
    pub listen_addr: SocketAddr,
    /// The original port, which the application connects to.
    pub port: u16,
    pub transport: Transport,
    pub name: String,
}

impl CapturedPort {
    /// Returns the Service and port of `mesh` that this port's name, such as `cart.shop.svc.cluster.local`,
    /// refers to.
    pub fn find_in_mesh<'a>(&self, mesh: &'a Mesh) -> Option<(&'a MeshService, &'a MeshPort)> {
        let has_name = |service: &&MeshService| {
            self.name.split('.').take(3).eq([&*service.name, &*service.namespace, "svc"])
        };
        let service = mesh.services.iter().filter(|service| !service.headless).find(has_name)?;
        let port = service.ports.iter().find(|port| port.port == self.port)?;
        (self.transport == Transport::Tcp).then_some((service, port))
    }

    /// Returns the loopback address for the intercepted host name at `index` in a policy. Addresses start at
    /// 127.80.0.1, because other software uses 127.0.x, 127.1.x and 127.255.x.
    pub fn loopback_address(index: u16) -> Ipv4Addr {
        Ipv4Addr::from_bits(Ipv4Addr::new(127, 80, 0, 1).to_bits() + u32::from(index))
    }

    /// Returns `true` if `address` is in 127.80.0.0/16, the range that intercepted host names resolve to.
    pub fn is_in_intercept_loopback_range(address: Ipv4Addr) -> bool {
        address.octets()[..2] == [127, 80]
    }

    /// Returns `true` if the sidecar may listen on `addr` for intercepted traffic. IPv6 has only one loopback
    /// address, so an IPv6 port must be in [`REDIRECTED_PORTS`].
    pub fn is_valid_listen_addr(addr: SocketAddr) -> bool {
        match addr.ip() {
            IpAddr::V4(address) => Self::is_in_intercept_loopback_range(address),
            IpAddr::V6(address) => address == Ipv6Addr::LOCALHOST && REDIRECTED_PORTS.contains(&addr.port()),
        }
    }

    /// Returns `true` if traffic reaches the sidecar through kernel redirect rules rather than through the
    /// hosts file.
    pub fn is_redirected(&self) -> bool {
        self.port != self.listen_addr.port()
    }

    /// Parses the value of [`INTERCEPTED_PORTS_ENV_VAR`], skipping entries that this release cannot parse.
    pub fn parse_list(text: &str) -> Vec<Self> {
        text.split(',').filter_map(|entry| entry.parse().ok()).collect()
    }

    /// Formats `ports` as the value of [`INTERCEPTED_PORTS_ENV_VAR`].
    pub fn format_list(ports: &[Self]) -> String {
        ports.iter().map(Self::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for CapturedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { listen_addr, port, transport, name } = self;
        write!(f, "{listen_addr}{}={name}", transport_suffix(*transport))?;
        if self.is_redirected() { write!(f, ":{port}") } else { Ok(()) }
    }
}

fn transport_suffix(transport: Transport) -> &'static str {
    if transport == Transport::Udp { UDP_SUFFIX } else { "" }
}

/// Parses `ADDRESS:PORT` or `ADDRESS:PORT/UDP`.
fn parse_socket_addr(text: &str) -> Option<(SocketAddr, Transport)> {
    let (socket, transport) = match text.strip_suffix(UDP_SUFFIX) {
        Some(socket) => (socket, Transport::Udp),
        None => (text, Transport::Tcp),
    };
    let socket: SocketAddr = socket.parse().ok()?;
    (socket.port() != 0).then_some((socket, transport))
}

/// The input does not have the form `ADDRESS:PORT=NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseCapturedPortError;

impl FromStr for CapturedPort {
    type Err = ParseCapturedPortError;

    fn from_str(text: &str) -> Result<Self, ParseCapturedPortError> {
        let (listener, name) = text.split_once('=').ok_or(ParseCapturedPortError)?;
        let (listen_addr, transport) = parse_socket_addr(listener).ok_or(ParseCapturedPortError)?;
        let (name, port) = match name.split_once(':') {
            Some((name, port)) => (name, port.parse().map_err(|_| ParseCapturedPortError)?),
            None => (name, listen_addr.port()),
        };
        let is_valid = listen_addr.ip().is_loopback() && port != 0 && !name.is_empty();
        is_valid
            .then(|| Self { listen_addr, port, transport, name: name.to_owned() })
            .ok_or(ParseCapturedPortError)
    }
}

/// A kernel rule that redirects traffic for a Service IP and port to the sidecar, written as
/// `10.96.0.10:80=127.80.0.1:15480`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{from}{}={to}", transport_suffix(*transport))]
pub struct RedirectRule {
    pub from: SocketAddr,
    /// The loopback address that traffic is redirected to. It has the same IP family as `from`.
    pub to: SocketAddr,
    pub transport: Transport,
}

impl FromStr for RedirectRule {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let parse = || {
            let (from, to) = text.split_once('=')?;
            let ((from, transport), (to, Transport::Tcp)) =
                (parse_socket_addr(from)?, parse_socket_addr(to)?)
            else {
                return None;
            };
            let is_valid = to.ip().is_loopback() && from.is_ipv4() == to.is_ipv4();
            is_valid.then_some(Self { from, to, transport })
        };
        parse().ok_or_else(|| {
            let remedy =
                "use ADDRESS:PORT=LOOPBACK:PORT with addresses of the same IP family; for UDP, add /UDP after the first port";
            ValueError::not(text, "a valid redirect to a loopback address", remedy)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn captured_ports_round_trip() {
        let port = |listen_addr: SocketAddr, port, transport, name: &str| CapturedPort {
            listen_addr,
            port,
            transport,
            name: name.to_owned(),
        };
        let ports = [
            port(
                (CapturedPort::loopback_address(0), 80).into(),
                80,
                Transport::Tcp,
                "backend.shop.svc.cluster.local",
            ),
            port((CapturedPort::loopback_address(1), 53).into(), 53, Transport::Udp, "dns.example.com"),
            port((CapturedPort::loopback_address(2), 15480).into(), 80, Transport::Tcp, "web.shop"),
            port((Ipv6Addr::LOCALHOST, 15481).into(), 53, Transport::Udp, "web.shop"),
        ];
        let text = CapturedPort::format_list(&ports);
        let expected = "127.80.0.1:80=backend.shop.svc.cluster.local,127.80.0.2:53/UDP=dns.example.com,\
                        127.80.0.3:15480=web.shop:80,[::1]:15481/UDP=web.shop:53";
        assert_eq!(text, expected);
        assert_eq!(CapturedPort::parse_list(&text), ports);
        assert!(ports.iter().all(|port| CapturedPort::is_valid_listen_addr(port.listen_addr)));
        assert_eq!(ports.map(|port| port.is_redirected()), [false, false, true, true]);
    }

    #[test]
    fn parse_list_skips_invalid_entries() {
        for entry in [
            "",
            "127.80.0.1:80",
            "127.80.0.1=a",
            "10.0.0.1:80=a",
            "127.80.0.1:0=a",
            "127.80.0.1:80/SCTP=a",
            "127.80.0.1:80=",
            "127.80.0.1:80=a:0",
            "127.80.0.1:80=a:b",
        ] {
            let text = format!("{entry},127.80.0.2:81=b");
            assert_eq!(CapturedPort::parse_list(&text).len(), 1, "{entry:?}");
        }
    }
    #[test]
    fn redirect_requires_loopback_in_same_family() {
        for text in ["10.96.0.10:80=127.80.0.1:15480", "[fd00::1]:53/UDP=[::1]:15481"] {
            assert_eq!(text.parse::<RedirectRule>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "10.96.0.10:80",
            "10.96.0.10=127.80.0.1:15480",
            "10.96.0.10:80=10.0.0.1:80",
            "10.96.0.10:80=[::1]:80",
            "10.96.0.10:80=127.80.0.1:80/UDP",
            "10.96.0.10:0=127.80.0.1:80",
        ] {
            assert!(text.parse::<RedirectRule>().is_err(), "{text:?}");
        }
    }
}
