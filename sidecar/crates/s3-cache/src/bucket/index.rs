//! The index of a cached object: a small, separate S3 object that lists the stored pieces of its body. One
//! request for it shows a sidecar everything that other sidecars have stored. Performs no I/O.
//!
//! ```text
//! "SIDECAR" 2 | random salt: 32 bytes | encrypted:
//!   object size: u64 | last modified: u64 | time of first piece: u64 | version ID: 16 bytes
//!   head is complete: u8 | head length: u32 | head | piece count: u32
//!   per piece:          start: u64 | length: u32 | name: 16 bytes
//!   per obsolete piece: time: u64 | name: 16 bytes
//! ```
//!
//! When a version is replaced, its pieces become obsolete. They are kept for as long as clients may still be
//! reading them.

use std::ops::Range;

use bytes::{Buf, Bytes};
use ring::rand::{SecureRandom, SystemRandom};

use super::{
    extents::{Extent, Extents, PieceName},
    format::{AeadContext, MasterEncryptionKey, TAG_LEN},
};
use crate::{CacheKey, ObjectVersion};

/// The last byte is the format version. An index with any other version is a cache miss.
const MAGIC: [u8; 8] = *b"SIDECAR\x02";
const SALT_LEN: usize = 32;
/// Maximum size of an object's response headers. Objects with larger headers cannot be cached.
pub const MAX_RESPONSE_HEADERS_BYTES: usize = 16 << 10;
/// Maximum number of obsolete pieces that one index lists. Listing a replaced piece protects it from deletion
/// while clients may still be reading it.
const MAX_OBSOLETE_PIECES: usize = 4096;
pub(super) const MAX_INDEX_BYTES: usize = 256 << 10;
/// After an object is replaced by a new version, the old version's data is kept this long, so that reads in
/// progress can finish.
pub(super) const OBSOLETE_PIECE_GRACE_PERIOD_SECS: u64 = 600;

#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub(super) struct ObjectIndex {
    pub(super) version: ObjectVersion,
    /// When the first piece of this version was stored, in Unix seconds.
    pub(super) created_at: u64,
    #[ctor(default)]
    pub(super) extents: Extents,
    /// Stored pieces that have been replaced, each with the Unix time at which that happened. Clients may
    /// still be reading them.
    #[ctor(default)]
    pub(super) obsolete_pieces: Vec<(u64, PieceName)>,
}

/// A sidecar's pending changes to an index.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexUpdate {
    pub(super) added_extents: Vec<Extent>,
    /// Pieces that turned out to be missing or corrupt.
    pub(super) lost_pieces: Vec<PieceName>,
}

impl ObjectIndex {
    /// Applies a sidecar's changes to this index. `age` is the number of seconds since the index was last
    /// written.
    ///
    /// Returns `None` to reject the changes if the index is less than a minute old and describes a different
    /// version of the object that is at least as new as `version`.
    pub(super) fn merge(
        mut self,
        version: &ObjectVersion,
        update: &IndexUpdate,
        now: u64,
        age: u64,
    ) -> Option<Self> {
        if self.version.id != version.id {
            if !self.extents.is_empty() && version.modified <= self.version.modified && age < 60 {
                return None;
            }
            self = Self { version: version.clone(), created_at: now, ..self.mark_all_pieces_obsolete(now) };
        }
        if version.has_complete_headers && !self.version.has_complete_headers {
            self.version = version.clone();
        }
        update.lost_pieces.iter().for_each(|piece| self.extents.remove(piece));
        let max_pieces = Extents::max_pieces(self.version.size);
        for extent in &update.added_extents {
            let redundant = self.extents.add(*extent);
            // Mark the pieces that became redundant as obsolete. Skip the new piece if it is redundant
            // itself: it was never in the index, so no client is reading it, and cleanup will delete it.
            self.obsolete_pieces.extend(
                redundant.into_iter().filter(|piece| *piece != extent.piece).map(|piece| (now, piece)),
            );
            if self.extents.len() > max_pieces {
                match self.extents.shortest().filter(|shortest| shortest.length < extent.length) {
                    Some(shortest) => {
                        self.extents.remove(&shortest.piece);
                        self.obsolete_pieces.push((now, shortest.piece));
                    }
                    None => self.extents.remove(&extent.piece),
                }
            }
        }
        self.prune_obsolete_pieces(now);
        Some(self)
    }

    /// Marks all pieces as obsolete. They stay in the store for a while, so that reads in progress can
    /// finish.
    pub(super) fn mark_all_pieces_obsolete(mut self, now: u64) -> Self {
        let extents = std::mem::take(&mut self.extents);
        self.obsolete_pieces.extend(extents.iter().map(|extent| (now, extent.piece)));
        self.prune_obsolete_pieces(now);
        self
    }

    fn prune_obsolete_pieces(&mut self, now: u64) {
        self.obsolete_pieces.retain(|(timestamp, _)| timestamp + OBSOLETE_PIECE_GRACE_PERIOD_SECS > now);
        let surplus = self.obsolete_pieces.len().saturating_sub(MAX_OBSOLETE_PIECES);
        self.obsolete_pieces.drain(..surplus);
    }

    /// Returns `true` if a stored piece must be kept, because it is in use or was replaced less than
    /// [`OBSOLETE_PIECE_GRACE_PERIOD_SECS`] ago.
    pub(super) fn references_piece(&self, piece: &PieceName, now: u64) -> bool {
        let is_in_grace_period = |(timestamp, retired): &(u64, PieceName)| {
            retired == piece && timestamp + OBSOLETE_PIECE_GRACE_PERIOD_SECS > now
        };
        self.extents.iter().any(|extent| extent.piece == *piece)
            || self.obsolete_pieces.iter().any(is_in_grace_period)
    }

    /// Serializes and encrypts the index. Returns `None` if the object's response headers are too large.
    pub(super) fn encode(&self, master_key: &MasterEncryptionKey, key: CacheKey) -> Option<Vec<u8>> {
        let Self { version, created_at: timestamp, extents, obsolete_pieces: retired } = self;
        if version.response_headers.len() > MAX_RESPONSE_HEADERS_BYTES {
            return None;
        }
        let mut salt = [0; SALT_LEN];
        SystemRandom::new().fill(&mut salt).ok()?;
        let mut buffer = Vec::new();
        [version.size, version.modified, *timestamp]
            .iter()
            .for_each(|number| buffer.extend(number.to_be_bytes()));
        buffer.extend(version.id);
        buffer.push(version.has_complete_headers.into());
        buffer.extend(u32::try_from(version.response_headers.len()).ok()?.to_be_bytes());
        buffer.extend_from_slice(&version.response_headers);
        buffer.extend(u32::try_from(extents.len()).ok()?.to_be_bytes());
        for Extent { start, length, piece } in extents.iter() {
            buffer.extend(start.to_be_bytes());
            buffer.extend(length.to_be_bytes());
            buffer.extend(piece);
        }
        for (timestamp, piece) in retired {
            buffer.extend(timestamp.to_be_bytes());
            buffer.extend(piece);
        }
        AeadContext::for_index(master_key, key, &salt)?.encrypt(0, &mut buffer)?;
        Some([&MAGIC[..], &salt, &buffer].concat())
    }

    /// Decrypts and parses an index. Returns `None` unless [`ObjectIndex::encode`] produced it with the same
    /// master key for the same object.
    pub(super) fn decode(bytes: &[u8], master_key: &MasterEncryptionKey, key: CacheKey) -> Option<Self> {
        let (salt, ciphertext) = bytes.strip_prefix(&MAGIC)?.split_first_chunk::<SALT_LEN>()?;
        if ciphertext.len() < TAG_LEN {
            return None;
        }
        let plaintext = AeadContext::for_index(master_key, key, salt)?.decrypt(0, ciphertext.to_vec())?;
        let mut rest = &plaintext[..];
        let size = rest.try_get_u64().ok()?;
        let modified = rest.try_get_u64().ok()?;
        let timestamp = rest.try_get_u64().ok()?;
        let id = rest.split_off(..16)?.try_into().ok()?;
        let has_complete_headers = rest.try_get_u8().ok()? != 0;
        let head_len = rest.try_get_u32().ok()? as usize;
        let response_headers = Bytes::copy_from_slice(rest.split_off(..head_len)?);
        let version = ObjectVersion { id, size, modified, response_headers, has_complete_headers };
        let pieces = rest.try_get_u32().ok()?;
        let extent = |_| {
            let extent = Extent {
                start: rest.try_get_u64().ok()?,
                length: rest.try_get_u32().ok()?,
                piece: rest.split_off(..16)?.try_into().ok()?,
            };
            let Range { start, end } = extent.start..extent.start.checked_add(extent.length.into())?;
            (start < end && end <= size).then_some(extent)
        };
        let extents = (0..pieces).map(extent).collect::<Option<Extents>>()?;
        let mut retired = Vec::new();
        while !rest.is_empty() {
            retired.push((rest.try_get_u64().ok()?, rest.split_off(..16)?.try_into().ok()?));
        }
        Some(Self { version, created_at: timestamp, extents, obsolete_pieces: retired })
    }
}

/// Fuzz target: arbitrary bytes either fail to decode or yield exactly the index that was encrypted.
#[cfg(any(test, feature = "fuzzing"))]
#[allow(clippy::unwrap_used, reason = "a violated invariant should panic")]
pub mod fuzzing {
    use super::*;

    const KEY: CacheKey = CacheKey([7; 32]);

    pub(super) fn corpus_master_key() -> MasterEncryptionKey {
        MasterEncryptionKey::new(b"the key of the corpus")
    }

    /// Returns the index that is stored in the fuzz corpus.
    pub(in crate::bucket) fn sample_index() -> ObjectIndex {
        let head = Bytes::from_static(b"the head");
        let version = ObjectVersion {
            id: [2; 16],
            size: 9 << 20,
            modified: 5,
            response_headers: head,
            has_complete_headers: true,
        };
        let extent = |start: u64, piece| Extent { start: start << 20, length: 4 << 20, piece: [piece; 16] };
        ObjectIndex {
            version,
            created_at: 6,
            extents: [extent(0, 1), extent(5, 2)].into_iter().collect(),
            obsolete_pieces: vec![(7, [3; 16])],
        }
    }

    pub fn fuzz_index_decoding(bytes: &[u8]) {
        if let Some(decoded) = ObjectIndex::decode(bytes, &corpus_master_key(), KEY) {
            assert_eq!(decoded, sample_index());
        }
    }

    /// The fuzz corpus holds one index per format version. The current format must decode, and an older one
    /// must be a cache miss.
    #[test]
    fn decodes_current_format_and_rejects_old() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/stored-response/v2");
        let stored = std::fs::read(path).unwrap();
        assert_eq!(ObjectIndex::decode(&stored, &corpus_master_key(), KEY), Some(sample_index()));
        let v1 = std::fs::read(path.replace("v2", "v1")).unwrap();
        assert_eq!(ObjectIndex::decode(&v1, &corpus_master_key(), KEY), None);
    }
}

#[cfg(test)]
mod tests {
    use super::{fuzzing::*, *};

    const NOW: u64 = 10_000;

    fn extent(start: u64, length: u32, piece: u8) -> Extent {
        Extent { start, length, piece: [piece; 16] }
    }

    fn stored(extents: &[Extent]) -> IndexUpdate {
        IndexUpdate { added_extents: extents.to_vec(), lost_pieces: Vec::new() }
    }

    fn version(id: u8, modified: u64) -> ObjectVersion {
        ObjectVersion { id: [id; 16], modified, has_complete_headers: false, ..sample_index().version }
    }

    #[test]
    fn rejects_tampered_index_or_wrong_key() {
        let master_key = corpus_master_key();
        let key = CacheKey([7; 32]);
        let stored = sample_index().encode(&master_key, key).unwrap();
        assert_eq!(ObjectIndex::decode(&stored, &master_key, key), Some(sample_index()));
        for offset in 0..stored.len() {
            let mut changed = stored.clone();
            changed[offset] ^= 1;
            assert_eq!(ObjectIndex::decode(&changed, &master_key, key), None, "byte {offset}");
            assert_eq!(ObjectIndex::decode(&stored[..offset], &master_key, key), None, "{offset} bytes");
        }
        assert_eq!(ObjectIndex::decode(&stored, &master_key, CacheKey([8; 32])), None);
        assert_eq!(ObjectIndex::decode(&stored, &MasterEncryptionKey::new(b"another"), key), None);
    }

    #[test]
    fn largest_index_round_trips() {
        let max_pieces = Extents::max_pieces(u64::MAX) as u64;
        let extents = (0..max_pieces).map(|n| extent(n * 10, 10, 1)).collect();
        let head = vec![0; MAX_RESPONSE_HEADERS_BYTES].into();
        let version =
            ObjectVersion { size: max_pieces * 10, response_headers: head, ..sample_index().version };
        let retired = vec![(NOW, [9; 16]); MAX_OBSOLETE_PIECES];
        let largest = ObjectIndex { version, created_at: 0, extents, obsolete_pieces: retired };
        let encoded = largest.encode(&corpus_master_key(), CacheKey([1; 32])).unwrap();
        assert!(encoded.len() <= MAX_INDEX_BYTES, "{} bytes", encoded.len());
        assert_eq!(ObjectIndex::decode(&encoded, &corpus_master_key(), CacheKey([1; 32])), Some(largest));
    }

    #[test]
    fn merge_is_order_independent() {
        let first = extent(0, 10, 1);
        let second = extent(10, 10, 2);
        let new = || ObjectIndex::new(version(1, 5), NOW);
        let merge =
            |index: ObjectIndex, extent| index.merge(&version(1, 5), &stored(&[extent]), NOW, 0).unwrap();
        let merged = merge(merge(new(), first), second);
        assert_eq!(merged, merge(merge(new(), second), first));
        assert!(merged.extents.slices(0..20).is_some());
        // A piece that is already covered is ignored, and a larger piece replaces those it covers.
        assert_eq!(merge(merged.clone(), extent(5, 10, 3)), merged);
        let larger = merge(merged, extent(5, 30, 4));
        assert!(larger.extents.slices(0..35).is_some() && larger.references_piece(&[2; 16], NOW));
        assert!(!larger.references_piece(&[2; 16], NOW + OBSOLETE_PIECE_GRACE_PERIOD_SECS));
    }

    #[test]
    fn full_index_accepts_only_longer_pieces() {
        let small = ObjectVersion { size: 100, ..version(1, 5) };
        let max_pieces = Extents::max_pieces(100);
        let parts: Vec<_> = (0..=max_pieces as u64).map(|n| extent(n * 2, 1, n as u8)).collect();
        let merge =
            |index: ObjectIndex, extents: &[Extent]| index.merge(&small, &stored(extents), NOW, 0).unwrap();
        let full = merge(ObjectIndex::new(small.clone(), NOW), &parts);
        assert_eq!((full.extents.len(), full.extents.slices(0..1).is_some()), (max_pieces, true));
        let longer = merge(full.clone(), &[extent(60, 10, 98)]);
        assert_eq!((longer.extents.len(), longer.extents.slices(60..70).is_some()), (max_pieces, true));
        assert!(longer.references_piece(&[0; 16], NOW), "a client may still be reading the dropped piece");
        let replaced = merge(full, &[extent(0, 100, 99)]);
        assert_eq!((replaced.extents.len(), replaced.extents.slices(0..100).is_some()), (1, true));
    }

    #[test]
    fn newer_version_wins_with_grace_period() {
        let old = ObjectIndex::new(version(1, 5), NOW)
            .merge(&version(1, 5), &stored(&[extent(0, 10, 1)]), NOW, 0)
            .unwrap();
        let update = stored(&[extent(0, 10, 2)]);
        assert_eq!(
            old.clone().merge(&version(2, 4), &update, NOW, 10),
            None,
            "an older version should be rejected"
        );
        assert!(
            old.clone().merge(&version(2, 4), &update, NOW, 60).is_some(),
            "the origin may have reverted to the older version"
        );
        let new = old.merge(&version(2, 6), &update, NOW, 10).unwrap();
        assert_eq!((new.version.id, new.extents.len()), ([2; 16], 1));
        assert!(
            new.references_piece(&[1; 16], NOW + OBSOLETE_PIECE_GRACE_PERIOD_SECS - 1)
                && !new.references_piece(&[1; 16], NOW + OBSOLETE_PIECE_GRACE_PERIOD_SECS)
        );
    }

    #[test]
    fn merge_upgrades_head_and_drops_lost_pieces() {
        let old = ObjectIndex::new(version(1, 5), NOW)
            .merge(&version(1, 5), &stored(&[extent(0, 10, 1)]), NOW, 0)
            .unwrap();
        let complete = ObjectVersion {
            has_complete_headers: true,
            response_headers: Bytes::from_static(b"more"),
            ..version(1, 5)
        };
        let new = old.merge(&complete, &IndexUpdate::default(), NOW, 0).unwrap();
        assert_eq!((&new.version, new.extents.len()), (&complete, 1));
        let lost = IndexUpdate { added_extents: vec![extent(0, 10, 2)], lost_pieces: vec![[1; 16]] };
        let repaired = new.merge(&version(1, 5), &lost, NOW, 0).unwrap();
        assert_eq!(repaired.version, complete);
        assert_eq!(repaired.extents, [extent(0, 10, 2)].into_iter().collect());
    }
}
