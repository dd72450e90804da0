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
    /// The sender cannot reach the primary, so the receiver should take its place.
    Stranded,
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

mod tag {
    pub(super) const PING: u8 = 1;
    pub(super) const REPORT: u8 = 2;
    pub(super) const LEAD: u8 = 3;
    pub(super) const EFFECTS: u8 = 4;
    pub(super) const FRAGMENT: u8 = 5;
    pub(super) const REQUEST: u8 = 6;
    pub(super) const REPLY: u8 = 7;
    pub(super) const FAILURE: u8 = 8;
    pub(super) const RESIGN: u8 = 9;
    pub(super) const STRANDED: u8 = 10;
    pub(super) const SUBSCRIBERS: u8 = 11;
}

impl<'a> OrderMessage<'a> {
    /// Returns `None` for a message that is unknown to this release.
    pub(super) fn read(reader: &mut ByteReader<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match reader.read_u8()? {
            tag::PING => Self::Ping { sent_at_millis: read_number(reader)? },
            tag::REPORT => Self::Report(Report {
                position: Position::read(reader)?,
                applied: read_optional(reader, read_number)?,
                ping_sent_at_millis: read_optional(reader, read_number)?,
                is_synced: read_flag(reader)?,
                is_stopping: read_flag(reader)?,
                hears_primary: read_flag(reader)?,
            }),
            tag::LEAD => Self::Lead(Lead {
                base: read_optional(reader, Position::read)?,
                sent: read_number(reader)?,
                latest: read_number(reader)?,
                is_awaited: read_flag(reader)?,
            }),
            tag::EFFECTS => Self::Effects(EffectsPart {
                sequence: read_number(reader)?,
                is_last: read_flag(reader)?,
                written_at_millis: read_number(reader)?,
                entries: read_bytes(reader)?,
                message: read_bytes(reader)?,
                removed: read_bytes(reader)?,
            }),
            tag::FRAGMENT => Self::Fragment(read_bytes(reader)?),
            tag::REQUEST => Self::Request {
                id: read_number(reader)?,
                waits_for_peers: read_flag(reader)?,
                bytes: read_bytes(reader)?,
            },
            tag::REPLY => Self::Reply {
                id: read_number(reader)?,
                sequence: read_number(reader)?,
                is_committed: read_flag(reader)?,
                bytes: read_bytes(reader)?,
            },
            tag::FAILURE => Self::Failure { id: read_number(reader)?, has_run: read_flag(reader)? },
            tag::RESIGN => {
                Self::Resign { is_to_successor: read_flag(reader)?, delay_millis: read_number(reader)? }
            }
            tag::STRANDED => Self::Stranded,
            tag::SUBSCRIBERS => Self::Subscribers { count: read_number(reader)?, topic: read_bytes(reader)? },
            _ => return Ok(None),
        }))
    }

    pub(super) fn write(&self, frame: &mut Vec<u8>) {
        match *self {
            Self::Ping { sent_at_millis } => write_numbers(frame, [tag::PING.into(), sent_at_millis]),
            Self::Report(report) => {
                frame.push(tag::REPORT);
                report.position.write(frame);
                for number in [report.applied, report.ping_sent_at_millis] {
                    frame.push(number.is_some().into());
                    write_numbers(frame, number);
                }
                frame.extend([report.is_synced, report.is_stopping, report.hears_primary].map(u8::from));
            }
            Self::Lead(lead) => {
                frame.extend([tag::LEAD, lead.base.is_some().into()]);
                lead.base.inspect(|base| base.write(frame));
                write_numbers(frame, [lead.sent, lead.latest, lead.is_awaited.into()]);
            }
            Self::Effects(part) => {
                frame.push(tag::EFFECTS);
                write_numbers(frame, [part.sequence, part.is_last.into(), part.written_at_millis]);
                frame.put_bytes(part.entries);
                frame.put_bytes(part.message);
                frame.put_bytes(part.removed);
            }
            Self::Fragment(bytes) => {
                frame.push(tag::FRAGMENT);
                frame.put_bytes(bytes);
            }
            Self::Request { id, waits_for_peers, bytes } => {
                write_numbers(frame, [tag::REQUEST.into(), id, waits_for_peers.into()]);
                frame.put_bytes(bytes);
            }
            Self::Reply { id, sequence, is_committed, bytes } => {
                write_numbers(frame, [tag::REPLY.into(), id, sequence, is_committed.into()]);
                frame.put_bytes(bytes);
            }
            Self::Failure { id, has_run } => write_numbers(frame, [tag::FAILURE.into(), id, has_run.into()]),
            Self::Resign { is_to_successor, delay_millis } => {
                write_numbers(frame, [tag::RESIGN.into(), is_to_successor.into(), delay_millis]);
            }
            Self::Stranded => frame.push(tag::STRANDED),
            Self::Subscribers { topic, count } => {
                write_numbers(frame, [tag::SUBSCRIBERS.into(), count]);
                frame.put_bytes(topic);
            }
        }
    }
}

impl Term {
    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { number: read_number(reader)?, primary: reader.read_u64()? })
    }

    pub(super) fn write(self, frame: &mut Vec<u8>) {
        frame.put_varint(self.number);
        frame.put_u64_le(self.primary);
    }
}

impl Position {
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { term: Term::read(reader)?, sequence: read_number(reader)? })
    }

    fn write(self, frame: &mut Vec<u8>) {
        self.term.write(frame);
        frame.put_varint(self.sequence);
    }
}

/// Reads a count or a time. The limit keeps arithmetic on it from overflowing.
fn read_number(reader: &mut ByteReader<'_>) -> Result<u64, DecodeError> {
    Some(reader.read_varint()?).filter(|number| *number < 1 << 56).ok_or(DecodeError)
}

fn read_flag(reader: &mut ByteReader<'_>) -> Result<bool, DecodeError> {
    Ok(reader.read_u8()? != 0)
}

fn read_bytes<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    reader.read_bytes(super::MAX_FRAME_LEN)
}

fn read_optional<'a, T>(
    reader: &mut ByteReader<'a>,
    read: impl Fn(&mut ByteReader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    read_flag(reader)?.then(|| read(reader)).transpose()
}

fn write_numbers(frame: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|number| frame.put_varint(number));
}
