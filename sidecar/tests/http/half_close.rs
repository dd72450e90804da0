//! An HTTP/1.1 client that sends a FIN while its response is quiet.

use std::sync::Arc;

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt},
    sync::Notify,
};

use crate::support::{Backend, Client, Message, Sidecar, in_time};

const REQUEST: &str = "GET /events HTTP/1.1\r\nHost: a\r\n\r\n";
const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Subscribes, and reads the first event.
async fn subscribe(sidecar: &Sidecar) -> (Client, Message) {
    let mut client = sidecar.client().await;
    client.send(REQUEST).await;
    let head = client.receive_head().await;
    in_time("an event", client.reader.read_exact(&mut [0; 10])).await.unwrap();
    (client, head)
}

#[tokio::test]
async fn disconnect_cancels_a_quiet_response() {
    for sends_event in [false, true] {
        let closed = Arc::new(Notify::new());
        let notify = Arc::clone(&closed);
        let backend = Backend::start(move |mut visit| {
            let notify = Arc::clone(&notify);
            async move {
                if visit.request().await.is_none() {
                    return;
                }
                if sends_event {
                    visit.send(format!("{HEAD}5\r\nfirst\r\n")).await;
                }
                drop(visit.reader.read_u8().await);
                notify.notify_one();
            }
        })
        .await;
        let sidecar = Sidecar::start(&[backend.address]).await;
        if sends_event {
            drop(subscribe(&sidecar).await);
        } else {
            sidecar.client().await.send(REQUEST).await;
        }
        in_time("the backend notices", closed.notified()).await;
    }
}

#[tokio::test]
async fn half_closed_client_gets_a_late_response() {
    let late = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    for (response, expected) in [(late, "HTTP/1.1 200 OK"), ("", "HTTP/1.1 502 Bad Gateway")] {
        let resume = Arc::new(Notify::new());
        let wait = Arc::clone(&resume);
        let backend = Backend::start(move |mut visit| {
            let wait = Arc::clone(&wait);
            async move {
                if visit.request().await.is_some() {
                    wait.notified().await;
                    visit.send(response).await;
                }
            }
        })
        .await;
        let sidecar = Sidecar::start(&[backend.address]).await;
        let mut client = sidecar.client().await;
        client.send(REQUEST).await;
        client.writer.shutdown().await.unwrap();
        assert_eq!(in_time("the probe", client.reader.fill_buf()).await.unwrap(), b"H");
        resume.notify_one();
        assert_eq!(client.receive_head().await.start, expected);
    }
}

#[tokio::test]
async fn half_closed_client_gets_later_events() {
    let resume = Arc::new(Notify::new());
    let wait = Arc::clone(&resume);
    let backend = Backend::start(move |mut visit| {
        let wait = Arc::clone(&wait);
        async move {
            if visit.request().await.is_some() {
                visit.send(format!("{HEAD}5\r\nfirst\r\n")).await;
                wait.notified().await;
                visit.send("6\r\nsecond\r\n0\r\n\r\n").await;
            }
        }
    })
    .await;
    let sidecar = Sidecar::start(&[backend.address]).await;
    let (mut client, head) = subscribe(&sidecar).await;
    client.writer.shutdown().await.unwrap();
    assert_eq!(in_time("the probe", client.reader.fill_buf()).await.unwrap(), b"0");
    resume.notify_one();
    assert_eq!(client.receive_body(head).await.unwrap(), b"second");
}
