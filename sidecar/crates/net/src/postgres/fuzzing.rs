//! Fuzz targets for the startup message parsers. They panic if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "a violated invariant panics")]

use super::{
    CancelKey, CancelKeyScanner, INITIAL_HEADER_LEN, InitialMessage, initial_message::MAX_STARTUP_LEN,
    key_scanner::MAX_SCAN_BYTES,
};

/// Checks that a client's initial message has a bounded length and that a CancelRequest round-trips.
pub fn check_client_message(bytes: &[u8]) {
    let Some((header, body)) = bytes.split_first_chunk::<INITIAL_HEADER_LEN>() else { return };
    match InitialMessage::parse(*header) {
        Ok(InitialMessage::Startup(body_len)) => assert!(INITIAL_HEADER_LEN + body_len <= MAX_STARTUP_LEN),
        Ok(InitialMessage::Cancel(body_len)) => {
            let Some(body) = body.get(..body_len) else { return };
            let request = CancelKey::parse(body).unwrap().encode_request();
            assert_eq!(request, bytes[..INITIAL_HEADER_LEN + body_len]);
        }
        _ => {}
    }
}

/// Checks that the cancel key does not depend on how the server's bytes are chunked, and that scanning stops
/// after it.
pub fn check_server_messages(bytes: &[u8]) {
    if bytes.len() > MAX_SCAN_BYTES {
        return;
    }
    let mut single_pass = CancelKeyScanner::default();
    let mut bytewise = CancelKeyScanner::default();
    let key = single_pass.scan(bytes);
    let bytewise_key = bytes.chunks(1).find_map(|byte| bytewise.scan(byte));
    assert_eq!(key, bytewise_key);
    assert!(key.is_none() || !single_pass.is_scanning());
    assert_eq!(single_pass.is_scanning(), bytewise.is_scanning());
    if let Some(key) = key {
        let key_bytes = &key.encode_request()[INITIAL_HEADER_LEN..];
        assert!(
            memchr::memmem::find(bytes, key_bytes).is_some(),
            "the key should occur in the server's bytes"
        );
    }
}
