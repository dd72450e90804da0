//! Numbered databases and binary keys. They share the store's one key space, so frames and snapshots keep their
//! formats.
//!
//! A text key of database 0 is stored as it is. Every other key is *encoded*: it follows [`ENCODED_PREFIX`] and
//! the number of its database.

use std::borrow::Cow;

pub const DATABASE_COUNT: u8 = 16;

/// The sidecar keeps login sessions under this prefix, which Redis clients can neither see nor change.
pub const RESERVED_PREFIX: &[u8] = b"sidecar-logins/";

/// It is not UTF-8, so no text key starts with it. It is reserved, so a `FLUSHDB` in a release without
/// databases spares these keys.
pub(crate) const ENCODED_PREFIX: &[u8] = b"sidecar-logins/\xc0";

/// Sorts after all encoded keys, and before the text keys that follow them.
pub(crate) const AFTER_ENCODED_KEYS: &[u8] = b"sidecar-logins/\xc1";

/// Returns whether a key is stored as it is.
#[inline]
pub fn is_plain(database: u8, key: &[u8]) -> bool {
    database == 0 && (key.is_ascii() || str::from_utf8(key).is_ok())
}

pub fn stored_key(database: u8, key: &[u8]) -> Cow<'_, [u8]> {
    if is_plain(database, key) { key.into() } else { encode(database, key).into() }
}

/// Encodes a key, or a prefix of keys.
pub fn encode(database: u8, key: &[u8]) -> Vec<u8> {
    [ENCODED_PREFIX, &[database], key].concat()
}

pub fn is_encoded(stored: &[u8]) -> bool {
    stored.starts_with(ENCODED_PREFIX)
}

/// Returns the database and name of a stored key, or `None` if it is reserved.
pub fn decode(stored: &[u8]) -> Option<(u8, &[u8])> {
    match stored.strip_prefix(ENCODED_PREFIX) {
        Some([database, key @ ..]) if *database < DATABASE_COUNT => Some((*database, key)),
        _ if stored.starts_with(RESERVED_PREFIX) => None,
        _ => Some((0, stored)),
    }
}
