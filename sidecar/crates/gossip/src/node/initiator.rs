//! The initiator side of anti-entropy. See [`Round`] for the state machine.

use super::{Node, output::ConnectionId, round::Round};
use crate::{
    clock::{Now, Timestamp},
    store::Digest,
    wire::{LowWatermark, NodeInfo},
};

impl Node {
    pub(super) fn begin_round(&mut self, now: Now, connection: ConnectionId) {
        let Some(peer_connection) = self.connections.get_mut(&connection) else { return };
        peer_connection.last_round_at = Some(now.monotonic);
        peer_connection.awaiting_reply_since.get_or_insert(now.monotonic);
        Round::begin(self, now, connection);
    }

    /// Returns whether the active round's peer is known to need longer than it has had. Replacing that round would keep a
    /// node that is further away than the rounds' interval from ever completing one.
    pub(super) fn awaits_distant_peer(&self, now: Now) -> bool {
        let connection = self.rounds.active_connection().and_then(|id| self.connections.get(&id));
        connection.is_some_and(|peer| {
            peer.last_round_at.is_some_and(|start| now.monotonic < start + 2 * peer.first_reply_delay)
        })
    }

    pub(super) fn handle_start_round_reply(
        &mut self,
        now: Now,
        id: ConnectionId,
        clock: Timestamp,
        request_id: u64,
        info: NodeInfo,
        root: Option<(Digest, [u64; 16])>,
    ) {
        if let Some(connection) = self.connections.get_mut(&id)
            && let Some(since) = connection.awaiting_reply_since.take()
        {
            connection.first_reply_delay = now.monotonic.saturating_sub(since);
        }
        let Some(round) = self.take_round_awaiting_reply(now, id, request_id) else { return };
        round.on_start_round_reply(self, now, clock, info, root);
    }

    /// Takes the round that awaits this reply. The round is dropped if the peer's low watermark differs from its own.
    pub(super) fn take_round_at_watermark(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        watermark: LowWatermark,
    ) -> Option<Round> {
        self.take_round_awaiting_reply(now, id, request_id).filter(|round| round.watermark() == watermark)
    }

    pub(super) fn take_round_awaiting_reply(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
    ) -> Option<Round> {
        self.rounds.take_round_awaiting_reply(
            now.monotonic,
            id,
            request_id,
            self.tombstone_collector.watermark(),
            self.timings.reply_timeout,
        )
    }
}
