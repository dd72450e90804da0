//! The scripts that clients can run by their digest.

use std::{
    collections::{HashMap, VecDeque},
    rc::Rc,
};

use ring::digest::SHA1_FOR_LEGACY_USE_ONLY;

/// Beyond this size, the oldest scripts are dropped. Clients send a script again when they get `NOSCRIPT`.
const MAX_BYTES: usize = 2 << 20;
const OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct ScriptCache {
    sources: HashMap<String, Rc<[u8]>>,
    /// The digests, from the oldest to the newest.
    order: VecDeque<String>,
    bytes: usize,
    /// The Lua state that has compiled the scripts, and the functions that run them.
    pub(super) interpreter: Option<(mlua::Lua, mlua::Table)>,
}

impl ScriptCache {
    pub(super) fn get(&self, digest: &[u8]) -> Option<Rc<[u8]>> {
        self.sources.get(&str::from_utf8(digest).ok()?.to_ascii_lowercase()).cloned()
    }

    /// Returns the digest of the script.
    pub(super) fn insert(&mut self, source: &[u8]) -> String {
        let digest = digest(source);
        if !self.sources.contains_key(&digest) {
            self.bytes += source.len() + OVERHEAD_BYTES;
            while self.bytes > MAX_BYTES
                && let Some(oldest) = self.order.pop_front()
            {
                self.bytes -= self.sources.remove(&oldest).map_or(0, |source| source.len() + OVERHEAD_BYTES);
            }
            self.sources.insert(digest.clone(), source.into());
            self.order.push_back(digest.clone());
        }
        digest
    }
}

pub(super) fn digest(source: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, source))
}
