//! Tracks whether an object has had headers that change without a new version, such as a legal hold. A 304 omits them,
//! and an absent one means "none" to an SDK. Performs no I/O.
//!
//! A stored head records this in its `Connection` header. That also keeps the headers that it lists out of every response
//! that is built from the head's end-to-end headers.

use sidecar_http_types::message::ResponseHead;

use super::control::is_one_of;

/// Headers that every reader of an object gets.
const SHARED_HEADERS: [&str; 5] =
    ["x-amz-expiration", "x-amz-replication-status", "x-amz-restore", STORAGE_CLASS, "x-minio-transition"];

/// Headers that depend on the caller, mostly on its permissions.
const RESTRICTED_HEADERS: [&str; 6] = [
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-request-charged",
    "x-amz-tagging",
    "x-amz-tagging-count",
];

const STORAGE_CLASS: &str = "x-amz-storage-class";
const CONSTANT_MARK: &str = "sidecar-constant";
const SHARED_MARK: &str = "sidecar-volatile";

/// The volatile headers that the responses for a version have had. It only rises, because a caller who lacks a permission
/// shows nothing about the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Volatility {
    Unknown,
    Constant,
    Shared,
    Restricted,
}

impl Volatility {
    pub(super) fn from_response(response: &ResponseHead) -> Self {
        let otherwise = if has_all_headers(response) { Self::Constant } else { Self::Unknown };
        let volatile = response.fields.end_to_end().filter(|(name, value)| is_volatile(name, value));
        let classify = |name| if is_one_of(name, &SHARED_HEADERS) { Self::Shared } else { Self::Restricted };
        volatile.map(|(name, _)| classify(name)).max().unwrap_or(otherwise)
    }

    pub(super) fn from_stored(head: &ResponseHead) -> Self {
        match head.fields.get("connection") {
            None => Self::Unknown,
            Some(mark) if mark == CONSTANT_MARK.as_bytes() => Self::Constant,
            Some(mark) if mark == SHARED_MARK.as_bytes() => Self::Shared,
            Some(_) => Self::Restricted,
        }
    }

    /// Returns the value of a stored head's `Connection` header.
    pub(super) fn mark(self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Constant => Some(CONSTANT_MARK.to_owned()),
            Self::Shared => Some(SHARED_MARK.to_owned()),
            Self::Restricted => Some(RESTRICTED_HEADERS.join(",")),
        }
    }
}

/// Returns `true` if a response has all of its object's headers, which a 304 does not.
pub(super) fn has_all_headers(response: &ResponseHead) -> bool {
    matches!(response.status, 200 | 206)
}

pub(super) fn is_volatile(name: &[u8], value: &[u8]) -> bool {
    // Some stores name the default class, which means the same as no header.
    let is_default = value == b"STANDARD" && is_one_of(name, &[STORAGE_CLASS]);
    !is_default && (is_one_of(name, &SHARED_HEADERS) || is_one_of(name, &RESTRICTED_HEADERS))
}

/// Returns the volatile headers of a stored head, including those that only their own caller may get.
pub(super) fn stored_headers(head: &ResponseHead) -> impl Iterator<Item = (&[u8], &[u8])> {
    let names = SHARED_HEADERS.into_iter().chain(RESTRICTED_HEADERS);
    let headers = names.flat_map(|name| head.fields.get_all(name).map(move |value| (name.as_bytes(), value)));
    headers.filter(|(name, value)| is_volatile(name, value))
}
