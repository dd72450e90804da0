//! The store's status. It feeds the metrics, and is served as JSON by `GET /status` and printed as a table by
//! `sidecar kv status`.

use std::{fmt, net::SocketAddr};

use crds::diagnosis::SidecarProblem;
use gossip::{NodeSettings, Readiness};
use serde::{Deserialize, Serialize};

/// A snapshot of the store's status, refreshed every second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KvStatus {
    pub group: String,
    pub state: Readiness,
    /// Number of keys that have a value.
    pub keys: usize,
    /// Memory used by keys and values.
    pub used_bytes: usize,
    pub max_bytes: usize,
    /// Memory used by tombstones, which are kept until all peers have seen the deletion.
    pub tombstone_bytes: usize,
    /// A counter that increases with every change to the store. Clients pass it to `/changes`.
    pub revision: u64,
    pub peers: PeerStatus,
    /// Seconds since the last completed anti-entropy round with a peer, or `None` before the first one.
    pub staleness_seconds: Option<f64>,
    /// Local writes that no peer has acknowledged.
    pub unshared_writes: usize,
    /// Why the store is full or cut off, and the fix.
    pub problems: Vec<SidecarProblem>,
}

/// The status of the other stores in the group.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerStatus {
    /// Number of peers found by discovery.
    pub known: usize,
    pub connected: usize,
    /// Fraction of connected peers whose data matched this store's at their last report. It is 1 without peers,
    /// and 0 if none of them is connected.
    pub agreeing: f64,
    /// Largest offset of a peer's clock from this store's; negative if the peer is behind.
    pub clock_skew_seconds: f64,
    /// Seconds by which the peer group's logical clock is ahead of this store's wall clock. A few seconds are
    /// normal after a restart. More means that some store had a wrong clock.
    pub clock_lead_seconds: f64,
    /// The store that orders writes: `this store`, or its address if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// The peers for which this store, as the primary, no longer waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SocketAddr>,
}

impl KvStatus {
    pub(super) fn new(settings: &NodeSettings, revision: u64, node: &gossip::NodeStatus) -> Self {
        let mut status = Self {
            group: settings.group.clone(),
            state: node.readiness,
            keys: node.keys,
            used_bytes: node.value_bytes,
            max_bytes: settings.max_size,
            tombstone_bytes: node.tombstone_bytes,
            revision,
            peers: PeerStatus {
                known: node.members,
                connected: node.connected_peers,
                agreeing: node.agreement_ratio,
                clock_skew_seconds: node.max_clock_skew_ms as f64 / 1_000.0,
                clock_lead_seconds: node.clock_lead_ms as f64 / 1_000.0,
                primary: match node.primary {
                    None if node.is_primary => Some("this store".to_owned()),
                    address => address.map(|address| address.to_string()),
                },
                skipped: node.skipped_followers.clone(),
            },
            staleness_seconds: node.staleness.map(|staleness| staleness.as_secs_f64()),
            unshared_writes: node.unreplicated_writes,
            problems: Vec::new(),
        };
        if status.peers.is_isolated() {
            status.peers.agreeing = 0.0;
            if node.readiness.is_ready() {
                status.state = Readiness::Unreachable;
            }
        }
        status
    }
}

impl PeerStatus {
    pub(super) fn is_isolated(&self) -> bool {
        self.known > 0 && self.connected == 0
    }
}

/// Formats the status as a table with one value per line.
impl fmt::Display for KvStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = (self.used_bytes * 100).checked_div(self.max_bytes).unwrap_or_default();
        writeln!(f, "group     {}", self.group)?;
        writeln!(f, "state     {}", self.state)?;
        for problem in &self.problems {
            writeln!(f, "problem   {}\nfix       {}", problem.message, problem.fix)?;
        }
        writeln!(f, "keys      {}", self.keys)?;
        writeln!(f, "memory    {} of {} bytes ({percent} %)", self.used_bytes, self.max_bytes)?;
        if self.tombstone_bytes > 0 {
            writeln!(f, "deleted   {} bytes of tombstones", self.tombstone_bytes)?;
        }
        let PeerStatus { known, connected, agreeing, clock_skew_seconds, clock_lead_seconds, .. } =
            self.peers;
        if known == 0 && connected == 0 {
            return Ok(());
        }
        match connected {
            0 => writeln!(f, "peers     {known} known, none connected")?,
            // Healthy peers differ whenever a write is on its way.
            _ if agreeing < 1.0 => writeln!(f, "peers     {known} known, {connected} connected, syncing")?,
            _ => writeln!(
                f,
                "peers     {known} known, {connected} connected, 100 % of them with the same data"
            )?,
        }
        if let Some(primary) = &self.peers.primary {
            writeln!(f, "primary   {primary}")?;
        }
        for peer in &self.peers.skipped {
            writeln!(f, "skipped   {peer} is late, so writes do not wait for it")?;
        }
        if let Some(seconds) = self.staleness_seconds {
            writeln!(f, "compared  {seconds:.0} s ago")?;
        }
        let writes = crds::pluralize(self.unshared_writes, "write", "writes");
        writeln!(f, "unshared  {writes} not acknowledged by any peer")?;
        writeln!(f, "clocks    {:.1} s apart at most", clock_skew_seconds.abs())?;
        // Only report a large clock offset, because a few seconds are normal after a store restarts.
        if clock_lead_seconds >= 60.0 {
            writeln!(f, "ahead     {clock_lead_seconds:.0} s, because a clock in the group was wrong")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_agreement_only_if_all_connected_peers_agree() {
        let text = |connected: usize, agreeing: f64| {
            let peers = serde_json::json!({"known": 2, "connected": connected, "agreeing": agreeing, "clockSkewSeconds": 0.0, "clockLeadSeconds": 0.0});
            let status = serde_json::json!({
                "group": "a", "state": "Synced", "keys": 1, "usedBytes": 1, "maxBytes": 100, "revision": 1, "peers": peers,
                "stalenessSeconds": null, "unsharedWrites": 0, "tombstoneBytes": 0, "problems": [],
            });
            serde_json::from_value::<KvStatus>(status).unwrap().to_string()
        };
        for (text, expected) in [
            (text(2, 1.0), "2 known, 2 connected, 100 % of them"),
            (text(2, 0.0), "2 known, 2 connected, syncing\n"),
            (text(0, 1.0), "2 known, none connected\n"),
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
