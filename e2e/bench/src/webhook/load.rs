//! Load generators for admission reviews: open loop at a fixed rate, so that a slow response delays no other
//! request, or closed loop at maximum throughput.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{Router, body::Body};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, StatusCode,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{RootCertStore, pki_types::ServerName};
use tokio::{net::TcpStream, task::JoinSet};
use tokio_rustls::TlsConnector;
use tower::ServiceExt;

use super::{review, server::ServerProcess};
use crate::{BenchError, figures::Samples};

/// About as many connections as a few API servers keep open.
const CONNECTIONS: usize = 4;
/// Number of concurrent requests in the closed-loop test.
const CLOSED_LOOP_CONCURRENCY: usize = 32;

/// Sends one review directly to the router and returns the latency in microseconds.
pub(crate) async fn send_in_process(router: &Router, body: &[u8]) -> Result<f64, BenchError> {
    let started = Instant::now();
    let request = Request::post("/inject")
        .header("content-type", "application/json")
        .header("content-length", body.len())
        .body(Body::from(body.to_vec()))?;
    let response = router.clone().oneshot(request).await?;
    let ok = response.status() == StatusCode::OK;
    let received = response.into_body().collect().await?.to_bytes();
    let elapsed = started.elapsed();
    if ok && received.len() > 1_000 {
        Ok(micros(elapsed))
    } else {
        Err(format!("the webhook returned no patch: {received:?}").into())
    }
}

/// Sends `rate` requests per second and returns their latencies, each measured from when the request was
/// sent.
pub(crate) async fn run_at_fixed_rate(
    child: &ServerProcess,
    rate: u32,
    duration: Duration,
) -> Result<Samples, BenchError> {
    let senders = connect(child).await?;
    let body = Bytes::from(review::review_body());
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    let mut requests = JoinSet::new();
    let count = (duration.as_secs_f64() * f64::from(rate)) as usize;
    for index in 0..count {
        ticks.tick().await;
        requests.spawn(send(senders[index % CONNECTIONS].clone(), body.clone()));
    }
    let mut samples = Samples::default();
    while let Some(latency) = requests.join_next().await {
        samples.push(latency??);
    }
    Ok(samples)
}

/// Sends each request as soon as the previous one completes, and returns the throughput in requests per
/// second.
pub(crate) async fn run_closed_loop(child: &ServerProcess, duration: Duration) -> Result<f64, BenchError> {
    let senders = connect(child).await?;
    let body = Bytes::from(review::review_body());
    let started = Instant::now();
    let mut loops = JoinSet::new();
    for index in 0..CLOSED_LOOP_CONCURRENCY {
        let sender = senders[index % CONNECTIONS].clone();
        let body = body.clone();
        loops.spawn(async move {
            let mut count = 0u32;
            while started.elapsed() < duration {
                send(sender.clone(), body.clone()).await?;
                count += 1;
            }
            Ok::<_, BenchError>(count)
        });
    }
    let mut total = 0;
    while let Some(count) = loops.join_next().await {
        total += count??;
    }
    Ok(f64::from(total) / started.elapsed().as_secs_f64())
}

async fn send(mut sender: SendRequest<Full<Bytes>>, body: Bytes) -> Result<f64, BenchError> {
    let started = Instant::now();
    let request = Request::post("https://localhost/inject?timeout=5s")
        .header("content-type", "application/json")
        .body(Full::new(body))?;
    sender.ready().await?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = response.into_body().collect().await?.to_bytes();
    if status != StatusCode::OK {
        return Err(format!("the webhook returned {status}: {body:?}").into());
    }
    Ok(micros(started.elapsed()))
}

async fn connect(child: &ServerProcess) -> Result<Vec<SendRequest<Full<Bytes>>>, BenchError> {
    let mut roots = RootCertStore::empty();
    roots.add(child.certificate.clone())?;
    let mut config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let mut senders = Vec::new();
    for _ in 0..CONNECTIONS {
        let stream = TcpStream::connect(child.address).await?;
        stream.set_nodelay(true)?;
        let stream = connector.connect(ServerName::try_from("localhost")?, stream).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        senders.push(sender);
    }
    Ok(senders)
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}
