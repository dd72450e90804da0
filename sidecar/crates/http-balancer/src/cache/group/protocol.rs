//! The messages between members, which are HTTP/1.1. Performs no I/O.
//!
//! Every request has [`GROUP_HEADER`] with the group's ID. A GET or HEAD is a client's read.
//! `OPTIONS /KEY` with an optional
//! `Range` is a [`Lookup`], which carries no credentials. A response with that header is a [`Reply`]. It
//! names the member's disk in [`DISK_HEADER`], unless the disk ends with its pod, and its zone in [`ZONE_HEADER`]. A
//! member ignores headers that it does not know.

use std::io;

use sha2::{Digest, Sha256};
use sidecar_base::problem::Problem;
use sidecar_core::balance::stable_hash;
use sidecar_http_types::{
    message::{Framing, Method, RequestHead, ResponseHead},
    reply::LocalReply,
};
use sidecar_s3_cache::CacheKey;

use crate::cache::{
    request::RequestedRange,
    stripes::{GROUP_HEADER, ReadId, STRIPE_BYTES, StripedRead, parse_header, read_header_line},
};

const DISK_HEADER: &str = "sidecar-cache-disk";
const ZONE_HEADER: &str = "sidecar-cache-zone";
/// The [`EtagDigest`] in a reply.
const VERSION_HEADER: &str = "sidecar-cache-version";

/// Keeps a read from reaching a member that would send it to another origin.
#[derive(Debug)]
pub(crate) struct GroupId {
    own: String,
    /// Leaves out the cache's name, which differs in the readers' policy.
    of_readers: String,
}

/// Asks whether a member has a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lookup {
    pub(in crate::cache) key: CacheKey,
    pub(in crate::cache) range: RequestedRange,
    /// The read for which the member should reserve the range. Without a range, the lookup asks instead whether the
    /// origin has authorized this read.
    pub(in crate::cache) read: Option<ReadId>,
}

/// Identifies the bytes of an object version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EtagDigest([u8; 16]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The member has the start of the range, or is downloading it. If it has stored all of it, it names the version.
    Held(Option<EtagDigest>),
    NotHeld,
    /// The origin has let the read have this version.
    Authorized(EtagDigest),
    /// The member is overloaded or leaving, or lacks a disk or a backend.
    Declined,
    OtherGroup,
}

/// Why a member cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub(crate) enum MemberError {
    OtherAccount,
    OtherGroup,
    Refused,
    TimedOut,
    Failed(Problem),
}

impl From<&MemberError> for Problem {
    fn from(error: &MemberError) -> Self {
        match error {
            MemberError::OtherAccount => {
                Self::new("it has another ServiceAccount", "check the account in cache.group.members")
            }
            MemberError::OtherGroup => Self::new(
                "it has another listener name, cache name or backends",
                "give all members the same, and the same awsSigv4.asPod",
            ),
            MemberError::Refused => Self::new(
                "connection refused",
                "check that its sidecar is running and up to date, and that NetworkPolicies allow the port",
            ),
            MemberError::TimedOut => Self::new(
                "no answer in time",
                "check that NetworkPolicies allow the port, or raise cache.timeout",
            ),
            MemberError::Failed(problem) => problem.clone(),
        }
    }
}

impl GroupId {
    /// `cache` is the name of the cache, or `None` for a reader. Sidecars that sign as their pod have their own
    /// IDs, because other members would replace such a signature, or send it with the wrong host.
    pub(super) fn new(listener: &str, cache: Option<&str>, backends_digest: &[u8; 32], as_pod: bool) -> Self {
        let mode = if as_pod { "asPod" } else { "" };
        let id = |cache: &str| {
            let names = [listener.as_bytes(), cache.as_bytes(), backends_digest].join(&0);
            hex::encode(&Sha256::new().chain_update(names).chain_update(mode).finalize()[..16])
        };
        Self { own: id(cache.unwrap_or_default()), of_readers: id("") }
    }

    pub(in crate::cache) fn header_line(&self) -> String {
        format!("{GROUP_HEADER}: {}\r\n", self.own)
    }

    pub(crate) fn matches(&self, request: &RequestHead) -> bool {
        request
            .fields
            .get(GROUP_HEADER)
            .is_some_and(|id| id == self.own.as_bytes() || id == self.of_readers.as_bytes())
    }
}

impl EtagDigest {
    pub(in crate::cache) fn new(etag: &[u8]) -> Self {
        Self(Sha256::digest(etag).first_chunk().copied().unwrap_or_default())
    }
}

impl Lookup {
    /// A lookup of nothing, whose reply shows that a member is alive.
    pub(super) const PING: Self = Self::new(CacheKey([0; 32]), RequestedRange::Full);

    pub(in crate::cache) const fn new(key: CacheKey, range: RequestedRange) -> Self {
        Self { key, range, read: None }
    }

    pub(crate) fn asks_for_authorization(self) -> bool {
        self.read.is_some() && self.range == RequestedRange::Full
    }

    pub(super) fn serialize(self, group: &GroupId) -> String {
        let range = match self.range {
            RequestedRange::Full => String::new(),
            RequestedRange::FirstToLast(first, None) => format!("Range: bytes={first}-\r\n"),
            RequestedRange::FirstToLast(first, Some(last)) => format!("Range: bytes={first}-{last}\r\n"),
            RequestedRange::Suffix(count) => format!("Range: bytes=-{count}\r\n"),
        };
        format!(
            "OPTIONS /{} HTTP/1.1\r\nHost: group\r\n{range}{}{}\r\n",
            hex::encode(self.key.0),
            self.read.map(read_header_line).unwrap_or_default(),
            group.header_line()
        )
    }

    pub(crate) fn parse(request: &RequestHead) -> Option<Self> {
        let mut key = CacheKey([0; 32]);
        let path = request.path().strip_prefix(b"/").filter(|_| request.method == Method::Options)?;
        hex::decode_to_slice(path, &mut key.0).ok()?;
        let range = request.fields.get("range").map_or(Some(RequestedRange::Full), RequestedRange::parse)?;
        Some(Self { key, range, read: StripedRead::parse_id(request) })
    }

    /// Returns how many owners to skip, so that the shorter stripes of small disks go to different members.
    pub(super) fn rotation(self, stripe_bytes: u64) -> usize {
        match self.range {
            RequestedRange::FirstToLast(first, _) => (first % STRIPE_BYTES / stripe_bytes) as usize,
            RequestedRange::Full | RequestedRange::Suffix(_) => 0,
        }
    }

    /// Returns the value from which all members compute the same owner.
    pub(super) fn placement_hash(self) -> u64 {
        let stripe = match self.range {
            RequestedRange::FirstToLast(first, _) => first / STRIPE_BYTES,
            RequestedRange::Full | RequestedRange::Suffix(_) => 0,
        };
        stable_hash(&[&self.key.0[..], &stripe.to_be_bytes()].concat())
    }
}

impl Reply {
    fn name(self) -> &'static str {
        match self {
            Self::Held(_) => "held",
            Self::Authorized(_) => "authorized",
            Self::NotHeld => "not-held",
            Self::Declined => "declined",
            Self::OtherGroup => "other-group",
        }
    }

    pub(crate) fn to_local_reply(self, disk_id: Option<u64>, zone: Option<&str>) -> LocalReply {
        let disk_line = disk_id.map(|id| format!("{DISK_HEADER}: {id}\r\n")).unwrap_or_default();
        let zone_line = zone.map(|zone| format!("{ZONE_HEADER}: {zone}\r\n")).unwrap_or_default();
        let version_line = match self {
            Self::Held(Some(version)) | Self::Authorized(version) => {
                format!("{VERSION_HEADER}: {}\r\n", hex::encode(version.0))
            }
            _ => String::new(),
        };
        let extra_headers =
            format!("{GROUP_HEADER}: {}\r\n{disk_line}{zone_line}{version_line}", self.name());
        LocalReply { extra_headers, ..LocalReply::ok("text/plain", String::new()) }
    }

    pub(super) fn parse(response: &ResponseHead) -> Option<Self> {
        let is_empty = matches!(response.framing, Framing::None | Framing::Length(0));
        let name = response.fields.get(GROUP_HEADER).filter(|_| is_empty)?;
        let version = response
            .fields
            .get(VERSION_HEADER)
            .and_then(|value| hex::FromHex::from_hex(value).ok())
            .map(EtagDigest);
        [Self::Held(version), Self::NotHeld, Self::Declined, Self::OtherGroup]
            .into_iter()
            .chain(version.map(Self::Authorized))
            .find(|reply| reply.name().as_bytes() == name)
    }
}

pub(super) fn parse_disk_id(reply: &ResponseHead) -> Option<u64> {
    parse_header(&reply.fields, DISK_HEADER)
}

pub(super) fn parse_zone(reply: &ResponseHead) -> Option<&str> {
    str::from_utf8(reply.fields.get(ZONE_HEADER)?).ok()
}

impl From<io::Error> for MemberError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::TimedOut,
            _ => Self::Failed(Problem::new(error.to_string(), "check that sidecar's log")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_survives_round_trip_and_stripes_differ() {
        let group = GroupId::new("a", Some("b"), &[0; 32], false);
        let whole = Lookup { key: CacheKey([7; 32]), range: RequestedRange::Full, read: Some([3; 16]) };
        for (range, is_first_stripe) in [
            (RequestedRange::Full, true),
            (RequestedRange::Suffix(8), true),
            (RequestedRange::FirstToLast(STRIPE_BYTES - 1, None), true),
            (RequestedRange::FirstToLast(STRIPE_BYTES, Some(u64::MAX)), false),
        ] {
            let lookup = Lookup { range, ..whole };
            let mut request = RequestHead::default();
            request.parse(lookup.serialize(&group).as_bytes()).unwrap().unwrap();
            assert_eq!(Lookup::parse(&request), Some(lookup));
            assert!(
                group.matches(&request) && !GroupId::new("a", Some("b"), &[1; 32], false).matches(&request)
            );
            assert_eq!(lookup.placement_hash() == whole.placement_hash(), is_first_stripe);
        }
    }
}
