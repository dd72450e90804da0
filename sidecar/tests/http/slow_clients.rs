//! Clients that read their last response slowly get all of it, whatever they send meanwhile: once a connection is closed, that is
//! met with a reset, which takes away what is still on its way.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::Notify,
    time::interval,
};

use crate::support::{Backend, Sidecar, Site, in_time};

/// More than a client's host takes at once.
const LONG: usize = 3_000_000;
const END: &str = "the end";

/// A request in HTTP/2 with windows for all of its response: SETTINGS, WINDOW_UPDATE, HEADERS.
const IN_HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\
    \x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x00\xff\xff\xff\
    \x00\x00\x04\x08\x00\x00\x00\x00\x00\x00\xff\xff\xff\
    \x00\x00\x06\x01\x05\x00\x00\x00\x01\x82\x86\x84\x01\x01a";

/// One more byte for the connection, as clients say it that read.
const WINDOW_UPDATE: &[u8] = b"\x00\x00\x04\x08\x00\x00\x00\x00\x00\x00\x00\x00\x01";

async fn before_a_long_response(fields: Value) -> (Backend, Sidecar) {
    let body = ".".repeat(LONG - END.len()) + END;
    let backend =
        Backend::returning(format!("HTTP/1.1 200 OK\r\nContent-Length: {LONG}\r\n\r\n{body}")).await;
    let sidecar = Sidecar::with_config(fields, vec![Site::new("primary", &[backend.address])]);
    sidecar.ready().await;
    (backend, sidecar)
}

/// A client whose host takes little at once.
async fn connect(sidecar: &Sidecar) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(1 << 16).unwrap();
    in_time("connecting", socket.connect(sidecar.address())).await.unwrap()
}

/// Sends a request, and reads its response until the sidecar is done with it: the rest is on its way then.
async fn begin(sidecar: &Sidecar, request: &[u8]) -> TcpStream {
    let mut stream = connect(sidecar).await;
    stream.write_all(request).await.unwrap();
    read_until_sent(sidecar, stream).await
}

async fn read_until_sent(sidecar: &Sidecar, mut stream: TcpStream) -> TcpStream {
    let (mut part, mut count) = (vec![0; 1 << 14], 0);
    while count < LONG / 100 || sidecar.listener.requests() > 0 {
        count += in_time("the response", stream.read(&mut part)).await.unwrap();
    }
    stream
}

/// Whether the response comes to its end, while this is sent again and again.
async fn gets_the_rest(mut stream: TcpStream, sent: &[u8]) -> bool {
    let (mut all, mut part) = (Vec::new(), vec![0; 1 << 16]);
    let mut pause = interval(Duration::from_millis(30));
    loop {
        pause.tick().await;
        // The connection may be closed once all of the response is here.
        let _ = stream.write_all(sent).await;
        match in_time("the rest", stream.read(&mut part)).await {
            Ok(0) => break,
            Ok(count) => all.extend_from_slice(&part[..count]),
            Err(_) => return false,
        }
    }
    String::from_utf8_lossy(&all[all.len().saturating_sub(200)..]).contains(END)
}

#[tokio::test]
async fn a_client_in_http1_gets_all_of_a_response_behind_which_its_connection_is_closed() {
    let (_backend, sidecar) = before_a_long_response(json!({})).await;
    for request in ["GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", "GET / HTTP/1.0\r\n\r\n"] {
        let stream = begin(&sidecar, request.as_bytes()).await;
        assert!(gets_the_rest(stream, b"\r\n").await, "{request:?}");
    }
}

#[tokio::test]
async fn nor_does_it_lose_the_end_when_only_the_head_has_come() {
    let head_read = Arc::new(Notify::new());
    let shared = Arc::clone(&head_read);
    let backend = Backend::start(move |mut visit| {
        let head_read = Arc::clone(&shared);
        async move {
            let Some(_) = visit.request().await else { return };
            visit.send(format!("HTTP/1.1 200 OK\r\nContent-Length: {LONG}\r\n\r\n")).await;
            head_read.notified().await;
            visit.send(".".repeat(LONG - END.len()) + END).await;
        }
    })
    .await;
    let sidecar = Sidecar::start(&[backend.address]).await;
    let mut stream = connect(&sidecar).await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    in_time("the head", stream.read_exact(&mut [0; 9])).await.unwrap();
    head_read.notify_one();
    let stream = read_until_sent(&sidecar, stream).await;
    assert!(gets_the_rest(stream, b"\r\n").await);
}

#[tokio::test]
async fn a_client_in_http2_gets_all_of_its_last_response_in_a_drain() {
    let (_backend, sidecar) = before_a_long_response(json!({"timeouts": {"idle": "3s"}})).await;
    let stream = begin(&sidecar, IN_HTTP2).await;
    let (listener, _workers) = sidecar.into_parts();
    let drain = tokio::spawn(listener.drain(Duration::from_secs(30)));
    assert!(gets_the_rest(stream, WINDOW_UPDATE).await);
    in_time("the drain", drain).await.unwrap();
}

#[tokio::test]
async fn a_drain_lasts_until_the_hosts_of_clients_have_their_responses() {
    for protocol in ["HTTP/1.1", "HTTP/1.0"] {
        let (_backend, sidecar) = before_a_long_response(json!({})).await;
        let mut stream = begin(&sidecar, format!("GET / {protocol}\r\nHost: a\r\n\r\n").as_bytes()).await;
        if protocol == "HTTP/1.0" {
            // It has nothing more to say.
            stream.shutdown().await.unwrap();
        }
        let (listener, _workers) = sidecar.into_parts();
        let drain = tokio::spawn(listener.drain(Duration::from_secs(30)));
        let (mut part, mut pause) = (vec![0; 1 << 14], interval(Duration::from_millis(10)));
        while !drain.is_finished() {
            pause.tick().await;
            in_time("the response", stream.read(&mut part)).await.unwrap();
        }
        let mut rest = Vec::new();
        in_time("the rest", stream.read_to_end(&mut rest)).await.unwrap();
        assert!(rest.len() < LONG / 6, "{protocol}: {} bytes would be lost with the process", rest.len());
    }
}

#[tokio::test]
async fn a_client_that_reads_for_longer_than_the_idle_time_is_not_idle() {
    const IN_HTTP1: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    const NEXT_IN_HTTP2: &[u8] = b"\x00\x00\x06\x01\x05\x00\x00\x00\x03\x82\x86\x84\x01\x01a";
    let (_backend, sidecar) = before_a_long_response(json!({"timeouts": {"idle": "3s"}})).await;
    let (http1, http2) = (begin(&sidecar, IN_HTTP1).await, begin(&sidecar, IN_HTTP2).await);
    // What a response begins with: its first line, or a frame with its head.
    let clients = [(http1, IN_HTTP1, 0, &b"HTTP/1.1 200"[..]), (http2, NEXT_IN_HTTP2, 3, &[1])];
    let asked = clients.map(async |(mut stream, next, place, expected)| {
        let (mut all, mut part, mut pause) =
            (Vec::new(), vec![0; 1 << 14], interval(Duration::from_millis(300)));
        for reads in 0.. {
            if all.ends_with(END.as_bytes()) {
                break;
            }
            // For 15 seconds: a new connection in HTTP/2 has ten in any case.
            if reads < 50 {
                pause.tick().await;
            }
            let count = in_time("the response", stream.read(&mut part)).await.unwrap();
            assert!(count > 0, "the rest of the response");
            all.extend_from_slice(&part[..count]);
        }
        stream.write_all(next).await.unwrap();
        let mut response = [0; 20];
        in_time("the next response", stream.read_exact(&mut response)).await.unwrap();
        assert_eq!(&response[place..place + expected.len()], expected, "{response:?}");
    });
    futures::future::join_all(asked).await;
}
