//! Tests per-backend connection limits, the wait queue, and what happens to connections when their backend
//! goes down.

use std::time::Duration;

use serde_json::{Value, json};
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::{EchoBackend, TcpSidecar, closed_address, wait_until, with_step_timeout};

const QUEUED_METRIC: &str = "sidecar_tcp_queued";

fn limits_config(limits: Value) -> Value {
    json!({"backendLimits": limits})
}

#[tokio::test]
async fn enforces_max_connections_per_backend() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    let limits = limits_config(json!({"maxConnections": 3, "maxQueued": 100}));
    let sidecar = TcpSidecar::start(limits, &[a.address, b.address]).await;
    wait_until("the health checks finish", || a.open_connections() + b.open_connections() == 0).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(sidecar.connect().await);
    }
    wait_until("the remaining clients are queued", || (sidecar.metric(QUEUED_METRIC) - 14.0).abs() < 0.5)
        .await;
    wait_until("both backends are at their limit", || (a.open_connections(), b.open_connections()) == (3, 3))
        .await;
}

#[tokio::test]
async fn queued_clients_are_served_in_order() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(limits_config(json!({"maxConnections": 1})), &[backend.address]).await;
    let (mut active, _) = sidecar.connect_and_greet().await;
    let mut waiting = Vec::new();
    for count in 1..=3 {
        waiting.push(sidecar.connect().await);
        wait_until("the client is queued", || (sidecar.metric(QUEUED_METRIC) - f64::from(count)).abs() < 0.5)
            .await;
    }
    for mut next in waiting {
        drop(active);
        with_step_timeout("the next client's greeting", next.read_u8()).await.unwrap();
        active = next;
    }
    active.write_u8(1).await.unwrap();
    with_step_timeout("an echo", active.read_u8()).await.unwrap();
}

#[tokio::test]
async fn queue_overflow_and_timeout_reset_client() {
    let backend = EchoBackend::start(b'a').await;
    let limits = json!({"maxConnections": 1, "maxQueued": 1, "queueTimeout": "300ms"});
    let sidecar = TcpSidecar::start(limits_config(limits), &[backend.address]).await;
    let (_active, _) = sidecar.connect_and_greet().await;
    let mut queued = sidecar.connect().await;
    wait_until("the client is queued", || sidecar.metric(QUEUED_METRIC) > 0.5).await;
    assert!(sidecar.rejects_connection().await);
    assert!(with_step_timeout("the queue timeout", queued.read_u8()).await.is_err());
    for cause in ["QueueFull", "QueueTimeout"] {
        let series = format!("sidecar_tcp_failed_total{{listener=\"db\",cause=\"{cause}\"");
        wait_until(cause, || sidecar.metric(&series) > 0.5).await;
    }
}

#[tokio::test]
async fn disconnected_clients_leave_queue() {
    let backend = EchoBackend::start(b'a').await;
    let limits = limits_config(json!({"maxConnections": 1, "maxQueued": 3}));
    let sidecar = TcpSidecar::start(limits, &[backend.address]).await;
    let (active, _) = sidecar.connect_and_greet().await;
    let silent = sidecar.connect().await;
    let mut resetting = sidecar.connect().await;
    let mut queued = sidecar.connect().await;
    resetting.write_all(b"a request").await.unwrap();
    // This client half-closes but still reads, so it stays queued.
    queued.write_all(b"last words").await.unwrap();
    queued.shutdown().await.unwrap();
    wait_until("all three clients are queued", || sidecar.metric(QUEUED_METRIC) > 2.5).await;
    drop(silent);
    SockRef::from(&resetting).set_linger(Some(Duration::ZERO)).unwrap();
    drop(resetting);
    wait_until("two clients leave the queue", || sidecar.metric(QUEUED_METRIC) < 1.5).await;
    drop(active);
    let mut reply = String::new();
    with_step_timeout("the reply", queued.read_to_string(&mut reply)).await.unwrap();
    assert_eq!(reply, "alast words");
}

#[tokio::test]
async fn backend_down_closes_connection_during_setup() {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let overrides = |port: u16| {
        json!({
            "protocol": "Postgres",
            "onBackendDown": "Close",
            "health": {"port": port, "interval": "100ms", "timeout": "1s", "panic": false},
        })
    };
    let health_target = EchoBackend::start(b'x').await;
    let sidecar =
        TcpSidecar::start(overrides(health_target.address.port()), &[server.local_addr().unwrap()]).await;
    let mut client = sidecar.connect().await;
    client.write_all(&SSL_REQUEST).await.unwrap();
    let (mut connection, _) = with_step_timeout("the client's connection", server.accept()).await.unwrap();
    with_step_timeout("the SSLRequest", connection.read_exact(&mut [0; 8])).await.unwrap();
    sidecar.update(overrides(closed_address().port()));
    wait_until("the backend is down", || sidecar.metric("sidecar_tcp_backend_down_seconds_total") > 0.0)
        .await;
    // The metric changes before the workers get the new picker, which no metric shows.
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    connection.write_all(b"S").await.unwrap();
    let response = with_step_timeout("the rejection", client.read_u8()).await;
    assert!(!matches!(response, Ok(b'S')), "the client should not be connected to a backend that is down");
    assert!(matches!(
        with_step_timeout("the upstream connection to close", connection.read(&mut [0])).await,
        Ok(0) | Err(_)
    ));
}

#[tokio::test]
async fn panic_mode_keeps_existing_connections() {
    let a = EchoBackend::start(b'a').await;
    let b = EchoBackend::start(b'b').await;
    // This server accepts connections but does not speak HTTP, so the health checks fail.
    let health_target = EchoBackend::start(b'x').await;
    let overrides = json!({
        "onBackendDown": "Close",
        "health": {"port": health_target.address.port(), "http": {"path": "/"}, "interval": "100ms", "timeout": "1s"},
    });
    let sidecar = TcpSidecar::start(overrides, &[a.address, b.address]).await;
    for backend in [&a, &b] {
        let series = format!(
            "sidecar_tcp_backend_down_seconds_total{{listener=\"db\",backend=\"{}\"",
            backend.address
        );
        wait_until("the backend is down", || sidecar.metric(&series) > 0.0).await;
    }
    let (mut client, name) = sidecar.connect_and_greet().await;
    sidecar.set_backends(&[if name == b'a' { a.address } else { b.address }]);
    tokio::time::timeout(Duration::from_millis(300), client.read_u8()).await.unwrap_err();
    client.write_u8(1).await.unwrap();
    assert_eq!(with_step_timeout("an echo", client.read_u8()).await.unwrap(), 1);
}

#[tokio::test]
async fn on_backend_down_closes_or_keeps_connections() {
    for (action, should_close) in [("Close", true), ("Keep", false)] {
        let backend = EchoBackend::start(b'a').await;
        // Health checks use a separate port, which is later switched to a closed one.
        let health_target = EchoBackend::start(b'x').await;
        let overrides = |port: u16| {
            json!({
                "onBackendDown": action,
                "health": {"port": port, "interval": "100ms", "timeout": "1s", "panic": false},
            })
        };
        let sidecar = TcpSidecar::start(overrides(health_target.address.port()), &[backend.address]).await;
        let (mut client, _) = sidecar.connect_and_greet().await;
        sidecar.update(overrides(closed_address().port()));
        wait_until("the backend is down", || sidecar.metric("sidecar_tcp_backend_down_seconds_total") > 0.0)
            .await;
        if should_close {
            assert!(with_step_timeout("the connection to close", client.read_u8()).await.is_err());
        } else {
            tokio::time::timeout(Duration::from_millis(300), client.read_u8()).await.unwrap_err();
            client.write_u8(1).await.unwrap();
            with_step_timeout("an echo", client.read_u8()).await.unwrap();
        }
    }
}
