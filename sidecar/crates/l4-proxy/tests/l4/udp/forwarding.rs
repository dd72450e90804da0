//! Tests datagram forwarding in both directions.

use std::{collections::BTreeSet, io::IoSlice, net::SocketAddr};

use serde_json::json;
use sidecar_net::datagrams::{self, SendTarget};
use testkit::free_port;
use tokio::net::UdpSocket;

use super::support::{UdpBackend, UdpClient, UdpSidecar};
use crate::support::{wait_until, with_step_timeout};

/// The largest UDP payload over IPv4: the maximum packet size minus the IP and UDP headers.
const MAX_DATAGRAM_SIZE: usize = 65_507;

#[tokio::test]
async fn sessions_are_sticky_and_isolated() {
    let backends = [UdpBackend::named("a").await, UdpBackend::named("b").await];
    let sidecar = UdpSidecar::start(&backends.each_ref().map(|backend| backend.address));
    let mut served_by = BTreeSet::new();
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push((sidecar.new_client().await, String::new()));
    }
    for round in 0..20 {
        for (number, (client, backend)) in clients.iter_mut().enumerate() {
            let text = format!("{number} {round}");
            let reply = client.exchange(&text).await;
            let (name, rest) = reply.split_once(' ').unwrap();
            assert_eq!(rest, text);
            if backend.is_empty() {
                *backend = name.to_owned();
                served_by.insert(name.to_owned());
            }
            assert_eq!(backend, name);
        }
    }
    assert_eq!(served_by.len(), 2, "LeastConnections should spread the sessions");
    assert!(clients.iter().all(|(client, _)| client.has_no_pending_reply()));
    let sources: BTreeSet<_> = backends.iter().flat_map(UdpBackend::sources).collect();
    assert_eq!(sources.len(), 8, "each session should have its own socket");
    let sent: f64 =
        backends.iter().map(|server| sidecar.backend_metric("sent_datagrams_total", server.address)).sum();
    assert_eq!((sent, sidecar.listener.session_count()), (160.0, 8));
}

#[tokio::test]
async fn forwards_many_replies_per_datagram() {
    let backend = UdpBackend::with_handler("127.0.0.1", |_| (0..200u8).map(|n| vec![n; 100]).collect()).await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    client.send("go").await;
    for n in 0..200 {
        assert_eq!(client.receive().await, [n; 100]);
    }
    wait_until("the counters", || {
        sidecar.backend_metric("received_datagrams_total", backend.address) == 200.0
    })
    .await;
    assert_eq!(sidecar.backend_metric("received_bytes_total", backend.address), 20_000.0);
}

#[tokio::test]
async fn drops_datagrams_from_unknown_source() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    client.exchange("one").await;
    let session = backend.sources()[0];
    let other_socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..10 {
        other_socket.send_to(b"forged", ("127.0.0.1", session.port())).await.unwrap();
    }
    assert_eq!(client.exchange("two").await, "a two");
    assert!(client.has_no_pending_reply());
}

#[tokio::test]
async fn forwards_maximum_size_and_empty_datagrams() {
    let backend = UdpBackend::with_handler("127.0.0.1", |datagram| vec![datagram.to_vec()]).await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    for length in [MAX_DATAGRAM_SIZE, 0, 1, 1472, 9000, MAX_DATAGRAM_SIZE - 1, 0] {
        let datagram: Vec<u8> = (0..length).map(|n| n as u8).collect();
        client.send(&datagram).await;
        assert!(client.receive().await == datagram, "{length} bytes");
    }
}

#[tokio::test]
async fn gso_batch_arrives_as_separate_datagrams() {
    let backend = UdpBackend::with_handler("127.0.0.1", |datagram| vec![datagram.to_vec()]).await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    let datagrams: Vec<Vec<u8>> = (0..40u8).map(|n| vec![n; if n == 39 { 7 } else { 1200 }]).collect();
    let slices: Vec<_> = datagrams.iter().map(|datagram| IoSlice::new(datagram)).collect();
    datagrams::send_segments(&client.0, &SendTarget { address: None, source: None }, &slices, 1200).unwrap();
    for datagram in &datagrams {
        assert_eq!(&client.receive().await, datagram);
    }
    assert_eq!(sidecar.backend_metric("sent_datagrams_total", backend.address), 40.0);
}

#[tokio::test]
async fn mixed_sizes_preserve_order() {
    let backend = UdpBackend::with_handler("127.0.0.1", |datagram| vec![datagram.to_vec()]).await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    client.exchange("open").await;
    for round in 0..5u8 {
        let datagrams: Vec<Vec<u8>> =
            (0..30u8).map(|n| vec![n ^ round; [10, 10, 10, 3, 700, 700, 1, 0][usize::from(n % 8)]]).collect();
        for datagram in &datagrams {
            client.send(datagram).await;
        }
        for datagram in &datagrams {
            assert_eq!(&client.receive().await, datagram);
        }
    }
}

#[tokio::test]
async fn supports_ipv6_clients_and_backends() {
    let echo = |datagram: &[u8]| vec![datagram.to_vec()];
    let ipv4_backend = UdpBackend::with_handler("127.0.0.1", echo).await;
    let ipv6_backend = UdpBackend::with_handler("::1", echo).await;
    for backend in [&ipv4_backend, &ipv6_backend] {
        let sidecar = UdpSidecar::with_config(json!({"address": "::1"}), &[backend.address]);
        assert!(sidecar.address().is_ipv6());
        assert_eq!(sidecar.new_client().await.exchange("hello").await, "hello");
        let max_datagram = vec![7; MAX_DATAGRAM_SIZE];
        let client = sidecar.new_client().await;
        client.send(&max_datagram).await;
        assert!(client.receive().await == max_datagram);
    }
}

#[tokio::test]
async fn wildcard_listener_replies_from_destination_address() {
    let backend =
        UdpBackend::with_handler("127.0.0.1", |datagram| vec![datagram.to_vec(), b"more".to_vec()]).await;
    for (wildcard, destination) in [("0.0.0.0", "127.0.0.9"), ("::", "::1"), ("::", "127.0.0.9")] {
        let sidecar = UdpSidecar::with_config(json!({"address": wildcard}), &[backend.address]);
        let address = SocketAddr::new(destination.parse().unwrap(), sidecar.address().port());
        // The client socket is connected, so it only accepts replies from that address.
        let client = UdpClient::connect(address).await;
        assert_eq!(client.exchange("hello").await, "hello");
        assert_eq!(client.receive().await, b"more");
    }
}

#[tokio::test]
async fn one_client_can_use_two_destination_addresses() {
    let backend = UdpBackend::with_handler("127.0.0.1", |datagram| vec![datagram.to_vec()]).await;
    let sidecar = UdpSidecar::with_config(json!({"address": "0.0.0.0"}), &[backend.address]);
    let client = UdpSocket::bind("0.0.0.0:0").await.unwrap();
    for ip in ["127.0.0.1", "127.0.0.2", "127.0.0.1"] {
        let address = SocketAddr::new(ip.parse().unwrap(), sidecar.address().port());
        client.send_to(ip.as_bytes(), address).await.unwrap();
        let mut buffer = [0; 64];
        let reply = with_step_timeout("a reply", client.recv_from(&mut buffer)).await.unwrap();
        assert_eq!((&buffer[..reply.0], reply.1), (ip.as_bytes(), address));
    }
}

#[tokio::test]
async fn source_hash_pins_client_ip_to_backend() {
    let backends = [UdpBackend::named("a").await, UdpBackend::named("b").await, UdpBackend::named("c").await];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let sidecar = UdpSidecar::with_config(json!({"balance": "SourceHash"}), &addresses);
    let first = sidecar.new_client().await.exchange("").await;
    for _ in 0..10 {
        assert_eq!(sidecar.new_client().await.exchange("").await, first);
    }
}

/// SideLB waited for each reply before serving the next client.
#[tokio::test]
async fn unanswered_client_does_not_block_others() {
    let replies = |datagram: &[u8]| if datagram == b"wait" { Vec::new() } else { vec![datagram.to_vec()] };
    let backend = UdpBackend::with_handler("127.0.0.1", replies).await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let waiting = sidecar.new_client().await;
    for round in 0..50 {
        waiting.send("wait").await;
        let text = round.to_string();
        assert_eq!(sidecar.new_client().await.exchange(&text).await, text);
    }
    assert!(waiting.has_no_pending_reply());
}

/// SideLB sent its health checks as datagrams, which applications mistook for requests.
#[tokio::test]
async fn default_health_check_sends_no_datagrams() {
    let backend = UdpBackend::named("a").await;
    let health_listener = tokio::net::TcpListener::bind(("127.0.0.1", free_port())).await.unwrap();
    let health = json!({"port": health_listener.local_addr().unwrap().port(), "interval": "50ms"});
    let sidecar = UdpSidecar::with_config(json!({"health": health}), &[backend.address]);
    assert_eq!(sidecar.new_client().await.exchange("1").await, "a 1");
    drop(health_listener);
    let up = format!("sidecar_udp_backend_up{{listener=\"test\",backend=\"{}\"}}", backend.address);
    wait_until("a health check fails", || sidecar.metric(&up) == Some(0.0)).await;
    assert_eq!(backend.sources().len(), 1);
}
