//! The stripes in which a group stores an object, and the headers with which a read is passed to members.
//! Performs no I/O. All offsets are within the object.
//!
//! A GET with [`READ_HEADER`] is part of a [`StripedRead`]. If the response has [`STRIPE_HEADER`], the member sends the
//! body only up to that offset. With [`PAUSE_HEADER`], it continues from there once it receives an empty line. It
//! offers that if the origin has already accepted a request for the rest, or if the rest of an open range is not cached.

use std::{net::SocketAddr, ops::Range, str::FromStr};

use ring::rand::{self, SystemRandom};
use sidecar_http_types::message::{HeaderFields, RequestHead, ResponseHead};

pub(super) const GROUP_HEADER: &str = "sidecar-cache-group";
/// The sender's own `revalidateAfter` for a read, in milliseconds. Without it, a member revalidates the read.
pub(super) const MAX_AGE_HEADER: &str = "sidecar-cache-max-age";
/// The role or key with which the sender has signed a read as its pod, in hexadecimal.
pub(super) const PRINCIPAL_HEADER: &str = "sidecar-cache-principal";
pub(super) const READ_HEADER: &str = "sidecar-cache-read";
/// The end of the stripe that a member is asked for, or that it sends.
pub(super) const STRIPE_HEADER: &str = "sidecar-cache-stripe";
/// In a request, it says that the sender understands this header in the response.
pub(super) const PAUSE_HEADER: &str = "sidecar-cache-pause";
/// The number of bytes that the client has been sent, which sizes the member's read-ahead.
pub(super) const PROGRESS_HEADER: &str = "sidecar-cache-progress";
/// The address of a member that has served an earlier stripe, and so can vouch for the read.
pub(super) const VOUCHER_HEADER: &str = "sidecar-cache-voucher";
/// The length of a read that is only a prefetch. A member declines it rather than evict anything.
pub(super) const PREFETCH_HEADER: &str = "sidecar-cache-prefetch";
/// The request headers that are meant for a member, and never for the origin.
pub(crate) const MEMBER_HEADERS: [&str; 9] = [
    GROUP_HEADER,
    MAX_AGE_HEADER,
    PAUSE_HEADER,
    PREFETCH_HEADER,
    PRINCIPAL_HEADER,
    PROGRESS_HEADER,
    READ_HEADER,
    STRIPE_HEADER,
    VOUCHER_HEADER,
];

/// Ranges that start in the same stripe of an object have the same owner. This is Spark's default split.
pub(super) const STRIPE_BYTES: u64 = 128 << 20;
/// A read names the first and the latest member that has served it.
const MAX_VOUCHERS: usize = 2;

/// A secret of the client's sidecar. With it, the origin has to authorize a read only once.
pub(super) type ReadId = [u8; 16];

/// The GET of a whole object or an open range that may be spread over the group, and this sidecar's part in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StripedRead {
    pub(super) id: ReadId,
    pub(super) stripe_end: u64,
    /// See [`PROGRESS_HEADER`].
    pub(super) sent_bytes: u64,
    max_object_bytes: u64,
}

impl StripedRead {
    pub(super) fn random_id() -> Option<ReadId> {
        rand::generate(&SystemRandom::new()).ok().map(rand::Random::expose)
    }

    pub(super) fn parse_id(request: &RequestHead) -> Option<ReadId> {
        hex::FromHex::from_hex(request.fields.get(READ_HEADER)?).ok()
    }

    /// Starts with the first stripe. `max_fill_bytes` is the length of the longest response that this sidecar stores.
    pub(super) fn new(id: ReadId, max_fill_bytes: u64, member_count: usize) -> Self {
        Self {
            id,
            stripe_end: stripe_bytes(max_fill_bytes),
            sent_bytes: 0,
            max_object_bytes: if member_count > 1 {
                max_fill_bytes.saturating_mul(member_count as u64)
            } else {
                0
            },
        }
    }

    /// Takes part in the read of a range, which ends with a stripe only if another sidecar asks for that.
    pub(super) fn for_range(id: ReadId, request: &RequestHead) -> Self {
        Self {
            id,
            stripe_end: parse_header(&request.fields, STRIPE_HEADER).unwrap_or(u64::MAX),
            sent_bytes: parse_header(&request.fields, PROGRESS_HEADER).unwrap_or(0),
            max_object_bytes: u64::MAX,
        }
    }

    pub(super) fn splits(self, object_bytes: u64) -> bool {
        self.stripe_end < object_bytes && object_bytes <= self.max_object_bytes
    }
}

pub(super) fn read_header_line(id: ReadId) -> String {
    format!("{READ_HEADER}: {}\r\n", hex::encode(id))
}

pub(super) fn pause_header_line() -> String {
    format!("{PAUSE_HEADER}: ?1\r\n")
}

pub(super) fn voucher_header_line(member: SocketAddr) -> String {
    format!("{VOUCHER_HEADER}: {member}\r\n")
}

/// Returns the length of the stripes for a disk. A reader has none.
pub(super) fn stripe_bytes(max_fill_bytes: u64) -> u64 {
    max_fill_bytes.checked_ilog2().map_or(STRIPE_BYTES, |bits| STRIPE_BYTES.min(1 << bits))
}

/// Returns the offset in a response's header, if it divides `body`.
pub(super) fn parse_offset(response: &ResponseHead, name: &str, body: &Range<u64>) -> Option<u64> {
    parse_header(&response.fields, name).filter(|offset| (body.start + 1..body.end).contains(offset))
}

pub(super) fn parse_vouchers(request: &RequestHead) -> impl Iterator<Item = SocketAddr> {
    let values = request.fields.get_all(VOUCHER_HEADER).take(MAX_VOUCHERS);
    values.filter_map(|value| str::from_utf8(value).ok()?.parse().ok())
}

pub(super) fn parse_header<T: FromStr>(fields: &HeaderFields, name: &str) -> Option<T> {
    str::from_utf8(fields.get(name)?).ok()?.parse().ok()
}
