//! Determines the client's address: the connection's peer or, if that is a trusted proxy, the client named in
//! `X-Forwarded-For`.
//!
//! Each proxy appends the address that it received the request from, so the list is read from the right, up
//! to the first address that is not a trusted proxy. The client may have forged anything before that.

use std::net::{IpAddr, SocketAddr};

use crds::units::IpNetwork;
use sidecar_http_types::{
    message::RequestHead,
    peer::{DownstreamPeer, OriginalClient},
};

use super::{FilterAction, FilterContext};

const X_FORWARDED_FOR: &str = "x-forwarded-for";
const X_FORWARDED_PROTO: &str = "x-forwarded-proto";

/// The proxies in front of a listener.
#[derive(Debug, Default)]
pub(crate) struct TrustedProxies(Box<[IpNetwork]>);

impl TrustedProxies {
    pub(super) fn new(networks: &[IpNetwork]) -> Self {
        Self(networks.into())
    }

    /// Returns `true` if no trusted proxies are configured, in which case any peer may send forwarding
    /// headers.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if the peer is a trusted proxy. A Unix socket peer has no address and is never trusted.
    pub(crate) fn contains(&self, address: Option<SocketAddr>) -> bool {
        address.is_some_and(|address| self.contains_ip(address.ip()))
    }

    fn contains_ip(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }

    fn resolve_original_client(&self, peer: &DownstreamPeer, request: &RequestHead) -> OriginalClient {
        let mut address = peer.address.map(|address| address.ip().to_canonical());
        let lists: Vec<&[u8]> = request.fields.get_all(X_FORWARDED_FOR).collect();
        let entries = lists.iter().rev().flat_map(|list| list.rsplit(|byte| *byte == b','));
        for entry in entries.map(<[u8]>::trim_ascii).filter(|entry| !entry.is_empty()) {
            // Stop at an unparsable entry and keep the last valid address.
            let Some(previous_hop) = parse_forwarded_address(entry) else { break };
            address = Some(previous_hop);
            if !self.contains_ip(previous_hop) {
                break;
            }
        }
        // Proxies append, so the last value comes from the nearest one.
        let scheme = request
            .fields
            .get_all(X_FORWARDED_PROTO)
            .last()
            .and_then(|list| list.rsplit(|byte| *byte == b',').next());
        let secure = match scheme.map(<[u8]>::trim_ascii) {
            Some(scheme) if scheme.eq_ignore_ascii_case(b"https") => true,
            Some(scheme) if scheme.eq_ignore_ascii_case(b"http") => false,
            _ => peer.is_tls,
        };
        OriginalClient { address, is_tls: secure }
    }
}

pub(super) fn on_request(proxies: &TrustedProxies, context: &mut FilterContext<'_>) -> FilterAction<'static> {
    if !proxies.is_empty() {
        let is_trusted = proxies.contains(context.peer.address);
        context.from_trusted_proxy = Some(is_trusted);
        if is_trusted {
            context.original_client = proxies.resolve_original_client(context.peer, context.request);
        }
    }
    FilterAction::Continue
}

/// Parses an `X-Forwarded-For` entry. Some proxies include the port.
fn parse_forwarded_address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?;
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    let address = bare.parse().ok().or_else(|| text.parse().ok().map(|address: SocketAddr| address.ip()));
    address.map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(headers: &str) -> (String, bool) {
        let networks = ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().unwrap());
        let mut request = RequestHead::default();
        request.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n").as_bytes()).unwrap().unwrap();
        let mut peer = DownstreamPeer::default();
        peer.address = Some("10.0.0.9:1".parse().unwrap());
        let OriginalClient { address, is_tls: secure } =
            TrustedProxies::new(&networks).resolve_original_client(&peer, &request);
        (address.unwrap().to_string(), secure)
    }

    #[test]
    fn client_is_rightmost_untrusted_address() {
        for (list, client) in [
            ("", "10.0.0.9"),
            ("1.1.1.1", "1.1.1.1"),
            ("9.9.9.9, 1.1.1.1", "1.1.1.1"),
            ("9.9.9.9, 1.1.1.1 ,10.1.1.1, fd00::1", "1.1.1.1"),
            ("9.9.9.9, 1.1.1.1\r\nX-Forwarded-For: 10.1.1.1,", "1.1.1.1"),
            ("10.1.1.1, 10.1.1.2", "10.1.1.1"),
            ("1.1.1.1, unknown, 10.1.1.2", "10.1.1.2"),
            ("unknown", "10.0.0.9"),
            ("1.1.1.1:443", "1.1.1.1"),
            ("[2001:db8::1]:443", "2001:db8::1"),
            ("[2001:db8::1]", "2001:db8::1"),
            ("::ffff:1.1.1.1", "1.1.1.1"),
        ] {
            assert_eq!(origin(&format!("X-Forwarded-For: {list}\r\n")).0, client, "{list}");
        }
        for (field, secure) in [("https", true), ("http, HTTPS", true), ("http", false), ("wss", false)] {
            assert_eq!(origin(&format!("X-Forwarded-Proto: {field}\r\n")).1, secure);
        }
    }

    #[test]
    fn trusts_only_configured_networks() {
        let trusted = TrustedProxies::new(&["10.0.0.0/8".parse().unwrap()]);
        let at = |address: &str| Some(address.parse().unwrap());
        assert!(trusted.contains(at("10.1.1.1:1")) && trusted.contains(at("[::ffff:10.1.1.1]:1")));
        assert!(!trusted.contains(at("11.1.1.1:1")) && !trusted.contains(None));
    }
}
