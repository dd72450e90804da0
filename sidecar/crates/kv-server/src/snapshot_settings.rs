//! Where the store keeps its snapshots on disk, how often it writes them, and with which key.

use std::{fs, io, path::PathBuf, time::Duration};

use ring::rand::{SystemRandom, generate};
use sidecar_core::state::{KV_VOLUME_KEY_FILE, StateDir};

use super::seal::SealKey;

const POD_VOLUME_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, educe::Educe)]
#[educe(PartialEq)]
pub(super) struct SnapshotSettings {
    pub(super) directory: PathBuf,
    pub(super) interval: Duration,
    /// Set for the pod's volume.
    #[educe(PartialEq(ignore))]
    pub(super) key: Option<SealKey>,
}

impl SnapshotSettings {
    /// Returns the settings for a directory that lasts as long as the pod. Its files are on the node's disk, so they are
    /// encrypted with a key in `state`, which is in memory. Files whose key is gone are removed.
    pub(super) fn for_pod_volume(directory: PathBuf, state: &StateDir) -> io::Result<Self> {
        let secret = match state.load_file(KV_VOLUME_KEY_FILE) {
            Some(secret) => secret,
            None => {
                fs::read_dir(&directory)?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
                let secret: [u8; 32] =
                    generate(&SystemRandom::new()).map_err(|_| io::ErrorKind::Other)?.expose();
                state.save_file(KV_VOLUME_KEY_FILE, &secret);
                secret.into()
            }
        };
        Ok(Self { directory, interval: POD_VOLUME_INTERVAL, key: Some(SealKey::derive(&secret)?) })
    }

    pub(super) fn is_pod_volume(&self) -> bool {
        self.key.is_some()
    }
}
