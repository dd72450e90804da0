//! Polls the mounted directory, or a single file, every second and reports content changes.
//!
//! The kubelet atomically swaps a symlink to a new directory, so a read by path sees either the old or the
//! new version. A file written in place is only read once it stops changing, because a truncated list is
//! still valid YAML. Changes are detected by content instead of modification time, since the file is small
//! and only its content matters.

use std::{
    fs,
    hash::{DefaultHasher, Hasher},
    io::{self, Read},
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use sidecar_base::watched_file::{StableReader, open_regular_file, poll_until, read_limited};
use tokio::sync::mpsc;

use super::{ConfigDocument, ConfigOrigin, ConfigUpdate, newest_supported_key};
use crate::config::MAX_CONFIG_BYTES;

/// Sends the initial content and every change to `updates`, until the receiver is dropped.
pub async fn watch(path: PathBuf, updates: mpsc::Sender<ConfigUpdate>) {
    let mut reader = StableReader::for_startup();
    let mut last_state = None;
    let mut last_hash = None;
    poll_until(move || {
        if updates.is_closed() {
            return ControlFlow::Break(());
        }
        let file = find_config_file(&path).ok().flatten();
        let read_if_changed = || {
            let hash = file.as_deref().and_then(|file| hash_content(file).ok());
            (hash.is_none() || hash != last_hash).then(|| (hash, read(&path)))
        };
        let Some((hash, update)) = reader.read(file.as_slice(), read_if_changed).flatten() else {
            return ControlFlow::Continue(());
        };
        last_hash = hash.filter(|_| matches!(update, ConfigUpdate::Found { .. }));
        let state = match &update {
            ConfigUpdate::Found { document, .. } => (true, document.fingerprint()),
            ConfigUpdate::Missing { .. } => (false, 0),
        };
        if last_state.replace(state) == Some(state) || updates.blocking_send(update).is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })
    .await;
}

/// Hashes a file in small pieces. Polls move between threads, and each would keep a buffer for the whole file.
fn hash_content(path: &Path) -> io::Result<u64> {
    let mut file = open_regular_file(path)?.0.take(MAX_CONFIG_BYTES as u64 + 1);
    let mut hasher = DefaultHasher::new();
    let mut buffer = [0; 4096];
    while let count @ 1.. = file.read(&mut buffer)? {
        hasher.write(&buffer[..count]);
    }
    Ok(hasher.finish())
}

/// Reads the file at `path`, or the newest supported version if `path` is a directory.
pub fn read(path: &Path) -> ConfigUpdate {
    let missing =
        |missing: String| ConfigUpdate::Missing { origin: ConfigOrigin::File, description: missing };
    match find_config_file(path) {
        // Read one byte past the limit, so that validation can detect an oversized file.
        Ok(Some(file)) => match read_limited(&file, MAX_CONFIG_BYTES as u64) {
            Ok(bytes) => {
                let document = ConfigDocument { name: file.display().to_string(), bytes };
                ConfigUpdate::Found { origin: ConfigOrigin::File, document }
            }
            Err(error) => missing(format!("{}: {error}", file.display())),
        },
        Ok(None) => {
            let key = crds::names::config_key(crds::config::BASE_CONFIG_VERSION);
            missing(format!("{} in {}, which is the policy's ConfigMap", key, path.display()))
        }
        Err(error) => missing(format!("{}: {error}", path.display())),
    }
}

fn find_config_file(path: &Path) -> io::Result<Option<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(Some(path.to_owned()));
    }
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        names.extend(entry?.file_name().into_string().ok());
    }
    Ok(newest_supported_key(names.iter().map(String::as_str)).map(|name| path.join(name)))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_fresh_file_before_second_poll() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sidecar.yaml");
        fs::write(&path, "tcp: []\n").unwrap();
        let (sender, mut updates) = mpsc::channel(1);
        let start = Instant::now();
        tokio::spawn(watch(path, sender));
        assert!(matches!(updates.recv().await, Some(ConfigUpdate::Found { .. })));
        assert!(start.elapsed() < sidecar_base::watched_file::FILE_POLL_INTERVAL, "{:?}", start.elapsed());
    }
}
