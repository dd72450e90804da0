//! Frame types and decoding. An anti-entropy round is a request-response exchange with an almost stateless
//! responder: `StartRound`, any number of `CompareDigests`, `Fetch` and `Upload` requests, and finally
//! `FinishRound`.

use super::{
    MAX_LIST_LEN,
    bytes::{ByteReader, DecodeError, EncodeExt},
    entries::WireEntry,
    handover::ShareOffer,
    order::{Field, OrderMessage, Term},
};
use crate::{
    clock::Timestamp,
    store::{Digest, HashPrefix, TimeWindow},
    version::Version,
};

/// The oldest and newest protocol versions that this release supports. Peers use the newest one that they
/// have in common.
pub(crate) const SUPPORTED_VERSIONS: (u8, u8) = (5, 6);

/// Peers with an earlier version have no primary.
pub(crate) const FIRST_VERSION_WITH_ORDER: u8 = 6;

/// Maximum length of a group name. A namespace and a policy name take at most 317 bytes together.
const MAX_GROUP_NAME_LEN: usize = 512;

/// The first frame in each direction. Its layout must never change between protocol versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello<'a> {
    pub(crate) protocol_versions: (u8, u8),
    pub(crate) group: &'a [u8],
    /// A hash of the group name, computed with the secret digest key. It detects a peer that uses a different
    /// key, whose digests would never match.
    pub(crate) digest_key_fingerprint: u64,
    pub(crate) boot_id: u64,
}

/// The time window up to which tombstones have been collected, and the boot ID of the node that proposed it.
/// The boot ID breaks ties between equal windows: the higher one wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LowWatermark {
    pub(crate) window: TimeWindow,
    pub(crate) proposer_boot_id: u64,
}

/// The state that a node advertises at the start of an anti-entropy round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub(crate) watermark: LowWatermark,
    /// Whether the node has finished its initial sync, and so has all data that the group had when the node
    /// joined.
    pub(crate) is_synced: bool,
    /// Seconds since the group was created or last fully restarted.
    pub(crate) group_uptime_secs: u64,
    /// Milliseconds by which the hybrid clock in the frame is ahead of the sender's wall clock.
    pub(crate) clock_ahead_of_wall_ms: u64,
}

/// Asks the peer to describe its entries under a hash prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigestQuery {
    pub(crate) prefix: HashPrefix,
    /// The subtree is empty on the requester, so the peer may send entries instead of digests.
    pub(crate) wants_entries: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DigestReply<'a> {
    /// The low 64 bits of each child's digest, or 0 for an empty child.
    ChildDigests([u64; 16]),
    /// The key hash and version of each entry.
    Versions(Vec<(u64, Version)>),
    Entries(Vec<WireEntry<'a>>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Hello(Hello<'a>),
    StartRound {
        request_id: u64,
        info: NodeInfo,
        root_digest: Digest,
    },
    /// The reply to `StartRound`. It carries the responder's root and child digests. They are omitted if both
    /// root digests match, or if the initiator's low watermark is higher.
    StartRoundReply {
        request_id: u64,
        info: NodeInfo,
        root_and_child_digests: Option<(Digest, [u64; 16])>,
    },
    CompareDigests {
        request_id: u64,
        queries: Vec<DigestQuery>,
    },
    /// Answers as many of the queries as fit in one frame, in order.
    CompareDigestsReply {
        request_id: u64,
        watermark: LowWatermark,
        replies: Vec<DigestReply<'a>>,
    },
    Fetch {
        request_id: u64,
        key_hashes: Vec<u64>,
    },
    /// The reply to `Fetch`. It carries the entries for the first `answered_key_count` of the requested key
    /// hashes.
    FetchReply {
        request_id: u64,
        watermark: LowWatermark,
        answered_key_count: usize,
        entries: Vec<WireEntry<'a>>,
    },
    Upload {
        request_id: u64,
        entries: Vec<WireEntry<'a>>,
    },
    UploadAck {
        request_id: u64,
        watermark: LowWatermark,
        rejected_count: u64,
    },
    /// Ends an anti-entropy round, after which each node has the other's entries. `request_id` is that of the
    /// round's `StartRound` frame.
    FinishRound {
        request_id: u64,
        watermark: LowWatermark,
    },
    Push {
        request_id: u64,
        entries: Vec<WireEntry<'a>>,
    },
    PushAck {
        request_id: u64,
    },
    /// Protocol version 5 asks for permission before a conditional write.
    TurnRequest {
        request_id: u64,
        turn: u64,
    },
    Order(Term, OrderMessage<'a>),
    ShareOffer(ShareOffer),
    /// Asks for share IDs, as the last request of an anti-entropy round.
    ShareClaim {
        request_id: u64,
        /// The number of IDs that the initiator holds.
        held_count: u64,
        /// The responder's clock in its `StartRoundReply`.
        synced_at: Timestamp,
    },
    /// The reply to `ShareClaim`.
    ShareGrant {
        request_id: u64,
        share_ids: Vec<u64>,
    },
}

pub(super) mod kind {
    pub(in crate::wire) const HELLO: u8 = 1;
    pub(in crate::wire) const START_ROUND: u8 = 2;
    pub(in crate::wire) const START_ROUND_REPLY: u8 = 3;
    pub(in crate::wire) const COMPARE_DIGESTS: u8 = 4;
    pub(in crate::wire) const COMPARE_DIGESTS_REPLY: u8 = 5;
    pub(in crate::wire) const FETCH: u8 = 6;
    pub(in crate::wire) const FETCH_REPLY: u8 = 7;
    pub(in crate::wire) const UPLOAD: u8 = 8;
    pub(in crate::wire) const UPLOAD_ACK: u8 = 9;
    pub(in crate::wire) const FINISH_ROUND: u8 = 10;
    pub(in crate::wire) const PUSH: u8 = 11;
    pub(in crate::wire) const PUSH_ACK: u8 = 12;
    pub(in crate::wire) const TURN_REQUEST: u8 = 13;
    pub(in crate::wire) const TURN_REPLY: u8 = 14;
    pub(in crate::wire) const SHARE_OFFER: u8 = 15;
    pub(in crate::wire) const SHARE_CLAIM: u8 = 16;
    pub(in crate::wire) const SHARE_GRANT: u8 = 17;
    pub(in crate::wire) const ORDER: u8 = 19;
}

impl<'a> Frame<'a> {
    /// Decodes the sender's clock and the frame. The frame is `None` if its kind is unknown to this release.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<(Timestamp, Option<Self>), DecodeError> {
        let reader = &mut ByteReader::new(bytes);
        let kind = reader.read_u8()?;
        let clock = Timestamp(reader.read_u64()?);
        (clock <= Timestamp::MAX).ok_or(DecodeError)?;
        if kind == kind::HELLO {
            return Ok((clock, Some(Self::Hello(Hello::read(reader)?))));
        }
        if kind == kind::ORDER {
            let term = Term::read(reader)?;
            return Ok((clock, OrderMessage::read(reader)?.map(|message| Self::Order(term, message))));
        }
        let request_id = reader.read_varint()?;
        let frame = match kind {
            kind::START_ROUND => Self::StartRound {
                request_id,
                info: NodeInfo::read(reader, clock)?,
                root_digest: read_root_digest(reader)?,
            },
            kind::START_ROUND_REPLY => {
                let info = NodeInfo::read(reader, clock)?;
                let differs = reader.read_u8()? != 0;
                let root = differs
                    .then(|| Ok((read_root_digest(reader)?, read_child_digests(reader)?)))
                    .transpose()?;
                Self::StartRoundReply { request_id, info, root_and_child_digests: root }
            }
            kind::COMPARE_DIGESTS => {
                Self::CompareDigests { request_id, queries: read_list(reader, DigestQuery::read)? }
            }
            kind::COMPARE_DIGESTS_REPLY => Self::CompareDigestsReply {
                request_id,
                watermark: LowWatermark::read(reader)?,
                replies: read_list(reader, DigestReply::read)?,
            },
            kind::FETCH => Self::Fetch { request_id, key_hashes: read_list(reader, ByteReader::read_u64)? },
            kind::FETCH_REPLY => Self::FetchReply {
                request_id,
                watermark: LowWatermark::read(reader)?,
                answered_key_count: reader.read_len(MAX_LIST_LEN)?,
                entries: WireEntry::read_all_with_ttls(reader)?,
            },
            kind::UPLOAD => Self::Upload { request_id, entries: WireEntry::read_all_with_ttls(reader)? },
            kind::UPLOAD_ACK => Self::UploadAck {
                request_id,
                watermark: LowWatermark::read(reader)?,
                rejected_count: reader.read_varint()?,
            },
            kind::FINISH_ROUND => Self::FinishRound { request_id, watermark: LowWatermark::read(reader)? },
            kind::PUSH => Self::Push { request_id, entries: WireEntry::read_all_with_ttls(reader)? },
            kind::PUSH_ACK => Self::PushAck { request_id },
            kind::TURN_REQUEST => Self::TurnRequest { request_id, turn: reader.read_u64()? },
            kind::SHARE_OFFER => Self::ShareOffer(ShareOffer::read(reader, request_id)?),
            kind::SHARE_CLAIM => Self::ShareClaim {
                request_id,
                held_count: reader.read_varint()?,
                synced_at: Timestamp(reader.read_u64()?),
            },
            kind::SHARE_GRANT => {
                Self::ShareGrant { request_id, share_ids: read_list(reader, ByteReader::read_u64)? }
            }
            _ => return Ok((clock, None)),
        };
        Ok((clock, Some(frame)))
    }
}

impl<'a> Hello<'a> {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            protocol_versions: (reader.read_u8()?, reader.read_u8()?),
            group: reader.read_bytes(MAX_GROUP_NAME_LEN)?,
            digest_key_fingerprint: reader.read_u64()?,
            boot_id: reader.read_u64()?,
        })
    }
}

impl LowWatermark {
    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let window = u32::try_from(reader.read_varint()?).map_err(|_| DecodeError)?;
        (TimeWindow(window) <= TimeWindow::containing(Timestamp::MAX)).ok_or(DecodeError)?;
        Ok(Self {
            window: TimeWindow(window),
            proposer_boot_id: if window == 0 { 0 } else { reader.read_u64()? },
        })
    }

    pub(crate) fn write(self, frame: &mut Vec<u8>) {
        frame.put_varint(self.window.0.into());
        if self.window.0 != 0 {
            frame.put_u64_le(self.proposer_boot_id);
        }
    }
}

impl NodeInfo {
    /// Decodes the node info. Fails unless the low watermark is behind `clock`, the sender's clock. A
    /// watermark in the future would make other nodes drop new writes.
    fn read(reader: &mut ByteReader<'_>, clock: Timestamp) -> Result<Self, DecodeError> {
        let watermark = LowWatermark::read(reader)?;
        if watermark.window.0 > 0 && watermark.window >= TimeWindow::containing(clock) {
            return Err(DecodeError);
        }
        Ok(Self {
            watermark,
            is_synced: reader.read_u8()? & 1 != 0,
            group_uptime_secs: reader.read_varint()?,
            clock_ahead_of_wall_ms: reader.read_varint()?,
        })
    }

    pub(super) fn write(&self, frame: &mut Vec<u8>) {
        self.watermark.write(frame);
        frame.push(self.is_synced.into());
        frame.put_varint(self.group_uptime_secs);
        frame.put_varint(self.clock_ahead_of_wall_ms);
    }
}

impl DigestQuery {
    /// Decodes a query. The first byte holds `wants_entries` and the number of prefix digits. The digits
    /// follow, two per byte.
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let first = reader.read_u8()?;
        let digits = first & 0x7f;
        let mut bits = [0; 8];
        let filled = bits.get_mut(..usize::from(digits.div_ceil(2))).ok_or(DecodeError)?;
        filled.copy_from_slice(reader.read_slice(filled.len())?);
        let prefix = HashPrefix::new(u64::from_be_bytes(bits), digits).ok_or(DecodeError)?;
        Ok(Self { prefix, wants_entries: first & 0x80 != 0 })
    }

    pub(super) fn write(&self, frame: &mut Vec<u8>) {
        frame.push(self.prefix.digit_count | u8::from(self.wants_entries) << 7);
        frame.extend(&self.prefix.bits.to_be_bytes()[..usize::from(self.prefix.digit_count.div_ceil(2))]);
    }
}

impl<'a> DigestReply<'a> {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        match reader.read_u8()? {
            0 => read_child_digests(reader).map(Self::ChildDigests),
            1 => read_list(reader, |reader| {
                let key_hash = reader.read_u64()?;
                let timestamp = Timestamp(reader.read_u64()?);
                Ok((
                    key_hash,
                    Version { timestamp, boot_id: reader.read_u64()?, content_hash: reader.read_u64()? },
                ))
            })
            .map(Self::Versions),
            2 => WireEntry::read_all(reader).map(Self::Entries),
            _ => Err(DecodeError),
        }
    }
}

fn read_root_digest(reader: &mut ByteReader<'_>) -> Result<Digest, DecodeError> {
    reader.read_array().map(Digest::from_le_bytes)
}

/// Decodes a bitmap of the non-empty children, followed by their digests.
fn read_child_digests(reader: &mut ByteReader<'_>) -> Result<[u64; 16], DecodeError> {
    let bitmap = u16::from_le_bytes(reader.read_array()?);
    let mut digests = [0; 16];
    for (_, digest) in digests.iter_mut().enumerate().filter(|(child, _)| bitmap & 1 << child != 0) {
        *digest = reader.read_u64()?;
    }
    Ok(digests)
}

pub(super) fn write_child_digests(frame: &mut Vec<u8>, digests: &[u64; 16]) {
    let bitmap = (0..16).filter(|child| digests[*child] != 0).fold(0u16, |bitmap, child| bitmap | 1 << child);
    frame.extend(bitmap.to_le_bytes());
    digests.iter().filter(|digest| **digest != 0).for_each(|digest| frame.put_u64_le(*digest));
}

fn read_list<'a, T>(
    reader: &mut ByteReader<'a>,
    read: impl Fn(&mut ByteReader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.read_len(MAX_LIST_LEN)?).map(|_| read(reader)).collect()
}
