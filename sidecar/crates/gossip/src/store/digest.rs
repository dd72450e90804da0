//! Keyed hashing. Without the key, an attacker cannot craft entries whose digests collide or that all fall
//! into one branch of the trie.

use siphasher::{sip::SipHasher24, sip128::SipHasher24 as SipHasher24Wide};

use crate::version::Version;

/// The wrapping sum of entry hashes. Addition makes it independent of order and allows constant-time updates.
pub(crate) type Digest = u128;

#[derive(Debug, Clone, Default)]
pub(crate) struct Digester {
    hasher64: SipHasher24,
    hasher128: SipHasher24Wide,
}

impl Digester {
    pub(crate) fn new(key: &[u8; 16]) -> Self {
        Self { hasher64: SipHasher24::new_with_key(key), hasher128: SipHasher24Wide::new_with_key(key) }
    }

    /// Hashes a key or a value. A key's hash determines its position in the trie.
    pub(crate) fn hash(&self, bytes: &[u8]) -> u64 {
        self.hasher64.hash(bytes)
    }

    pub(crate) fn entry_digest(&self, key_hash: u64, version: Version) -> Digest {
        let words = [key_hash, version.timestamp.0, version.boot_id, version.content_hash];
        self.hasher128.hash(words.map(u64::to_le_bytes).as_flattened()).as_u128()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Timestamp;

    /// Nodes on different releases only converge if their hashes match. The first test vector is from the
    /// SipHash authors.
    #[test]
    fn hashes_are_stable_across_releases() {
        let digester = Digester::new(&std::array::from_fn(|byte| byte as u8));
        let input: [u8; 15] = std::array::from_fn(|byte| byte as u8);
        assert_eq!(digester.hash(&input), 0xa129_ca61_49be_45e5);
        assert_eq!(
            digester.entry_digest(1, Version::for_value(Timestamp(2), 3, 4)),
            25_750_036_721_738_721_899_955_615_575_322_447_013
        );
    }
}
