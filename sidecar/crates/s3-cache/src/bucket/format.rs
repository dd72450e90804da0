//! Encryption and block layout of stored pieces. Performs no I/O.
//!
//! A piece holds part of an object's body in 256 KiB blocks and nothing else, so any range of it can be read
//! with one request.
//!
//! Each block is encrypted with AES-256-GCM. The key is derived with HKDF-SHA-256 from the cache's master key
//! (`sealKeyFile`) and the piece's random name. The nonce is the block number. The associated data is the
//! object's key, its version and the piece's position. Any modification, move or truncation is therefore
//! detected, and the affected data is never served.

use std::ops::Range;

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk, Salt},
};

use super::extents::Extent;
use crate::{CacheKey, VersionId};

pub(super) const TAG_LEN: usize = MAX_TAG_LEN;
/// Plaintext size of every block except the last.
pub(super) const BLOCK_SIZE: usize = 256 << 10;

/// The master key from which the encryption keys of all objects in a cache are derived. The configuration
/// calls it the seal key.
pub(super) struct MasterEncryptionKey {
    secret: Prk,
    /// A public ID for this encryption key. It keeps objects that were encrypted with different keys
    /// apart in the bucket.
    pub(super) id: String,
}

impl MasterEncryptionKey {
    /// Derives the key from a high-entropy secret.
    pub(super) fn new(key_material: &[u8]) -> Self {
        let secret = Salt::new(HKDF_SHA256, b"sidecar cache 1").extract(key_material);
        let mut id = [0; 32];
        if let Ok(derived) = secret.expand(&[b"key id"], HKDF_SHA256) {
            // Cannot fail: the buffer has the algorithm's output length.
            let _ = derived.fill(&mut id);
        }
        let id = id[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        Self { secret, id }
    }

    /// Derives the key for a single stored object. `name` is random, which makes the key unique.
    fn derive_key(&self, purpose: &[u8], name: &[u8]) -> Option<LessSafeKey> {
        let purpose = [purpose, name];
        let derived = self.secret.expand(&purpose, &AES_256_GCM).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(derived)))
    }
}

/// The key and associated data for the blocks of one piece or index.
pub(super) struct AeadContext {
    key: LessSafeKey,
    aad: Vec<u8>,
}

impl AeadContext {
    /// Returns `None` if key derivation fails, which cannot happen with the lengths used here.
    pub(super) fn for_piece(
        master_key: &MasterEncryptionKey,
        key: CacheKey,
        version: VersionId,
        extent: &Extent,
    ) -> Option<Self> {
        let position = [extent.start.to_be_bytes(), u64::from(extent.length).to_be_bytes()].concat();
        let aad = [&key.0[..], &version, &position].concat();
        Some(Self { key: master_key.derive_key(b"piece", &extent.piece)?, aad })
    }

    pub(super) fn for_index(master_key: &MasterEncryptionKey, key: CacheKey, name: &[u8]) -> Option<Self> {
        Some(Self { key: master_key.derive_key(b"index", name)?, aad: key.0.to_vec() })
    }

    /// Encrypts a block in place and appends its tag.
    pub(super) fn encrypt(&self, block_number: u64, block: &mut Vec<u8>) -> Option<()> {
        self.key.seal_in_place_append_tag(nonce(block_number), Aad::from(&self.aad), block).ok()
    }

    /// Decrypts a block in place and strips its tag. Returns `None` if authentication fails.
    pub(super) fn decrypt(&self, block_number: u64, mut block: Vec<u8>) -> Option<Vec<u8>> {
        let length =
            self.key.open_in_place(nonce(block_number), Aad::from(&self.aad), &mut block).ok()?.len();
        block.truncate(length);
        Some(block)
    }
}

/// Builds the nonce for a block. It is unique because each key encrypts one object, in which each block
/// number occurs once.
fn nonce(block_number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&block_number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Describes one block of a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BlockLayout {
    pub(super) block_number: u64,
    /// Stored size, including the tag.
    pub(super) encrypted_len: usize,
    /// The requested range within the decrypted block.
    pub(super) requested_range: Range<usize>,
}

/// Returns the stored size of a piece with `length` bytes of plaintext.
pub(super) fn encrypted_len(length: u32) -> u64 {
    u64::from(length) + u64::from(length.div_ceil(BLOCK_SIZE as u32)) * TAG_LEN as u64
}

/// Returns the blocks that overlap `part` of a piece, in order.
pub(super) fn blocks_in_range(
    length: u32,
    part: Range<u32>,
) -> impl DoubleEndedIterator<Item = BlockLayout> + ExactSizeIterator {
    let block = BLOCK_SIZE as u32;
    let numbers = if part.is_empty() { 0..0 } else { part.start / block..part.end.div_ceil(block) };
    numbers.map(move |number| {
        let start = number * block;
        let end = length.min((number + 1) * block);
        let relative = |offset: u32| (offset.clamp(start, end) - start) as usize;
        BlockLayout {
            block_number: number.into(),
            encrypted_len: (end - start) as usize + TAG_LEN,
            requested_range: relative(part.start)..relative(part.end),
        }
    })
}

/// Returns the range of stored bytes needed to decrypt `part` of a piece. `part` must not be empty.
pub(super) fn encrypted_range(length: u32, part: &Range<u32>) -> Range<u64> {
    let block = BLOCK_SIZE as u32;
    let sealed = (BLOCK_SIZE + TAG_LEN) as u64;
    let end = u64::from(part.end.div_ceil(block)) * sealed;
    u64::from(part.start / block) * sealed..end.min(encrypted_len(length))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index};

    use super::*;

    const KEY: CacheKey = CacheKey([1; 32]);

    fn seal_key() -> MasterEncryptionKey {
        MasterEncryptionKey::new(b"the key of the corpus")
    }

    fn extent(length: usize) -> Extent {
        Extent { start: 7, length: length as u32, piece: [3; 16] }
    }

    fn body(size: usize) -> Vec<u8> {
        (0..size).map(|n| (n ^ (n >> 8)) as u8).collect()
    }

    fn encrypt_piece(body: &[u8]) -> Vec<u8> {
        let cipher = AeadContext::for_piece(&seal_key(), KEY, [2; 16], &extent(body.len())).unwrap();
        let mut piece = Vec::new();
        for (number, block) in (0..).zip(body.chunks(BLOCK_SIZE)) {
            let mut block = block.to_vec();
            cipher.encrypt(number, &mut block).unwrap();
            piece.extend(block);
        }
        piece
    }

    /// Decrypts `part`, stopping at the first block that fails authentication.
    fn decrypt_range(piece: &[u8], length: usize, part: Range<usize>) -> Vec<u8> {
        let cipher = AeadContext::for_piece(&seal_key(), KEY, [2; 16], &extent(length)).unwrap();
        let length = length as u32;
        let part = part.start as u32..part.end as u32;
        if part.is_empty() {
            return Vec::new();
        }
        let stored_range = encrypted_range(length, &part);
        let mut rest = &piece[stored_range.start as usize..stored_range.end as usize];
        let mut decrypted = Vec::new();
        for block in blocks_in_range(length, part) {
            let (sealed, next) = rest.split_at(block.encrypted_len);
            let Some(plaintext) = cipher.decrypt(block.block_number, sealed.to_vec()) else { break };
            decrypted.extend_from_slice(&plaintext[block.requested_range]);
            rest = next;
        }
        decrypted
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn any_range_round_trips(size in 1..3 * BLOCK_SIZE, start in any::<Index>(), end in any::<Index>()) {
            let start = start.index(size + 1);
            let end = end.index(size + 1);
            let part = start.min(end)..start.max(end);
            let body = body(size);
            let piece = encrypt_piece(&body);
            prop_assert_eq!(piece.len() as u64, encrypted_len(size as u32));
            prop_assert!(decrypt_range(&piece, size, part.clone()) == body[part]);
        }

        #[test]
        fn any_bit_flip_is_detected(size in 1..3 * BLOCK_SIZE, at in any::<Index>(), bit in 0..8) {
            let body = body(size);
            let mut piece = encrypt_piece(&body);
            let at = at.index(piece.len());
            piece[at] ^= 1u8 << bit;
            let decrypted = decrypt_range(&piece, size, 0..size);
            prop_assert!(body.starts_with(&decrypted) && decrypted.len() < size);
        }
    }

    #[test]
    fn piece_is_bound_to_object_and_position() {
        let master_key = seal_key();
        let other_key = MasterEncryptionKey::new(b"another");
        let piece = encrypt_piece(b"body");
        let original = extent(4);
        let decrypts = |master_key, key, version, extent: Extent| {
            AeadContext::for_piece(master_key, key, version, &extent)
                .unwrap()
                .decrypt(0, piece.clone())
                .is_some()
        };
        assert!(decrypts(&master_key, KEY, [2; 16], original));
        for (case, is_decrypted) in [
            ("another seal key", decrypts(&other_key, KEY, [2; 16], original)),
            ("another object", decrypts(&master_key, CacheKey([2; 32]), [2; 16], original)),
            ("another version", decrypts(&master_key, KEY, [3; 16], original)),
            ("another offset", decrypts(&master_key, KEY, [2; 16], Extent { start: 8, ..original })),
            ("another length", decrypts(&master_key, KEY, [2; 16], Extent { length: 5, ..original })),
            ("another name", decrypts(&master_key, KEY, [2; 16], Extent { piece: [4; 16], ..original })),
        ] {
            assert!(!is_decrypted, "{case}");
        }
    }

    #[test]
    fn key_id_is_stable() {
        // Changing the ID would orphan all stored objects.
        assert_eq!(&seal_key().id, "fc66cc4256f6b669");
    }
}
