//! Flow control and scheduling between streams.

use std::time::Duration;

use http2::{Connection, Event, PeerLimit, Reason, Settings, StreamId};

use crate::support::frames::*;

const WINDOW_RETURN: u8 = 0xf5;

const LARGE_WINDOWS: Settings = Settings {
    initial_stream_window: 1 << 20,
    max_stream_window: 4 << 20,
    connection_window: 4 << 20,
    ..TEST_SETTINGS
};

/// Opens the given streams and sends response headers on each.
fn open_streams(harness: &mut Harness, wire_ids: impl Iterator<Item = u32>) -> Vec<StreamId> {
    let mut streams = Vec::new();
    for number in wire_ids {
        let respond = |connection: &mut Connection, event: Event<'_>| {
            let Event::Head { stream, .. } = event else { panic!("{event:?}") };
            connection.send_response(stream, 200, |_| {}, false);
            streams.push(stream);
        };
        harness.feed_with(&frame(HEADERS, WITH_BODY, number, GET_BLOCK), respond).unwrap();
    }
    harness.sent_frames.clear();
    streams
}

/// Returns the sum of the WINDOW_UPDATE increments sent for a stream, and clears the stream's recorded
/// frames.
fn take_window_increments(harness: &mut Harness, stream: u32) -> u32 {
    let windows = harness.sent_frames.iter().filter(|reply| reply.0 == WINDOW_UPDATE && reply.2 == stream);
    let sum = windows.map(|reply| u32::from_be_bytes(reply.3[..].try_into().unwrap())).sum();
    harness.sent_frames.retain(|reply| reply.2 != stream);
    sum
}

#[test]
fn stalled_streams_do_not_block_others() {
    let mut harness = Harness::server();
    let streams = open_streams(&mut harness, (0..100).map(|index| 2 * index + 1));
    let data_frame = |stream: StreamId, size| frame(DATA, 0, stream.wire_id(), &vec![0; size]);
    let mut connection_window = 4u32 << 20;
    for stream in &streams[1..] {
        for size in [16_000, 16_000, 16_000, 16_000, 1535] {
            connection_window -= size as u32;
            harness.feed(&data_frame(*stream, size)).unwrap();
            connection_window += take_window_increments(&mut harness, 0);
        }
        assert_eq!(
            take_window_increments(&mut harness, stream.wire_id()),
            0,
            "stream window should not be replenished"
        );
    }
    assert!(connection_window > 1 << 20, "{connection_window}");
    assert_eq!(harness.feed(&data_frame(streams[0], 16_000)).unwrap().len(), 1);
    harness.feed(&data_frame(streams[1], 1)).unwrap();
    assert_eq!(harness.last_reset(), Some((streams[1].wire_id(), Reason::FLOW_CONTROL_ERROR)));
}

/// Returns the initial stream window sizes advertised since the last call.
fn take_advertised_windows(harness: &mut Harness) -> Vec<u32> {
    let settings = harness.sent_frames.extract_if(.., |reply| reply.0 == SETTINGS);
    settings.map(|reply| u32::from_be_bytes(reply.3[2..].try_into().unwrap())).collect()
}

fn send_mebibyte(harness: &mut Harness, stream: StreamId) -> Result<(), http2::Error> {
    harness.feed_with(&frame(DATA, 0, stream.wire_id(), &[0; 16_384]).repeat(64), |_, _| {})
}

#[test]
fn window_grows_at_once_and_shrinks_as_data_is_consumed() {
    let mut harness = Harness::server_with(LARGE_WINDOWS);
    let stream = open_streams(&mut harness, [1].into_iter())[0];
    harness.connection.set_window_growth(stream, 2 << 20);
    harness.connection.set_window_growth(stream, 0);
    (0..3).for_each(|_| send_mebibyte(&mut harness, stream).unwrap());
    assert_eq!((harness.last_reset(), take_window_increments(&mut harness, 1)), (None, 2 << 20));
    for expected in [(1 << 20, 0), (0, 0), (0, 1 << 20)] {
        harness.connection.release_capacity(stream, 1 << 20);
        harness.collect_output();
        assert_eq!(
            (harness.connection.window_growth(stream), take_window_increments(&mut harness, 1)),
            expected
        );
    }
    send_mebibyte(&mut harness, stream).unwrap();
    harness.feed(&frame(DATA, 0, 1, &[0])).unwrap();
    assert_eq!(harness.last_reset(), Some((1, Reason::FLOW_CONTROL_ERROR)));
}

#[test]
fn reclaimed_window_is_free_only_once_peer_returns_it() {
    for wanted_again in [0, 1 << 20] {
        let mut harness = Harness::server_with(LARGE_WINDOWS);
        let stream = open_streams(&mut harness, [1].into_iter())[0];
        harness.connection.set_window_growth(stream, 2 << 20);
        (0..2).for_each(|_| harness.connection.reclaim_window(stream));
        harness.collect_output();
        assert_eq!(harness.sent_frames.drain(..).filter(|sent| sent.0 == WINDOW_RETURN).count(), 1);
        assert_eq!(harness.connection.window_growth(stream), 2 << 20);
        harness.connection.set_window_growth(stream, wanted_again);
        harness.feed(&frame(WINDOW_RETURN, 1, 1, &(2u32 << 20).to_be_bytes())).unwrap();
        assert_eq!(harness.connection.window_growth(stream), wanted_again);
        assert_eq!(take_window_increments(&mut harness, 1), wanted_again);
    }
}

#[test]
fn sender_returns_only_unused_window() {
    let mut harness = Harness::server();
    let stream = open_streams(&mut harness, [1].into_iter())[0];
    harness.connection.send_data(stream, &[0; 535], false);
    harness.feed(&value(WINDOW_RETURN, 1, u32::MAX)).unwrap();
    assert_eq!(harness.sent_frames.pop(), Some((WINDOW_RETURN, 1, 1, 65_000u32.to_be_bytes().to_vec())));
    assert_eq!(harness.connection.send_prioritized_data(stream, &[0]), 0);
}

#[test]
fn window_update_corrects_round_trip_of_slow_handshake() {
    let mut harness = Harness::server_with(LARGE_WINDOWS);
    harness.advance_clock(Duration::from_millis(500));
    harness.feed(&frame(SETTINGS, 1, 0, &[])).unwrap();
    let stream = open_streams(&mut harness, [1].into_iter())[0];
    harness.connection.set_window_growth(stream, 1 << 20);
    send_mebibyte(&mut harness, stream).unwrap();
    assert!(harness.connection.round_trip_time() >= Duration::from_millis(500));
    harness.advance_clock(Duration::from_millis(20));
    send_mebibyte(&mut harness, stream).unwrap();
    assert_eq!(harness.connection.round_trip_time(), Duration::from_millis(20));
}

#[test]
fn small_message_goes_ahead_of_queued_streams() {
    let (mut harness, streams) = congested_server(4);
    harness.connection.set_max_queued_data(0);
    let light = open_streams(&mut harness, [9].into_iter())[0];
    assert_eq!(harness.connection.send_prioritized_data(streams[0], &[0]), 0);
    let sent: usize = (0..10).map(|_| harness.connection.send_prioritized_data(light, &[0; 1000])).sum();
    assert_eq!(sent, 4000, "a stream that keeps sending should wait for its turn");
}

#[test]
fn large_message_takes_its_turn_before_it_is_read() {
    for (waiting, available, may_send) in [(4, 64_000, true), (40, 1000, true), (40, 64_000, false)] {
        let mut harness = Harness::server();
        let streams = open_streams(&mut harness, (0..=waiting).map(|index| 2 * index + 1));
        harness.connection.set_max_queued_data(0);
        let (last, others) = streams.split_last().unwrap();
        for stream in others {
            assert_eq!(harness.connection.send_data(*stream, &[0], false), 0);
        }
        assert_eq!(harness.connection.take_send_turn(*last, || available).is_some(), may_send);
        harness.connection.set_max_queued_data(1 << 16);
        let mut is_woken = false;
        let on_event = |_: &mut Connection, event: Event<'_>| {
            is_woken |= matches!(event, Event::SendCapacity { stream } if stream == *last);
        };
        harness.feed_with(&[], on_event).unwrap();
        assert_eq!(is_woken, !may_send);
        assert!(harness.connection.take_send_turn(*last, || available).is_some());
    }
}

#[test]
fn read_before_long_queue_fits_the_output() {
    let mut harness = Harness::server();
    let streams = open_streams(&mut harness, (0..40).map(|index| 2 * index + 1));
    harness.connection.set_max_queued_data(0);
    for stream in &streams {
        assert_eq!(harness.connection.send_data(*stream, &[0; 16_000], false), 0);
    }
    harness.connection.set_max_queued_data(8000);
    harness.feed(&[]).unwrap();
    let count = harness.connection.take_send_turn(streams[0], || 64_000).unwrap();
    assert_eq!(harness.connection.send_data(streams[0], &vec![0; count], false), count);
}

#[test]
fn read_among_many_streams_fits_the_window() {
    for (open, max_bytes) in [(4, usize::MAX), (40, 700)] {
        let mut harness = Harness::server();
        let stream = open_streams(&mut harness, (0..open).map(|index| 2 * index + 1))[0];
        harness.feed(&value(WINDOW_RETURN, 1, u32::MAX)).unwrap();
        harness.feed(&value(WINDOW_UPDATE, 1, 700)).unwrap();
        assert_eq!(harness.connection.take_send_turn(stream, || 64_000), Some(max_bytes));
    }
}

#[test]
fn large_message_waits_for_its_window_before_it_is_read() {
    for (open, available, may_send) in [(4, 64_000, true), (40, 1000, true), (40, 64_000, false)] {
        let mut harness = Harness::server();
        let stream = open_streams(&mut harness, (0..open).map(|index| 2 * index + 1))[0];
        harness.feed(&value(WINDOW_RETURN, 1, u32::MAX)).unwrap();
        assert_eq!(harness.connection.take_send_turn(stream, || available).is_some(), may_send);
        let events = harness.feed(&value(WINDOW_UPDATE, 1, 1000)).unwrap();
        assert_eq!(events.len(), usize::from(!may_send), "only a waiting stream should be woken");
        assert!(harness.connection.take_send_turn(stream, || available).is_some());
    }
}

#[test]
fn distant_sender_can_use_nearly_whole_window_per_round_trip() {
    const WINDOW: u32 = 4 << 20;
    let mut harness = Harness::server_with(Settings { initial_stream_window: WINDOW, ..LARGE_WINDOWS });
    let stream = open_streams(&mut harness, [1].into_iter())[0];
    let mut credit = WINDOW;
    for round_trip in 0..5 {
        while credit > 0 {
            // The frame size does not divide the window, so some credit is always held back.
            let size = credit.min(16_000);
            harness.feed(&frame(DATA, 0, 1, &vec![0; size as usize])).unwrap();
            harness.connection.release_capacity(stream, size as usize);
            credit -= size;
        }
        harness.collect_output();
        credit = take_window_increments(&mut harness, 1);
        assert!(credit > WINDOW / 100 * 95, "round trip {round_trip}: {credit}");
    }
}

#[test]
fn backlog_leaves_other_windows_alone() {
    let mut harness = Harness::server_with(LARGE_WINDOWS);
    for stream in open_streams(&mut harness, (0..24).map(|index| 2 * index + 1)) {
        send_mebibyte(&mut harness, stream).unwrap();
    }
    assert_eq!((take_advertised_windows(&mut harness), harness.last_reset()), (vec![], None));
}

#[test]
fn lowered_initial_window_stalls_no_stream() {
    let mut harness = Harness::server_with(LARGE_WINDOWS);
    let streams = open_streams(&mut harness, [1, 3].into_iter());
    harness.feed(&frame(DATA, 0, 3, &[0; 10_000]).repeat(10)).unwrap();
    harness.connection.release_capacity(streams[1], 100_000);
    (0..2).for_each(|_| harness.connection.set_initial_window(16_384));
    send_mebibyte(&mut harness, streams[0]).unwrap();
    assert_eq!(take_advertised_windows(&mut harness), [16_384]);
    assert_eq!(take_window_increments(&mut harness, 3), 100_000, "pending credit should be flushed");
    assert_eq!(harness.last_reset(), None, "in-flight data should be accepted");
}

#[test]
fn ignoring_window_reduction_closes_connection() {
    let mut harness = Harness::server_with(LARGE_WINDOWS);
    let streams = open_streams(&mut harness, (0..20).map(|index| 2 * index + 1));
    harness.connection.set_initial_window(65_535);
    let mut results = streams.iter().map(|stream| send_mebibyte(&mut harness, *stream));
    assert!(results.by_ref().take(9).all(|result| result.is_ok()));
    assert_eq!(results.next().unwrap().unwrap_err().limit, Some(PeerLimit::BufferedBytes));
}

/// Returns a server with a full output buffer and `count` streams queued to send.
fn congested_server(count: u32) -> (Harness, Vec<StreamId>) {
    let mut harness = Harness::server();
    harness.feed(&[settings_frame(4, 1 << 30), value(WINDOW_UPDATE, 0, 1 << 30)].concat()).unwrap();
    let streams = open_streams(&mut harness, (0..count).map(|index| 2 * index + 1));
    for stream in &streams {
        while harness.connection.send_data(*stream, &[0; 16_384], false) > 0 {}
    }
    (harness, streams)
}

/// Flushes the output and returns the streams that are then granted send capacity.
fn flush_and_collect_grants(harness: &mut Harness) -> Vec<StreamId> {
    let mut streams = Vec::new();
    harness.collect_output();
    let collect = |_: &mut Connection, event: Event<'_>| match event {
        Event::SendCapacity { stream } => streams.push(stream),
        event => panic!("{event:?}"),
    };
    harness.feed_with(b"", collect).unwrap();
    streams
}

#[test]
fn queued_streams_send_round_robin() {
    let (mut harness, _) = congested_server(100);
    let mut frames = [0; 100];
    for _ in 0..75 {
        let streams = flush_and_collect_grants(&mut harness);
        assert_eq!(streams.len(), 4, "only streams that fit in the output should be woken");
        for stream in streams {
            while harness.connection.send_data(stream, &[0; 16_384], false) > 0 {
                frames[stream.slot()] += 1;
            }
        }
    }
    assert_eq!(frames, [3; 100]);
}

#[test]
fn unused_grant_passes_to_next_stream() {
    let (mut harness, streams) = congested_server(8);
    assert_eq!(flush_and_collect_grants(&mut harness), streams[..4]);
    assert_eq!(flush_and_collect_grants(&mut harness), []);
    harness.advance_clock(Duration::from_millis(10));
    assert!(harness.connection.deadline() <= harness.now);
    assert_eq!(flush_and_collect_grants(&mut harness), streams[4..]);
}

#[test]
fn send_window_can_become_negative() {
    let mut harness = Harness::server();
    let stream = open_streams(&mut harness, std::iter::once(1))[0];
    let body = [0; 16_384];
    assert_eq!(harness.connection.send_data(stream, &body, false), 16_384);
    harness.feed(&settings_frame(4, 3)).unwrap();
    assert_eq!(harness.connection.send_data(stream, &body, false), 0);
    assert_eq!(harness.feed(&value(WINDOW_UPDATE, 1, 16_381)).unwrap().len(), 0);
    assert_eq!(harness.connection.send_data(stream, b"ab", false), 0, "window should be zero");
    assert_eq!(harness.feed(&value(WINDOW_UPDATE, 1, 2)).unwrap().len(), 1);
    assert_eq!(harness.connection.send_data(stream, b"ab", true), 2);
}
