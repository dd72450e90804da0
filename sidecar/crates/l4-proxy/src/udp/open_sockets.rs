//! Inspects the open UDP sockets listed in `/proc/net/udp` and `/proc/net/udp6`.

use std::{fs, io, net::SocketAddr};

use crds::units::Address;
use sidecar_net::{HandoverGuard, parse_proc_net_address};

/// The state code of a connected UDP socket in `/proc/net/udp`, which reuses the TCP code.
const PROC_NET_STATE_CONNECTED: &str = "01";
/// The kernel skips an entry if an earlier socket closes during a scan, so one scan cannot rule out a listener.
const SCAN_COUNT: usize = 3;

/// Returns `true` if no other socket is listening on `address`. Ignores sockets that are connected to a
/// single client, such as the sessions of a closed listener, and those of a listener that is handing the
/// address over.
pub(super) fn is_address_available(address: SocketAddr) -> io::Result<bool> {
    for _ in 0..SCAN_COUNT {
        if has_listener(address)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has_listener(address: SocketAddr) -> io::Result<bool> {
    let v4 = fs::read_to_string("/proc/net/udp")?;
    // This file is missing if IPv6 is disabled.
    let v6 = fs::read_to_string("/proc/net/udp6").unwrap_or_default();
    let address = Address::from(address);
    let mut listening = v4.lines().chain(v6.lines()).filter_map(listening_address);
    Ok(listening.any(|other| {
        other.conflicts_with(&address) && !HandoverGuard::is_address_being_handed_over(&other, true)
    }))
}

/// Parses the local address from one line. Returns `None` for the header line and for connected sockets.
fn listening_address(line: &str) -> Option<Address> {
    let mut fields = line.split_whitespace().skip(1);
    let local = fields.next()?;
    let _peer = fields.next()?;
    let state = fields.next()?;
    (state != PROC_NET_STATE_CONNECTED).then_some(parse_proc_net_address(local)?.into())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, UdpSocket};

    use super::*;

    #[test]
    fn distinguishes_listening_from_connected_sockets() {
        for ip in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            let ip: IpAddr = ip.parse().unwrap();
            let socket = UdpSocket::bind((ip, 0)).unwrap();
            let port = socket.local_addr().unwrap().port();
            let is_available =
                |ip: &str| is_address_available(SocketAddr::new(ip.parse().unwrap(), port)).unwrap();
            assert!(!is_address_available((ip.to_canonical(), port).into()).unwrap(), "{ip}");
            assert!(!is_available("::"), "{ip}");
            assert!(is_available("127.0.0.2"), "{ip}");
            socket.connect((ip, 9)).unwrap();
            assert!(is_available("::"), "{ip}");
        }
    }

    #[test]
    fn parses_proc_net_udp_lines() {
        let address = |line: &str| listening_address(line).map(|address| address.to_string());
        let v4 = "  519: 3500007F:0035 00000000:0000 07 00000000:00000000 00:00000000 00000000   102";
        let v6 = "  9: 00000000000000000000000001000000:1F90 00000000000000000000000000000000:0000 07 0";
        if cfg!(target_endian = "little") {
            assert_eq!(address(v4).as_deref(), Some("127.0.0.53:53"));
            assert_eq!(address(v6).as_deref(), Some("[::1]:8080"));
        }
        assert_eq!(address(&v4.replace(" 07 ", " 01 ")), None);
        assert_eq!(address("   sl  local_address rem_address   st tx_queue rx_queue tr tm->when"), None);
    }
}
