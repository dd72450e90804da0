//! The key that a server gives each client for canceling queries over a separate connection.

use super::CANCEL_REQUEST;

/// Maximum secret length in protocol version 3.2. Earlier versions always use four bytes.
pub(crate) const MAX_SECRET_LEN: usize = 256;

/// The key for canceling a connection's queries. Anyone who has it can do so, so it is never logged.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Hash)]
#[debug("CancelKey {{ .. }}")]
pub struct CancelKey {
    process_id: u32,
    secret: Box<[u8]>,
}

impl CancelKey {
    /// Parses the body of a CancelRequest or BackendKeyData message: a process ID followed by the secret.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let (process_id, secret) = body.split_first_chunk()?;
        (1..=MAX_SECRET_LEN)
            .contains(&secret.len())
            .then(|| Self { process_id: u32::from_be_bytes(*process_id), secret: secret.into() })
    }

    /// Encodes a CancelRequest for this key.
    pub fn encode_request(&self) -> Vec<u8> {
        // The message has at most 268 bytes, so the cast is lossless.
        let length = (12 + self.secret.len()) as u32;
        [&length.to_be_bytes(), &CANCEL_REQUEST.to_be_bytes(), &self.process_id.to_be_bytes(), &*self.secret]
            .concat()
    }
}
