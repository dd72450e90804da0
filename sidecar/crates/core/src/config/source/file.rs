//! Watches the mounted directory, or a single file, and reports content changes.
//!
//! The kubelet atomically swaps a symlink to a new directory, so a read by path sees either the old or the
//! new version. A file written in place is only read once it stops changing, because a truncated list is
//! still valid YAML.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use sidecar_base::watched_file::{FileMonitor, StableReader, read_limited, run_poll};
use tokio::sync::mpsc;

use super::{ConfigDocument, ConfigOrigin, ConfigUpdate};
use crate::config::MAX_CONFIG_BYTES;

/// Sends the initial content and every change to `updates`, until the receiver is dropped.
pub async fn watch(path: PathBuf, updates: mpsc::Sender<ConfigUpdate>) {
    let mut monitor = FileMonitor::for_injected_files();
    let mut reader = StableReader::for_startup();
    let mut file = None;
    let mut last_state = None;
    while !updates.is_closed() {
        monitor.tick().await;
        if !monitor.needs_poll([&path].into_iter().chain(&file).cloned().collect()).await {
            continue;
        }
        let path = path.clone();
        let poll = move || {
            let file = find_config_file(&path).ok().flatten();
            (reader.read(file.as_slice(), || read(&path)), file, reader)
        };
        let Some(polled) = run_poll(poll).await else { return };
        let update;
        (update, file, reader) = polled;
        let Some(update) = update else { continue };
        let state = match &update {
            ConfigUpdate::Found { document, .. } => Some(document.fingerprint()),
            ConfigUpdate::Missing { .. } => None,
        };
        if last_state.replace(state) != Some(state) && updates.send(update).await.is_err() {
            return;
        }
    }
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
        Ok(None) => missing(format!(
            "{} in {}, which is the policy's ConfigMap",
            crds::names::CONFIG_KEY,
            path.display()
        )),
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
    Ok(crds::names::newest_config_key(names.iter().map(String::as_str)).map(|name| path.join(name)))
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
