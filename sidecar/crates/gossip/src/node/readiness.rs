//! Status and readiness.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    Node,
    output::{ConnectFailure, ConnectionId},
    status::{Completeness, NodeStatus, Readiness},
};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    store::Digest,
    wire::NodeInfo,
};

impl Node {
    pub fn status(&self, now: Now) -> NodeStatus {
        let established = || self.connections.values().filter(|connection| connection.peer_boot_id.is_some());
        let root = self.store.root_digest(self.tombstone_collector.watermark().window);
        let reported = established().filter(|connection| connection.peer_root_digest.is_some()).count();
        let matching = established().filter(|connection| connection.peer_root_digest == Some(root)).count();
        let peers: BTreeSet<_> = established().map(|connection| connection.peer_boot_id).collect();
        let (is_primary, primary, skipped_followers) = self.order_status();
        NodeStatus {
            is_primary,
            primary,
            skipped_followers,
            readiness: self.readiness(),
            shortages: self.shortages,
            keys: self.key_count(),
            tombstones: self.store.tombstone_count(),
            value_bytes: self.value_bytes(),
            tombstone_bytes: self.store.tombstone_bytes() + self.recently_expired.bytes(),
            members: self.members.peer_count(),
            connected_peers: peers.len(),
            agreement_ratio: if reported == 0 { 1.0 } else { matching as f64 / reported as f64 },
            staleness: self.counters.last_round_at.map(|agreed| now.monotonic.saturating_sub(agreed)),
            max_clock_skew_ms: established()
                .map(|connection| connection.clock_skew_ms)
                .max_by_key(|skew| skew.abs())
                .unwrap_or_default(),
            clock_lead_ms: self.clock.millis_ahead_of_wall_clock(now),
            unreplicated_writes: self.unreplicated_write_count(),
            counters: self.counters.clone(),
        }
    }

    /// Returns the number of discovered members, excluding this node.
    pub fn peer_count(&self) -> usize {
        self.members.peer_count()
    }

    /// Returns whether the node has members, but is connected to none.
    pub fn is_isolated(&self) -> bool {
        self.peer_count() > 0 && self.connections.values().all(|connection| connection.peer_boot_id.is_none())
    }

    /// Returns the total size of the values that were ever removed or resized. It tells the driver when the
    /// allocator may have memory to release.
    pub fn discarded_bytes(&self) -> u64 {
        self.store.discarded_bytes()
    }

    /// Returns the most telling reason why members cannot be reached, or `None` if no attempt has failed.
    pub fn connect_failure(&self) -> Option<ConnectFailure> {
        [ConnectFailure::Rejected, ConnectFailure::Unreachable, ConnectFailure::NotRunning]
            .into_iter()
            .find(|failure| self.members.failure_count(*failure) > 0)
    }

    /// Returns [`NodeStatus::readiness`] without computing the full status.
    pub fn readiness(&self) -> Readiness {
        self.startup.readiness()
    }

    /// Makes the node [`Completeness::Partial`] until it syncs, for one that collects writes while another loads.
    pub fn accept_early_writes(&mut self) {
        self.startup.accepts_early_writes = true;
    }

    pub fn completeness(&self) -> Completeness {
        self.startup.completeness(&self.members)
    }

    /// Returns whether [`Node::get`] gives an answer for `key` that a client may act on.
    pub fn can_answer_for(&self, key: &[u8]) -> bool {
        match self.completeness() {
            Completeness::Complete => true,
            Completeness::Partial => self.get(key).is_some(),
            Completeness::Syncing | Completeness::Rejected => false,
        }
    }

    pub(super) fn local_info(&self, now: Now) -> NodeInfo {
        NodeInfo {
            watermark: self.tombstone_collector.watermark(),
            is_synced: self.startup.is_synced(),
            group_uptime_secs: self.tombstone_collector.group_uptime_secs(now.monotonic),
            clock_ahead_of_wall_ms: self.clock.millis_ahead_of_wall_clock(now),
        }
    }

    pub(super) fn record_peer_info(
        &mut self,
        now: Now,
        id: ConnectionId,
        clock: Timestamp,
        info: NodeInfo,
        root: Option<Digest>,
    ) {
        let wall = clock.as_millis().saturating_sub(info.clock_ahead_of_wall_ms);
        self.tombstone_collector.observe_group_uptime(now.monotonic, info.group_uptime_secs);
        #[cfg(test)]
        if Invariant::WatermarkRequiresCompletedRound.is_broken() {
            self.tombstone_collector
                .advance_watermark(self.tombstone_collector.watermark().max(info.watermark));
        }
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.clock_skew_ms = wall as i64 - now.wall_millis.min(i64::MAX as u64) as i64;
            connection.peer_info = Some(info);
            connection.peer_root_digest = root;
        }
    }

    /// Updates the progress of the initial sync after a completed anti-entropy round with a peer.
    pub(super) fn record_peer_sync_state(&mut self, dialed: Option<SocketAddr>, info: NodeInfo) {
        if info.is_synced {
            self.startup.mark_synced();
        } else if let Some(member) = dialed.and_then(|address| self.members.get_mut(address)) {
            member.is_in_initial_sync = true;
        }
    }
}
