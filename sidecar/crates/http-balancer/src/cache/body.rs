//! Captures the start of a request body as it is forwarded, because some requests name the objects they
//! modify there.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::stream::BodyTap;

/// The first bytes of a request body. Clones share the same buffer.
#[derive(Clone)]
pub(super) struct BodyPrefix {
    bytes: Arc<Mutex<Vec<u8>>>,
    max_len: usize,
}

impl BodyPrefix {
    pub(super) fn with_limit(max_len: usize) -> Self {
        Self { bytes: Arc::default(), max_len }
    }

    pub(super) fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock()
    }
}

impl BodyTap for BodyPrefix {
    fn is_active(&self) -> bool {
        self.bytes().len() < self.max_len
    }

    fn push(&mut self, bytes: &[u8]) {
        let mut captured = self.bytes();
        let remaining = self.max_len - captured.len();
        captured.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capture_stops_at_limit() {
        let mut body = BodyPrefix::with_limit(100);
        while body.is_active() {
            body.push(&[b'a'; 70]);
        }
        assert_eq!(body.bytes().len(), 100);
    }
}
