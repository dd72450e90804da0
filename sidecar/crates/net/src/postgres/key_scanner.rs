//! Scans a server's startup messages for the cancel key. The bytes are inspected as they are forwarded, in
//! chunks of any size, and only the key is stored.

use super::{CancelKey, MAX_SECRET_LEN};

const BACKEND_KEY_DATA: u8 = b'K';
const READY_FOR_QUERY: u8 = b'Z';
const ERROR_RESPONSE: u8 = b'E';

/// Messages that may precede the key: Authentication, ParameterStatus, NoticeResponse and
/// NegotiateProtocolVersion.
const MESSAGE_TYPES_BEFORE_CANCEL_KEY: [u8; 4] = *b"RSNv";

/// Length of a message header: a type byte and a four-byte length.
const HEADER_LEN: usize = 5;
const LENGTH_FIELD_LEN: usize = 4;
/// Maximum length of a cancel key: a process ID plus the longest secret.
const MAX_KEY_LEN: usize = 4 + MAX_SECRET_LEN;
/// Maximum length of a message that a server sends during startup.
const MAX_MESSAGE_LEN: usize = 64 * 1024;
/// Maximum number of bytes to scan for the key. This is below the threshold at which the proxy switches to
/// splice(2) and no longer sees the data.
pub(super) const MAX_SCAN_BYTES: usize = 128 * 1024;

/// Extracts the cancel key from the messages of one server connection.
#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub struct CancelKeyScanner {
    #[educe(Default = ScanState::ReadHeader(PartialField::new()))]
    state: ScanState,
    #[educe(Default = MAX_SCAN_BYTES)]
    remaining_scan_bytes: usize,
}

#[derive(Debug)]
enum ScanState {
    ReadHeader(PartialField<HEADER_LEN>),
    SkipMessageBody(usize),
    ReadKey(usize, Box<PartialField<MAX_KEY_LEN>>),
    /// The cancel key was found, or the server will not send one.
    Done,
}

/// Accumulates a field of up to `CAPACITY` bytes across reads.
#[derive(Debug)]
struct PartialField<const CAPACITY: usize> {
    bytes: [u8; CAPACITY],
    filled_len: usize,
}

impl CancelKeyScanner {
    /// Returns `true` if a key may still be found.
    pub fn is_scanning(&self) -> bool {
        !matches!(self.state, ScanState::Done)
    }

    /// Scans the next chunk. Returns the key exactly once, when it is complete.
    pub fn scan(&mut self, mut bytes: &[u8]) -> Option<CancelKey> {
        let Some(scan_budget) = self.remaining_scan_bytes.checked_sub(bytes.len()) else {
            self.state = ScanState::Done;
            return None;
        };
        self.remaining_scan_bytes = scan_budget;
        loop {
            self.state = match &mut self.state {
                ScanState::Done => return None,
                _ if bytes.is_empty() => return None,
                ScanState::ReadHeader(header) => {
                    bytes = header.fill(bytes, HEADER_LEN);
                    if header.filled_len < HEADER_LEN {
                        return None;
                    }
                    let [kind, length @ ..] = header.bytes;
                    state_after_header(kind, u32::from_be_bytes(length) as usize)
                }
                ScanState::SkipMessageBody(remaining) => {
                    let skipped = bytes.len().min(*remaining);
                    bytes = &bytes[skipped..];
                    if skipped < *remaining {
                        ScanState::SkipMessageBody(*remaining - skipped)
                    } else {
                        ScanState::ReadHeader(PartialField::new())
                    }
                }
                ScanState::ReadKey(length, key) => {
                    key.fill(bytes, *length);
                    if key.filled_len < *length {
                        return None;
                    }
                    let key = CancelKey::parse(&key.bytes[..key.filled_len]);
                    self.state = ScanState::Done;
                    return key;
                }
            };
        }
    }
}

fn state_after_header(kind: u8, length: usize) -> ScanState {
    let Some(body_len) = length.checked_sub(LENGTH_FIELD_LEN) else { return ScanState::Done };
    match kind {
        BACKEND_KEY_DATA if body_len <= MAX_KEY_LEN => {
            ScanState::ReadKey(body_len, Box::new(PartialField::new()))
        }
        BACKEND_KEY_DATA | READY_FOR_QUERY | ERROR_RESPONSE => ScanState::Done,
        _ if !MESSAGE_TYPES_BEFORE_CANCEL_KEY.contains(&kind) || body_len > MAX_MESSAGE_LEN => {
            ScanState::Done
        }
        _ if body_len == 0 => ScanState::ReadHeader(PartialField::new()),
        _ => ScanState::SkipMessageBody(body_len),
    }
}

impl<const CAPACITY: usize> PartialField<CAPACITY> {
    fn new() -> Self {
        Self { bytes: [0; CAPACITY], filled_len: 0 }
    }

    /// Appends bytes until the field has `target_len` bytes, and returns the unused input.
    fn fill<'a>(&mut self, bytes: &'a [u8], target_len: usize) -> &'a [u8] {
        let (consumed, rest) = bytes.split_at(bytes.len().min(target_len.saturating_sub(self.filled_len)));
        self.bytes[self.filled_len..self.filled_len + consumed.len()].copy_from_slice(consumed);
        self.filled_len += consumed.len();
        rest
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        [&[kind][..], &((body.len() + LENGTH_FIELD_LEN) as u32).to_be_bytes(), body].concat()
    }

    /// Returns a typical startup sequence: an authentication challenge, AuthenticationOk, parameters, the key
    /// and ReadyForQuery.
    fn startup_sequence(secret: &[u8]) -> Vec<u8> {
        [
            message(b'R', &[0, 0, 0, 10, 1, 2]),
            message(b'R', &[0; 4]),
            message(b'S', b"server_version\x0017.2\0"),
            message(b'N', b""),
            message(b'K', &[&7u32.to_be_bytes(), secret].concat()),
            message(b'Z', b"I"),
        ]
        .concat()
    }

    fn key(secret: &[u8]) -> Option<CancelKey> {
        CancelKey::parse(&[&7u32.to_be_bytes(), secret].concat())
    }

    /// Scans `bytes` for a key in chunks of `chunk_size`.
    fn scan_in_chunks(mut scanner: CancelKeyScanner, bytes: &[u8], chunk_size: usize) -> Option<CancelKey> {
        bytes.chunks(chunk_size).find_map(|chunk_size| scanner.scan(chunk_size))
    }

    proptest! {
        #[test]
        fn finds_key_at_any_chunk_size(
            secret in prop::collection::vec(any::<u8>(), 1..=256), chunk_size in 1usize..600,
        ) {
            prop_assert_eq!(scan_in_chunks(CancelKeyScanner::default(), &startup_sequence(&secret), chunk_size), key(&secret));
        }
    }

    #[test]
    fn stops_scanning_after_unexpected_message() {
        let secret = [1; 4];
        for prefix in [
            message(b'E', b"SFATAL\0"),
            message(b'Z', b"I"),
            message(b'D', b"a row"),
            message(b'K', &[1; 261]),
            vec![b'R', 0, 0, 0, 3],
            vec![b'S', 0xff, 0xff, 0xff, 0xff],
            vec![0x15, 3, 3, 0, 2],
            message(b'S', &[1; 60_000]).repeat(3),
        ] {
            let mut scanner = CancelKeyScanner::default();
            assert_eq!(scanner.scan(&[prefix, startup_sequence(&secret)].concat()), None);
            assert!(!scanner.is_scanning());
        }
    }
}
