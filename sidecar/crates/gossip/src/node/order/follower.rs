//! Applies the primary's effects, a whole batch at a time, and catches up on those that this node has missed.

use std::time::Duration;

use super::{MAX_CATCH_UP_WAIT, PATIENCE, effects::Part};
use crate::{
    clock::{Now, Timestamp},
    node::{Node, merge::MergeOutcome, output::ConnectionId},
    wire::{EffectsPart, Lead, Position, WireEntry, bytes::ByteReader},
};

/// A larger batch is applied in pieces, and the node answers no reads in between.
const MAX_STAGED_BYTES: usize = 8 << 20;

/// Two monotonic clocks drift apart by less than one part in this many.
const CLOCK_ACCURACY: i64 = 1000;

#[derive(Debug)]
pub(super) struct Following {
    pub(super) connection: ConnectionId,
    /// `None` until the primary has begun its term.
    stream: Option<EffectsStream>,
}

#[derive(Debug, Default)]
struct EffectsStream {
    received: u64,
    applied: u64,
    /// The parts of an incomplete batch.
    staged: Vec<Part>,
    /// Set if effects before `applied` are missing.
    catch_up: Option<CatchUp>,
    /// The primary may lack effects of this node. Requests wait for the catch-up, which delivers them, until this time.
    merging_until: Duration,
    /// The lowest difference between the local clock and the primary's on arrival, and when that was.
    fastest_transit: Option<(i64, i64)>,
}

/// Fetches all that a peer has at one moment, through an anti-entropy round.
#[derive(Debug, Clone, Copy)]
pub(super) struct CatchUp {
    since: Timestamp,
    next_round_at: Duration,
}

impl Following {
    pub(super) fn applied(&self) -> Option<u64> {
        self.stream.as_ref().map(|stream| stream.applied)
    }

    pub(super) fn is_merging(&self, awake: Duration) -> bool {
        self.stream.as_ref().is_some_and(|stream| awake < stream.merging_until)
    }
}

impl EffectsStream {
    /// Returns how much longer than the fastest ones these effects were under way, which counts against their TTLs.
    fn lateness(&mut self, now: Now, written_at_millis: u64) -> Duration {
        let arrived_at = now.monotonic.as_millis() as i64;
        let transit = arrived_at - written_at_millis.cast_signed();
        let (fastest, seen_at) = *self.fastest_transit.get_or_insert((transit, arrived_at));
        let lateness = transit - fastest - (arrived_at - seen_at) / CLOCK_ACCURACY;
        if lateness <= 0 {
            self.fastest_transit = Some((transit, arrived_at));
        }
        // Both times are rounded to milliseconds, and nothing may expire early.
        Duration::from_millis((lateness - 3).max(0).cast_unsigned())
    }
}

impl CatchUp {
    pub(super) fn new(node: &mut Node, now: Now) -> Self {
        let since = node.clock.read(now);
        // A round that starts at once must count as later.
        node.clock.next_timestamp(now);
        Self { since, next_round_at: Duration::ZERO }
    }

    /// Starts a round with the peer on `id` if one is due. Returns whether this node has caught up.
    pub(super) fn advance(&mut self, node: &mut Node, now: Now, id: ConnectionId) -> bool {
        if node.peer_on(id).is_some_and(|peer| node.replication.has_synced_since(peer, self.since)) {
            node.removals.missed_up_to = node.clock.last_timestamp();
            return true;
        }
        if node.rounds.active_connection() != Some(id) && now.monotonic >= self.next_round_at {
            self.next_round_at = now.monotonic + PATIENCE;
            node.begin_round(now, id);
        }
        false
    }
}

impl Node {
    pub(super) fn handle_lead(&mut self, now: Now, id: ConnectionId, lead: Lead) {
        let term = self.order.term;
        if self.peer_on(id) != Some(term.primary) {
            return;
        }
        let known = self.order.following.take().filter(|following| following.connection == id);
        let mut following = known.unwrap_or(Following { connection: id, stream: None });
        if let Some(base) = lead.base {
            self.order.base = Some(base);
            if self.order.position == base && self.startup.is_synced() {
                self.order.position = Position { term, sequence: 0 };
            }
            let has_gap = self.order.position != Position { term, sequence: lead.sent };
            self.order.messages.has_gap |= has_gap && following.stream.is_none();
            let max_wait =
                if self.has_diverged(self.order.position) { MAX_CATCH_UP_WAIT } else { Duration::ZERO };
            following.stream.get_or_insert_with(|| EffectsStream {
                merging_until: self.order.awake + max_wait,
                received: lead.sent,
                applied: lead.sent,
                catch_up: has_gap.then(|| CatchUp::new(self, now)),
                ..EffectsStream::default()
            });
            self.order.required = self.order.required.max(Position { term, sequence: lead.latest });
            self.order.is_skipped = !lead.is_awaited;
            self.order.needed_until = Duration::ZERO;
        }
        self.order.following = Some(following);
        self.send_report(now, id, None);
    }

    pub(super) fn handle_effects(&mut self, now: Now, id: ConnectionId, part: EffectsPart<'_>) {
        let following = self.order.following.as_mut().filter(|following| following.connection == id);
        let Some(mut stream) = following.and_then(|following| following.stream.take()) else {
            return self.send_report(now, id, None);
        };
        if part.sequence > stream.received {
            self.receive_effects(now, &mut stream, part);
        }
        let has_applied_all = stream.staged.is_empty();
        self.order.following = Some(Following { connection: id, stream: Some(stream) });
        if has_applied_all {
            self.send_report(now, id, None);
        }
    }

    fn receive_effects(&mut self, now: Now, stream: &mut EffectsStream, part: EffectsPart<'_>) {
        let position = Position { term: self.order.term, sequence: part.sequence };
        let mut is_complete = part.sequence == stream.received + 1;
        self.order.messages.has_gap |= !is_complete;
        stream.received = part.sequence;
        let staged_bytes: usize = stream.staged.iter().map(Part::size).sum();
        if part.is_last || staged_bytes >= MAX_STAGED_BYTES {
            let lateness = stream.lateness(now, part.written_at_millis);
            let staged = std::mem::take(&mut stream.staged);
            let staged = staged.iter().map(|part| (&part.entries[..], &part.message[..], &part.removed[..]));
            for (entries, message, removed) in staged.chain([(part.entries, part.message, part.removed)]) {
                is_complete &= self.apply_effects(now, entries, lateness);
                removed
                    .as_chunks()
                    .0
                    .iter()
                    .for_each(|hash| self.remember_removal(u64::from_le_bytes(*hash)));
                self.order.messages.arrived.extend((!message.is_empty()).then(|| message.to_vec()));
            }
            stream.applied = part.sequence;
            self.order.required = self.order.required.max(position);
        } else {
            let [entries, message, removed] = [part.entries, part.message, part.removed].map(<[u8]>::to_vec);
            stream.staged.push(Part { entries, message, removed });
        }
        if !is_complete {
            stream.catch_up = Some(CatchUp::new(self, now));
        } else if part.is_last && stream.catch_up.is_none() {
            self.order.position = position;
        }
    }

    /// Returns whether the store has taken all of the entries.
    fn apply_effects(&mut self, now: Now, entries: &[u8], lateness: Duration) -> bool {
        let Ok(entries) = WireEntry::read_all_with_ttls(&mut ByteReader::new(entries)) else { return false };
        let mut is_complete = true;
        for mut entry in entries {
            if let Some(ttl) = &mut entry.ttl {
                ttl.remaining = ttl.remaining.map(|remaining| remaining.saturating_sub(lateness));
            }
            let outcome = self.merge(now, &entry);
            is_complete &= !matches!(outcome, MergeOutcome::StoreFull | MergeOutcome::BelowWatermark);
        }
        is_complete
    }

    pub(super) fn advance_following(&mut self, now: Now) {
        let Some(mut following) = self.order.following.take() else { return };
        if let Some(stream) = &mut following.stream
            && stream.catch_up.take_if(|catch_up| catch_up.advance(self, now, following.connection)).is_some()
        {
            self.order.position = Position { term: self.order.term, sequence: stream.applied };
            stream.merging_until = Duration::ZERO;
        }
        self.order.following = Some(following);
    }

    /// Records that anti-entropy has changed the store. It may have brought a part of a batch that is still under way.
    pub(in crate::node) fn record_repair(&mut self) {
        if self.order.following.is_some() {
            self.order.torn_before = Some(self.order.outbox.next_id());
        }
    }
}
