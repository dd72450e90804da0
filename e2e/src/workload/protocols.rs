//! A backend for HTTP, gRPC and TCP that responds with its pod's name and the protocol, and drains on SIGTERM.
//!
//! `/caller` returns the `sidecar-client-id` headers instead. After a request for `/fail`, probes of every kind
//! fail: `/healthz`, the gRPC health service and connections to the TCP port.

use std::{convert::Infallible, env, sync::Arc};

use anyhow::Result;
use bytes::Bytes;
use clap::Args;
use crds::units::Duration;
use http::{HeaderValue, Request, Response, StatusCode, Version, header::CONNECTION};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::Incoming;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{grpc, log_progress, server};

pub const HTTP_PORT: u16 = 8080;
pub const GRPC_PORT: u16 = 8090;
pub const TCP_PORT: u16 = 9090;
/// A second HTTP port, for tests that treat two ports differently.
pub const METRICS_PORT: u16 = 9100;

/// The encoded responses of the gRPC health service.
const SERVING: [u8; 2] = [0x08, 1];
const NOT_SERVING: [u8; 2] = [0x08, 2];

#[derive(Debug, Args)]
pub struct ProtocolsArgs {
    /// Keep accepting connections for this long after SIGTERM, so that the endpoint's removal reaches every
    /// client.
    #[arg(long, default_value = "5s")]
    drain: Duration,
}

struct Backend {
    name: String,
    terminating: CancellationToken,
    failing: CancellationToken,
}

impl ProtocolsArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> Result<()> {
        let name = env::var("HOSTNAME").unwrap_or_else(|_| "unnamed".to_owned());
        let backend = Arc::new(Backend { name, terminating: stop, failing: CancellationToken::new() });
        let drained = CancellationToken::new();
        let mut servers = JoinSet::new();
        servers
            .spawn(Arc::clone(&backend).serve_lines(server::listen_on_all(TCP_PORT).await?, drained.clone()));
        // The port of the readiness probe opens last.
        for port in [GRPC_PORT, METRICS_PORT, HTTP_PORT] {
            let backend = Arc::clone(&backend);
            let handler = move |request| Arc::clone(&backend).respond(request);
            servers.spawn(server::serve(server::listen_on_all(port).await?, None, drained.clone(), handler));
        }
        backend.terminating.cancelled().await;
        log_progress("draining");
        sleep(self.drain.as_std()).await;
        drained.cancel();
        servers.join_all().await;
        Ok(())
    }
}

impl Backend {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<BoxBody<Bytes, Infallible>> {
        let (head, body) = request.into_parts();
        let is_complete = body.collect().await.is_ok();
        let is_failing = self.failing.is_cancelled();
        let (status, text) = match head.uri.path() {
            _ if !is_complete => (StatusCode::BAD_REQUEST, "the request body is incomplete".to_owned()),
            "/grpc.health.v1.Health/Check" => {
                return grpc::response(if is_failing { &NOT_SERVING } else { &SERVING });
            }
            _ if grpc::is_call(&head.headers) => {
                return grpc::response(format!("{} grpc", self.name).as_bytes());
            }
            "/healthz" if is_failing => (StatusCode::SERVICE_UNAVAILABLE, "failing".to_owned()),
            "/caller" => {
                let callers: Vec<_> = head.headers.get_all("sidecar-client-id").iter().collect();
                (StatusCode::OK, format!("{callers:?}"))
            }
            path => {
                if path == "/fail" {
                    self.failing.cancel();
                }
                (StatusCode::OK, format!("{} http", self.name))
            }
        };
        let mut response = Response::new(Full::new(Bytes::from(text)).boxed());
        *response.status_mut() = status;
        // Closing an idle connection later would race with the client's next request.
        if self.terminating.is_cancelled() && head.version == Version::HTTP_11 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn serve_lines(self: Arc<Self>, listener: TcpListener, drained: CancellationToken) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => drop(connections.spawn(Arc::clone(&self).answer_line(stream))),
                    Err(error) => log_progress(&format!("cannot accept: {error}")),
                },
                // A connection's error is reported by its client.
                Some(_) = connections.join_next() => {}
                () = drained.cancelled() => break,
                () = self.failing.cancelled() => break,
            }
        }
        drop(listener);
        connections.join_all().await;
    }

    async fn answer_line(self: Arc<Self>, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        stream.read_until(b'\n', &mut Vec::new()).await?;
        stream.write_all(format!("{} tcp\n", self.name).as_bytes()).await
    }
}
