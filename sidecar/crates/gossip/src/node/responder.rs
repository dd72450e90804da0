//! The responder side of anti-entropy. Each request is answered from the current contents of the store. The
//! responder only remembers its clock and low watermark from the start of the round.

use super::{Node, connections::InboundRound, merge::MergeOutcome, output::ConnectionId};
use crate::{
    clock::{Now, Timestamp},
    store::{Digest, EntryId, HashPrefix, SubtreeSummary},
    wire::{
        DigestQuery, EntryBatch, LowWatermark, NodeInfo, WireEntry,
        encode::{self, ReplyBatch},
    },
};

/// When a peer asks about a subtree with at most this many entries, the reply lists their versions instead of
/// child digests.
const MAX_VERSIONS_PER_DIGEST_REPLY: usize = 4;

/// Maximum number of full entries in the reply to a digest query. Full entries are only sent if the
/// requesting peer has no entries in the queried subtree.
const MAX_ENTRIES_PER_DIGEST_REPLY: usize = 64;

impl Node {
    pub(super) fn handle_start_round(
        &mut self,
        now: Now,
        id: ConnectionId,
        clock: Timestamp,
        request_id: u64,
        info: NodeInfo,
        root: Digest,
    ) {
        self.record_peer_info(now, id, clock, info, Some(root));
        let inbound = InboundRound {
            request_id,
            watermark: self.tombstone_collector.watermark(),
            peer_clock: clock,
            local_clock: self.clock.read(now),
            clock_before_watermark_lag: self.tombstone_collector.clock_before_watermark_lag(),
        };
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.inbound_round = Some(inbound);
        let local_root = self.store.root_digest(self.tombstone_collector.watermark().window);
        let reply = if info.watermark > self.tombstone_collector.watermark() {
            self.rounds.preferred_connection = Some(id);
            self.rounds.expedite_next_round(now.monotonic);
            None
        } else if info.watermark == self.tombstone_collector.watermark() && root == local_root {
            self.handle_finish_round(now, id, request_id, info.watermark);
            None
        } else {
            Some((local_root, self.child_digests(HashPrefix::ROOT)))
        };
        let frame = encode::build_start_round_reply_frame(
            inbound.local_clock,
            request_id,
            &self.local_info(now),
            reply,
        );
        self.send(id, frame);
    }

    pub(super) fn handle_compare_request(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        queries: &[DigestQuery],
    ) {
        let watermark = self.tombstone_collector.watermark();
        let mut replies = ReplyBatch::default();
        for query in queries {
            if !replies.has_capacity() {
                break;
            }
            let count = self.store.count_under(query.prefix, watermark.window);
            let is_max_depth = query.prefix.child(0).is_none();
            let send_entries = query.wants_entries && count <= MAX_ENTRIES_PER_DIGEST_REPLY;
            if !send_entries && count > MAX_VERSIONS_PER_DIGEST_REPLY && !is_max_depth {
                replies.push_digests(&self.child_digests(query.prefix));
                continue;
            }
            let ids = self.store.entries_under(query.prefix, watermark.window);
            let mut batch = EntryBatch::default();
            // Do not put entries with a TTL in the reply, because this frame cannot carry TTLs. The peer
            // fetches them separately.
            let try_inline =
                |id: &EntryId| self.expiry.lease(*id).is_none() && batch.push(self.wire_entry(now, *id));
            if send_entries && ids.iter().all(try_inline) {
                replies.push_entries(&batch);
            } else {
                replies.push_versions(
                    ids.iter().map(|id| (self.store.key_hash(*id), self.store.entry(*id).version)),
                );
            }
        }
        let frame = encode::build_compare_reply_frame(self.clock.read(now), request_id, watermark, &replies);
        self.send(id, frame);
    }

    pub(super) fn handle_fetch_request(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        key_hashes: &[u64],
    ) {
        let mut batch = EntryBatch::default();
        let mut answered_count = 0;
        let watermark = self.tombstone_collector.watermark();
        'full: for key_hash in key_hashes {
            for entry in self.store.entries_under(HashPrefix::from_key_hash(*key_hash), watermark.window) {
                if !batch.push(self.wire_entry(now, entry)) {
                    break 'full;
                }
            }
            answered_count += 1;
        }
        let frame = encode::build_fetch_reply_frame(
            self.clock.read(now),
            request_id,
            watermark,
            answered_count,
            &batch,
        );
        self.send(id, frame);
    }

    pub(super) fn handle_upload(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        entries: &[WireEntry<'_>],
    ) {
        let outcomes = entries.iter().map(|item| self.merge(now, item));
        let rejected = outcomes.filter(|outcomes| *outcomes == MergeOutcome::StoreFull).count();
        let watermark = self.tombstone_collector.watermark();
        let frame =
            encode::build_upload_ack_frame(self.clock.read(now), request_id, watermark, rejected as u64);
        self.send(id, frame);
    }

    /// Completes an anti-entropy round that the peer initiated. The round is ignored if the local low
    /// watermark has changed since it began.
    pub(super) fn handle_finish_round(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        watermark: LowWatermark,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(inbound) = connection.inbound_round.take_if(|inbound| inbound.request_id == request_id)
        else {
            return;
        };
        if let Some(peer) = connection.peer_boot_id
            && inbound.watermark == watermark
            && self.tombstone_collector.watermark() == watermark
        {
            let dialed = connection.dialed_address;
            let info = connection.peer_info;
            self.record_completed_round(
                now,
                peer,
                inbound.peer_clock,
                inbound.clock_before_watermark_lag.min(inbound.peer_clock),
                inbound.local_clock,
            );
            info.into_iter().for_each(|info| self.record_peer_sync_state(dialed, info));
        }
    }

    fn child_digests(&self, prefix: HashPrefix) -> [u64; 16] {
        self.store
            .child_summaries(prefix, self.tombstone_collector.watermark().window)
            .map(|SubtreeSummary { digest, .. }| digest as u64)
    }
}
