//! The frames with which a node asks for its turn with some keys.

use std::time::Duration;

use super::{
    MAX_LIST_LEN,
    bytes::{ByteReader, DecodeError},
    entries::WireEntry,
};
use crate::{clock::Timestamp, version::Version};

/// This many keys fit into one request.
pub const MAX_TURN_KEYS: usize = 32_768;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TurnRequest {
    /// Identifies the turn. The one with the lower timestamp goes first.
    pub(crate) turn: Timestamp,
    /// Tells the repetitions of a request apart.
    pub(crate) turn_age: Duration,
    /// The hash of each key, and the version that the requester has.
    pub(crate) keys: Vec<(u64, Version)>,
    /// A checksum of the nodes that can own keys.
    pub(crate) view: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TurnReply<'a> {
    pub(crate) turn: Timestamp,
    pub(crate) turn_age: Duration,
    pub(crate) answer: TurnAnswer,
    /// The entries that the requester lacks.
    pub(crate) entries: Vec<WireEntry<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TurnAnswer {
    /// Grants the turn until its [`TurnRelease`]. The requester also needs the grants of `rivals`.
    Granted { rivals: Vec<u64> },
    /// The peer knows of an earlier turn, and answers again after it.
    Wait,
    /// Not all entries fit into the reply, so the requester must ask again.
    MoreEntries,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TurnRelease<'a> {
    pub(crate) turn: Timestamp,
    /// The entries that the turn wrote, or `None` if there was no room for them.
    pub(crate) writes: Option<Vec<WireEntry<'a>>>,
}

impl TurnRequest {
    pub(super) fn read(reader: &mut ByteReader<'_>, age_millis: u64) -> Result<Self, DecodeError> {
        let turn = Timestamp(reader.read_u64()?);
        let keys = (0..reader.read_len(MAX_TURN_KEYS)?).map(|_| {
            let key_hash = reader.read_u64()?;
            let timestamp = Timestamp(reader.read_u64()?);
            Ok((
                key_hash,
                Version { timestamp, boot_id: reader.read_u64()?, content_hash: reader.read_u64()? },
            ))
        });
        let keys = keys.collect::<Result<_, _>>()?;
        Ok(Self { turn, turn_age: Duration::from_millis(age_millis), keys, view: reader.read_u64()? })
    }

    pub(crate) fn key_hashes(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().map(|(hash, _)| *hash)
    }
}

impl<'a> TurnReply<'a> {
    pub(super) fn read(reader: &mut ByteReader<'a>, age_millis: u64) -> Result<Self, DecodeError> {
        let turn = Timestamp(reader.read_u64()?);
        let answer = match reader.read_u8()? {
            1 => TurnAnswer::Wait,
            2 => TurnAnswer::MoreEntries,
            3 => {
                let rivals = (0..reader.read_len(MAX_LIST_LEN)?).map(|_| reader.read_u64());
                TurnAnswer::Granted { rivals: rivals.collect::<Result<_, _>>()? }
            }
            _ => return Err(DecodeError),
        };
        let entries = WireEntry::read_all_with_ttls(reader)?;
        Ok(Self { turn, turn_age: Duration::from_millis(age_millis), answer, entries })
    }
}

impl<'a> TurnRelease<'a> {
    pub(super) fn read(reader: &mut ByteReader<'a>, turn: Timestamp) -> Result<Self, DecodeError> {
        let has_writes = reader.read_u8()? != 0;
        Ok(Self { turn, writes: has_writes.then(|| WireEntry::read_all_with_ttls(reader)).transpose()? })
    }
}
