//! Fuzz targets for the bytes that the mesh reads from other pods and from the application.

#![allow(clippy::unwrap_used, reason = "fuzz targets panic when an invariant is violated")]

use futures::FutureExt;

use super::{
    TunnelHeader,
    detect::{Detection, classify, is_settings_frame},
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
