use std::net::UdpSocket;

use proptest::prelude::*;

use super::{
    super::options::{enable_gro, enable_pktinfo, supports_gso},
    *,
};

const CONNECTED_PEER: SendTarget = SendTarget { address: None, source: None };

fn bind_udp(ip: &str) -> UdpSocket {
    let socket = UdpSocket::bind((ip.parse::<IpAddr>().unwrap(), 0)).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Returns two sockets on `ip`, the first connected to the second.
fn connected_pair(ip: &str) -> (UdpSocket, UdpSocket) {
    let from = bind_udp(ip);
    let to = bind_udp(ip);
    from.connect(to.local_addr().unwrap()).unwrap();
    (from, to)
}

/// Receives all pending datagrams. Loopback delivers them before the send returns.
fn receive_all(socket: &UdpSocket) -> Vec<Vec<u8>> {
    let mut batch = RecvBatch::default();
    let mut all = Vec::new();
    while batch.receive(socket).is_ok() {
        for message in batch.iter() {
            assert!(!message.truncated);
            match message.bytes {
                [] => all.push(Vec::new()),
                bytes => all.extend(bytes.chunks(message.segment_size).map(<[u8]>::to_vec)),
            }
        }
    }
    all
}

fn slices(datagrams: &[Vec<u8>]) -> Vec<IoSlice<'_>> {
    datagrams.iter().map(|datagram| IoSlice::new(datagram)).collect()
}

#[test]
fn detects_gso_support() {
    assert!(supports_gso(bind_udp("127.0.0.1")) && supports_gso(bind_udp("::1")), "tests need Linux 4.18");
    let stream = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    assert!(!supports_gso(stream), "a TCP socket should reject the option, as older kernels do");
}

#[test]
fn batch_preserves_order_and_source() {
    for ip in ["127.0.0.1", "::1"] {
        let (one, to) = connected_pair(ip);
        let two = bind_udp(ip);
        one.send(b"first").unwrap();
        two.send_to(b"", to.local_addr().unwrap()).unwrap();
        one.send(b"third").unwrap();
        let mut batch = RecvBatch::default();
        assert_eq!(batch.receive(&to).unwrap(), 3);
        let a = one.local_addr().ok();
        let b = two.local_addr().ok();
        let received: Vec<_> = batch.iter().map(|message| (message.bytes.to_vec(), message.source)).collect();
        assert_eq!(received, [(b"first".to_vec(), a), (Vec::new(), b), (b"third".to_vec(), a)]);
        assert_eq!(batch.receive(&to).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(batch.is_empty(), "the previous batch should be discarded");
    }
}

#[test]
fn receive_stops_at_batch_size() {
    let (from, to) = connected_pair("127.0.0.1");
    for byte in 0..=BATCH_SIZE as u8 {
        from.send(&[byte]).unwrap();
    }
    let mut batch = RecvBatch::default();
    assert_eq!(batch.receive(&to).unwrap(), BATCH_SIZE);
    assert_eq!(batch.iter().last().unwrap().bytes, [BATCH_SIZE as u8 - 1]);
    assert_eq!(batch.receive(&to).unwrap(), 1);
    assert_eq!(batch.iter().next().unwrap().bytes, [BATCH_SIZE as u8]);
}

#[test]
fn enforces_max_datagram_size() {
    let (from, to) = connected_pair("127.0.0.1");
    let longest: Vec<u8> = (0..MAX_MESSAGE_BYTES).map(|n| n as u8).collect();
    assert_eq!(send_batch(&from, &CONNECTED_PEER, &[IoSlice::new(&longest)]).unwrap(), 1);
    assert!(receive_all(&to) == [longest]);
    let longer = vec![0; MAX_MESSAGE_BYTES + 1];
    let error = send_batch(&from, &CONNECTED_PEER, &[IoSlice::new(&longer)]).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EMSGSIZE));
}

#[test]
fn segments_are_coalesced_only_with_gro() {
    for (ip, use_gro) in [("127.0.0.1", false), ("127.0.0.1", true), ("::1", true)] {
        let (from, to) = connected_pair(ip);
        if use_gro {
            enable_gro(&to).unwrap();
        }
        let parts = [[1; 300], [2; 300]];
        let last = [3; 7];
        let slices = [IoSlice::new(&parts[0]), IoSlice::new(&parts[1]), IoSlice::new(&last)];
        send_segments(&from, &CONNECTED_PEER, &slices, 300).unwrap();
        let mut batch = RecvBatch::default();
        assert_eq!(batch.receive(&to).unwrap(), if use_gro { 1 } else { 3 });
        if use_gro {
            let message = batch.iter().next().unwrap();
            assert_eq!((message.bytes.len(), message.segment_size), (607, 300));
        }
        send_segments(&from, &CONNECTED_PEER, &slices, 300).unwrap();
        assert_eq!(receive_all(&to), [vec![1; 300], vec![2; 300], vec![3; 7]]);
    }
}

#[test]
fn replies_from_original_destination() {
    for (wildcard, destination) in [("0.0.0.0", "127.0.0.5"), ("::", "::1"), ("::", "127.0.0.5")] {
        let server = bind_udp(wildcard);
        enable_pktinfo(&server, wildcard == "::").unwrap();
        let destination: IpAddr = destination.parse().unwrap();
        let client = UdpSocket::bind((if destination.is_ipv4() { "127.0.0.1" } else { "::1" }, 0)).unwrap();
        // A connected socket only accepts replies from that address.
        client.connect((destination, server.local_addr().unwrap().port())).unwrap();
        client.send(b"question").unwrap();
        let mut batch = RecvBatch::default();
        batch.receive(&server).unwrap();
        let request = batch.iter().next().unwrap();
        assert_eq!(request.destination.map(|ip| ip.to_canonical()), Some(destination));
        let to = SendTarget { address: request.source, source: request.destination };
        send_batch(&server, &to, &[IoSlice::new(b"one"), IoSlice::new(b"two")]).unwrap();
        send_segments(&server, &to, &[IoSlice::new(b"three"), IoSlice::new(b"four.")], 5).unwrap();
        assert_eq!(receive_all(&client), [&b"one"[..], b"two", b"three", b"four."]);
    }
}

#[test]
fn reports_truncated_message() {
    let (name, _) = RawSockAddr::from_socket_addr(([127, 0, 0, 1], 53).into());
    for (flags, truncated) in
        [(0, false), (libc::MSG_TRUNC, true), (libc::MSG_CTRUNC, true), (libc::MSG_EOR, false)]
    {
        // SAFETY: `mmsghdr` is plain data, and all zeros is a header without control messages.
        let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
        header.msg_hdr.msg_flags = flags;
        header.msg_len = u32::MAX;
        // SAFETY: as above.
        let meta = unsafe { MessageMeta::read(&header, &name) };
        assert_eq!(
            (meta.truncated, meta.length),
            (truncated, RECV_BUFFER_SIZE),
            "the length should be clamped to the buffer size"
        );
    }
}

proptest! {
    #[test]
    fn socket_address_round_trips(ip: IpAddr, port: u16, scope: u32) {
        let address = match ip {
            IpAddr::V4(ip) => SocketAddr::from((ip, port)),
            IpAddr::V6(ip) => SocketAddrV6::new(ip, port, 0, scope).into(),
        };
        prop_assert_eq!(RawSockAddr::from_socket_addr(address).0.socket_addr(), Some(address));
    }

    /// Stale bytes from an earlier, longer batch must never be returned.
    #[test]
    fn datagrams_round_trip(
        batches in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..600), 1..BATCH_SIZE), 1..4),
    ) {
        let (from, to) = connected_pair("127.0.0.1");
        for datagrams in &batches {
            prop_assert_eq!(send_batch(&from, &CONNECTED_PEER, &slices(datagrams)).unwrap(), datagrams.len());
            prop_assert_eq!(&receive_all(&to), datagrams);
        }
    }
}
