//! Finds the identity header in HTTP/1 traffic that is relayed without being parsed.

use super::{Caller, denial_log};

const HEADER_START: &[u8] = b"\nsidecar-client-id";

/// A search that continues across reads. Like many servers, it ignores case and the kind of punctuation.
#[derive(Debug, Default)]
pub(super) struct ClientIdScan {
    matched_len: usize,
}

impl ClientIdScan {
    /// Revokes the caller and returns `true` if its next bytes contain the header.
    pub(super) fn revokes(&mut self, caller: &Caller, bytes: &[u8]) -> bool {
        let is_found = self.finds_header(bytes);
        if is_found {
            denial_log::warn(format_args!(
                "resetting a connection because {caller} has set sidecar-client-id; remove the header"
            ));
            caller.revoke();
        }
        is_found
    }

    /// Returns `true` if `bytes` complete the header's name at the start of a line.
    pub(super) fn finds_header(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            let byte = if byte.is_ascii_punctuation() { b'-' } else { byte.to_ascii_lowercase() };
            self.matched_len = match byte {
                b'\r' | b'\n' => 1,
                _ if HEADER_START.get(self.matched_len) == Some(&byte) => self.matched_len + 1,
                _ => 0,
            };
            self.matched_len == HEADER_START.len()
        })
    }
}
