//! The initiator side of an anti-entropy round. It descends the peer's digest trie from the root to the
//! entries that differ, fetches those that are newer on the peer, and uploads those that are newer locally.
//!
//! The initiator holds all state and sends one request at a time. Each step therefore handles only one reply,
//! and the round runs at the pace of the slower side. The round is complete when no requests remain.
//!
//! If the peer's low watermark is higher, this node adopts it. For entries older than that watermark, the
//! peer's state then replaces the local state.
//!
//! If the peer has offered share IDs, the last request claims them; see [`handover`](super::handover).

use std::time::Duration;

use super::{Node, connections::PeerConnection, merge::MergeOutcome, output::ConnectionId};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    counter,
    store::{Digest, EntryId, HashPrefix, Store, TimeWindow},
    version::Version,
    wire::{DigestQuery, DigestReply, EntryBatch, LowWatermark, NodeInfo, WireEntry, encode},
};

const MAX_QUERIES_PER_FRAME: usize = 256;

/// Maximum entries scanned in one step of a round.
const MAX_SCANNED_ENTRIES_PER_STEP: usize = 1024;

/// Schedules the anti-entropy rounds that a node initiates, and holds the round in progress.
#[derive(Debug, getset::CopyGetters, Default)]
pub(super) struct RoundScheduler {
    /// The round in progress. Only one runs at a time, to avoid fetching the same entries twice.
    active: Option<Round>,
    #[getset(get_copy = "pub(super)")]
    next_round_at: Duration,
    /// Replaces `next_round_at` for as long as the node stays at [rest](super::rest).
    #[getset(get_copy = "pub(super)")]
    postponed_until: Option<Duration>,
    next_connection_rotation: Duration,
    /// The connection to use for the next round, because its peer has a higher low watermark.
    pub(super) preferred_connection: Option<ConnectionId>,
}

impl RoundScheduler {
    pub(super) fn new(now: Duration, rotation_interval: Duration) -> Self {
        Self { next_round_at: now, next_connection_rotation: now + rotation_interval, ..Self::default() }
    }

    pub(super) fn schedule_next_round(&mut self, at: Duration) {
        self.next_round_at = at;
        self.postponed_until = None;
    }

    pub(super) fn postpone_next_round(&mut self, until: Duration) {
        self.postponed_until = Some(until.max(self.next_round_at));
    }

    /// Brings the next round forward to `now`. A postponed round stays marked as such, because its tick must make up
    /// for the probes that the rest has skipped.
    pub(super) fn expedite_next_round(&mut self, now: Duration) {
        self.next_round_at = self.next_round_at.min(now);
        self.postponed_until = self.postponed_until.map(|until| until.min(now));
    }

    /// Returns whether it is time to replace a peer connection with a new one. If so, also schedules the next
    /// replacement.
    pub(super) fn take_due_connection_rotation(&mut self, now: Duration, interval: Duration) -> bool {
        let is_due = now >= self.next_connection_rotation;
        if is_due {
            self.next_connection_rotation = now + interval;
        }
        is_due
    }

    /// Returns whether a new round may start. An active round that has received no reply yet can be replaced.
    pub(super) fn can_begin_round(&self) -> bool {
        self.active.as_ref().is_none_or(Round::is_awaiting_first_reply)
    }

    /// Returns the connection of the active round.
    pub(super) fn active_connection(&self) -> Option<ConnectionId> {
        self.active.as_ref().map(|round| round.connection)
    }

    pub(super) fn is_claiming_share_ids(&self) -> bool {
        self.active.as_ref().is_some_and(|round| round.claims_share_ids)
    }

    /// Returns the connection of the active round if its reply is overdue.
    pub(super) fn timed_out_connection(&self, now: Duration) -> Option<ConnectionId> {
        self.active.as_ref().filter(|round| now >= round.deadline).map(|round| round.connection)
    }

    pub(super) fn abort_on_connection(&mut self, connection: ConnectionId) {
        self.active.take_if(|round| round.connection == connection);
    }

    /// Tells the active round that an entry from a different source, such as another peer, was merged.
    /// `window` contains that entry's timestamp.
    pub(super) fn record_concurrent_merge(&mut self, window: TimeWindow) {
        if let Some(round) = &mut self.active {
            round.has_concurrent_merge_below_watermark |= window <= round.watermark.window;
        }
    }

    /// Takes the active round if it is waiting for this reply. Returns `None` for a late or duplicate reply.
    ///
    /// Also aborts the round and returns `None` if the round has stalled, or if the local low watermark has
    /// risen above the round's.
    pub(super) fn take_round_awaiting_reply(
        &mut self,
        now: Duration,
        id: ConnectionId,
        request_id: u64,
        watermark: LowWatermark,
        reply_timeout: Duration,
    ) -> Option<Round> {
        let mut round =
            self.active.take_if(|round| round.connection == id && round.request_id == request_id)?;
        round.deadline = now + reply_timeout;
        (round.watermark >= watermark && now < round.last_progress_at + 6 * reply_timeout).then_some(round)
    }

    fn await_reply(&mut self, round: Round) {
        self.active = Some(round);
    }
}

/// The state machine of one anti-entropy round. The [`RoundScheduler`] stores it between replies, and each
/// reply handler takes it by value.
#[derive(Debug, getset::CopyGetters, Default)]
pub(super) struct Round {
    connection: ConnectionId,
    /// ID of the outstanding request.
    request_id: u64,
    deadline: Duration,
    /// When the round last transferred an entry. A round that transfers nothing for too long is aborted, so
    /// that a faulty peer cannot keep this node from syncing with others.
    last_progress_at: Duration,
    start_request_id: u64,
    root_digest: Digest,
    /// The local clock at the start of the round.
    start_clock: Timestamp,
    /// The reading of the local clock from [`Timings::watermark_lag`](super::Timings::watermark_lag) before
    /// the start of the round.
    clock_before_watermark_lag: Timestamp,
    /// The peer's clock in its first reply.
    peer_clock: Timestamp,
    #[getset(get_copy = "pub(super)")]
    watermark: LowWatermark,
    is_adopting_watermark: bool,
    /// Whether an entry at or below the round's low watermark was merged from another source during the
    /// round. The peer may have deleted that entry. Adopting the peer's watermark is therefore left to the
    /// next round.
    has_concurrent_merge_below_watermark: bool,
    has_rejected_entries: bool,
    is_peer_synced: bool,
    /// The size of the peer's entries that did not fit, except those of caches.
    rejected_bytes: usize,
    /// The size of the local entries that the peer lacked.
    uploaded_bytes: usize,
    claims_share_ids: bool,
    /// Stack of subtrees that differ from the peer's, deepest last.
    differing_subtrees: Vec<SubtreeDiff>,
    pending_digest_queries: Vec<DigestQuery>,
    key_hashes_to_fetch: Vec<u64>,
    /// Hashes of the keys that are missing or outdated on the peer.
    key_hashes_to_upload: Vec<u64>,
    /// The local writes in the outstanding `Upload` frame.
    uploaded_writes: Vec<(EntryId, Timestamp)>,
}

#[derive(Debug, Clone, Copy)]
enum SubtreeDiff {
    Differs(HashPrefix),
    /// The subtree is empty on the peer.
    EmptyOnPeer(HashPrefix),
}

impl Round {
    /// Starts an anti-entropy round by sending `StartRound` to the peer, and stores it as the active round.
    pub(super) fn begin(node: &mut Node, now: Now, connection: ConnectionId) {
        let start_clock = node.clock.read(now);
        let lagged_clock = node.tombstone_collector.clock_before_watermark_lag();
        let request_id = node.next_request_id();
        let root = node.store.root_digest(node.tombstone_collector.watermark().window);
        node.rounds.await_reply(Self {
            connection,
            request_id,
            deadline: now.monotonic + node.timings.reply_timeout,
            last_progress_at: now.monotonic,
            start_request_id: request_id,
            root_digest: root,
            start_clock,
            clock_before_watermark_lag: lagged_clock,
            watermark: node.tombstone_collector.watermark(),
            ..Self::default()
        });
        node.counters.rounds += 1;
        let frame = encode::build_start_round_frame(start_clock, request_id, &node.local_info(now), root);
        node.send(connection, frame);
    }

    /// Handles the peer's first reply in a round, which carries its low watermark and the digests at the top
    /// of its trie.
    pub(super) fn on_start_round_reply(
        mut self,
        node: &mut Node,
        now: Now,
        clock: Timestamp,
        info: NodeInfo,
        root: Option<(Digest, [u64; 16])>,
    ) {
        let unchanged_root = (info.watermark == self.watermark).then_some(self.root_digest);
        node.record_peer_info(
            now,
            self.connection,
            clock,
            info,
            root.map(|(root, _)| root).or(unchanged_root),
        );
        self.peer_clock = clock;
        self.is_peer_synced = info.is_synced;
        self.claims_share_ids = node.accept_share_offer(self.connection);
        if info.watermark < node.tombstone_collector.watermark() {
            // The peer's low watermark is lower than the local one, so end this round. The peer catches up by
            // starting a round of its own.
            return;
        }
        // The local low watermark has advanced since this round started.
        if self.watermark != node.tombstone_collector.watermark() {
            return;
        }
        self.is_adopting_watermark = info.watermark > node.tombstone_collector.watermark();
        self.watermark = info.watermark;
        if let Some((_, digests)) = root {
            self.queue_differing_children(&node.store, HashPrefix::ROOT, &digests);
        }
        self.advance(node, now);
    }

    /// Handles the peer's replies to the digest queries of a `Compare` request.
    pub(super) fn on_compare_reply(mut self, node: &mut Node, now: Now, replies: Vec<DigestReply<'_>>) {
        let queries = std::mem::take(&mut self.pending_digest_queries);
        let skipped = queries.get(replies.len()..).unwrap_or_default();
        self.differing_subtrees.extend(skipped.iter().map(|query| SubtreeDiff::Differs(query.prefix)));
        for (query, reply) in queries.iter().zip(replies) {
            match reply {
                DigestReply::ChildDigests(digests) => {
                    self.queue_differing_children(&node.store, query.prefix, &digests)
                }
                DigestReply::Versions(remote) => self.compare_entries(node, now, query.prefix, &remote),
                DigestReply::Entries(entries) => {
                    entries.iter().for_each(|item| self.apply_fetched_entry(node, now, item))
                }
            }
        }
        self.advance(node, now);
    }

    /// Handles fetched entries.
    pub(super) fn on_fetch_reply(
        mut self,
        node: &mut Node,
        now: Now,
        answered_count: usize,
        entries: &[WireEntry<'_>],
    ) {
        self.key_hashes_to_fetch.truncate(self.key_hashes_to_fetch.len().saturating_sub(answered_count));
        entries.iter().for_each(|item| self.apply_fetched_entry(node, now, item));
        self.advance(node, now);
    }

    /// Handles the peer's acknowledgment of uploaded entries.
    pub(super) fn on_upload_ack(mut self, node: &mut Node, now: Now, rejected: u64) {
        self.last_progress_at = now.monotonic;
        self.has_rejected_entries |= rejected > 0;
        let uploaded = std::mem::take(&mut self.uploaded_writes);
        if rejected == 0 {
            node.record_acks(self.connection, &uploaded);
        }
        self.advance(node, now);
    }

    pub(super) fn on_share_grant(self, node: &mut Node, now: Now, share_ids: &[u64]) {
        node.receive_share_ids(now, share_ids);
        self.finish(node, now);
    }

    /// Sends the next request, or finishes the round if there is none.
    fn advance(mut self, node: &mut Node, now: Now) {
        let mut scanned = 0;
        while !self.has_full_batch()
            && scanned < MAX_SCANNED_ENTRIES_PER_STEP
            && let Some(SubtreeDiff::EmptyOnPeer(prefix)) = self.differing_subtrees.last().copied()
        {
            self.differing_subtrees.pop();
            scanned += self.scan_subtree_missing_on_peer(node, now, prefix);
        }
        // Batch fetches and uploads to keep the number of messages low.
        let should_transfer = self.has_full_batch() || self.differing_subtrees.is_empty();
        let request_id = node.next_request_id();
        let clock = node.clock.read(now);
        let frame = if should_transfer && !self.key_hashes_to_fetch.is_empty() {
            // Request the keys at the end of the list, so that truncating the list removes the ones that the
            // peer has answered.
            let key_hashes: Vec<u64> =
                self.key_hashes_to_fetch.iter().rev().take(MAX_QUERIES_PER_FRAME).copied().collect();
            encode::build_fetch_frame(clock, request_id, &key_hashes)
        } else if should_transfer && !self.key_hashes_to_upload.is_empty() {
            encode::build_upload_frame(clock, request_id, &self.next_upload_batch(node, now))
        } else if !self.differing_subtrees.is_empty() {
            while self.pending_digest_queries.len() < MAX_QUERIES_PER_FRAME
                && let Some(SubtreeDiff::Differs(prefix)) = self.differing_subtrees.last().copied()
            {
                self.differing_subtrees.pop();
                let wants_entries = node.store.count_under(prefix, self.watermark.window) == 0;
                self.pending_digest_queries.push(DigestQuery { prefix, wants_entries });
            }
            // The query list can be empty while local entries remain to be scanned. Send the request anyway,
            // because the round only continues when a reply arrives.
            encode::build_compare_frame(clock, request_id, &self.pending_digest_queries)
        } else if self.claims_share_ids && !self.has_rejected_entries {
            let held_count = node.share_ids.offer().held_count;
            encode::build_share_claim_frame(clock, request_id, held_count, self.peer_clock)
        } else {
            return self.finish(node, now);
        };
        self.request_id = request_id;
        node.send(self.connection, frame);
        node.rounds.await_reply(self);
    }

    /// Builds the next upload from the current version of each key, which may be newer than the one that was
    /// compared.
    fn next_upload_batch(&mut self, node: &Node, now: Now) -> EntryBatch {
        let mut batch = EntryBatch::default();
        'full: while let Some(key_hash) = self.key_hashes_to_upload.last() {
            for id in node.store.entries_under(HashPrefix::from_key_hash(*key_hash), self.watermark.window) {
                let item = node.wire_entry(now, id);
                if !batch.push(item) {
                    break 'full;
                }
                self.uploaded_bytes += node.value_size_with_overhead(id);
                if node.store.is_unacknowledged(id) {
                    self.uploaded_writes.push((id, item.timestamp));
                }
            }
            self.key_hashes_to_upload.pop();
        }
        batch
    }

    /// Completes the anti-entropy round. Each node now has every entry that the other had when the round
    /// started.
    fn finish(self, node: &mut Node, now: Now) {
        let Some(connection) = node.connections.get(&self.connection) else { return };
        let (Some(peer), Some(info)) = (connection.peer_boot_id, connection.peer_info) else { return };
        let dialed = connection.dialed_address;
        let roots_matched =
            connection.peer_root_digest == Some(self.root_digest) && !self.is_adopting_watermark;
        if self.is_peer_synced {
            node.startup.is_too_small = self.is_peer_too_large(node);
        }
        if self.has_rejected_entries || self.has_concurrent_merge_below_watermark {
            return;
        }
        if self.is_adopting_watermark {
            node.tombstone_collector.advance_watermark(self.watermark);
        }
        if !roots_matched {
            let frame =
                encode::build_finish_round_frame(node.clock.read(now), self.start_request_id, self.watermark);
            node.send(self.connection, frame);
        }
        node.record_completed_round(
            now,
            peer,
            self.peer_clock,
            self.clock_before_watermark_lag.min(self.peer_clock),
            self.start_clock,
        );
        node.folding.record_round(now, peer, self.start_clock);
        node.record_peer_sync_state(dialed, info);
        // A node that is starting or leaving runs rounds back to back while there are peers left to sync
        // with.
        let awaits_first_round = |connection: &PeerConnection| {
            connection.peer_boot_id.is_some()
                && connection.dialed_address.is_some()
                && connection.last_round_at.is_none()
        };
        if node.is_leaving()
            || node.connection_with_share_ids(now).is_some()
            || (node.startup.is_pending() && node.connections.values().any(awaits_first_round))
        {
            node.rounds.schedule_next_round(now.monotonic);
        }
    }

    /// Queues the children of `prefix` whose digests differ from the peer's.
    fn queue_differing_children(&mut self, store: &Store, prefix: HashPrefix, remote: &[u64; 16]) {
        let local = store.child_summaries(prefix, self.watermark.window);
        for (digit, (local, remote)) in local.iter().zip(remote).enumerate() {
            if local.digest as u64 != *remote
                && let Some(child) = prefix.child(digit)
            {
                self.differing_subtrees.push(if *remote == 0 {
                    SubtreeDiff::EmptyOnPeer(child)
                } else {
                    SubtreeDiff::Differs(child)
                });
            }
        }
    }

    fn compare_entries(&mut self, node: &mut Node, now: Now, prefix: HashPrefix, remote: &[(u64, Version)]) {
        let watermark = self.watermark.window;
        let mut local: Vec<(u64, Version, EntryId)> = Vec::new();
        if node.store.count_under(prefix, watermark) > MAX_SCANNED_ENTRIES_PER_STEP {
            // This node has many entries in this subtree and the peer has few. Compare the child subtrees
            // instead of scanning all local entries.
            let children = (0..16).filter_map(|digit| prefix.child(digit));
            return self.differing_subtrees.extend(children.map(SubtreeDiff::Differs));
        }
        for id in node.store.entries_under(prefix, watermark) {
            local.push((node.store.key_hash(id), node.store.entry(id).version, id));
        }
        for (key_hash, remote) in remote {
            let is_below_watermark = TimeWindow::containing(remote.timestamp) <= watermark;
            match local.iter().find(|(hash, ..)| hash == key_hash) {
                // Do not fetch an entry that is older than the low watermark of both nodes. This node
                // received all entries of that age, so a missing one was deleted.
                None if is_below_watermark && !self.is_adopting_watermark => {}
                None => self.key_hashes_to_fetch.push(*key_hash),
                Some((_, local, _)) if local == remote => {}
                Some((.., id)) if self.must_join_counter(node, *id) => {
                    self.key_hashes_to_fetch.push(*key_hash);
                    self.key_hashes_to_upload.push(*key_hash);
                }
                Some((_, local, _)) if local < remote => self.key_hashes_to_fetch.push(*key_hash),
                Some((_, local, _)) => {
                    if TimeWindow::containing(local.timestamp) > watermark {
                        self.key_hashes_to_upload.push(*key_hash);
                    } else if self.is_adopting_watermark {
                        self.key_hashes_to_fetch.push(*key_hash);
                    }
                }
            }
        }
        for (key_hash, _, id) in local {
            if !remote.iter().any(|(hash, _)| *hash == key_hash) {
                self.upload_or_purge_entry(node, now, id);
            }
        }
    }

    /// Returns whether to exchange an entry in both directions. The lower version of a counter can still have
    /// increments in shares that this node is about to claim or to fold.
    fn must_join_counter(&self, node: &Node, id: EntryId) -> bool {
        #[cfg(test)]
        if Invariant::ClaimantJoinsEveryCounter.is_broken() {
            return false;
        }
        (self.claims_share_ids || node.folding.is_syncing())
            && counter::is_counter(node.store.entry(id).value)
    }

    /// Handles the local entries in a subtree that is empty on the peer. A large subtree is split instead.
    /// Returns roughly the number of entries scanned.
    fn scan_subtree_missing_on_peer(&mut self, node: &mut Node, now: Now, prefix: HashPrefix) -> usize {
        if node.store.count_under(prefix, self.watermark.window) > MAX_SCANNED_ENTRIES_PER_STEP / 16
            && prefix.child(0).is_some()
        {
            self.differing_subtrees
                .extend((0..16).filter_map(|digit| prefix.child(digit)).map(SubtreeDiff::EmptyOnPeer));
            return 1;
        }
        let ids = node.store.entries_under(prefix, self.watermark.window);
        ids.iter().for_each(|id| self.upload_or_purge_entry(node, now, *id));
        ids.len() + 1
    }

    /// Handles a local entry that the peer lacks.
    ///
    /// An entry that is newer than the low watermark is uploaded. An older entry is removed, because the
    /// group has presumably deleted it. The exception is an older entry that may never have been replicated:
    /// it is written again with a new timestamp.
    fn upload_or_purge_entry(&mut self, node: &mut Node, now: Now, id: EntryId) {
        let version = node.store.entry(id).version;
        if TimeWindow::containing(version.timestamp) > self.watermark.window {
            self.key_hashes_to_upload.push(node.store.key_hash(id));
        } else if node.may_be_unreplicated(id) {
            node.reissue_with_new_timestamp(now, id);
        } else {
            let key = node.store.entry(id).key.to_vec();
            node.counters.purged_entries += 1;
            node.store_entry(now, Some(id), &key, version.to_tombstone(), &[], None);
        }
    }

    /// Stores an entry that was fetched from the peer, if it should replace the local one. The peer's low
    /// watermark is at least as high as ours.
    fn apply_fetched_entry(&mut self, node: &mut Node, now: Now, item: &WireEntry<'_>) {
        let watermark = self.watermark.window;
        let Some(item) = &node.screen_remote_entry(now, item) else { return };
        if let Some(outcome) = node.merge_counter(now, item, watermark) {
            if outcome == MergeOutcome::StoreFull {
                self.record_rejection(node, item);
            }
            self.last_progress_at = now.monotonic;
            return;
        }
        if node.reject_if_expired(now, item) {
            return;
        }
        let item = &item.tombstone_if_expired();
        let version = node.wire_entry_version(item);
        let current = node.store.find(item.key);
        if let Some(id) = current {
            let local = node.store.entry(id).version;
            let both_below_watermark = TimeWindow::containing(local.timestamp) <= watermark
                && TimeWindow::containing(version.timestamp) <= watermark;
            if local == version || (local > version && !(self.is_adopting_watermark && both_below_watermark))
            {
                return;
            }
            if local > version {
                if node.has_same_origin(current, item) {
                    // The peer has only missed a renewal.
                    return self.key_hashes_to_upload.push(node.store.key_hash(id));
                }
                if node.may_be_unreplicated(id) {
                    return node.reissue_with_new_timestamp(now, id);
                }
                node.counters.purged_entries += 1;
            }
        } else if TimeWindow::containing(version.timestamp) <= watermark && !self.is_adopting_watermark {
            // Ignore an entry that is older than the low watermark of both nodes. This node received all
            // entries of that age, so a missing one was deleted.
            return;
        }
        if node.admit_remote_entry(item, current, self.size_limit(node)) {
            self.last_progress_at = now.monotonic;
            node.clock.observe(now, item.timestamp);
            let id =
                node.store_entry(now, current, item.key, version, item.value.unwrap_or_default(), item.ttl);
            if !self.is_adopting_watermark {
                node.track_entry_if_arrived_late(now, id);
            }
        } else {
            self.record_rejection(node, item);
        }
    }

    /// Lets the store exceed its size limit by 25% while it adopts a peer's low watermark. Obsolete entries only
    /// free their space once the adoption completes.
    fn size_limit(&self, node: &Node) -> usize {
        if self.is_adopting_watermark { node.settings.max_size / 4 * 5 } else { node.settings.max_size }
    }

    /// Records a fetched entry that did not fit. The verdict cannot wait for the end of the round, because a round
    /// that only rejects entries is aborted.
    fn record_rejection(&mut self, node: &mut Node, item: &WireEntry<'_>) {
        self.has_rejected_entries = true;
        if node.caches.evicting_database(item.key, item.ttl.is_some()).is_none() {
            self.rejected_bytes += node.shortages.remote_entries.needed_bytes;
        }
        node.startup.is_too_small |= self.is_peer_synced && self.is_peer_too_large(node);
    }

    /// Returns whether the peer's data alone exceeds this node's limit. In a group that is merely full, each node
    /// also rejects entries, but has others in their place.
    fn is_peer_too_large(&self, node: &Node) -> bool {
        self.rejected_bytes > 0
            && node.value_bytes() + self.rejected_bytes > self.size_limit(node) + self.uploaded_bytes
    }

    /// Returns whether the peer has yet to answer the request that started this round.
    fn is_awaiting_first_reply(&self) -> bool {
        self.request_id == self.start_request_id
    }

    /// Returns whether enough transfers are queued to fill several frames.
    fn has_full_batch(&self) -> bool {
        self.key_hashes_to_fetch.len() >= MAX_SCANNED_ENTRIES_PER_STEP
            || self.key_hashes_to_upload.len() >= MAX_SCANNED_ENTRIES_PER_STEP
    }
}
