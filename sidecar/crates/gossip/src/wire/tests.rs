use std::time::Duration;

use proptest::prelude::*;

use super::{encode::ReplyBatch, entries::WireEntry, *};
use crate::{
    clock::Timestamp,
    store::{HashPrefix, TimeWindow},
    version::Version,
};

const CLOCK: Timestamp = Timestamp(0x0102_0304_0506_0708);
const WATERMARK: LowWatermark = LowWatermark { window: TimeWindow(300), proposer_boot_id: 9 };
const NODE_INFO: NodeInfo =
    NodeInfo { watermark: WATERMARK, is_synced: true, group_uptime_secs: 200, clock_ahead_of_wall_ms: 5 };

fn decode(bytes: &[u8]) -> Frame<'_> {
    let (clock, frame) = Frame::decode(&bytes[4..]).unwrap();
    assert_eq!(clock, CLOCK);
    frame.unwrap()
}

fn batch(items: &[WireEntry<'_>]) -> EntryBatch {
    let mut batch = EntryBatch::default();
    assert!(items.iter().all(|item| batch.push(*item)));
    batch
}

/// Returns one encoded frame of each kind, ordered by kind.
fn sample_frames() -> Vec<Vec<u8>> {
    let value = WireEntry { key: b"k", timestamp: Timestamp(5), boot_id: 6, value: Some(b"v"), ttl: None };
    let tombstone = WireEntry { value: None, ..value };
    let queries = [
        DigestQuery { prefix: HashPrefix::ROOT, wants_entries: true },
        DigestQuery { prefix: HashPrefix::new(0xabc << 52, 3).unwrap(), wants_entries: false },
    ];
    let mut digests = [0; 16];
    (digests[0], digests[9]) = (7, 8);
    let mut replies = ReplyBatch::default();
    replies.push_digests(&digests);
    replies
        .push_versions([(1, Version { timestamp: Timestamp(2), boot_id: 3, content_hash: 4 })].into_iter());
    replies.push_entries(&batch(&[value]));
    let hello =
        Hello { protocol_versions: (1, 2), group: b"shop/orders", digest_key_fingerprint: 3, boot_id: 4 };
    vec![
        encode::build_hello_frame(CLOCK, &hello),
        encode::build_start_round_frame(CLOCK, 1, &NODE_INFO, 2),
        encode::build_start_round_reply_frame(CLOCK, 1, &NODE_INFO, Some((2, digests))),
        encode::build_compare_frame(CLOCK, 2, &queries),
        encode::build_compare_reply_frame(CLOCK, 2, WATERMARK, &replies),
        encode::build_fetch_frame(CLOCK, 3, &[1, 2]),
        encode::build_fetch_reply_frame(CLOCK, 3, WATERMARK, 2, &batch(&[value, tombstone])),
        encode::build_upload_frame(CLOCK, 4, &batch(&[value])),
        encode::build_upload_ack_frame(CLOCK, 4, WATERMARK, 1),
        encode::build_finish_round_frame(CLOCK, 1, LowWatermark::default()),
        encode::build_push_frame(CLOCK, 5, &batch(&[tombstone])),
        encode::build_push_ack_frame(CLOCK, 5),
    ]
}

/// Peers on other releases parse these bytes, so frames may be extended but never changed.
#[test]
fn frame_encoding_is_stable() {
    let hex = |frame: Vec<u8>| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let frames: Vec<String> = sample_frames().into_iter().map(hex).collect();
    assert_eq!(frames.join("\n"), include_str!("frames.v1.hex").trim_end());
}

#[test]
fn frames_round_trip() {
    let frames = sample_frames();
    let item = WireEntry { key: b"k", timestamp: Timestamp(5), boot_id: 6, value: Some(b"v"), ttl: None };
    assert!(matches!(
        decode(&frames[0]),
        Frame::Hello(Hello { protocol_versions: (1, 2), group: b"shop/orders", .. })
    ));
    assert_eq!(decode(&frames[1]), Frame::StartRound { request_id: 1, info: NODE_INFO, root_digest: 2 });
    assert!(
        matches!(decode(&frames[2]), Frame::StartRoundReply { info: NODE_INFO, root_and_child_digests: Some((2, digests)), .. } if digests[9] == 8)
    );
    assert!(matches!(decode(&frames[3]), Frame::CompareDigests { queries, .. }
        if queries[0].wants_entries && queries[1].prefix.bits == 0xabc << 52));
    assert!(matches!(decode(&frames[4]), Frame::CompareDigestsReply { replies, watermark: WATERMARK, .. }
        if replies.len() == 3 && replies[2] == DigestReply::Entries(vec![item])));
    assert_eq!(decode(&frames[5]), Frame::Fetch { request_id: 3, key_hashes: vec![1, 2] });
    assert!(matches!(decode(&frames[6]), Frame::FetchReply { answered_key_count: 2, entries, .. }
        if entries == [item, WireEntry { value: None, ..item }]));
    assert_eq!(decode(&frames[9]), Frame::FinishRound { request_id: 1, watermark: LowWatermark::default() });
}

#[test]
fn handover_frames_round_trip() {
    let offer = ShareOffer { held_count: 300, is_retiring: true };
    for (bytes, frame) in [
        (encode::build_share_offer_frame(CLOCK, offer), Frame::ShareOffer(offer)),
        (
            encode::build_share_claim_frame(CLOCK, 1, 2, Timestamp(3)),
            Frame::ShareClaim { request_id: 1, held_count: 2, synced_at: Timestamp(3) },
        ),
        (
            encode::build_share_grant_frame(CLOCK, 1, &[2, 3]),
            Frame::ShareGrant { request_id: 1, share_ids: vec![2, 3] },
        ),
    ] {
        assert_eq!(decode(&bytes), frame);
        assert!((4..bytes.len()).all(|end| Frame::decode(&bytes[4..end]).is_err()), "{frame:?}");
    }
}

/// Peers on later releases parse these bytes too.
#[test]
fn order_frames_round_trip_and_are_stable() {
    let term = Term { number: 1, primary: 2 };
    let position = Position { term, sequence: 3 };
    let report = Report { position, applied: Some(4), is_synced: true, ..Report::default() };
    let lead = Lead { base: Some(position), sent: 4, latest: 5, is_awaited: true };
    let part = EffectsPart {
        sequence: 4,
        is_last: true,
        written_at_millis: 5,
        entries: &[0],
        message: b"m",
        removed: &[7],
    };
    let cases: [(_, &[u8]); 12] = [
        (OrderMessage::Ping { sent_at_millis: 4 }, &[1, 4]),
        (OrderMessage::Report(report), &[2, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3, 1, 4, 0, 1, 0, 0]),
        (OrderMessage::Lead(lead), &[3, 1, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3, 4, 5, 1]),
        (OrderMessage::Effects(part), &[4, 4, 1, 5, 1, 0, 1, b'm', 1, 7]),
        (OrderMessage::Fragment(&[9]), &[5, 1, 9]),
        (OrderMessage::Request { id: 4, waits_for_peers: true, bytes: &[9] }, &[6, 4, 1, 1, 9]),
        (OrderMessage::Reply { id: 4, sequence: 5, is_committed: false, bytes: &[9] }, &[7, 4, 5, 0, 1, 9]),
        (OrderMessage::Failure { id: 4, has_run: true }, &[8, 4, 1]),
        (OrderMessage::Resign { is_to_successor: true, delay_millis: 4 }, &[9, 1, 4]),
        (OrderMessage::Stranded, &[10]),
        (OrderMessage::Subscribers { topic: &[9], count: 4 }, &[11, 4, 1, 9]),
        (OrderMessage::MissedMessages, &[12]),
    ];
    for (message, encoded) in cases {
        let bytes = encode::build_order_frame(CLOCK, term, &message);
        assert_eq!((decode(&bytes), &bytes[22..]), (Frame::Order(term, message), encoded));
        assert!((4..bytes.len()).all(|end| Frame::decode(&bytes[4..end]).is_err()), "{message:?}");
    }
}

#[test]
fn ttls_are_encoded_after_entries() {
    let permanent =
        WireEntry { key: b"k", timestamp: Timestamp(5), boot_id: 6, value: Some(b"v"), ttl: None };
    let expiring = WireEntry { ttl: Some(Ttl::new(Duration::from_secs(30))), ..permanent };
    for encode in [encode::build_push_frame, encode::build_upload_frame] {
        let with = encode(CLOCK, 5, &batch(&[permanent, expiring]));
        let without = encode(CLOCK, 5, &batch(&[permanent; 2]));
        assert_eq!(with[4..without.len()], without[4..]);
        // The section tag, a count of one, the entry's index, and 30,000 ms.
        assert_eq!(with[without.len()..], [1, 1, 1, 0xb0, 0xea, 1]);
        let (Frame::Push { entries, .. } | Frame::Upload { entries, .. }) = decode(&with) else {
            panic!("{with:?}")
        };
        assert_eq!(entries, [permanent, expiring]);
        let mut bad_index = with.clone();
        bad_index[without.len() + 2] = 2;
        assert!(Frame::decode(&bad_index[4..]).is_err());
    }
    let fetched = encode::build_fetch_reply_frame(CLOCK, 3, WATERMARK, 1, &batch(&[expiring]));
    assert!(matches!(decode(&fetched), Frame::FetchReply { entries, .. } if entries == [expiring]));
}

#[test]
fn remaining_times_are_encoded_after_ttls() {
    let old = Ttl::new(Duration::from_secs(30));
    let new =
        Ttl { remaining: Some(Duration::from_millis(9)), original_write: Some((Timestamp(3), 4)), ..old };
    let item =
        |ttl| WireEntry { key: b"k", timestamp: Timestamp(5), boot_id: 6, value: Some(b"v"), ttl: Some(ttl) };
    let old_frame = encode::build_push_frame(CLOCK, 5, &batch(&[item(old)]));
    let new_frame = encode::build_push_frame(CLOCK, 5, &batch(&[item(new)]));
    assert_eq!(new_frame[4..old_frame.len()], old_frame[4..]);
    assert_eq!(new_frame[old_frame.len()..], [2, 9, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(decode(&new_frame), Frame::Push { request_id: 5, entries: vec![item(new)] });
}

#[test]
fn skips_unknown_fields_and_frame_kinds() {
    for mut frame in sample_frames() {
        let before = format!("{:?}", decode(&frame));
        frame.extend(b"more");
        assert_eq!(format!("{:?}", decode(&frame)), before);
        frame[4] = 99;
        assert_eq!(Frame::decode(&frame[4..]), Ok((CLOCK, None)));
    }
}

#[test]
fn rejects_truncated_frames() {
    for frame in sample_frames() {
        for end in 4..frame.len() {
            assert!(Frame::decode(&frame[4..end]).is_err(), "{:?} {end}", &frame[4..end]);
        }
    }
}

#[test]
fn rejects_timestamps_above_max() {
    let too_high = Timestamp(Timestamp::MAX.0 + 1);
    assert!(Frame::decode(&encode::build_push_ack_frame(too_high, 1)[4..]).is_err());
    let item = WireEntry { key: b"k", timestamp: too_high, boot_id: 6, value: None, ttl: None };
    assert!(Frame::decode(&encode::build_push_frame(CLOCK, 1, &batch(&[item]))[4..]).is_err());
}

#[test]
fn rejects_watermark_ahead_of_sender_clock() {
    let info = |clock| NodeInfo {
        watermark: LowWatermark { window: TimeWindow::containing(clock), proposer_boot_id: 9 },
        ..NODE_INFO
    };
    let later = Timestamp(CLOCK.0 + (1 << 40));
    for frame in [
        encode::build_start_round_frame(CLOCK, 1, &info(later), 2),
        encode::build_start_round_reply_frame(CLOCK, 1, &info(CLOCK), None),
    ] {
        assert!(Frame::decode(&frame[4..]).is_err(), "such a watermark would purge other nodes' writes");
    }
    assert!(Frame::decode(&encode::build_start_round_frame(later, 1, &info(CLOCK), 2)[4..]).is_ok());
}

#[test]
fn batch_holds_only_one_oversized_entry() {
    let long = vec![0; crate::MAX_VALUE_LEN];
    let large = WireEntry { key: b"k", timestamp: Timestamp(5), boot_id: 6, value: Some(&long), ttl: None };
    let mut batch = EntryBatch::default();
    assert!(batch.push(large));
    assert!(!batch.push(WireEntry { value: None, ..large }));
    assert!(encode::build_upload_frame(CLOCK, 1, &batch).len() < MAX_FRAME_LEN);
}

proptest! {
    #[test]
    fn reassembles_frames_from_arbitrary_chunks(cuts in prop::collection::vec(1usize..40, 1..50)) {
        let frames = sample_frames();
        let stream = frames.concat();
        let mut reader = FrameReader::default();
        let mut read = Vec::new();
        let mut rest = &stream[..];
        for cut in cuts.iter().cycle() {
            let (next, after) = rest.split_at((*cut).min(rest.len()));
            reader.push(next);
            while let Some(frame) = reader.next_frame().unwrap() {
                read.push(frame);
            }
            rest = after;
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(read, frames.iter().map(|frame| frame[4..].to_vec()).collect::<Vec<_>>());
    }

    #[test]
    fn decoder_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 1u8..20) {
        let _ = Frame::decode(&bytes);
        let _ = Frame::decode(&[&[kind], &CLOCK.0.to_le_bytes()[..], &bytes].concat());
    }
}

#[test]
fn rejects_oversized_frame_before_allocating() {
    let mut reader = FrameReader::default();
    reader.push(&(MAX_FRAME_LEN as u32 + 1).to_le_bytes());
    assert!(reader.next_frame().is_err());
}
