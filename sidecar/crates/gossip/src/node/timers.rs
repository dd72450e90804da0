//! Timers: anti-entropy rounds, pushes, connection maintenance and cleanup. The caller runs `tick` at the
//! time given by `next_tick`; extra calls are harmless.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::{
    Node,
    connections::PeerConnection,
    output::{CloseReason, ConnectionId, NodeOutput},
};
use crate::{clock::Now, wire::encode};

/// A connection is closed if it receives nothing for this multiple of the reply timeout. This also detects a
/// dead peer whose send buffer is too full for a liveness probe.
const IDLE_TIMEOUT_MULTIPLIER: u32 = 12;

const MAX_EXPIRATIONS_PER_TICK: usize = 1000;

impl Node {
    /// Sets the member list, which may include this node. Set `may_be_incomplete` if the list may omit
    /// members, as static addresses can. Any node that connects then also counts as a member.
    pub fn set_members(&mut self, now: Now, addresses: Arc<[SocketAddr]>, may_be_incomplete: bool) {
        self.set_clustered();
        self.members.set_addresses(addresses, may_be_incomplete);
        self.rounds.expedite_next_round(now.monotonic);
    }

    /// Returns the next I/O action for the caller to perform. Call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns the monotonic time at which [`Node::tick`] should next be called.
    pub fn next_tick(&self) -> Duration {
        if self.has_obsolete_tombstones()
            || self.recently_expired.has_overdue()
            || self.caches.has_changed_horizons
        {
            return Duration::ZERO;
        }
        [self.push_queue.next_flush(), self.expiry.next_deadline(), self.next_order_tick()]
            .into_iter()
            .flatten()
            .fold(self.next_round_at(), Duration::min)
    }

    fn next_round_at(&self) -> Duration {
        match self.rounds.postponed_until() {
            Some(_) => self.resting_until().unwrap_or(Duration::ZERO),
            None => self.rounds.next_round_at(),
        }
    }

    pub fn tick(&mut self, now: Now) {
        if self.has_obsolete_tombstones() {
            self.collect_tombstones();
        }
        self.apply_changed_horizons(now);
        self.advance_order(now);
        self.expire_some_values(now, MAX_EXPIRATIONS_PER_TICK);
        for (key, tombstone) in self.recently_expired.take_overdue() {
            self.keep_tombstone(&key, tombstone);
        }
        if self.push_queue.next_flush().is_some_and(|next| now.monotonic >= next) {
            self.flush_push_queue(now);
        }
        if now.monotonic >= self.next_round_at() {
            let has_rested = self.rounds.postponed_until().is_some();
            let jitter = 0.8 + 0.4 * self.rng.f64();
            self.rounds.schedule_next_round(now.monotonic + self.timings.round_interval.mul_f64(jitter));
            self.review_expired(now);
            self.maintain_connections(now, has_rested);
            self.update_readiness(now);
            self.store.prune_pins();
            self.review_handover(now);
            self.advance_folding(now);
            self.review_orphans(now);
            let is_resting = self.try_rest(now);
            if self.rounds.can_begin_round()
                && !self.awaits_distant_peer(now)
                && let Some(connection) = self.pick_round_connection(now)
            {
                self.begin_round(now, connection);
            }
            if is_resting {
                self.probe(now, |connection| connection.dialed_address.map(|_| now.monotonic));
            }
        }
    }

    fn maintain_connections(&mut self, now: Now, has_rested: bool) {
        let clock = self.clock.read(now);
        self.tombstone_collector.sample_clock(now.monotonic, clock, self.timings.watermark_lag);
        self.replication.prune_late_entries(now.monotonic, self.timings.watermark_lag);
        self.members.expire_pending_dials(now.monotonic);
        self.close_unresponsive_connections(now);
        self.probe_idle_peers(now, has_rested);
        if self.rounds.take_due_connection_rotation(now.monotonic, self.timings.connection_rotation_interval)
        {
            self.maybe_start_tombstone_collection(now);
            self.maybe_start_folding(now);
            self.forget_former_peers_after_timeout(now);
            self.prune_peers(now);
            self.prune_removed_keys(now);
            self.history.prune_idle_watches(now.monotonic);
            self.rotate_connection(now, |_, _| true);
        } else if let Some(collection) = self.tombstone_collector.collection() {
            self.rotate_connection(now, |node, peer| node.replication.has_confirmed(collection, Some(peer)));
        } else if !self.startup.is_synced() {
            self.rotate_connection(now, |node, peer| node.replication.peer_progress(peer).is_some());
        } else if self.folding.is_syncing() {
            self.rotate_connection(now, |node, peer| !node.folding.needs_round_with(Some(peer)));
        }
        self.raise_watermark();
        while self.outbound_addresses().count() + self.members.pending_dial_count()
            < self.members.target_connection_count()
            && let Some(address) = self.pick_member_to_dial(now)
        {
            self.outputs.push_back(NodeOutput::Connect(address));
        }
    }

    fn close_unresponsive_connections(&mut self, now: Now) {
        let timeout = self.timings.reply_timeout;
        let timed_out_round_connection = self.rounds.timed_out_connection(now.monotonic);
        let unresponsive = self.connections.iter().filter(|(_, connection)| match connection.peer_boot_id {
            None => now.monotonic >= connection.connected_at + timeout,
            Some(_) => {
                now.monotonic >= connection.last_received_at + IDLE_TIMEOUT_MULTIPLIER * timeout
                    || connection.awaiting_reply_since.is_some_and(|since| now.monotonic >= since + timeout)
            }
        });
        let unresponsive: Vec<ConnectionId> =
            unresponsive.map(|(id, _)| *id).chain(timed_out_round_connection).collect();
        unresponsive.into_iter().for_each(|id| self.close(now, id, CloseReason::Silent));
    }

    /// Checks that idle peers are alive, so that a dead peer does not count as connected for long.
    fn probe_idle_peers(&mut self, now: Now, has_rested: bool) {
        let timeout = self.timings.reply_timeout;
        self.probe(now, |connection| {
            let due_at = connection.last_received_at + timeout;
            // A rest must not extend the timeout. A live peer would have sent its own probe when this one was due.
            (now.monotonic >= due_at).then_some(if has_rested { due_at } else { now.monotonic })
        });
    }

    /// Probes the connections for which `timeout_start` returns a time. The probe is an empty `Fetch` request, which
    /// peers of every release answer.
    fn probe(&mut self, now: Now, timeout_start: impl Fn(&PeerConnection) -> Option<Duration>) {
        let mut probed = Vec::new();
        for (id, connection) in &mut self.connections {
            if connection.peer_boot_id.is_some()
                && connection.awaiting_reply_since.is_none()
                && connection.is_writable()
                && let Some(start) = timeout_start(connection)
            {
                connection.awaiting_reply_since = Some(start);
                probed.push(*id);
            }
        }
        for id in probed {
            let frame = encode::build_fetch_frame(self.clock.read(now), self.next_request_id(), &[]);
            self.send(id, frame);
        }
    }

    /// Closes the oldest outbound connection that `can_close` accepts, to make room for another peer. Does
    /// nothing if this node can connect to all members at once.
    fn rotate_connection(&mut self, now: Now, can_close: impl Fn(&Self, u64) -> bool) {
        if self.outbound_addresses().count() < self.members.target_connection_count()
            || self.members.peer_count() <= self.members.target_connection_count()
        {
            return;
        }
        let active = self.rounds.active_connection();
        let candidates = self.connections.iter().filter(|(id, connection)| {
            connection.dialed_address.is_some()
                && Some(**id) != active
                && !self.carries_order(**id)
                && connection.peer_boot_id.is_some_and(|peer| can_close(self, peer))
        });
        if let Some((id, _)) = candidates.min_by_key(|(_, connection)| connection.connected_at) {
            let id = *id;
            self.close(now, id, CloseReason::Replaced);
        }
    }

    /// Picks a member to dial, preferring one that is needed for tombstone collection, folding or the initial sync.
    fn pick_member_to_dial(&mut self, now: Now) -> Option<SocketAddr> {
        let connected: Vec<SocketAddr> = self.outbound_addresses().collect();
        let collection = self.tombstone_collector.collection();
        let starting = !self.startup.is_synced();
        let random_offset = self.rng.usize(..);
        let needed = (collection.is_some() || starting || self.folding.is_syncing()).then(|| {
            self.members.start_dial(now.monotonic, random_offset, !starting, |address, member| {
                let boot_id = member.and_then(|member| member.boot_id);
                let blocks_collection =
                    collection.is_some_and(|collection| !self.replication.has_confirmed(collection, boot_id));
                let needs_initial_sync = starting && !member.is_some_and(|member| member.is_in_initial_sync);
                (blocks_collection || needs_initial_sync || self.folding.needs_round_with(boot_id))
                    && !connected.contains(&address)
            })
        });
        needed.flatten().or_else(|| {
            self.members.start_dial(now.monotonic, random_offset, !starting, |address, _| {
                !connected.contains(&address)
            })
        })
    }

    pub(super) fn outbound_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.connections.values().filter_map(|connection| connection.dialed_address)
    }

    /// Picks the connection for the next anti-entropy round. A peer with a higher low watermark goes first,
    /// then one that offers share IDs. Otherwise outbound connections take turns, which spreads updates
    /// faster than a random choice.
    ///
    /// A leaving node also uses inbound connections, and skips peers that already have all its writes.
    fn pick_round_connection(&mut self, now: Now) -> Option<ConnectionId> {
        let ready = |id: &ConnectionId| {
            self.connections
                .get(id)
                .is_some_and(|connection| connection.peer_boot_id.is_some() && connection.is_writable())
        };
        let ahead = self.rounds.preferred_connection.take().filter(ready);
        if let Some(preferred) = ahead.or_else(|| self.connection_with_share_ids(now)) {
            return Some(preferred);
        }
        let candidates = self.connections.iter().filter(|(id, connection)| {
            ready(id)
                && (connection.dialed_address.is_some() || self.is_leaving())
                && !self.has_handed_off_writes_to(connection.peer_boot_id)
        });
        candidates.min_by_key(|(_, connection)| connection.last_round_at).map(|(id, _)| *id)
    }
}
