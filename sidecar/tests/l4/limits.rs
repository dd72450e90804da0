//! The most connections of a backend, the queue in front of it, and what becomes of connections whose backend fails.

use std::time::Duration;

use serde_json::{Value, json};
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::{Backend, Sidecar, in_time, refusing, until};

const QUEUED: &str = "sidecar_tcp_queued";

fn limited(limits: Value) -> Value {
    json!({"backendLimits": limits})
}

#[tokio::test]
async fn no_backend_has_more_connections_than_it_may() {
    let (a, b) = (Backend::start(b'a').await, Backend::start(b'b').await);
    let limits = limited(json!({"maxConnections": 3, "maxQueued": 100}));
    let sidecar = Sidecar::start(limits, &[a.address, b.address]).await;
    until("the checks are over", || a.open() + b.open() == 0).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(sidecar.connect().await);
    }
    until("the others wait", || (sidecar.metric(QUEUED) - 14.0).abs() < 0.5).await;
    until("each has as many as it may", || (a.open(), b.open()) == (3, 3)).await;
}

#[tokio::test]
async fn a_client_that_waits_is_served_in_turn_when_a_connection_ends() {
    let backend = Backend::start(b'a').await;
    let sidecar = Sidecar::start(limited(json!({"maxConnections": 1})), &[backend.address]).await;
    let (mut now, _) = sidecar.greeted().await;
    let mut waiting = Vec::new();
    for count in 1..=3 {
        waiting.push(sidecar.connect().await);
        until("it waits", || (sidecar.metric(QUEUED) - f64::from(count)).abs() < 0.5).await;
    }
    for mut next in waiting {
        drop(now);
        in_time("its turn", next.read_u8()).await.unwrap();
        now = next;
    }
    now.write_u8(1).await.unwrap();
    in_time("an echo", now.read_u8()).await.unwrap();
}

#[tokio::test]
async fn a_full_queue_and_a_long_wait_end_in_a_break() {
    let backend = Backend::start(b'a').await;
    let limits = json!({"maxConnections": 1, "maxQueued": 1, "queueTimeout": "300ms"});
    let sidecar = Sidecar::start(limited(limits), &[backend.address]).await;
    let (_busy, _) = sidecar.greeted().await;
    let mut waits = sidecar.connect().await;
    until("it waits", || sidecar.metric(QUEUED) > 0.5).await;
    assert!(sidecar.breaks_off().await);
    assert!(in_time("the end of waiting", waits.read_u8()).await.is_err());
    for cause in ["QueueFull", "QueueTimeout"] {
        let series = format!("sidecar_tcp_failed_total{{listener=\"db\",cause=\"{cause}\"");
        until(cause, || sidecar.metric(&series) > 0.5).await;
    }
}

#[tokio::test]
async fn clients_that_have_left_do_not_keep_their_places_in_the_queue() {
    let backend = Backend::start(b'a').await;
    let limits = limited(json!({"maxConnections": 1, "maxQueued": 3}));
    let sidecar = Sidecar::start(limits, &[backend.address]).await;
    let (busy, _) = sidecar.greeted().await;
    let (silent, mut resetting, mut waits) =
        (sidecar.connect().await, sidecar.connect().await, sidecar.connect().await);
    resetting.write_all(b"a request").await.unwrap();
    // It has sent all that it wants to, and reads on.
    waits.write_all(b"last words").await.unwrap();
    waits.shutdown().await.unwrap();
    until("they wait", || sidecar.metric(QUEUED) > 2.5).await;
    drop(silent);
    SockRef::from(&resetting).set_linger(Some(Duration::ZERO)).unwrap();
    drop(resetting);
    until("two have left", || sidecar.metric(QUEUED) < 1.5).await;
    drop(busy);
    let mut reply = String::new();
    in_time("the reply", waits.read_to_string(&mut reply)).await.unwrap();
    assert_eq!(reply, "alast words");
}

#[tokio::test]
async fn a_connection_that_is_opened_while_its_backend_is_marked_down_is_closed_too() {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = |port: u16| {
        json!({
            "protocol": "Postgres",
            "onBackendDown": "Close",
            "health": {"port": port, "interval": "100ms", "timeout": "1s", "panic": false},
        })
    };
    let checked = Backend::start(b'x').await;
    let sidecar = Sidecar::start(fields(checked.address.port()), &[server.local_addr().unwrap()]).await;
    let mut client = sidecar.connect().await;
    client.write_all(&SSL_REQUEST).await.unwrap();
    let (mut connection, _) = in_time("the client's connection", server.accept()).await.unwrap();
    in_time("its request", connection.read_exact(&mut [0; 8])).await.unwrap();
    sidecar.update(fields(refusing().port()));
    until("it is down", || sidecar.metric("sidecar_tcp_backend_down_seconds_total") > 0.0).await;
    connection.write_all(b"S").await.unwrap();
    let response = in_time("a refusal", client.read_u8()).await;
    assert!(!matches!(response, Ok(b'S')), "it is connected to a backend that is down");
    assert!(matches!(in_time("the end", connection.read(&mut [0])).await, Ok(0) | Err(_)));
}

#[tokio::test]
async fn connections_stay_where_new_ones_go_though_all_backends_fail_their_checks() {
    let (a, b) = (Backend::start(b'a').await, Backend::start(b'b').await);
    // It accepts, and does not respond by HTTP.
    let checked = Backend::start(b'x').await;
    let fields = json!({
        "onBackendDown": "Close",
        "health": {"port": checked.address.port(), "http": {"path": "/"}, "interval": "100ms", "timeout": "1s"},
    });
    let sidecar = Sidecar::start(fields, &[a.address, b.address]).await;
    for backend in [&a, &b] {
        let series = format!(
            "sidecar_tcp_backend_down_seconds_total{{listener=\"db\",backend=\"{}\"",
            backend.address
        );
        until("it is down", || sidecar.metric(&series) > 0.0).await;
    }
    let (mut client, name) = sidecar.greeted().await;
    sidecar.set(&[if name == b'a' { a.address } else { b.address }]);
    tokio::time::timeout(Duration::from_millis(300), client.read_u8()).await.unwrap_err();
    client.write_u8(1).await.unwrap();
    assert_eq!(in_time("an echo", client.read_u8()).await.unwrap(), 1);
}

#[tokio::test]
async fn connections_of_a_backend_that_fails_its_checks_are_closed_if_that_is_wanted() {
    for (wanted, closes) in [("Close", true), ("Keep", false)] {
        let backend = Backend::start(b'a').await;
        // The check asks by HTTP at a port that will be gone.
        let checked = Backend::start(b'x').await;
        let fields = |port: u16| {
            json!({
                "onBackendDown": wanted,
                "health": {"port": port, "interval": "100ms", "timeout": "1s", "panic": false},
            })
        };
        let sidecar = Sidecar::start(fields(checked.address.port()), &[backend.address]).await;
        let (mut client, _) = sidecar.greeted().await;
        sidecar.update(fields(refusing().port()));
        until("it is down", || sidecar.metric("sidecar_tcp_backend_down_seconds_total") > 0.0).await;
        if closes {
            assert!(in_time("the end", client.read_u8()).await.is_err());
        } else {
            tokio::time::timeout(Duration::from_millis(300), client.read_u8()).await.unwrap_err();
            client.write_u8(1).await.unwrap();
            in_time("an echo", client.read_u8()).await.unwrap();
        }
    }
}
