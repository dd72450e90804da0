//! Tests SNI-based routing with TLS passthrough.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rustls::{ClientConnection, RootCertStore, pki_types::ServerName};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};
use tokio_util::task::AbortOnDropHandle;

use crate::support::{EchoBackend, TcpSidecar, backend_set, closed_address, wait_until, with_step_timeout};

/// Returns a `ClientHello` for `name`, padded with `alpn_count` ALPN protocols.
fn client_hello(name: &str, alpn_count: usize) -> Vec<u8> {
    let mut config =
        testkit::tls::client().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    config.alpn_protocols =
        (0..alpn_count).map(|number| format!("protocol-{number:0>50}").into_bytes()).collect();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut connection = ClientConnection::new(config.into(), name).unwrap();
    let mut bytes = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut bytes).unwrap();
    }
    bytes
}

/// Returns a TLS 1.0 `ClientHello`, which has no `signature_algorithms` extension.
fn tls10_client_hello(name: &[u8]) -> Vec<u8> {
    let prefixed = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let name = [&[0][..], &prefixed(&prefixed(&[&[0][..], &prefixed(name)].concat()))].concat();
    let body =
        [&[3, 1][..], &[7; 32], &[0], &prefixed(&[0, 0x2f]), &[1, 0], &prefixed(&[&[0][..], &name].concat())];
    let body = body.concat();
    let message = [&[1, 0][..], &prefixed(&body)].concat();
    [&[0x16, 3, 1][..], &prefixed(&message)].concat()
}

/// Splits `hello` into TLS records of a few bytes each.
fn fragment_records(hello: &[u8]) -> Vec<u8> {
    let records = hello[5..].chunks(7);
    records
        .flat_map(|fragment| [&hello[..3], &(fragment.len() as u16).to_be_bytes(), fragment].concat())
        .collect()
}

fn routes_config(routes: &[(&str, &[SocketAddr])]) -> Value {
    let route = |(index, (name, addresses)): (usize, &(&str, &[SocketAddr]))| json!({"name": format!("r{index}"), "serverNames": [name], "backends": [{"addresses": addresses}]});
    json!({"routes": routes.iter().enumerate().map(route).collect::<Vec<_>>()})
}

/// Sends `payload` and returns the name of the backend that received it, or `None` if the connection was
/// closed. Asserts that the payload arrived intact.
async fn routed_backend(sidecar: &TcpSidecar, payload: &[u8]) -> Option<u8> {
    let mut stream = sidecar.connect().await;
    stream.write_all(payload).await.unwrap();
    let name = with_step_timeout("a greeting", stream.read_u8()).await.ok()?;
    let mut echoed = vec![0; payload.len()];
    with_step_timeout("an echo", stream.read_exact(&mut echoed)).await.unwrap();
    assert!(echoed == payload, "the backend should receive the payload unchanged");
    Some(name)
}

#[tokio::test]
async fn routes_by_server_name() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let fallback = EchoBackend::start(b'r').await;
    let mut overrides = routes_config(&[("a.example.com", &[a.address]), ("*.example.com", &[b.address])]);
    overrides["backends"] = json!([{"addresses": [fallback.address]}]);
    let sidecar = TcpSidecar::start(overrides, &[fallback.address]).await;
    for (payload, name) in [
        (client_hello("a.example.com", 1), b'a'),
        (client_hello("A.Example.COM", 1), b'a'),
        (client_hello("b.example.com", 1), b'b'),
        (fragment_records(&client_hello("a.example.com", 1)), b'a'),
        (client_hello("a.example.com", 100), b'a'),
        (client_hello("example.com", 1), b'r'),
        (client_hello("127.0.0.1", 1), b'r'),
        (b"plain text".to_vec(), b'r'),
        (tls10_client_hello(b"a.example.com"), b'r'),
        (tls10_client_hello(b"no name at all"), b'r'),
        (fragment_records(&tls10_client_hello(b"a.example.com")), b'r'),
    ] {
        assert_eq!(routed_backend(&sidecar, &payload).await, Some(name));
    }
}

#[tokio::test]
async fn unmatched_client_is_closed_without_default_backends() {
    let a = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(routes_config(&[("a.example.com", &[a.address])]), &[]).await;
    assert_eq!(routed_backend(&sidecar, &client_hello("a.example.com", 1)).await, Some(b'a'));
    for payload in [client_hello("b.example.com", 1), b"plain text".to_vec()] {
        assert_eq!(routed_backend(&sidecar, &payload).await, None);
    }
    wait_until("the failures are counted", || {
        sidecar.metric("sidecar_tcp_failed_total{listener=\"db\",cause=\"NoRoute\"") > 1.5
    })
    .await;
}

#[tokio::test]
async fn rejects_oversized_or_malformed_client_hello() {
    let a = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(routes_config(&[("a.example.com", &[a.address])]), &[a.address]).await;
    let oversized = client_hello("a.example.com", 300);
    assert!(oversized.len() > 16 * 1024);
    for payload in [oversized, vec![0x16; 100]] {
        let mut stream = sidecar.connect().await;
        // The connection may be closed before the write completes.
        let _ = stream.write_all(&payload).await;
        assert!(with_step_timeout("the connection to close", stream.read_u8()).await.is_err());
    }
    wait_until("the failures are counted", || {
        sidecar.metric("sidecar_tcp_failed_total{listener=\"db\",cause=\"Handshake\"") > 1.5
    })
    .await;
}

#[tokio::test]
async fn failover_stays_within_route() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let dead = closed_address();
    let closing_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closing_address = closing_listener.local_addr().unwrap();
    let closing_task = tokio::spawn(async move { while closing_listener.accept().await.is_ok() {} });
    let overrides = routes_config(&[
        ("a.example.com", &[dead, closing_address, a.address]),
        ("b.example.com", &[b.address]),
    ]);
    let sidecar = TcpSidecar::start(overrides, &[]).await;
    for _ in 0..5 {
        assert_eq!(routed_backend(&sidecar, &client_hello("a.example.com", 1)).await, Some(b'a'));
        assert_eq!(routed_backend(&sidecar, &client_hello("b.example.com", 1)).await, Some(b'b'));
    }
    closing_task.abort();
}

/// Starts a server that reads from each client and closes without replying. It counts the clients that sent
/// data in `attempts`.
async fn spawn_closing_server(attempts: &Arc<AtomicUsize>) -> (SocketAddr, AbortOnDropHandle<()>) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let attempts = Arc::clone(attempts);
    let address = socket.local_addr().unwrap();
    let task = tokio::spawn(async move {
        while let Ok((mut stream, _)) = socket.accept().await {
            // Health checks send no data.
            if stream.read(&mut vec![0; 32 * 1024]).await.is_ok_and(|count| count > 0) {
                attempts.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    (address, AbortOnDropHandle::new(task))
}

#[tokio::test]
async fn retry_replays_only_bare_client_hello() {
    let first = client_hello("a.example.com", 1);
    for (payload, expected) in
        [(b"INCR orders\r\n".to_vec(), 1), ([&first[..], b"\x17\x03\x03\0\x05early"].concat(), 1), (first, 2)]
    {
        let attempts = Arc::<AtomicUsize>::default();
        let (a, _a) = spawn_closing_server(&attempts).await;
        let (b, _b) = spawn_closing_server(&attempts).await;
        let mut overrides = routes_config(&[("a.example.com", &[a, b])]);
        overrides["backends"] = json!([{"addresses": [a, b]}]);
        overrides["connectTries"] = json!(2);
        let sidecar = TcpSidecar::start(overrides, &[a, b]).await;
        let mut stream = sidecar.connect().await;
        stream.write_all(&payload).await.unwrap();
        assert!(with_step_timeout("the connection to close", stream.read_u8()).await.is_err());
        assert_eq!(attempts.load(Ordering::Relaxed), expected, "{payload:?}");
    }
}

#[tokio::test]
async fn backend_change_grants_no_extra_tries() {
    let attempts = Arc::<AtomicUsize>::default();
    let servers = [
        spawn_closing_server(&attempts).await,
        spawn_closing_server(&attempts).await,
        spawn_closing_server(&attempts).await,
    ];
    let addresses = servers.each_ref().map(|(address, _)| *address);
    let overrides = |addresses: &[SocketAddr]| {
        let mut overrides = routes_config(&[("a.example.com", addresses)]);
        overrides["connectTries"] = json!(2);
        overrides
    };
    let sidecar = TcpSidecar::start(overrides(&addresses[..2]), &[]).await;
    let mut stream = sidecar.connect().await;
    stream.write_all(&client_hello("a.example.com", 1)).await.unwrap();
    wait_until("both tries have failed", || attempts.load(Ordering::Relaxed) >= 2).await;
    // Give the sidecar time to notice the second failure. If it wrongly kept the client waiting, the update
    // would wake it.
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    sidecar.update(overrides(&addresses));
    assert!(with_step_timeout("the connection to close", stream.read_u8()).await.is_err());
    assert_eq!(attempts.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn route_update_keeps_existing_connections() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let sidecar = TcpSidecar::start(routes_config(&[("a.example.com", &[a.address])]), &[]).await;
    let payload = client_hello("a.example.com", 1);
    let mut open = sidecar.connect().await;
    open.write_all(&payload).await.unwrap();
    with_step_timeout("a greeting", open.read_exact(&mut vec![0; 1 + payload.len()])).await.unwrap();
    sidecar.update(routes_config(&[("b.example.com", &[b.address])]));
    let served =
        async { while routed_backend(&sidecar, &client_hello("b.example.com", 1)).await != Some(b'b') {} };
    with_step_timeout("the new route", served).await;
    assert_eq!(routed_backend(&sidecar, &payload).await, None);
    open.write_u8(1).await.unwrap();
    assert_eq!(with_step_timeout("an echo", open.read_u8()).await.unwrap(), 1);
}

#[tokio::test]
async fn route_update_applies_atomically_once_resolved() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let fallback = EchoBackend::start(b'r').await;
    let overrides = |route_specs: &[(&str, &[SocketAddr])]| {
        let mut overrides = routes_config(route_specs);
        overrides["backends"] = json!([{"addresses": [fallback.address]}]);
        overrides
    };
    let sidecar = TcpSidecar::start(overrides(&[("a.example.com", &[a.address])]), &[fallback.address]).await;
    let [hello_a, hello_b, hello_c] =
        ["a", "b", "c"].map(|name| client_hello(&format!("{name}.example.com"), 1));
    assert_eq!(routed_backend(&sidecar, &hello_a).await, Some(b'a'));
    assert_eq!(routed_backend(&sidecar, &hello_b).await, Some(b'r'));

    // The first route gets new names and backends, and the second route is added.
    let next = overrides(&[("c.example.com", &[b.address]), ("b.example.com", &[])]);
    let resolved = sidecar.update_unresolved(next, "r1");
    for _ in 0..3 {
        assert_eq!(routed_backend(&sidecar, &hello_a).await, Some(b'a'));
        assert_eq!(
            routed_backend(&sidecar, &hello_b).await,
            Some(b'r'),
            "the name should have a backend throughout the update"
        );
        assert_eq!(routed_backend(&sidecar, &hello_c).await, Some(b'r'));
    }
    resolved.send_replace(backend_set(&[b.address]));
    with_step_timeout("the update", async {
        while routed_backend(&sidecar, &hello_b).await != Some(b'b') {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(routed_backend(&sidecar, &hello_c).await, Some(b'b'));
    assert_eq!(routed_backend(&sidecar, &hello_a).await, Some(b'r'));
}

#[tokio::test]
async fn pending_route_update_is_superseded() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let sidecar = TcpSidecar::start(routes_config(&[("x.example.com", &[a.address])]), &[]).await;
    let payload = client_hello("x.example.com", 1);
    let resolved = sidecar.update_unresolved(routes_config(&[("gone.example.com", &[])]), "r0");
    sidecar.update(routes_config(&[("x.example.com", &[b.address])]));
    resolved.send_replace(backend_set(&[a.address]));
    with_step_timeout("the update", async {
        while routed_backend(&sidecar, &payload).await != Some(b'b') {
            tokio::task::yield_now().await;
        }
    })
    .await;
    for _ in 0..3 {
        assert_eq!(routed_backend(&sidecar, &payload).await, Some(b'b'));
    }
}
