//! Tests the memory use of a sidecar process that runs the key-value store.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

#[path = "../identity/mesh/overload/cgroup.rs"]
mod cgroup;
mod client;
mod privileged;
mod slow_clients;
mod stored_data;

use testkit::Sidecar;

const MIB: usize = 1 << 20;

fn start_store() -> Sidecar {
    Sidecar::with_config(|port| format!("kv: {{port: {port}}}"))
}

/// Returns a value in which misplaced bytes are noticed.
fn patterned_value(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index % 251) as u8).collect()
}

#[track_caller]
fn assert_peak_growth(sidecar: &Sidecar, baseline_mib: usize, max_mib: usize) {
    let growth = sidecar.peak_rss_mib().saturating_sub(baseline_mib);
    assert!(growth <= max_mib, "memory grew by {growth} MiB, but at most {max_mib} MiB is expected");
}
