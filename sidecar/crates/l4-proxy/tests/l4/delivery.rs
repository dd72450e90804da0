//! Tests that received bytes are always delivered, however the sender closes and however slowly the receiver
//! reads.

use std::{
    io,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::json;
use sidecar_core::balance::ListenerStatus;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::Notify,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    postgres::server::TlsFiles,
    support::{TcpSidecar, with_step_timeout},
};

/// Larger than the socket buffers can hold.
const PAYLOAD_SIZE: usize = 12 << 20;

/// The PostgreSQL `Terminate` message, which a client sends last.
const POSTGRES_TERMINATE: &[u8] = b"X\0\0\0\x04";

/// An amount that fits in the sidecar's socket buffer for a slow client.
const BUFFERED_SIZE: usize = 1 << 20;

/// Starts a server that runs `handler` for every connection.
async fn spawn_server<V: Future<Output = io::Result<()>> + Send + 'static>(
    handler: impl Fn(TcpStream) -> V + Send + 'static,
) -> (std::net::SocketAddr, AbortOnDropHandle<()>) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let task = tokio::spawn(async move {
        while let Ok((stream, _)) = socket.accept().await {
            tokio::spawn(handler(stream));
        }
    });
    (address, AbortOnDropHandle::new(task))
}

/// Connects with a small receive buffer, so that unread data queues up in the sidecar.
async fn connect_slow_client(sidecar: &TcpSidecar) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    with_step_timeout("connecting", socket.connect(sidecar.address())).await
}

/// Reads until EOF or an error, waiting `delay` before each read. Returns the byte count and the final
/// result.
async fn read_slowly(client: &mut TcpStream, delay: Duration) -> (usize, io::Result<usize>) {
    let mut count = 0;
    let mut buf = vec![0; 256 * 1024];
    let mut tick = tokio::time::interval(delay);
    loop {
        tick.tick().await;
        match with_step_timeout("the next read", client.read(&mut buf)).await {
            Ok(length @ 1..) => count += length,
            result => return (count, result),
        }
    }
}

#[tokio::test]
async fn tls_eof_without_close_notify_delivers_all_data() {
    let acceptor = TlsFiles::new().acceptor();
    let (address, _server) = spawn_server(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let mut stream = acceptor.accept(stream).await?;
            stream.read_u8().await?;
            stream.write_all(&vec![7; PAYLOAD_SIZE]).await?;
            stream.flush().await?;
            // Close the TCP connection without sending `close_notify`.
            stream.get_mut().0.shutdown().await?;
            stream.read_u8().await.map(drop)
        }
    })
    .await;
    let sidecar = TcpSidecar::start(json!({"backendTls": {"insecureSkipVerify": true}}), &[address]).await;
    let mut client = connect_slow_client(&sidecar).await.unwrap();
    client.write_u8(1).await.unwrap();
    let (count, result) = read_slowly(&mut client, Duration::from_millis(1)).await;
    assert_eq!((count, result.unwrap()), (PAYLOAD_SIZE, 0));
    assert!(sidecar.metric("sidecar_tcp_failed_total") < 0.5);
}

#[tokio::test]
async fn early_reply_reaches_client_still_sending() {
    let (address, _server) = spawn_server(|mut stream| async move {
        stream.read_exact(&mut vec![0; 1 << 20]).await?;
        stream.write_all(b"too large").await
    })
    .await;
    let sidecar = TcpSidecar::start(json!({}), &[address]).await;
    for _ in 0..10 {
        let mut client = sidecar.connect().await;
        with_step_timeout("a write error", client.write_all(&vec![0; 4 * PAYLOAD_SIZE])).await.unwrap_err();
        let mut reply = [0; 9];
        with_step_timeout("the reply", client.read_exact(&mut reply)).await.unwrap();
        assert_eq!(&reply, b"too large");
    }
}

#[tokio::test]
async fn buffered_data_is_delivered_before_reset() {
    let all_received = Arc::new(Notify::new());
    let close_signal = Arc::clone(&all_received);
    let (address, _server) = spawn_server(move |mut stream| {
        let close_signal = Arc::clone(&close_signal);
        async move {
            stream.read_u8().await?;
            stream.write_all(&vec![7; BUFFERED_SIZE]).await?;
            // Closing with unread data sends a reset. Wait first, so that the reset cannot overtake the
            // payload on the upstream connection.
            close_signal.notified().await;
            stream.readable().await
        }
    })
    .await;
    let sidecar = TcpSidecar::start(json!({}), &[address]).await;
    let mut client = connect_slow_client(&sidecar).await.unwrap();
    client.write_all(b"123").await.unwrap();
    let received = || sidecar.metric("sidecar_tcp_received_bytes_total") as usize;
    let trigger_close = async {
        crate::support::wait_until("the sidecar has received all bytes", || received() == BUFFERED_SIZE)
            .await;
        all_received.notify_one();
    };
    let ((count, result), ()) =
        tokio::join!(read_slowly(&mut client, Duration::from_millis(1)), trigger_close);
    assert_eq!(count, BUFFERED_SIZE);
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

/// PostgreSQL ends every TLS session this way: it closes on `Terminate` without reading the client's
/// remaining bytes.
#[tokio::test]
async fn backend_reset_after_client_close_is_not_failure() {
    let acceptor = TlsFiles::new().acceptor();
    let (address, _server) = spawn_server(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let mut stream = acceptor.accept(stream).await?;
            stream.read_u8().await?;
            stream.write_u8(b'Z').await?;
            stream.flush().await?;
            stream.read_exact(&mut [0; POSTGRES_TERMINATE.len()]).await?;
            let socket = stream.get_ref().0;
            // Wait for `close_notify`, then reset the connection so that the sidecar's FIN fails.
            socket.readable().await?;
            SockRef::from(socket).set_linger(Some(Duration::ZERO))
        }
    })
    .await;
    let sidecar = TcpSidecar::start(json!({"backendTls": {"insecureSkipVerify": true}}), &[address]).await;
    for _ in 0..20 {
        let mut client = sidecar.connect().await;
        client.write_all(b"Q").await.unwrap();
        assert_eq!(with_step_timeout("a reply", client.read_u8()).await.unwrap(), b'Z');
        client.write_all(POSTGRES_TERMINATE).await.unwrap();
    }
    crate::support::wait_until("all connections are closed", || sidecar.listener.connections() == 0).await;
    assert!(sidecar.metric("sidecar_tcp_failed_total") < 0.5);
}

/// Runs `future`, and also returns the longest time for which the test's thread did not run it.
async fn with_longest_pause<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let mut future = pin!(future);
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    loop {
        let output = tokio::time::timeout(Duration::from_millis(10), &mut future).await;
        let now = Instant::now();
        longest = longest.max(now - last);
        last = now;
        if let Ok(output) = output {
            return (output, longest);
        }
    }
}

#[tokio::test]
async fn idle_timeout_spares_slow_reader() {
    let (address, _server) = spawn_server(|mut stream| async move {
        stream.read_u8().await?;
        // Filling one large buffer first could take longer than the timeout.
        let chunk = vec![7; 64 * 1024];
        for _ in 0..PAYLOAD_SIZE / chunk.len() {
            stream.write_all(&chunk).await?;
        }
        Ok(())
    })
    .await;
    let sidecar = TcpSidecar::start(json!({"timeouts": {"idle": "200ms"}}), &[address]).await;
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let (result, pause) = with_longest_pause(async {
            let mut client = connect_slow_client(&sidecar).await?;
            client.write_u8(1).await?;
            let (count, end) = read_slowly(&mut client, Duration::from_millis(20)).await;
            end.map(|_| count)
        })
        .await;
        // If the machine has paused the client and the server, the connection really was idle.
        if result.is_ok() || pause < Duration::from_millis(150) || Instant::now() > deadline {
            assert!(matches!(result, Ok(PAYLOAD_SIZE)), "{result:?}; the longest pause was {pause:?}");
            return;
        }
    }
}

#[tokio::test]
async fn idle_timeout_closes_stalled_reader() {
    let (address, _server) = spawn_server(|mut stream| async move {
        stream.read_u8().await?;
        stream.write_all(&vec![7; 4 * PAYLOAD_SIZE]).await
    })
    .await;
    let sidecar = TcpSidecar::start(json!({"timeouts": {"idle": "200ms"}}), &[address]).await;
    let mut client = connect_slow_client(&sidecar).await.unwrap();
    client.write_u8(1).await.unwrap();
    let idle = "sidecar_tcp_failed_total{listener=\"db\",cause=\"Idle\"";
    crate::support::wait_until("the connection is closed", || sidecar.metric(idle) > 0.5).await;
}
