//! Fuzz targets for the bytes that the mesh reads from other pods and from the application.

#![allow(clippy::unwrap_used, reason = "fuzz targets panic when an invariant is violated")]

use std::time::Instant;

use futures::FutureExt;
use http2::{Connection, DecodedHead, Event, Settings};

use super::{
    TunnelHeader,
    detect::{Detection, classify, is_settings_frame},
    header_scan::ClientIdScan,
    sniff::{self, Opening},
};

/// Checks that an accepted header survives a round trip, and that no byte after it is consumed.
pub fn tunnel_header(bytes: &[u8]) {
    let read = |mut bytes: &[u8]| {
        let header = TunnelHeader::read(&mut bytes).now_or_never().unwrap();
        header.ok().map(|header| (header, bytes.len()))
    };
    let Some((header, unread)) = read(bytes) else { return };
    assert_eq!(bytes.len() - unread, 16 + usize::from(u16::from_be_bytes([bytes[14], bytes[15]])));
    assert!(header.service.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\'));
    assert_eq!(read(&[&header.encode().unwrap(), &b"GET"[..]].concat()), Some((header, 3)));
}

/// Checks that an accepted CONNECT request survives a round trip. `bytes` is all that a client sends in a tunnel.
pub fn tunnel_request(bytes: &[u8]) {
    let read = |mut bytes: &[u8]| {
        let mut server = Connection::server(Settings::with_max_streams(1), Instant::now());
        let mut head = DecodedHead::default();
        while !matches!(server.receive(&mut bytes, &mut head).ok()??, Event::Head { .. }) {}
        TunnelHeader::from_request(&head).ok()
    };
    let Some(header) = read(bytes) else { return };
    assert!(header.service.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\'));
    let mut client = Connection::eager_client(Settings::with_max_streams(1), Instant::now());
    header.send_request(&mut client, [10, 0, 0, 1].into()).unwrap();
    assert_eq!(read(client.output()), Some(header));
}

/// Checks that only a ClientHello opens a tunnel, however it is split into packets, and that a request's first
/// packet never exempts it from the search for the identity header.
pub fn inbound_opening(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(2048)];
    let result = sniff::classify(bytes);
    assert!(result != Some(Opening::Tunnel) || bytes.starts_with(b"\x16\x03"));
    for length in 1..bytes.len() {
        let early = sniff::classify(&bytes[..length]);
        match result {
            Some(Opening::Tunnel) => assert!(early.is_none() || early == result, "{early:?} at {length}"),
            Some(Opening::Http) => assert!(matches!(early, Some(Opening::PartialLine | Opening::Http))),
            _ => assert_ne!(early, Some(Opening::Http)),
        }
    }
    let mut scan = ClientIdScan::default();
    let is_found = bytes.chunks(3).any(|chunk| scan.finds_header(chunk));
    assert_eq!(is_found, ClientIdScan::default().finds_header(bytes));
}

/// Checks that the result does not depend on how the bytes were split into packets.
pub fn protocol_detection(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(512)];
    let result = classify(bytes);
    for length in 1..bytes.len() {
        let early = classify(&bytes[..length]);
        assert!(early == result || early == Detection::Undecided, "{early:?} after {length} bytes");
    }
    assert!(result != Detection::Http || !bytes.starts_with(b"CONNECT ") && !is_settings_frame(bytes));
}
