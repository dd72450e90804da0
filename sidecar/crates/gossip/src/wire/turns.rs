//! The frames with which a node asks for its turn with some keys.

use std::time::Duration;

use super::{
    bytes::{ByteReader, DecodeError},
    entries::WireEntry,
};
use crate::{clock::Timestamp, version::Version};

/// The first protocol version whose nodes answer a [`TurnRequest`].
pub(crate) const TURNS_MIN_VERSION: u8 = 2;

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
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TurnReply<'a> {
    pub(crate) turn: Timestamp,
    pub(crate) turn_age: Duration,
    pub(crate) answer: TurnAnswer,
    /// The entries that the requester lacks.
    pub(crate) entries: Vec<WireEntry<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnAnswer {
    Granted = 0,
    /// The peer has an earlier turn, and answers again after it.
    Wait = 1,
    /// Not all entries fit into the reply, so the requester must ask again.
    MoreEntries = 2,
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
        Ok(Self { turn, turn_age: Duration::from_millis(age_millis), keys: keys.collect::<Result<_, _>>()? })
    }
}

impl<'a> TurnReply<'a> {
    pub(super) fn read(reader: &mut ByteReader<'a>, age_millis: u64) -> Result<Self, DecodeError> {
        let turn = Timestamp(reader.read_u64()?);
        let answers = [TurnAnswer::Granted, TurnAnswer::Wait, TurnAnswer::MoreEntries];
        let answer = *answers.get(usize::from(reader.read_u8()?)).ok_or(DecodeError)?;
        let entries = WireEntry::read_all_with_ttls(reader)?;
        Ok(Self { turn, turn_age: Duration::from_millis(age_millis), answer, entries })
    }
}
