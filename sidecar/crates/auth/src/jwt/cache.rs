//! Per-thread cache of verified tokens. Verifying a signature costs more than the rest of the request.
//!
//! The cache stores digests, never tokens. An entry is valid until the token expires or the key set changes.
//! When the young generation is full, entries unused since the last rotation are evicted.

use std::{collections::HashMap, mem, sync::Arc};

use super::{AuthorizedClient, key_set::KeySet};

/// Maximum number of tokens in each of the cache's two generations (young and old).
const TOKENS_PER_GENERATION: usize = 512;

/// The cached result of verifying a token.
#[derive(Debug, Clone)]
pub(super) struct VerifiedToken {
    /// Expiry time, including leeway, in seconds since the Unix epoch.
    pub(super) expires_at: u64,
    /// `None` if no rule allows the client.
    pub(super) client: Option<AuthorizedClient>,
}

/// The verified tokens of one listener on one thread.
#[derive(Debug, Default)]
pub struct TokenCache {
    keys: Option<Arc<KeySet>>,
    young_generation: HashMap<[u8; 32], VerifiedToken>,
    old_generation: HashMap<[u8; 32], VerifiedToken>,
}

/// The key set that a token was checked against.
#[derive(Debug)]
pub(crate) struct KeySetSnapshot(pub(super) Option<Arc<KeySet>>);

impl TokenCache {
    /// Empties the cache. Called when the rules or the issuer may have changed.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the key set used for the most recent lookup.
    pub(crate) fn key_set_snapshot(&self) -> KeySetSnapshot {
        KeySetSnapshot(self.keys.clone())
    }

    pub(super) fn get(&mut self, keys: &Arc<KeySet>, digest: &[u8; 32], now: u64) -> Option<VerifiedToken> {
        if !self.keys.as_ref().is_some_and(|cached| Arc::ptr_eq(cached, keys)) {
            *self = Self { keys: Some(Arc::clone(keys)), ..Self::default() };
            return None;
        }
        if let Some(cached) = self.young_generation.get(digest) {
            return Some(cached.clone()).filter(|cached| now < cached.expires_at);
        }
        let cached = self.old_generation.remove(digest).filter(|cached| now < cached.expires_at)?;
        self.insert(*digest, cached.clone());
        Some(cached)
    }

    pub(super) fn insert(&mut self, digest: [u8; 32], cached: VerifiedToken) {
        if self.young_generation.len() >= TOKENS_PER_GENERATION {
            self.old_generation = mem::take(&mut self.young_generation);
        }
        self.young_generation.insert(digest, cached);
    }
}

#[cfg(test)]
mod tests {
    use sidecar_base::watched_file::sha256_digest;

    use super::*;

    fn keys() -> Arc<KeySet> {
        let set = br#"{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}"#;
        Arc::new(KeySet::from_json(set).unwrap())
    }

    fn token_digest(number: usize) -> [u8; 32] {
        sha256_digest(&number.to_ne_bytes())
    }

    fn entry(expires_at: u64) -> VerifiedToken {
        VerifiedToken { expires_at, client: None }
    }

    #[test]
    fn expiry_or_key_change_invalidates_entry() {
        let (mut cache, keys, other_keys) = (TokenCache::default(), keys(), keys());
        assert!(cache.get(&keys, &token_digest(1), 0).is_none());
        cache.insert(token_digest(1), entry(100));
        assert!(cache.get(&keys, &token_digest(1), 99).is_some());
        assert!(cache.get(&keys, &token_digest(1), 100).is_none());
        assert!(cache.get(&other_keys, &token_digest(1), 99).is_none());
        assert!(cache.get(&keys, &token_digest(1), 99).is_none(), "a key set change must clear the cache");
    }

    #[test]
    fn stays_bounded_and_keeps_hot_entries() {
        let mut cache = TokenCache::default();
        let keys = keys();
        cache.get(&keys, &token_digest(0), 0);
        cache.insert(token_digest(0), entry(100));
        for other in 1..10 * TOKENS_PER_GENERATION {
            cache.insert(token_digest(other), entry(100));
            assert!(cache.get(&keys, &token_digest(0), 0).is_some());
            assert!(cache.young_generation.len() + cache.old_generation.len() <= 2 * TOKENS_PER_GENERATION);
        }
        assert!(cache.get(&keys, &token_digest(1), 0).is_none());
    }
}
