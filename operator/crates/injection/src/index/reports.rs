//! Reports from sidecars about the configuration they are running.

use std::{collections::HashMap, net::IpAddr};

use tokio::time::Instant;

use crate::sidecar_report::{DesiredConfig, Impairment, MeshSummary};

/// The reports of one policy's sidecars on whether they run the desired configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct SidecarReports {
    pub desired: DesiredConfig,
    /// The status of each sidecar, keyed by pod UID.
    pub by_pod: HashMap<String, SidecarSyncStatus>,
    /// Whether the configuration has had enough time to reach the sidecars that were already running.
    pub propagation_complete: bool,
    /// When all sidecars were last polled.
    pub last_full_poll: Instant,
}

#[cfg(any(test, feature = "testing"))]
impl SidecarReports {
    /// Builds reports for tests. Each pod's name doubles as its UID.
    pub fn from_states(desired: DesiredConfig, states: &[(&str, ConfigSyncState)], settled: bool) -> Self {
        let now = Instant::now();
        let to_entry = |(pod, state): &(&str, ConfigSyncState)| {
            let pod = (*pod).to_owned();
            (
                pod.clone(),
                SidecarSyncStatus {
                    pod,
                    state: state.clone(),
                    problem: None,
                    has_symptoms: false,
                    mesh: None,
                    address: None,
                    state_since: now,
                },
            )
        };
        Self {
            desired,
            by_pod: states.iter().map(to_entry).collect(),
            propagation_complete: settled,
            last_full_poll: now,
        }
    }
}

/// The last known status of one sidecar.
#[derive(Debug, Clone, PartialEq)]
pub struct SidecarSyncStatus {
    pub pod: String,
    pub state: ConfigSyncState,
    /// A problem that the sidecar reports about itself.
    pub problem: Option<Impairment>,
    /// Whether a diagnosis may find a problem with the pod or its calls.
    pub has_symptoms: bool,
    /// The sidecar's part in the mesh. `None` if the pod is not meshed or the sidecar did not report it.
    pub mesh: Option<MeshSummary>,
    pub address: Option<IpAddr>,
    /// When the sidecar last confirmed that it runs the desired configuration. If it has not confirmed that
    /// yet, when the operator started waiting for it.
    pub state_since: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigSyncState {
    Current,
    /// The sidecar rejected the configuration for this reason.
    Rejected(String),
    /// The configuration may still be propagating, or the pod is starting.
    Pending,
    /// The sidecar still runs a different configuration after the propagation period.
    Outdated,
    /// The sidecar did not respond in time.
    Unresponsive,
    /// The sidecar's container has not started in that time.
    NotStarted,
}
