//! The reasons for rejecting a write.

use super::settings::{MAX_KEY_LEN, MAX_VALUE_LEN};
use crate::version::Version;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("the key must not be empty")]
    EmptyKey,
    #[error("the key is {0} bytes long, but the limit is {MAX_KEY_LEN}; use a shorter key")]
    KeyTooLarge(usize),
    #[error(
        "the value is {0} bytes long, but the limit is {MAX_VALUE_LEN}; split it, or store a reference to it instead"
    )]
    ValueTooLarge(usize),
    #[error(
        "the store is full: values use {used} of {max_size} bytes, and new data is only accepted up to \
         80%; delete keys, list a cache in kv.redis.cacheDatabases, or raise the maximum size on all members of the group"
    )]
    Full { used: usize, max_size: usize },
    /// The store has no room for another tombstone. This rejects deletes. It also rejects new keys with a
    /// TTL, which need a tombstone when they expire.
    #[error(
        "the tombstone limit is reached: the store retains {count} deleted keys so that peers cannot \
         restore them, and rejects deletes and new keys with a TTL for now; tombstones are collected \
         within half an hour once all discovered peers are reachable, or after an hour in a new group; \
         retry then, or raise the maximum size on all members of the group"
    )]
    TooManyTombstones { count: usize },
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    #[error("increment or decrement would overflow")]
    Overflow,
    #[error(
        "the value ends with the 16 bytes that mark the store's counters or hashes; encode it differently"
    )]
    ReservedValue,
    #[error("precondition failed; read the key again before retrying")]
    ConditionFailed {
        /// The key's current version, or `None` if it has no value.
        current: Option<Version>,
    },
}
