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

/// The ID of a share that stands for a written number, or for the sum of folded shares.
const BASE_ID: u64 = 0;

/// The ID of an empty share that closes the earlier generations to increments.
const SEAL_ID: u64 = 1;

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
            shares: vec![Share { generation, id: BASE_ID, sequence: write.boot_id, sum: number }],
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
        let mut value = Vec::with_capacity((self.shares.len() + 2) * SHARE_BYTES);
        value.extend_from_slice(itoa::Buffer::new().format(sum_of(&self.shares)).as_bytes());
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
        let mut open = self.shares.iter_mut().rev().take_while(|share| share.id != SEAL_ID);
        if let Some(share) = open.find(|share| share.id == id) {
            share.sequence = clock.0;
            share.sum = share.sum.wrapping_add(amount);
        } else {
            self.shares.push(Share { generation, id, sequence: clock.0, sum: amount });
            self.shares.sort_unstable();
        }
    }

    /// Closes all shares to increments. `generation` must be later than theirs.
    pub(crate) fn seal(&mut self, generation: Timestamp, clock: Timestamp) {
        self.add(0, SEAL_ID, generation, clock);
    }

    pub(crate) fn sealed_count(&self) -> usize {
        let Some(seal) = self.last_seal() else { return 0 };
        self.shares.iter().take_while(|share| share.generation < seal.generation).count()
    }

    /// Replaces the sealed shares with their sum, if they and their seal are older than `cutoff`. To a join in
    /// any release, that is a reset followed by an increment. Nodes that fold at once derive the same share.
    pub(crate) fn fold(&mut self, cutoff: Timestamp) -> bool {
        let Some(seal) = self.last_seal() else { return false };
        let sealed = &self.shares[..self.sealed_count()];
        // The sequence of a written number is not a time.
        let increments = sealed.iter().filter(|share| share.id != BASE_ID);
        let sequence = increments.map(|share| share.sequence).fold(seal.sequence, u64::max);
        if sealed.is_empty() || sequence >= cutoff.0 {
            return false;
        }
        let base = Share { generation: seal.generation, id: BASE_ID, sequence, sum: sum_of(sealed) };
        self.shares.splice(..sealed.len(), [base]);
        self.reset_at = Timestamp(seal.generation.0 - 1);
        true
    }

    fn last_seal(&self) -> Option<Share> {
        self.shares.iter().rfind(|share| share.id == SEAL_ID).copied()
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

fn sum_of(shares: &[Share]) -> i64 {
    shares.iter().fold(0, |total, share| total.wrapping_add(share.sum))
}

/// Returns the number of shares in a stored value, which need not be a counter.
pub(crate) fn share_count(value: &[u8]) -> usize {
    split(value).map_or(0, |(_, state)| state.len() / SHARE_BYTES)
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
        [b'0'] | [b'1'..=b'9', ..] => parse_digits(text)?.try_into().ok(),
        [b'-', b'1'..=b'9', ..] => 0_i64.checked_sub_unsigned(parse_digits(&text[1..])?),
        _ => None,
    }
}

fn parse_digits(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0_u64, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_canonical_integers() {
        for number in [0, 7, -10, i64::MAX, i64::MIN] {
            assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
        }
        let too_large = ["9223372036854775808", "-9223372036854775809", "18446744073709551617"];
        for text in ["", "-", "-0", "+1", "01", "1 ", "1a"].into_iter().chain(too_large) {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }
}
