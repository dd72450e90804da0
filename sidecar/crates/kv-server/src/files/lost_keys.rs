//! Keeps a rendered file when the store has lost the keys behind it.
//!
//! An empty prefix and a key with a default both render without an error. To tell a loss from a deletion, one
//! key of each source is recorded, and the next store is asked what became of it.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use futures::{StreamExt, future::pending, stream::BoxStream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sidecar_base::{problem::Problem, watched_file::sha256_digest};
use sidecar_core::state::{StateDir, TEMPLATE_KEYS_FILE};

use super::{source::KeyValueSource, target::Digest};
use crate::{KeyListing, PreviouslySeenKey};

/// A key or prefix that a template reads, and one key that it currently has.
pub(super) type SourceSample = (String, Option<String>);

/// A key for each source that had data.
type UsedKeys = BTreeMap<String, UsedKey>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct UsedKey {
    key: String,
    existed_at_millis: Option<u64>,
}

/// The keys that each template was rendered from, by the file's full path.
pub(super) struct TemplateKeys {
    state_dir: Arc<StateDir>,
    files: Mutex<BTreeMap<String, UsedKeys>>,
}

/// The file that was on disk when a template started to watch its sources.
pub(super) struct PreviousFile {
    pub(super) digest: Option<Digest>,
    pub(super) modified_at_millis: Option<u64>,
}

/// Decides whether a template's output may replace the previous file.
pub(super) struct LostKeyGuard {
    records: Arc<TemplateKeys>,
    store: Arc<dyn KeyValueSource>,
    path: String,
    /// `None` once nothing is left to protect.
    previous: Option<PreviousFile>,
    /// The sources that had data for the previous file and none since. `None` if there is no record.
    awaited: Option<UsedKeys>,
    used: UsedKeys,
    /// Watches the key that holds the file back, because a peer may still report its deletion.
    lost_key_listings: Option<BoxStream<'static, KeyListing>>,
}

impl TemplateKeys {
    pub(super) fn load(state_dir: Arc<StateDir>) -> Arc<Self> {
        let saved =
            state_dir.load_file(TEMPLATE_KEYS_FILE).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Arc::new(Self { state_dir, files: Mutex::new(saved.unwrap_or_default()) })
    }

    /// Forgets the files that are not in `paths`.
    pub(super) fn retain(&self, paths: &[String]) {
        self.files.lock().retain(|path, _| paths.contains(path));
    }

    fn save(&self, path: &str, keys: UsedKeys) {
        let mut files = self.files.lock();
        if files.insert(path.to_owned(), keys.clone()) != Some(keys)
            && let Ok(bytes) = serde_json::to_vec(&*files)
        {
            self.state_dir.save_file(TEMPLATE_KEYS_FILE, &bytes);
        }
    }
}

impl LostKeyGuard {
    pub(super) fn new(
        records: Arc<TemplateKeys>,
        store: Arc<dyn KeyValueSource>,
        path: String,
        previous: Option<PreviousFile>,
    ) -> Self {
        let awaited = records.files.lock().get(&path).cloned();
        Self { records, store, path, previous, awaited, used: UsedKeys::new(), lost_key_listings: None }
    }

    /// Returns the reason to keep the previous file instead of `content`, or else records the keys in use.
    pub(super) async fn check(&mut self, samples: Vec<SourceSample>, content: &[u8]) -> Result<(), Problem> {
        self.lost_key_listings = None;
        if let Some(source) = self.find_lost_source(&samples, content).await {
            let message = format!("the store may have lost {source} in a restart");
            return Err(Problem::new(message, "write it again, or delete the file to render it anew"));
        }
        self.previous = None;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let existed_at_millis = now.and_then(|now| now.as_millis().try_into().ok());
        let used = samples.into_iter().filter_map(|(source, key)| {
            let key = key?;
            let unchanged = self.used.get(&source).filter(|used| used.key == key).cloned();
            Some((source, unchanged.unwrap_or(UsedKey { key, existed_at_millis })))
        });
        self.used = used.collect();
        self.records.save(&self.path, self.used.clone());
        Ok(())
    }

    /// Waits until the key that holds the file back is known to be deleted.
    pub(super) async fn wait_for_deletion(&mut self) {
        while let Some(listings) = &mut self.lost_key_listings
            && let Some(listing) = listings.next().await
        {
            if !listing.deleted_keys.is_empty() {
                return;
            }
        }
        pending().await
    }

    async fn find_lost_source(&mut self, samples: &[SourceSample], content: &[u8]) -> Option<String> {
        let previous = self.previous.as_ref().filter(|file| file.digest != Some(sha256_digest(content)))?;
        let missing: UsedKeys = match &mut self.awaited {
            Some(awaited) => {
                awaited.retain(|source, _| samples.iter().any(|(name, key)| name == source && key.is_none()));
                awaited.clone()
            }
            // Without a record, a source may always have been empty. Any data then ends the wait.
            None if samples.iter().any(|(_, key)| key.is_some()) => return None,
            None => {
                let existed_at_millis = previous.modified_at_millis;
                samples
                    .iter()
                    .map(|(source, _)| (source.clone(), UsedKey { key: source.clone(), existed_at_millis }))
                    .collect()
            }
        };
        for (source, UsedKey { key, existed_at_millis }) in missing {
            let mut listings =
                self.store.watch_prefix(&source, [PreviouslySeenKey { key, existed_at_millis }].into(), 1);
            if listings.next().await.is_none_or(|listing| listing.deleted_keys.is_empty()) {
                self.lost_key_listings = Some(listings);
                return Some(source);
            }
        }
        None
    }
}
