//! A counter that adds up across nodes: a state-based PN-counter that is stored as an ordinary value.
//!
//! The value consists of the total in decimal, which is all that clients see, followed by the shares, a
//! trailer and [`MARKER`]. See `ALGORITHM.md`.

use crate::{clock::Timestamp, version::Version};

/// Ends the value of a counter. Clients cannot write a value that ends with it.
const MARKER: &[u8; 16] = b"\0\xff\x9c\x1e\xd3\x7acounter/1\0";

/// A counter with this many shares is replaced by its total.
pub(crate) const MAX_SHARES: usize = 4096;

const SHARE_BYTES: usize = 32;

/// An increment adds at most two shares, the total and the trailer to a value.
pub(crate) const MAX_GROWTH_BYTES: usize = 4 * SHARE_BYTES;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Counter {
    /// Sorted, with one share per generation and ID.
    shares: Vec<Share>,
    /// The generations up to this one were overwritten or deleted, or have expired.
    pub(crate) reset_at: Timestamp,
    /// When a client last set or removed the TTL.
    pub(crate) ttl_set_at: Timestamp,
}

/// The sum of the increments that were made under one ID, which one process at a time holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Share {
    /// The timestamp of the entry that was first added to under this ID.
    generation: Timestamp,
    id: u64,
    sequence: u64,
    /// May wrap around while the total does not.
    sum: i64,
}

impl Counter {
    pub(crate) fn new(reset_at: Timestamp) -> Self {
        Self { reset_at, ..Self::default() }
    }

    /// Starts from the number that a client wrote. All nodes derive the same share, so it counts once.
    pub(crate) fn from_number(number: i64, write: Version) -> Self {
        let generation = write.timestamp;
        Self {
            shares: vec![Share { generation, id: 0, sequence: write.boot_id, sum: number }],
            reset_at: Timestamp(generation.0.saturating_sub(1)),
            ttl_set_at: generation,
        }
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let (_, state) = split(value)?;
        let (shares, [reset_at, ttl_set_at]) = state.as_chunks::<8>().0.as_chunks::<4>() else { return None };
        let shares = shares.iter().map(|words| {
            let [generation, id, sequence, sum] = words.map(u64::from_le_bytes);
            Share { generation: Timestamp(generation), id, sequence, sum: sum.cast_signed() }
        });
        Some(Self {
            shares: shares.collect(),
            reset_at: Timestamp(u64::from_le_bytes(*reset_at)),
            ttl_set_at: Timestamp(u64::from_le_bytes(*ttl_set_at)),
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let total = self.shares.iter().fold(0_i64, |total, share| total.wrapping_add(share.sum));
        let mut value = Vec::with_capacity((self.shares.len() + 2) * SHARE_BYTES);
        value.extend_from_slice(itoa::Buffer::new().format(total).as_bytes());
        let total_length = value.len() as u8;
        for share in &self.shares {
            let words = [share.generation.0, share.id, share.sequence, share.sum.cast_unsigned()];
            value.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        }
        value.extend_from_slice([self.reset_at.0, self.ttl_set_at.0].map(u64::to_le_bytes).as_flattened());
        value.push(total_length);
        value.extend_from_slice(MARKER);
        value
    }

    pub(crate) fn share_count(&self) -> usize {
        self.shares.len()
    }

    /// Returns a number that grows with each increment under the share ID `id`.
    pub(crate) fn sequence_of(&self, id: u64) -> Option<u64> {
        self.shares.iter().filter(|share| share.id == id).map(|share| share.sequence).max()
    }

    pub(crate) fn add(&mut self, amount: i64, id: u64, generation: Timestamp, clock: Timestamp) {
        if let Some(share) = self.shares.iter_mut().rfind(|share| share.id == id) {
            share.sequence = clock.0;
            share.sum = share.sum.wrapping_add(amount);
        } else {
            self.shares.push(Share { generation, id, sequence: clock.0, sum: amount });
            self.shares.sort_unstable();
        }
    }

    /// Returns the counter with the latest state of every share that neither side has reset.
    pub(crate) fn join(&self, other: &Self) -> Self {
        let mut joined = Self::new(self.reset_at.max(other.reset_at));
        for side in [self, other] {
            for share in side.shares.iter().filter(|share| share.generation > joined.reset_at) {
                joined.shares.push(*share);
                joined.ttl_set_at = joined.ttl_set_at.max(side.ttl_set_at);
            }
        }
        joined.shares.sort_by(|one, other| other.cmp(one));
        joined.shares.dedup_by_key(|share| (share.generation, share.id));
        joined.shares.reverse();
        joined
    }
}

pub(crate) fn is_counter(value: &[u8]) -> bool {
    value.ends_with(MARKER)
}

/// Returns what clients see of a stored value.
pub(crate) fn visible_bytes(value: &[u8]) -> &[u8] {
    split(value).map_or(value, |(total, _)| total)
}

fn split(value: &[u8]) -> Option<(&[u8], &[u8])> {
    let (total_length, rest) = value.strip_suffix(MARKER)?.split_last()?;
    rest.split_at_checked(usize::from(*total_length))
}

/// Parses a decimal integer as Redis does, which allows no plus sign, spaces or leading zeros.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}
