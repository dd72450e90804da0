//! Trailers, status messages and reset codes arrive as they were sent.

use std::future::poll_fn;

use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, Response};
use tokio::sync::mpsc;

use crate::{
    h2_backends::before,
    support::{
        Backend, Sidecar, grpc,
        h2::{H2Backend, H2Client, post, read, send_all},
        in_time,
    },
};

fn checksum() -> HeaderMap {
    HeaderMap::from_iter([("x-sum".parse().unwrap(), "1".parse().unwrap())])
}

/// Starts a backend that responds with a length and trailers.
async fn with_length_and_trailers(length: usize) -> H2Backend {
    H2Backend::start(move |visit| async move {
        let mut received = visit.read().await.unwrap();
        let head = Response::builder().header("content-length", length).header("trailer", "x-sum");
        let stream = received.respond.send_response(head.body(()).unwrap(), false).unwrap();
        send_all(stream, vec![b'a'; length].into(), Some(checksum())).await;
    })
    .await
}

#[tokio::test]
async fn response_trailers_follow_a_length() {
    for length in [0, 5, 300_000] {
        let backend = with_length_and_trailers(length).await;
        let sidecar = before(&[&backend]).await;
        let response = H2Client::connect(sidecar.address()).await.get("/").await;
        assert_eq!(response.header("content-length"), Some(&*length.to_string()));
        assert_eq!((response.body.len(), response.trailers), (length, Some(checksum())));
        let response = sidecar.get("/").await;
        assert_eq!((response.body.len(), response.trailers), (length, vec!["x-sum: 1".to_owned()]));
    }
}

#[tokio::test]
async fn request_trailers_follow_a_length() {
    let send = async |sidecar: &Sidecar, announces: bool| {
        let mut request = post("/");
        request.headers_mut().insert("content-length", 5.into());
        if announces {
            request.headers_mut().insert("trailer", "x-sum".parse().unwrap());
        }
        let client = H2Client::connect(sidecar.address()).await;
        let (response, stream) = client.open(request).await;
        send_all(stream, "hello".into(), Some(checksum())).await;
        assert_eq!(in_time("a response", response).await.unwrap().status(), 200);
    };
    for announces in [false, true] {
        let backend = H2Backend::named("ok").await;
        send(&before(&[&backend]).await, announces).await;
        let request = backend.requests().remove(0);
        assert_eq!(request.head.headers()["content-length"], "5");
        assert_eq!((request.body, request.trailers), (Bytes::from("hello"), Some(checksum())));
    }
    let backend = Backend::named("ok").await;
    send(&Sidecar::start(&[backend.address]).await, true).await;
    let request = backend.requests().remove(0);
    assert_eq!((request.text(), request.header("content-length")), ("hello".to_owned(), None));
    assert_eq!(request.trailers, ["x-sum: 1"]);
}

#[tokio::test]
async fn status_messages_arrive_whole() {
    let long = "m".repeat(60_000);
    for (sent, expected) in [(long.clone(), long), (" failed: ".to_owned(), "%20failed:%20".to_owned())] {
        let backend = H2Backend::start(move |mut visit| {
            let mut trailers = grpc::trailers(9);
            trailers.insert("grpc-message", sent.parse().unwrap());
            async move {
                let stream = visit.respond.send_response(grpc::response(), false).unwrap();
                send_all(stream, "reply".into(), Some(trailers)).await;
            }
        })
        .await;
        let sidecar = before(&[&backend]).await;
        let client = H2Client::connect(sidecar.address()).await;
        let response = client.send(grpc::request("/Get"), "message").await.unwrap();
        assert!(grpc::field(&response, "grpc-message") == expected);
    }
}

#[tokio::test]
async fn backend_reset_code_reaches_the_client() {
    for reason in [Reason::CANCEL, Reason::ENHANCE_YOUR_CALM, Reason::from(99)] {
        for sends_head in [false, true] {
            let backend = H2Backend::start(move |mut visit| async move {
                if sends_head {
                    let mut stream = visit.respond.send_response(Response::new(()), false).unwrap();
                    visit.body.data().await;
                    stream.send_reset(reason);
                } else {
                    visit.respond.send_reset(reason);
                }
            })
            .await;
            let sidecar = before(&[&backend]).await;
            let client = H2Client::connect(sidecar.address()).await;
            for request in [post("/"), grpc::request("/Get")] {
                let (response, mut stream) = client.open(request).await;
                let error = match in_time("a head", response).await {
                    Ok(response) => {
                        stream.send_data("go".into(), false).unwrap();
                        in_time("the reset", read(response.into_body())).await.unwrap_err()
                    }
                    Err(error) => error,
                };
                assert_eq!(error.reason(), Some(reason), "{sends_head}");
            }
        }
    }
}

#[tokio::test]
async fn internal_error_before_the_response_is_a_502() {
    let backend =
        H2Backend::start(|mut visit| async move { visit.respond.send_reset(Reason::INTERNAL_ERROR) }).await;
    let sidecar = before(&[&backend]).await;
    let client = H2Client::connect(sidecar.address()).await;
    assert_eq!(client.get("/").await.status(), 502);
    assert_eq!(client.fails(grpc::request("/Get")).await.reason(), Some(Reason::INTERNAL_ERROR));
}

#[tokio::test]
async fn client_reset_code_reaches_the_backend() {
    for sends_head in [false, true] {
        let (events, mut seen) = mpsc::unbounded_channel();
        let backend = H2Backend::start(move |mut visit| {
            let events = events.clone();
            async move {
                let stream =
                    sends_head.then(|| visit.respond.send_response(Response::new(()), false).unwrap());
                events.send(None).unwrap();
                let reason = match stream {
                    Some(mut stream) => poll_fn(|context| stream.poll_reset(context)).await,
                    None => poll_fn(|context| visit.respond.poll_reset(context)).await,
                };
                events.send(reason.ok()).unwrap();
            }
        })
        .await;
        let sidecar = before(&[&backend]).await;
        let client = H2Client::connect(sidecar.address()).await;
        let (mut response, mut stream) = client.open(post("/")).await;
        in_time("the request", seen.recv()).await.unwrap();
        let _head = if sends_head { Some(in_time("a head", &mut response).await.unwrap()) } else { None };
        stream.send_reset(Reason::CONNECT_ERROR);
        assert_eq!(in_time("the reset", seen.recv()).await.unwrap(), Some(Reason::CONNECT_ERROR));
        assert_eq!(sidecar.sum("sidecar_http_own_answers_total", ""), 0.0);
    }
}
