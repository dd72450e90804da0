//! Tombstone collection; see [`watermark`](super::watermark).

use std::time::Duration;

use super::{Node, members::MemberState, standalone::PeerMode};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    store::TimeWindow,
    wire::LowWatermark,
};

impl Node {
    /// Starts a tombstone collection at random if there are old tombstones. The probability is such that
    /// about one node of the group starts a collection per connection rotation interval.
    pub(super) fn maybe_start_tombstone_collection(&mut self, now: Now) {
        let lagged_window = TimeWindow::containing(self.tombstone_collector.clock_before_watermark_lag());
        let has_old_tombstones =
            self.store.oldest_tombstone_window().is_some_and(|oldest| oldest < lagged_window);
        // A standalone node must not raise the low watermark. Peers that join later would adopt it and lose
        // their older entries.
        if self.tombstone_collector.collection().is_none()
            && !self.is_standalone()
            && has_old_tombstones
            && self.tombstone_collector.group_uptime_secs(now.monotonic)
                >= self.timings.min_group_age.as_secs()
            && self.rng.usize(..=self.members.peer_count()) == 0
        {
            self.tombstone_collector.start_collection(now.monotonic, TimeWindow(lagged_window.0 - 1));
        }
    }

    /// Raises the low watermark as far as is safe. It must stay below the timestamp up to which this node has
    /// received every member's writes.
    pub(super) fn raise_watermark(&mut self) {
        if self.tombstone_collector.collection().is_some()
            && let Some(bound) = self.all_writes_received_up_to()
            && let window = TimeWindow(TimeWindow::containing(bound).0.saturating_sub(1))
            && window > self.tombstone_collector.watermark().window
        {
            self.tombstone_collector
                .advance_watermark(LowWatermark { window, proposer_boot_id: self.settings.boot_id });
        }
    }

    /// Returns the timestamp up to which this node has received every member's writes. All future writes will
    /// be newer. Returns `None` until an anti-entropy round with each member has completed.
    ///
    /// A member that has been unreachable for the absence timeout is declared absent and ignored. This
    /// requires a majority of members to remain, so that the minority side of a partition cannot decide what
    /// is deleted. Rounds that completed before a member was declared absent do not count.
    fn all_writes_received_up_to(&self) -> Option<Timestamp> {
        #[cfg(test)]
        if Invariant::WatermarkWaitsForMembers.is_broken() {
            return Some(self.tombstone_collector.clock_before_watermark_lag());
        }
        let declared_absent_at = |member: Option<&MemberState>| {
            member.and_then(|member| member.declared_absent_at(self.timings.absence_timeout))
        };
        let absent: Vec<Duration> = self.members.iter().filter_map(declared_absent_at).collect();
        if absent.len() * 2 > self.members.peer_count() {
            return None;
        }
        let since = absent.into_iter().fold(self.tombstone_collector.collection()?.started_at, Duration::max);
        let listed = self.members.iter().filter(|member| declared_absent_at(*member).is_none());
        let boot_ids = listed.map(|member| member.and_then(|member| member.boot_id));
        let connected =
            self.connections.values().map(|connection| connection.peer_boot_id).filter(Option::is_some);
        let mut bound = self.tombstone_collector.clock_before_watermark_lag();
        for boot_id in boot_ids.chain(connected) {
            let peer = self.replication.peer_progress(boot_id?).filter(|peer| peer.last_round_at >= since)?;
            bound = bound.min(peer.received_up_to);
        }
        if self.members.may_be_incomplete {
            bound = self.replication.live_peers().fold(bound, |bound, peer| bound.min(peer.received_up_to));
        }
        Some(bound)
    }

    pub(super) fn has_obsolete_tombstones(&self) -> bool {
        self.store.oldest_tombstone_window().is_some_and(|oldest| oldest <= self.newest_collectable_window())
    }

    /// Removes the oldest time window of tombstones if they are no longer needed.
    pub(super) fn collect_tombstones(&mut self) {
        self.store.drop_oldest_tombstone_window(self.newest_collectable_window());
    }

    /// Returns the newest window whose tombstones are no longer needed.
    pub(super) fn newest_collectable_window(&self) -> TimeWindow {
        match self.peer_mode {
            PeerMode::Standalone { all_keys_local_only: true, .. } => TimeWindow::MAX,
            _ => self.tombstone_collector.watermark().window,
        }
    }
}
