//! Saves the operator's answers, so that a sidecar that restarts during an outage still has them.

use std::{sync::Arc, time::Duration};

use crds::mesh::lookup::LookupKey;
use sidecar_core::state::{MESH_LOOKUPS_FILE, StateDir};
use sidecar_net::mesh::Lookups;
use tokio::time::{Instant, sleep};

const MAX_SAVED_BYTES: usize = 1 << 20;
const MIN_SAVE_INTERVAL: Duration = Duration::from_millis(200);
/// Limits saving to about 1% of the control thread's time.
const PAUSE_PER_SAVE_TIME: u32 = 100;
const MAX_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the saved answers, skipping those that this release cannot read.
pub(super) fn restore(lookups: &Lookups, state_dir: &StateDir) {
    let saved = state_dir.load_file(MESH_LOOKUPS_FILE).unwrap_or_default();
    for (key, answer) in saved.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice) {
        lookups.restore(key, answer);
    }
}

pub(super) async fn save_changes(lookups: Arc<Lookups>, state_dir: Arc<StateDir>) {
    let mut changes = lookups.changes();
    while changes.changed().await.is_ok() {
        let started = Instant::now();
        state_dir.save_file(MESH_LOOKUPS_FILE, &encode(&lookups));
        sleep((started.elapsed() * PAUSE_PER_SAVE_TIME).clamp(MIN_SAVE_INTERVAL, MAX_SAVE_INTERVAL)).await;
    }
}

fn encode(lookups: &Lookups) -> Vec<u8> {
    let answers = lookups.snapshot().into_iter().filter(|(key, _)| *key != LookupKey::EmptyServices);
    let mut lines = Vec::new();
    for line in answers.flat_map(|(key, answer)| serde_json::to_vec(&(key, &*answer))) {
        if lines.len() + line.len() < MAX_SAVED_BYTES {
            lines.extend(line);
            lines.push(b'\n');
        }
    }
    lines
}
