//! Tests that a close propagates to the other side unchanged, as either EOF or a reset.

use std::{
    io,
    time::{Duration, Instant},
};

use serde_json::json;
use sidecar_core::balance::ListenerStatus;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::support::{EchoBackend, TcpSidecar, wait_until, with_step_timeout};

#[tokio::test]
async fn half_close_propagates_and_reply_arrives() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({}), &[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..50 {
        let (mut client, _) = sidecar.connect_and_greet().await;
        client.write_all(b"last words").await.unwrap();
        client.shutdown().await.unwrap();
        let mut reply = String::new();
        with_step_timeout("the reply", client.read_to_string(&mut reply)).await.unwrap();
        assert_eq!(reply, "last words");
        clients.push(client);
    }
    wait_until("the backend has no open connections", || backend.open_connections() == 0).await;
    wait_until("the sidecar has no open connections", || sidecar.listener.connections() == 0).await;
}

#[tokio::test]
async fn client_disconnect_closes_upstream() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({}), &[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(sidecar.connect_and_greet().await);
    }
    assert!(backend.open_connections() >= 50);
    drop(clients);
    wait_until("the backend has no open connections", || backend.open_connections() == 0).await;
    wait_until("the sidecar has no open connections", || sidecar.listener.connections() == 0).await;
}

#[tokio::test]
async fn backend_reset_propagates_to_client() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sidecar = TcpSidecar::start(json!({}), &[socket.local_addr().unwrap()]).await;
    let mut client = sidecar.connect().await;
    client.write_all(b"x").await.unwrap();
    let mut server = accept_client(&socket).await;
    server.write_all(b"half an answ").await.unwrap();
    with_step_timeout("the partial reply", client.read_exact(&mut [0; 12])).await.unwrap();
    SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
    drop(server);
    let result = with_step_timeout("the reset", client.read_to_end(&mut Vec::new())).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    let failure_metric = "sidecar_tcp_failed_total{listener=\"db\",cause=\"BackendBroke\"";
    wait_until("the reset is counted", || sidecar.metric(failure_metric) > 0.5).await;
}

#[tokio::test]
async fn client_reset_propagates_to_backend() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sidecar = TcpSidecar::start(json!({}), &[socket.local_addr().unwrap()]).await;
    let mut client = sidecar.connect().await;
    client.write_all(b"x").await.unwrap();
    let mut server = accept_client(&socket).await;
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    let result = with_step_timeout("the reset", server.read_to_end(&mut Vec::new())).await;
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

/// HAProxy and other load balancers in front of a sidecar do this.
#[tokio::test]
async fn reset_before_first_byte_is_not_failure() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({}), &[backend.address]).await;
    let (client, _) = sidecar.connect_and_greet().await;
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    wait_until("the connection closes", || sidecar.listener.connections() == 0).await;
    assert!(sidecar.metric("sidecar_tcp_failed_total") < 0.5);
}

/// Accepts connections until one sends a byte, which skips those from health checks.
async fn accept_client(socket: &TcpListener) -> TcpStream {
    loop {
        let (mut stream, _) = with_step_timeout("a connection", socket.accept()).await.unwrap();
        if with_step_timeout("a byte", stream.read(&mut [0])).await.unwrap_or(0) > 0 {
            return stream;
        }
    }
}

#[tokio::test]
async fn idle_timeout_closes_only_idle_connection() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({"timeouts": {"idle": "400ms"}}), &[backend.address]).await;
    let (mut idle, _) = sidecar.connect_and_greet().await;
    let mut previous_write = Instant::now();
    let (mut active, _) = sidecar.connect_and_greet().await;
    for _ in 0..20 {
        let write = Instant::now();
        if active.write_u8(1).await.is_err() || with_step_timeout("a reply", active.read_u8()).await.is_err()
        {
            // A busy machine can pause this test until the connection really is idle.
            assert!(
                previous_write.elapsed() >= Duration::from_millis(400),
                "an active connection was closed"
            );
            break;
        }
        previous_write = write;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(with_step_timeout("the idle connection to close", idle.read_u8()).await.is_err());
    assert!(sidecar.metric("sidecar_tcp_failed_total{listener=\"db\",cause=\"Idle\"") > 0.5);
}

#[tokio::test]
async fn zero_idle_timeout_keeps_connection_open() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({"timeouts": {"idle": "0s"}}), &[backend.address]).await;
    let (mut idle, _) = sidecar.connect_and_greet().await;
    // Serve other clients for long enough that a short timeout would fire.
    for _ in 0..50 {
        sidecar.connect_and_greet().await;
    }
    idle.write_u8(1).await.unwrap();
    with_step_timeout("a reply", idle.read_u8()).await.unwrap();
}

#[tokio::test]
async fn drain_keeps_connections_and_rejects_new_ones() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({}), &[backend.address]).await;
    let (mut client, _) = sidecar.connect_and_greet().await;
    let address = sidecar.address();
    let drain = tokio::spawn(sidecar.drain(Duration::from_secs(20)));
    with_step_timeout("the listener to close", async {
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    client.write_u8(7).await.unwrap();
    assert_eq!(with_step_timeout("an echo", client.read_u8()).await.unwrap(), 7);
    assert!(!drain.is_finished());
    drop(client);
    with_step_timeout("the drain to finish after the last connection", drain).await.unwrap();
}

#[tokio::test]
async fn drain_timeout_closes_remaining_connections() {
    let backend = EchoBackend::start(b'a').await;
    let sidecar = TcpSidecar::start(json!({}), &[backend.address]).await;
    let (mut client, _) = sidecar.connect_and_greet().await;
    with_step_timeout("the drain", sidecar.drain(Duration::from_millis(200))).await;
    let result = with_step_timeout("the connection to close", client.read_to_end(&mut Vec::new())).await;
    assert!(matches!(result, Ok(0) | Err(_)));
    wait_until("the backend has no open connections", || backend.open_connections() == 0).await;
}

/// Servers do this with pooled connections that have been idle for a long time.
#[tokio::test]
async fn late_backend_close_without_data_closes_client() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let overrides = json!({"timeouts": {"connect": "100ms"}});
    let sidecar = TcpSidecar::start(overrides, &[socket.local_addr().unwrap()]).await;
    let mut client = sidecar.connect().await;
    // The close comes after the connect timeout, so the client is not retried on another backend.
    drop(crate::support::accept_client(&socket).await);
    assert_eq!(with_step_timeout("EOF", client.read(&mut [0])).await.unwrap(), 0);
}
