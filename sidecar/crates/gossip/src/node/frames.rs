//! Connection lifecycle, handshake and frame dispatch.

use std::net::SocketAddr;

use super::{
    Node,
    connections::PeerConnection,
    output::{CloseReason, ConnectFailure, ConnectionId, NodeOutput},
};
use crate::{
    clock::{Now, Timestamp},
    wire::{self, Frame, Hello, encode},
};

/// While this much is waiting to be sent to all peers together, no more large values are queued for any.
const MAX_TOTAL_UNSENT_BYTES: usize = 16 << 20;

impl Node {
    /// Registers a new connection. `dialed` is the address from [`NodeOutput::Connect`], or `None` for an
    /// inbound connection.
    pub fn on_connected(&mut self, now: Now, connection: ConnectionId, dialed: Option<SocketAddr>) {
        self.set_clustered();
        if let Some(address) = dialed {
            self.members.record_connected(address);
        }
        self.connections.insert(connection, PeerConnection::new(now.monotonic, dialed));
        let hello = Hello {
            protocol_versions: wire::SUPPORTED_VERSIONS,
            group: self.settings.group.as_bytes(),
            digest_key_fingerprint: self.digest_key_fingerprint(),
            boot_id: self.settings.boot_id,
        };
        let frame = encode::build_hello_frame(self.clock.read(now), &hello);
        self.send(connection, frame);
    }

    /// Reports that a connection attempt to `address` failed.
    pub fn on_connect_failed(&mut self, now: Now, address: SocketAddr, failure: ConnectFailure) {
        self.members.record_failure(address, now.monotonic, failure);
        self.advance_order(now);
    }

    /// Reports that a connection was closed by the peer or lost.
    pub fn on_disconnected(&mut self, now: Now, connection: ConnectionId) {
        let Some(closed) = self.connections.remove(&connection) else { return };
        self.rounds.abort_on_connection(connection);
        // In TLS 1.3, a peer that rejects this node's certificate closes the connection after the handshake.
        if let (Some(address), None) = (closed.dialed_address, closed.peer_boot_id) {
            self.members.record_failure(address, now.monotonic, ConnectFailure::Rejected);
        }
        self.advance_order_clock(now);
        self.forget_order_connection(now, connection);
        self.advance_order(now);
    }

    /// Processes bytes received on a connection. They need not align with frame boundaries.
    pub fn on_received(&mut self, now: Now, connection: ConnectionId, bytes: &[u8]) {
        self.advance_order_clock(now);
        if let Some(peer_connection) = self.connections.get_mut(&connection) {
            peer_connection.receive(now.monotonic, bytes);
        }
        // Look up the connection on each iteration, because handling a frame may close it.
        while let Some(peer_connection) = self.connections.get_mut(&connection) {
            match peer_connection.next_frame() {
                Ok(Some(frame)) => self.handle_frame(now, connection, frame),
                Ok(None) => break,
                Err(reason) => self.close(now, connection, reason),
            }
        }
        self.advance_order(now);
    }

    /// Reports how many bytes are still buffered for sending on a connection. Call this whenever the amount
    /// changes significantly, so that the node can apply backpressure to slow peers.
    pub fn set_unsent_bytes(&mut self, now: Now, connection: ConnectionId, bytes: usize) {
        if let Some(peer_connection) = self.connections.get_mut(&connection) {
            let was_writable = peer_connection.is_writable();
            peer_connection.unsent_bytes = bytes;
            if !was_writable {
                self.advance_order(now);
            }
        }
        while !self.is_congested()
            && let Some((id, frame)) =
                self.connections.iter_mut().find_map(|(id, peer)| Some((*id, peer.next_deferred_request()?)))
        {
            self.handle_frame(now, id, frame);
        }
    }

    pub(super) fn is_congested(&self) -> bool {
        self.connections.values().map(|peer| peer.unsent_bytes).sum::<usize>() >= MAX_TOTAL_UNSENT_BYTES
    }

    /// Returns how much of an incomplete frame has been received on a connection. The driver can bound the
    /// total by reading large frames from only a few peers at a time.
    pub fn partial_frame_bytes(&self, connection: ConnectionId) -> usize {
        self.connections.get(&connection).map_or(0, PeerConnection::partial_frame_bytes)
    }

    fn handle_frame(&mut self, now: Now, id: ConnectionId, bytes: Vec<u8>) {
        let Ok((clock, mut frame)) = Frame::decode(&bytes) else {
            return self.close(now, id, CloseReason::Malformed);
        };
        let lacks_room_for_values = match &frame {
            Some(Frame::CompareDigests { .. }) => self.is_congested(),
            Some(Frame::Fetch { key_hashes, .. }) => !key_hashes.is_empty() && self.is_congested(),
            _ => false,
        };
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.peer_boot_id.is_none() && !matches!(frame, Some(Frame::Hello(_))) {
            return self.close(now, id, CloseReason::NoHello);
        }
        // A later round has delivered everything in a delayed frame, whose values may have expired since.
        let progress = connection.peer_boot_id.and_then(|peer| self.replication.peer_progress(peer));
        if progress.is_some_and(|progress| clock < progress.peer_clock)
            && let Some(
                Frame::Push { entries, .. }
                | Frame::Upload { entries, .. }
                | Frame::FetchReply { entries, .. },
            ) = &mut frame
        {
            entries.retain(|item| item.ttl.is_none() || self.store.find_value(item.key).is_some());
        }
        let is_request = matches!(
            frame,
            Some(
                Frame::StartRound { .. }
                    | Frame::CompareDigests { .. }
                    | Frame::Fetch { .. }
                    | Frame::Upload { .. }
                    | Frame::ShareClaim { .. }
            )
        );
        if lacks_room_for_values || is_request && !connection.is_writable() {
            if let Err(reason) = connection.defer_request(bytes) {
                self.close(now, id, reason);
            }
            return;
        }
        if !matches!(frame, Some(Frame::Hello(_))) {
            self.clock.observe(now, clock);
        }
        let revision = self.revision();
        let is_repair = matches!(
            frame,
            Some(Frame::Upload { .. } | Frame::FetchReply { .. } | Frame::CompareDigestsReply { .. })
        );
        self.dispatch_frame(now, id, clock, frame);
        if is_repair && self.revision() != revision {
            self.record_repair();
        }
    }

    fn dispatch_frame(&mut self, now: Now, id: ConnectionId, clock: Timestamp, frame: Option<Frame<'_>>) {
        match frame {
            None => self.counters.unknown_frames += 1,
            Some(Frame::Hello(hello)) => self.handle_hello(now, id, clock, &hello),
            Some(Frame::StartRound { request_id, info, root_digest: root }) => {
                self.handle_start_round(now, id, clock, request_id, info, root)
            }
            Some(Frame::CompareDigests { request_id, queries }) => {
                self.handle_compare_request(now, id, request_id, &queries)
            }
            Some(Frame::Fetch { request_id, key_hashes }) => {
                self.handle_fetch_request(now, id, request_id, &key_hashes)
            }
            Some(Frame::Upload { request_id, entries }) => self.handle_upload(now, id, request_id, &entries),
            Some(Frame::FinishRound { request_id, watermark }) => {
                self.handle_finish_round(now, id, request_id, watermark)
            }
            Some(Frame::Push { request_id, entries }) => self.handle_push(now, id, request_id, &entries),
            Some(Frame::Order(term, message)) => self.handle_order_message(now, id, term, message),
            Some(Frame::TurnRequest { request_id, turn }) => {
                self.send(id, encode::build_turn_grant_frame(clock, request_id, turn))
            }
            Some(Frame::ShareOffer(offer)) => self.handle_share_offer(now, id, offer),
            Some(Frame::ShareClaim { request_id, held_count, synced_at }) => {
                self.handle_share_claim(now, id, request_id, held_count, synced_at)
            }
            Some(Frame::ShareGrant { request_id, share_ids }) => {
                if let Some(round) = self.take_round_awaiting_reply(now, id, request_id) {
                    round.on_share_grant(self, now, &share_ids);
                }
            }
            Some(Frame::PushAck { request_id }) => self.handle_push_ack(now, id, request_id),
            Some(Frame::StartRoundReply { request_id, info, root_and_child_digests: root }) => {
                self.handle_start_round_reply(now, id, clock, request_id, info, root)
            }
            Some(Frame::CompareDigestsReply { request_id, watermark, replies }) => {
                if let Some(round) = self.take_round_at_watermark(now, id, request_id, watermark) {
                    round.on_compare_reply(self, now, replies);
                }
            }
            Some(Frame::FetchReply { request_id, watermark, answered_key_count: covered, entries }) => {
                if let Some(connection) = self.connections.get_mut(&id) {
                    connection.awaiting_reply_since = None;
                }
                if let Some(round) = self.take_round_at_watermark(now, id, request_id, watermark) {
                    round.on_fetch_reply(self, now, covered, &entries);
                }
            }
            Some(Frame::UploadAck { request_id, watermark, rejected_count: rejected }) => {
                if let Some(round) = self.take_round_at_watermark(now, id, request_id, watermark) {
                    round.on_upload_ack(self, now, rejected);
                }
            }
        }
    }

    fn handle_hello(&mut self, now: Now, id: ConnectionId, clock: Timestamp, hello: &Hello<'_>) {
        let newest_common_version = hello.protocol_versions.1.min(wire::SUPPORTED_VERSIONS.1);
        let rejection = if hello.group != self.settings.group.as_bytes() {
            Some(CloseReason::OtherGroup)
        } else if hello.digest_key_fingerprint != self.digest_key_fingerprint() {
            Some(CloseReason::OtherKey)
        } else if newest_common_version < hello.protocol_versions.0.max(wire::SUPPORTED_VERSIONS.0) {
            Some(CloseReason::OtherVersion)
        } else {
            None
        };
        if let Some(reason) = rejection {
            return self.close(now, id, reason);
        }
        let is_self = hello.boot_id == self.settings.boot_id;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.share_offer.get_or_insert_default();
        connection.supports_order = newest_common_version >= wire::FIRST_VERSION_WITH_ORDER;
        let is_first_hello = connection.peer_boot_id.replace(hello.boot_id).is_none();
        if let Some(address) = connection.dialed_address
            && let Some(previous_boot_id) = self.members.record_hello(address, hello.boot_id, is_self)
        {
            self.replication.mark_peer_process_exited(previous_boot_id);
        }
        if is_self {
            // Run the next round now, which re-evaluates readiness. This node is ready immediately if it is
            // the only member.
            self.rounds.expedite_next_round(now.monotonic);
            return self.close(now, id, CloseReason::OwnAddress);
        }
        // Only trust the peer's clock once it has proven that it belongs to the group.
        self.clock.observe(now, clock);
        self.greet_for_order(now, id);
        self.offer_share_ids_on(now, id);
        if is_first_hello && self.startup.is_pending() {
            self.rounds.expedite_next_round(now.monotonic);
        }
    }

    /// Returns a hash that proves possession of the digest key without revealing it.
    fn digest_key_fingerprint(&self) -> u64 {
        self.store.digester.hash(self.settings.group.as_bytes())
    }

    pub(super) fn send(&mut self, connection: ConnectionId, bytes: Vec<u8>) {
        if let Some(peer_connection) = self.connections.get_mut(&connection) {
            peer_connection.unsent_bytes += bytes.len();
            self.counters.sent_bytes += bytes.len() as u64;
            self.outputs.push_back(NodeOutput::Send { connection, bytes });
        }
    }

    pub(super) fn close(&mut self, now: Now, connection: ConnectionId, reason: CloseReason) {
        let Some(closed) = self.connections.remove(&connection) else { return };
        self.rounds.abort_on_connection(connection);
        if reason.is_rejection() {
            *self.counters.rejected_connections.entry(reason).or_default() += 1;
        }
        if let Some(address) = closed.dialed_address
            && (reason.is_rejection() || reason == CloseReason::Silent)
        {
            let failure =
                if reason.is_rejection() { ConnectFailure::Rejected } else { ConnectFailure::Unreachable };
            self.members.record_failure(address, now.monotonic, failure);
        }
        self.outputs.push_back(NodeOutput::Close { connection, reason });
        self.forget_order_connection(now, connection);
    }
}
