//! Enforces the mode and the access rules of each update on its way to the control loop, which may reject the
//! update or still be waiting on an earlier one.

use std::{collections::VecDeque, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use sidecar_core::{
    config::{
        AccessTracker, AccessVersion,
        source::{ConfigOrigin, ConfigUpdate},
    },
    state::{CONFIG_FILE, MESH_ACCESS_FILE, StateDir},
};
use tokio::{sync::mpsc, time::sleep};

use super::MeshState;

/// While the control loop is this far behind, an update replaces the earlier ones of its kind and source.
const MAX_PENDING_UPDATES: usize = 4;
/// How long the operator may take to write a policy's change, even if it has to elect a leader first. After that, a
/// Permissive configuration means that a combined policy has left Strict mode again.
const CONFIG_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct AccessUpdater {
    mesh: Arc<MeshState>,
    state_dir: Arc<StateDir>,
    admin_address: SocketAddr,
    tracker: AccessTracker,
}

impl AccessUpdater {
    /// Starts from the rules of the previous run, if there was one.
    pub(super) fn new(mesh: Arc<MeshState>, state_dir: Arc<StateDir>, admin_address: SocketAddr) -> Self {
        let saved =
            state_dir.load_file(MESH_ACCESS_FILE).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let mut updater = Self { mesh, state_dir, admin_address, tracker: saved.unwrap_or_default() };
        if updater.tracker.current().is_none()
            && let Some(bytes) = updater.state_dir.load_file(CONFIG_FILE)
        {
            updater.observe(ConfigOrigin::LastGood, &bytes);
        }
        updater
    }

    /// Passes updates on without ever making a source wait for `control`.
    pub(super) async fn run(
        mut self,
        mut sources: mpsc::Receiver<ConfigUpdate>,
        control: mpsc::Sender<ConfigUpdate>,
    ) {
        let mut pending = VecDeque::new();
        let mut write_timeout = pin!(sleep(CONFIG_WRITE_TIMEOUT));
        let mut may_be_unwritten = self.mesh.options.strict_generation.is_some();
        loop {
            tokio::select! {
                Some(update) = sources.recv() => {
                    self.observe_update(&update);
                    self.enforce(may_be_unwritten);
                    if pending.len() >= MAX_PENDING_UPDATES {
                        pending.retain(|earlier| source_and_kind(earlier) != source_and_kind(&update));
                    }
                    pending.push_back(update);
                }
                Ok(permit) = control.reserve(), if !pending.is_empty() => {
                    if let Some(update) = pending.pop_front() {
                        permit.send(update);
                    }
                }
                () = &mut write_timeout, if may_be_unwritten => {
                    may_be_unwritten = false;
                    self.enforce(may_be_unwritten);
                }
                else => return,
            }
        }
    }

    fn observe_update(&mut self, update: &ConfigUpdate) {
        match update {
            ConfigUpdate::Found { origin, document } => self.observe(*origin, &document.bytes),
            ConfigUpdate::Missing { origin: ConfigOrigin::Api, .. } => self.tracker.observe_api_failure(),
            ConfigUpdate::Missing { .. } => {}
        }
    }

    fn enforce(&mut self, may_be_unwritten: bool) {
        let Some(access) =
            self.tracker.enforced_access(self.mesh.options.strict_generation, may_be_unwritten)
        else {
            return;
        };
        // Save first, so that a crash cannot undo a revocation that has taken effect.
        if let Ok(bytes) = serde_json::to_vec(&self.tracker) {
            self.state_dir.save_file(MESH_ACCESS_FILE, &bytes);
        }
        self.mesh.set_access(access);
    }

    fn observe(&mut self, origin: ConfigOrigin, bytes: &[u8]) {
        if let Some(version) = AccessVersion::read(bytes, self.admin_address)
            && (version.access.is_some() || !self.mesh.options.needs_mesh_config())
        {
            self.tracker.observe(origin, version);
        }
    }
}

fn source_and_kind(update: &ConfigUpdate) -> (ConfigOrigin, bool) {
    match update {
        ConfigUpdate::Found { origin, .. } => (*origin, true),
        ConfigUpdate::Missing { origin, .. } => (*origin, false),
    }
}
