use std::{net::UdpSocket, os::fd::AsFd};

use proptest::prelude::*;
use sidecar_net::datagrams::RecvBatch;

use super::*;

/// Returns the batches that would be sent, each as its kind (GSO or individual datagrams) and its slice
/// sizes.
fn plan_batches(payloads: &[(usize, usize)], gso_enabled: bool) -> Vec<(&'static str, Vec<usize>)> {
    let bytes = vec![0; 1 << 16];
    let payloads: Vec<_> =
        payloads.iter().map(|&(length, size)| Payload::new(&bytes[..length], size)).collect();
    let mut cursor = SendCursor::default();
    let mut plan = Vec::new();
    while cursor.payload_index < payloads.len() {
        let gso = gso_batch(&payloads, cursor).filter(|_| gso_enabled);
        let (kind, batch) = match gso {
            Some((batch, _)) => ("together", batch),
            None => ("each", datagram_batch(&payloads, cursor, gso_enabled)),
        };
        plan.push((kind, batch.slices().iter().map(|slice| slice.len()).collect()));
        cursor = batch.next_cursor;
    }
    plan
}

#[test]
fn batches_equal_sizes_with_short_tail() {
    for (payloads, expected) in [
        (vec![(1200, 1200)], vec![("each", vec![1200])]),
        (vec![(1200, 1200); 3], vec![("together", vec![1200; 3])]),
        (
            vec![(1200, 1200), (1200, 1200), (7, 7), (7, 7), (9, 9)],
            vec![("together", vec![1200, 1200, 7]), ("each", vec![7, 9])],
        ),
        (vec![(1, 1), (2, 2), (3, 3)], vec![("each", vec![1, 2, 3])]),
        (vec![(5, 5), (9, 9), (9, 9)], vec![("each", vec![5]), ("together", vec![9, 9])]),
        (vec![(0, 0), (0, 0)], vec![("each", vec![0, 0])]),
        (vec![(9, 9), (0, 0), (9, 9)], vec![("each", vec![9, 0, 9])]),
    ] {
        assert_eq!(plan_batches(&payloads, true), expected, "{payloads:?}");
    }
}

#[test]
fn keeps_coalesced_payloads_within_gso_limits() {
    assert_eq!(plan_batches(&[(3600, 1200)], true), [("together", vec![3600])]);
    assert_eq!(plan_batches(&[(3600, 1200), (2400, 1200)], true), [("together", vec![3600, 2400])]);
    assert_eq!(
        plan_batches(&[(3000, 1200), (1200, 1200)], true),
        [("together", vec![3000]), ("each", vec![1200])]
    );
    assert_eq!(
        plan_batches(&[(3600, 1200), (900, 300)], true),
        [("together", vec![3600]), ("together", vec![900])]
    );
    assert_eq!(plan_batches(&[(700, 10)], true), [("together", vec![640]), ("together", vec![60])]);
    assert_eq!(
        plan_batches(&[(65_500, 1200); 2], true),
        [("together", vec![65_500]), ("together", vec![65_500])]
    );
    assert_eq!(plan_batches(&[(65_536, 1200)], true), [("together", vec![64_800]), ("each", vec![736])]);
    assert_eq!(
        plan_batches(&[(64_800, 1200), (1200, 1200)], true),
        [("together", vec![64_800]), ("each", vec![1200])]
    );
    assert_eq!(
        plan_batches(&[(MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES); 2], true),
        [("each", vec![MAX_MESSAGE_BYTES; 2])]
    );
}

#[test]
fn sends_individually_without_gso() {
    assert_eq!(plan_batches(&[(3000, 1200), (7, 7)], false), [("each", vec![1200, 1200, 600, 7])]);
    let many = plan_batches(&[(BATCH_SIZE * 2 + 1, 1)], false);
    assert_eq!(many.iter().map(|(_, sizes)| sizes.len()).collect::<Vec<_>>(), [BATCH_SIZE, BATCH_SIZE, 1]);
}

/// Returns a sender and the receiver that it is connected to, both on loopback.
fn socket_pair() -> (UdpSocket, UdpSocket) {
    let socket = || UdpSocket::bind("127.0.0.1:0").unwrap();
    let sender = socket();
    let receiver = socket();
    sender.connect(receiver.local_addr().unwrap()).unwrap();
    (sender, receiver)
}

fn send_all(
    sender: &UdpSocket,
    gso_enabled: &Cell<bool>,
    payloads: &[Payload<'_>],
) -> (SendStats, SendCursor) {
    let target = SendPath {
        socket: sender.as_fd(),
        destination: SendTarget { address: None, source: None },
        gso_enabled,
    };
    let mut cursor = SendCursor::default();
    let mut stats = SendStats::default();
    send(&target, payloads, &mut cursor, &mut stats).unwrap();
    (stats, cursor)
}

#[test]
fn drops_only_oversized_datagram() {
    let (sender, receiver) = socket_pair();
    let bytes = vec![7; MAX_MESSAGE_BYTES + 1];
    let payloads = [1, MAX_MESSAGE_BYTES + 1, 2].map(|length| Payload::new(&bytes[..length], length));
    let (stats, cursor) = send_all(&sender, &Cell::new(true), &payloads);
    assert_eq!(stats, SendStats { datagrams: 2, bytes: 3, dropped_too_long: 1, dropped_buffer_full: 0 });
    assert_eq!(remaining_datagrams(&payloads, cursor), 0);
    let mut batch = RecvBatch::default();
    assert_eq!(batch.receive(&receiver).unwrap(), 2);
}

#[test]
fn splits_payload_when_gso_disabled() {
    let (sender, receiver) = socket_pair();
    socket2::SockRef::from(&receiver).set_recv_buffer_size(1 << 20).unwrap();
    let gso_enabled = Cell::new(true);
    let bytes = vec![7; 100];
    let target = SendPath {
        socket: sender.as_fd(),
        destination: SendTarget { address: None, source: None },
        gso_enabled: &gso_enabled,
    };
    let mut cursor = SendCursor::default();
    let mut stats = SendStats::default();
    gso_enabled.set(false);
    send(&target, &[Payload::new(&bytes, 30)], &mut cursor, &mut stats).unwrap();
    assert_eq!((stats.datagrams, stats.bytes), (4, 100));
    let mut batch = RecvBatch::default();
    assert_eq!(batch.receive(&receiver).unwrap(), 4);
}

#[test]
fn unreachable_destination_keeps_unsent_datagrams() {
    let (sender, receiver) = socket_pair();
    drop(receiver);
    let gso_enabled = Cell::new(true);
    let target = SendPath {
        socket: sender.as_fd(),
        destination: SendTarget { address: None, source: None },
        gso_enabled: &gso_enabled,
    };
    let bytes = [7; 100];
    let payloads = [Payload::new(&bytes, 100), Payload::new(&bytes, 30)];
    let mut cursor = SendCursor::default();
    let mut stats = SendStats::default();
    // The kernel reports the closed port only after the first datagram has been sent.
    send(&target, &payloads[..1], &mut cursor, &mut stats).unwrap();
    let mut cursor = SendCursor::default();
    let error = send(&target, &payloads, &mut cursor, &mut stats).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    assert_eq!(remaining_datagrams(&payloads, cursor), 5);
}

proptest! {
    /// Datagrams keep their order and sizes, however they were coalesced and whether or not GSO is enabled.
    #[test]
    fn datagrams_arrive_unchanged(
        payloads in prop::collection::vec((0usize..2000, 1usize..600), 1..20), gso_enabled: bool,
    ) {
        let (sender, receiver) = socket_pair();
        socket2::SockRef::from(&receiver).set_recv_buffer_size(1 << 20).unwrap();
        let buffers: Vec<Vec<u8>> = payloads.iter().enumerate().map(|(n, (length, _))| vec![n as u8; *length]).collect();
        let payloads: Vec<_> =
            buffers.iter().zip(&payloads).map(|(buffer, (_, segment))| Payload::new(buffer, *segment)).collect();
        // Datagrams that overflow the receive buffer would be lost.
        let total: u64 = payloads.iter().map(|payload| payload.datagram_count() * 768 + payload.byte_count()).sum();
        prop_assume!(total < 150_000);
        let (stats, cursor) = send_all(&sender, &Cell::new(gso_enabled), &payloads);
        let expected: Vec<Vec<u8>> = buffers.iter().zip(&payloads).flat_map(|(buffer, payload)| {
            if buffer.is_empty() { vec![Vec::new()] } else { buffer.chunks(payload.segment_size).map(<[u8]>::to_vec).collect() }
        }).collect();
        prop_assert_eq!(remaining_datagrams(&payloads, cursor), 0);
        prop_assert_eq!(stats.datagrams, expected.len() as u64);
        prop_assert_eq!(stats.bytes, buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>());
        let mut batch = RecvBatch::default();
        let mut arrived = Vec::new();
        receiver.set_nonblocking(true).unwrap();
        while batch.receive(&receiver).is_ok() {
            arrived.extend(batch.iter().map(|message| message.bytes.to_vec()));
        }
        prop_assert_eq!(arrived, expected);
    }
}
