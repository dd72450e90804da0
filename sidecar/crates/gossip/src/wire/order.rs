//! The messages with which a primary orders writes. They share one frame kind, and carry the sender's term.

use super::bytes::{ByteReader, DecodeError, EncodeExt};

/// The reign of one primary. The higher term wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term {
    pub(crate) number: u64,
    /// The primary's boot ID.
    pub(crate) primary: u64,
}

/// A point in the order of writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) term: Term,
    pub(crate) sequence: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OrderMessage<'a> {
    /// Asks for a [`Report`].
    Ping {
        sent_at_millis: u64,
    },
    Report(Report),
    Lead(Lead),
    Effects(EffectsPart<'a>),
    /// The start of the bytes of the next `Request` or `Reply`.
    Fragment(&'a [u8]),
    Request {
        id: u64,
        waits_for_peers: bool,
        bytes: &'a [u8],
    },
    /// `sequence` is that of the last effects that the reply may reflect. Unless it `is_committed`, the reply holds
    /// only if the next term begins with these effects.
    Reply {
        id: u64,
        sequence: u64,
        is_committed: bool,
        bytes: &'a [u8],
    },
    /// The request has no reply. If it has run, its effects may be lost.
    Failure {
        id: u64,
        has_run: bool,
    },
    /// Ends the sender's term. The requests that it has not answered have not run, and never will.
    Resign {
        is_to_successor: bool,
        /// How long the fastest follower took to acknowledge.
        delay_millis: u64,
    },
    /// The sender cannot reach the primary, or has heard of a higher term, so the primary should hand over.
    Stranded,
    /// A node has joined from another side of a partition, whose messages the receiver did not get.
    MissedMessages,
    /// The number of the sender's subscribers to a topic.
    Subscribers {
        topic: &'a [u8],
        count: u64,
    },
}

/// A node's state, which is also its acknowledgment of effects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The node has all effects up to here.
    pub(crate) position: Position,
    /// The sequence of the last effects that it has applied, if it follows the primary.
    pub(crate) applied: Option<u64>,
    /// The time in the `Ping` that this answers.
    pub(crate) ping_sent_at_millis: Option<u64>,
    pub(crate) is_synced: bool,
    pub(crate) is_stopping: bool,
    pub(crate) hears_primary: bool,
}

/// Makes the receiver a follower, or changes its standing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lead {
    /// The position at which the term began, or `None` while the primary collects the earlier effects.
    pub(crate) base: Option<Position>,
    /// The effects on this connection continue after this sequence.
    pub(crate) sent: u64,
    /// The sequence of the primary's latest effects.
    pub(crate) latest: u64,
    pub(crate) is_awaited: bool,
}

/// Some entries of a batch of effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EffectsPart<'a> {
    pub(crate) sequence: u64,
    pub(crate) is_last: bool,
    /// The primary's monotonic time, from which the entries' TTLs count.
    pub(crate) written_at_millis: u64,
    /// Encoded as in `Push`.
    pub(crate) entries: &'a [u8],
    /// A published message, unless it is empty.
    pub(crate) message: &'a [u8],
    /// The 8-byte key hashes of values that the batch has both written and removed, for watches.
    pub(crate) removed: &'a [u8],
}

/// A part of a message, with its encoding.
pub(super) trait Field<'a>: Sized {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError>;
    fn write(self, frame: &mut Vec<u8>);
}

/// Encodes each message as its tag, followed by its fields in the listed order.
macro_rules! encode_messages {
    ($($tag:literal => $variant:ident $(($value:ident))? $({ $($field:ident),+ })?,)+) => {
        impl<'a> OrderMessage<'a> {
            /// Returns `None` for a message that is unknown to this release.
            pub(super) fn read(reader: &mut ByteReader<'a>) -> Result<Option<Self>, DecodeError> {
                Ok(Some(match reader.read_u8()? {
                    $($tag => {
                        $(let $value = Field::read(reader)?;)?
                        Self::$variant $(($value))? $({ $($field: Field::read(reader)?),+ })?
                    })+
                    _ => return Ok(None),
                }))
            }

            pub(super) fn write(&self, frame: &mut Vec<u8>) {
                match *self {
                    $(Self::$variant $(($value))? $({ $($field),+ })? => {
                        frame.push($tag);
                        $($value.write(frame);)?
                        $($($field.write(frame);)+)?
                    })+
                }
            }
        }
    };
}

encode_messages! {
    1 => Ping { sent_at_millis },
    2 => Report(report),
    3 => Lead(lead),
    4 => Effects(part),
    5 => Fragment(bytes),
    6 => Request { id, waits_for_peers, bytes },
    7 => Reply { id, sequence, is_committed, bytes },
    8 => Failure { id, has_run },
    9 => Resign { is_to_successor, delay_millis },
    10 => Stranded,
    11 => Subscribers { count, topic },
    12 => MissedMessages,
}

/// Encodes each struct as its fields in the listed order.
macro_rules! encode_structs {
    ($($type:ty { $($field:ident),+ })+) => {$(
        impl<'a> Field<'a> for $type {
            fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
                Ok(Self { $($field: Field::read(reader)?),+ })
            }

            fn write(self, frame: &mut Vec<u8>) {
                $(self.$field.write(frame);)+
            }
        }
    )+};
}

encode_structs! {
    Position { term, sequence }
    Report { position, applied, ping_sent_at_millis, is_synced, is_stopping, hears_primary }
    Lead { base, sent, latest, is_awaited }
    EffectsPart<'a> { sequence, is_last, written_at_millis, entries, message, removed }
}

impl Field<'_> for Term {
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { number: u64::read(reader)?, primary: reader.read_u64()? })
    }

    fn write(self, frame: &mut Vec<u8>) {
        frame.put_varint(self.number);
        frame.put_u64_le(self.primary);
    }
}

impl Field<'_> for u64 {
    /// Reads a count or a time. The limit keeps arithmetic on it from overflowing.
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Some(reader.read_varint()?).filter(|number| *number < 1 << 56).ok_or(DecodeError)
    }

    fn write(self, frame: &mut Vec<u8>) {
        frame.put_varint(self);
    }
}

impl Field<'_> for bool {
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(reader.read_u8()? != 0)
    }

    fn write(self, frame: &mut Vec<u8>) {
        frame.push(self.into());
    }
}

impl<'a> Field<'a> for &'a [u8] {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        reader.read_bytes(super::MAX_FRAME_LEN)
    }

    fn write(self, frame: &mut Vec<u8>) {
        frame.put_bytes(self);
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }

    fn write(self, frame: &mut Vec<u8>) {
        self.is_some().write(frame);
        self.into_iter().for_each(|value| value.write(frame));
    }
}
