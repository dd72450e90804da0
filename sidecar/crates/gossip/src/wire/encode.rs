//! Frame encoders. Each returns a complete frame, including its length prefix.

use super::{
    MAX_BATCH_BYTES,
    bytes::EncodeExt,
    entries::EntryBatch,
    frame::{DigestQuery, Hello, LowWatermark, NodeInfo, kind, write_child_digests},
    handover::ShareOffer,
    order::Field,
    order::{OrderMessage, Term},
};
use crate::{clock::Timestamp, store::Digest, version::Version};

pub(crate) fn build_hello_frame(clock: Timestamp, hello: &Hello<'_>) -> Vec<u8> {
    let mut frame = start_frame(kind::HELLO, clock);
    frame.extend([hello.protocol_versions.0, hello.protocol_versions.1]);
    frame.put_bytes(hello.group);
    frame.put_u64_le(hello.digest_key_fingerprint);
    frame.put_u64_le(hello.boot_id);
    finish_frame(frame)
}

pub(crate) fn build_start_round_frame(
    clock: Timestamp,
    request_id: u64,
    info: &NodeInfo,
    root: Digest,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::START_ROUND, clock, request_id);
    info.write(&mut frame);
    frame.extend(root.to_le_bytes());
    finish_frame(frame)
}

pub(crate) fn build_start_round_reply_frame(
    clock: Timestamp,
    request_id: u64,
    info: &NodeInfo,
    root: Option<(Digest, [u64; 16])>,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::START_ROUND_REPLY, clock, request_id);
    info.write(&mut frame);
    frame.push(root.is_some().into());
    if let Some((root, digests)) = &root {
        frame.extend(root.to_le_bytes());
        write_child_digests(&mut frame, digests);
    }
    finish_frame(frame)
}

pub(crate) fn build_compare_frame(clock: Timestamp, request_id: u64, queries: &[DigestQuery]) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::COMPARE_DIGESTS, clock, request_id);
    frame.put_varint(queries.len() as u64);
    queries.iter().for_each(|query| query.write(&mut frame));
    finish_frame(frame)
}

pub(crate) fn build_compare_reply_frame(
    clock: Timestamp,
    request_id: u64,
    watermark: LowWatermark,
    replies: &ReplyBatch,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::COMPARE_DIGESTS_REPLY, clock, request_id);
    watermark.write(&mut frame);
    frame.put_varint(replies.count);
    frame.extend_from_slice(&replies.bytes);
    finish_frame(frame)
}

pub(crate) fn build_fetch_frame(clock: Timestamp, request_id: u64, key_hashes: &[u64]) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::FETCH, clock, request_id);
    frame.put_varint(key_hashes.len() as u64);
    key_hashes.iter().for_each(|key_hash| frame.put_u64_le(*key_hash));
    finish_frame(frame)
}

pub(crate) fn build_fetch_reply_frame(
    clock: Timestamp,
    request_id: u64,
    watermark: LowWatermark,
    answered_count: usize,
    entries: &EntryBatch,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::FETCH_REPLY, clock, request_id);
    watermark.write(&mut frame);
    frame.put_varint(answered_count as u64);
    entries.write_with_ttls(&mut frame);
    finish_frame(frame)
}

pub(crate) fn build_upload_frame(clock: Timestamp, request_id: u64, entries: &EntryBatch) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::UPLOAD, clock, request_id);
    entries.write_with_ttls(&mut frame);
    finish_frame(frame)
}

pub(crate) fn build_upload_ack_frame(
    clock: Timestamp,
    request_id: u64,
    watermark: LowWatermark,
    rejected: u64,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::UPLOAD_ACK, clock, request_id);
    watermark.write(&mut frame);
    frame.put_varint(rejected);
    finish_frame(frame)
}

pub(crate) fn build_finish_round_frame(
    clock: Timestamp,
    request_id: u64,
    watermark: LowWatermark,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::FINISH_ROUND, clock, request_id);
    watermark.write(&mut frame);
    finish_frame(frame)
}

pub(crate) fn build_push_frame(clock: Timestamp, request_id: u64, entries: &EntryBatch) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::PUSH, clock, request_id);
    entries.write_with_ttls(&mut frame);
    finish_frame(frame)
}

pub(crate) fn build_push_ack_frame(clock: Timestamp, request_id: u64) -> Vec<u8> {
    finish_frame(start_frame_with_id(kind::PUSH_ACK, clock, request_id))
}

/// Like [`build_push_frame`], for entries that are already encoded.
pub(crate) fn build_encoded_push_frame(clock: Timestamp, request_id: u64, entries: &[u8]) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::PUSH, clock, request_id);
    frame.extend_from_slice(entries);
    finish_frame(frame)
}

/// Returns a frame that has no effect in any release. A driver sends it between two others while it keeps its node
/// busy, so that the peers do not take it for dead.
pub fn build_keep_alive_frame() -> Vec<u8> {
    build_push_ack_frame(Timestamp::default(), 0)
}

pub(crate) fn build_order_frame(clock: Timestamp, term: Term, message: &OrderMessage<'_>) -> Vec<u8> {
    let mut frame = start_frame(kind::ORDER, clock);
    term.write(&mut frame);
    message.write(&mut frame);
    finish_frame(frame)
}

/// Grants a request of protocol version 5, whose sender would otherwise fail its client's command.
pub(crate) fn build_turn_grant_frame(clock: Timestamp, request_id: u64, turn: u64) -> Vec<u8> {
    const GRANTED_WITHOUT_RIVALS_OR_ENTRIES: [u8; 3] = [3, 0, 0];
    let mut frame = start_frame_with_id(kind::TURN_REPLY, clock, request_id);
    frame.put_u64_le(turn);
    frame.extend(GRANTED_WITHOUT_RIVALS_OR_ENTRIES);
    finish_frame(frame)
}

pub(crate) fn build_share_offer_frame(clock: Timestamp, offer: ShareOffer) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::SHARE_OFFER, clock, offer.held_count);
    frame.push(offer.is_retiring.into());
    finish_frame(frame)
}

pub(crate) fn build_share_claim_frame(
    clock: Timestamp,
    request_id: u64,
    held_count: u64,
    synced_at: Timestamp,
) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::SHARE_CLAIM, clock, request_id);
    frame.put_varint(held_count);
    frame.put_u64_le(synced_at.0);
    finish_frame(frame)
}

pub(crate) fn build_share_grant_frame(clock: Timestamp, request_id: u64, share_ids: &[u64]) -> Vec<u8> {
    let mut frame = start_frame_with_id(kind::SHARE_GRANT, clock, request_id);
    frame.put_varint(share_ids.len() as u64);
    share_ids.iter().for_each(|id| frame.put_u64_le(*id));
    finish_frame(frame)
}

/// Accumulates encoded replies to digest queries, up to the capacity of one frame.
#[derive(Debug, Default)]
pub(crate) struct ReplyBatch {
    bytes: Vec<u8>,
    count: u64,
}

impl ReplyBatch {
    pub(crate) fn has_capacity(&self) -> bool {
        self.bytes.len() < MAX_BATCH_BYTES
    }

    pub(crate) fn push_digests(&mut self, digests: &[u64; 16]) {
        self.count += 1;
        self.bytes.push(0);
        write_child_digests(&mut self.bytes, digests);
    }

    pub(crate) fn push_versions(&mut self, versions: impl ExactSizeIterator<Item = (u64, Version)>) {
        self.count += 1;
        self.bytes.push(1);
        self.bytes.put_varint(versions.len() as u64);
        for (key_hash, version) in versions {
            for field in [key_hash, version.timestamp.0, version.boot_id, version.content_hash] {
                self.bytes.put_u64_le(field);
            }
        }
    }

    pub(crate) fn push_entries(&mut self, entries: &EntryBatch) {
        self.count += 1;
        self.bytes.push(2);
        entries.write(&mut self.bytes);
    }
}

fn start_frame(kind: u8, clock: Timestamp) -> Vec<u8> {
    let mut frame = vec![0; 4];
    frame.push(kind);
    frame.put_u64_le(clock.0);
    frame
}

fn start_frame_with_id(kind: u8, clock: Timestamp, request_id: u64) -> Vec<u8> {
    let mut frame = start_frame(kind, clock);
    frame.put_varint(request_id);
    frame
}

fn finish_frame(mut frame: Vec<u8>) -> Vec<u8> {
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame
}
