//! Writes whose client waits for their replication; see [`write_wait`](super::write_wait).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use super::{
    Node,
    output::NodeOutput,
    rumors::{MAX_RETRANSMIT_VALUE_LEN, PUSH_FANOUT},
    write_wait::{Replicas, WaitProgress, WriteWait},
};
use crate::{clock::Now, wire::EntryBatch};

const MAX_CONCURRENT_DIALS: usize = 64;

impl Node {
    /// Returns whether another node may be running.
    pub fn may_have_peers(&self) -> bool {
        self.members.addresses().is_none() || self.members.peer_count() > 0 || !self.connections.is_empty()
    }

    /// Returns whether a connected peer has a release without a primary and without collections.
    pub fn has_legacy_peer(&self) -> bool {
        self.connections
            .values()
            .any(|connection| connection.peer_boot_id.is_some() && !connection.supports_order)
    }

    /// Starts a wait until `replicas` have the current entry of `key`, whichever node has written it.
    pub fn wait_for_key(&mut self, now: Now, key: &[u8], replicas: Replicas) -> WriteWait {
        let timestamp = self.clock.next_timestamp(now);
        self.replication.record_write(timestamp);
        let pushes = BTreeMap::new();
        WriteWait {
            key: key.into(),
            is_gossiped: false,
            timestamp,
            replicas,
            started_at: now.monotonic,
            pushes,
        }
    }

    /// Sends a write straight to the peers that lack it, and connects to more members if necessary. Call this
    /// after every change to the node, until no peer is pending.
    pub fn advance_wait(&mut self, now: Now, wait: &mut WriteWait) -> WaitProgress {
        let holders = self.replication.replicas(wait.timestamp);
        let confirmed = holders.len();
        let peers = self.connections.values().filter_map(|connection| connection.peer_boot_id);
        let lacking: BTreeSet<u64> = peers.filter(|peer| !holders.contains(peer)).collect();
        let is_reached = |peer| holders.contains(&peer) || lacking.contains(&peer);
        match wait.replicas {
            Replicas::AtLeast(count) => {
                let pending = count.saturating_sub(confirmed);
                // For a small count, the usual push reaches enough peers.
                if pending > 0 && (count > PUSH_FANOUT || !wait.is_gossiped) {
                    self.push_directly(now, wait, &lacking);
                    if pending > lacking.len() {
                        self.dial_other_members(now, wait.started_at, None, is_reached);
                    }
                }
                WaitProgress { confirmed, pending, unreachable: 0 }
            }
            Replicas::All => {
                self.push_directly(now, wait, &lacking);
                let others = self.dial_other_members(now, wait.started_at, None, is_reached);
                WaitProgress { confirmed, pending: others.pending + lacking.len(), ..others }
            }
        }
    }

    /// Pushes the current entry of the awaited key, which is the write or a newer one, to each of `peers`.
    fn push_directly(&mut self, now: Now, wait: &mut WriteWait, peers: &BTreeSet<u64>) {
        for peer in peers {
            let is_in_flight = wait.pushes.get(peer).is_some_and(|(id, sent_at)| {
                self.connections.contains_key(id) && now.monotonic < *sent_at + self.timings.round_interval
            });
            let usable = self
                .connections
                .iter()
                .find(|(_, connection)| connection.peer_boot_id == Some(*peer) && connection.is_writable());
            let Some((&id, _)) = usable.filter(|_| !is_in_flight) else { continue };
            let Some(entry) = self.store.find(&wait.key) else { return };
            if self.store.entry(entry).value.len() > MAX_RETRANSMIT_VALUE_LEN && self.is_congested() {
                return;
            }
            let mut batch = EntryBatch::default();
            batch.push(self.wire_entry(now, entry));
            self.send_push(now, id, &batch, vec![(entry, wait.timestamp)]);
            wait.pushes.insert(*peer, (id, now.monotonic));
        }
    }

    /// Dials and counts the members that are not reached yet, and may have been running when the wait started.
    /// With `patience`, a member counts as unreachable after one failure, or once a dial has taken that long.
    pub(super) fn dial_other_members(
        &mut self,
        now: Now,
        started_at: Duration,
        patience: Option<Duration>,
        is_reached: impl Fn(u64) -> bool,
    ) -> WaitProgress {
        let mut progress = WaitProgress::default();
        // Until discovery reports, any number of members may exist.
        let Some(addresses) = self.members.addresses() else {
            return WaitProgress { pending: 1, ..progress };
        };
        let mut missing = Vec::new();
        for address in addresses {
            match self.members.get(*address) {
                Some(member)
                    if member.is_self
                        || member.boot_id.is_some_and(&is_reached)
                        || member.was_stopped_after(started_at) =>
                {
                    continue;
                }
                Some(member) if member.is_unreachable(now.monotonic, self.timings.reply_timeout) => {
                    progress.unreachable += 1
                }
                Some(member)
                    if patience.is_some_and(|patience| {
                        member.is_unresponsive(now.monotonic, patience)
                            || self.is_hello_overdue(now, *address, patience)
                    }) =>
                {
                    progress.unreachable += 1
                }
                _ => progress.pending += 1,
            }
            missing.push(*address);
        }
        self.dial_urgently(now, missing);
        progress
    }

    fn is_hello_overdue(&self, now: Now, address: SocketAddr, patience: Duration) -> bool {
        self.connections.values().any(|connection| {
            connection.dialed_address == Some(address) && now.monotonic >= connection.connected_at + patience
        })
    }

    /// Dials members regardless of the usual number of connections. Rotation closes the surplus over time.
    pub(super) fn dial_urgently(&mut self, now: Now, addresses: Vec<SocketAddr>) {
        let mut dial_count = self.members.pending_dial_count();
        for address in addresses {
            if dial_count < MAX_CONCURRENT_DIALS
                && !self.outbound_addresses().any(|connected| connected == address)
                && self.members.start_urgent_dial(now.monotonic, address)
            {
                dial_count += 1;
                self.outputs.push_back(NodeOutput::Connect(address));
            }
        }
    }
}
