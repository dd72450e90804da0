//! State that persists across restarts: the last good configuration and backend sets, the list of files
//! written for the application, and the key-value store's clock and the key of its volume. Files are replaced
//! atomically.
//!
//! Persistence is best effort: a write failure is logged once, and an unreadable file is treated as missing.

use std::{
    collections::HashSet,
    fs,
    io::{self, Write},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
};

use crds::units::{Address, FilePath};
use serde::{Deserialize, Serialize};
use sidecar_base::disk::{self, Directory};

use crate::balance::Endpoint;

/// Maximum size of a state file. For comparison, a pod's whole state volume holds 16 MiB.
const MAX_FILE_SIZE: u64 = 1024 * 1024 + 64 * 1024;
/// Maximum number of backend sets to persist. The listeners of one pod rarely use this many sources.
const MAX_BACKEND_SETS: usize = 1024;
pub const CONFIG_FILE: &str = "config.yaml";
/// Permissions of state files. Only the sidecar reads them.
const FILE_MODE: u32 = 0o600;
const MANAGED_FILES_LIST_FILE: &str = "files.json";
/// The mesh's access rules, which can be newer than the last good configuration.
pub const MESH_ACCESS_FILE: &str = "mesh-access.json";
pub const MESH_LOOKUPS_FILE: &str = "mesh-lookups.jsonl";
pub const TEMPLATE_KEYS_FILE: &str = "template-keys.json";
const KV_CLOCK_FILE: &str = "kv.clock";
pub const KV_VOLUME_KEY_FILE: &str = "kv.key";
const BACKEND_SET_FILE_PREFIX: &str = "set-";

/// An optional directory for state that persists across restarts.
#[derive(Debug, Default, derive_ctor::ctor)]
pub struct StateDir {
    /// If `None`, nothing is persisted.
    path: Option<PathBuf>,
    #[ctor(default)]
    write_failed: AtomicBool,
}

/// A backend set as stored on disk. File names are hashes of the key, so the full `key` is stored to detect
/// collisions.
#[derive(Debug, Serialize, Deserialize)]
struct PersistedBackendSet {
    key: String,
    /// Each endpoint's address and whether it was terminating.
    endpoints: Vec<(Address, bool)>,
}

impl StateDir {
    /// Creates the directory, for callers that need it before the first save.
    pub fn create_dir(&self) {
        if let Some(path) = &self.path {
            self.record_write_result(fs::create_dir_all(path));
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.path.is_some()
    }

    pub(crate) fn save_backend_set(&self, key: &str, endpoints: &[Endpoint]) {
        // Store each alternate address as a separate endpoint. After a restart, the next DNS lookup groups
        // the addresses of each server again.
        let endpoints = endpoints
            .iter()
            .flat_map(|endpoint| endpoint.addresses().map(|address| (address.clone(), endpoint.terminating)))
            .collect();
        if let Ok(bytes) = serde_json::to_vec(&PersistedBackendSet { key: key.to_owned(), endpoints }) {
            self.save_file(&backend_set_file_name(key), &bytes);
        }
    }

    pub(crate) fn load_backend_set(&self, key: &str) -> Option<Vec<Endpoint>> {
        let persisted: PersistedBackendSet =
            serde_json::from_slice(&self.load_file(&backend_set_file_name(key))?).ok()?;
        let endpoints = persisted.endpoints.into_iter();
        (persisted.key == key).then(|| {
            endpoints
                .map(|(address, terminating)| Endpoint { terminating, ..Endpoint::new(address) })
                .collect()
        })
    }

    /// Saves the directory and path of each file that the sidecar maintains for the application.
    pub fn save_managed_files(&self, files: &[(String, FilePath)]) {
        if let Ok(bytes) = serde_json::to_vec(files) {
            self.save_file(MANAGED_FILES_LIST_FILE, &bytes);
        }
    }

    /// Loads the list of files that the sidecar maintains for the application, or `None` if no readable list
    /// was saved.
    pub fn load_managed_files(&self) -> Option<Vec<(String, FilePath)>> {
        let files: Vec<(String, String)> =
            serde_json::from_slice(&self.load_file(MANAGED_FILES_LIST_FILE)?).ok()?;
        let parse = |(directory, path)| Some((directory, FilePath::from_relative_path(path)?));
        Some(files.into_iter().filter_map(parse).collect())
    }

    /// Saves an upper bound for the key-value store's clock, in milliseconds since the Unix epoch. The caller
    /// must save a new bound before the clock reaches this one.
    pub fn save_kv_clock_upper_bound(&self, bound: u64) {
        self.save_file(KV_CLOCK_FILE, bound.to_string().as_bytes());
    }

    pub fn load_kv_clock_upper_bound(&self) -> Option<u64> {
        String::from_utf8(self.load_file(KV_CLOCK_FILE)?).ok()?.parse().ok()
    }

    /// Removes backend sets that are not in `keys`, and temporary files left by interrupted writes.
    pub fn prune_unused_files(&self, keys: &[String]) {
        let Some(path) = &self.path else { return };
        let retained: HashSet<String> =
            keys.iter().take(MAX_BACKEND_SETS).map(|key| backend_set_file_name(key)).collect();
        let Ok(entries) = fs::read_dir(path) else { return };
        for name in entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()) {
            if name.starts_with(BACKEND_SET_FILE_PREFIX) && !retained.contains(&name) {
                self.record_write_result(fs::remove_file(path.join(name)));
            }
        }
        self.record_write_result(
            Directory::open(path).and_then(|directory| directory.remove_stale_temp_files()),
        );
    }

    pub fn save_file(&self, name: &str, bytes: &[u8]) {
        let Some(path) = &self.path else { return };
        if bytes.len() as u64 <= MAX_FILE_SIZE {
            let created = fs::create_dir_all(path);
            let write = || disk::replace(&path.join(name), FILE_MODE, |file| file.write_all(bytes));
            self.record_write_result(created.and_then(|()| write()));
        }
    }

    pub fn load_file(&self, name: &str) -> Option<Vec<u8>> {
        let path = self.path.as_ref()?.join(name);
        let within_limit = fs::metadata(&path).ok()?.len() <= MAX_FILE_SIZE;
        if within_limit { fs::read(path).ok() } else { None }
    }

    fn record_write_result(&self, result: io::Result<()>) {
        match result {
            Ok(()) => self.write_failed.store(false, Ordering::Relaxed),
            Err(error) if !self.write_failed.swap(true, Ordering::Relaxed) => {
                tracing::warn!(%error, path = ?self.path, "failed to persist the last good state; a restart will begin without it");
            }
            Err(_) => {}
        }
    }
}

/// Hashes `key` with FNV-1a, which is stable, so that later releases find the same file.
fn backend_set_file_name(key: &str) -> String {
    let hash = key.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    format!("{BACKEND_SET_FILE_PREFIX}{hash:016x}.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saves_loads_and_prunes_state() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::new(Some(directory.path().join("state")));
        let endpoints = vec![
            Endpoint::new("10.0.0.1:80".parse::<Address>().unwrap()),
            Endpoint { terminating: true, ..Endpoint::new("[fd00::1]:80".parse::<Address>().unwrap()) },
        ];
        assert_eq!(state.load_backend_set("a"), None);
        state.save_backend_set("a", &endpoints);
        state.save_backend_set("b", &[]);
        state.save_file(CONFIG_FILE, b"http: []");
        assert_eq!(state.load_backend_set("a"), Some(endpoints));
        assert_eq!(state.load_backend_set("b"), Some(vec![]));
        assert_eq!(state.load_file(CONFIG_FILE).as_deref(), Some(b"http: []".as_slice()));

        state.prune_unused_files(&["b".to_owned()]);
        assert_eq!(state.load_backend_set("a"), None);
        assert_eq!(state.load_backend_set("b"), Some(vec![]));
        assert!(state.load_file(CONFIG_FILE).is_some());

        assert_eq!(state.load_managed_files(), None);
        let files = vec![("/config".to_owned(), "a/b".parse().unwrap())];
        state.save_managed_files(&files);
        assert_eq!(state.load_managed_files(), Some(files));

        assert_eq!(state.load_kv_clock_upper_bound(), None);
        state.save_kv_clock_upper_bound(1_800_000_000_000);
        assert_eq!(state.load_kv_clock_upper_bound(), Some(1_800_000_000_000));
    }

    #[test]
    fn corrupt_file_is_treated_as_missing() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::new(Some(directory.path().to_owned()));
        state.save_backend_set("a", &[]);
        fs::write(directory.path().join(backend_set_file_name("a")), b"{\"key\":\"a\",\"endpo").unwrap();
        assert_eq!(state.load_backend_set("a"), None);
    }
}
