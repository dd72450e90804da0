//! Writes whose client waits for their replication; see [`write_wait`](super::write_wait).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use super::{
    Node,
    capacity::value_size_with_overhead,
    output::NodeOutput,
    rumors::{MAX_RETRANSMIT_VALUE_LEN, PUSH_FANOUT},
    write_wait::{MAX_ACK_DELAY, Replicas, WaitProgress, WriteWait},
};
use crate::{clock::Now, store::EntryId, wire::EntryBatch};

/// Size of the entries that [`Node::wait_for_keys`] sends at a time.
const MAX_AWAITED_BYTES: usize = 128 * 1024;

const MAX_CONCURRENT_DIALS: usize = 64;

impl Node {
    /// Returns whether another node may be running.
    pub fn may_have_peers(&self) -> bool {
        self.members.addresses().is_none() || self.members.peer_count() > 0 || !self.connections.is_empty()
    }

    /// Removes a batch from `keys`, and starts a wait until the reachable peers have their current entries.
    pub fn wait_for_keys(&mut self, now: Now, keys: &mut Vec<Box<[u8]>>) -> WriteWait {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_AWAITED_BYTES
            && let Some(key) = keys.pop()
        {
            let value = self.store.find_value(&key).map(|id| self.store.entry(id).value);
            bytes += value_size_with_overhead(&key, value.unwrap_or_default());
            batch.push(key);
        }
        // A peer may still have an older value of a key that was evicted here.
        if self.caches.is_any_declared() && batch.iter().any(|key| self.store.find(key).is_none()) {
            batch.extend(self.caches.horizon_keys());
        }
        let timestamp = self.clock.next_timestamp(now);
        self.replication.record_write(timestamp);
        WriteWait {
            keys: batch,
            timestamp,
            replicas: Replicas::Reachable,
            started_at: now.monotonic,
            pushes: BTreeMap::new(),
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
                if pending > 0 && count > PUSH_FANOUT {
                    self.push_directly(now, wait, &lacking);
                    if pending > lacking.len() {
                        self.dial_other_members(now, wait.started_at, wait.replicas, is_reached);
                    }
                }
                WaitProgress { confirmed, pending, unreachable: 0 }
            }
            Replicas::All | Replicas::Reachable => {
                self.push_directly(now, wait, &lacking);
                let others = self.dial_other_members(now, wait.started_at, wait.replicas, is_reached);
                let mut progress = WaitProgress { confirmed, ..others };
                self.replication.awaited_since.retain(|peer, _| !holders.contains(peer));
                for peer in lacking {
                    let since = *self.replication.awaited_since.entry(peer).or_insert(now.monotonic);
                    if wait.replicas == Replicas::Reachable && now.monotonic >= since + MAX_ACK_DELAY {
                        progress.unreachable += 1;
                    } else {
                        progress.pending += 1;
                    }
                }
                progress
            }
        }
    }

    /// Pushes the current entry of each awaited key, which is the write or a newer one, to each of `peers`.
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
            let entries: Vec<EntryId> = wait.keys.iter().filter_map(|key| self.store.find(key)).collect();
            let bytes: usize = entries.iter().map(|entry| self.store.entry(*entry).value.len()).sum();
            let Some(&last) = entries.last() else { return };
            if bytes > MAX_RETRANSMIT_VALUE_LEN && self.is_congested() {
                return;
            }
            let mut batch = EntryBatch::default();
            for entry in entries {
                if !batch.push(self.wire_entry(now, entry)) {
                    self.send_push(now, id, &std::mem::take(&mut batch), Vec::new());
                    batch.push(self.wire_entry(now, entry));
                }
            }
            // A connection delivers frames in order, so the last acknowledgment covers them all.
            self.send_push(now, id, &batch, vec![(last, wait.timestamp)]);
            wait.pushes.insert(*peer, (id, now.monotonic));
        }
    }

    /// Dials and counts the members that are not reached yet, and may have been running when the wait started.
    pub(super) fn dial_other_members(
        &mut self,
        now: Now,
        started_at: Duration,
        replicas: Replicas,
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
                    if replicas == Replicas::Reachable
                        && (member.is_unresponsive(now.monotonic, MAX_ACK_DELAY)
                            || self.is_hello_overdue(now, *address)) =>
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

    fn is_hello_overdue(&self, now: Now, address: SocketAddr) -> bool {
        self.connections.values().any(|connection| {
            connection.dialed_address == Some(address)
                && now.monotonic >= connection.connected_at + MAX_ACK_DELAY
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
