//! The subset of the Gateway API echo program that the mesh conformance tests use: a server that echoes its
//! hostname and the request, and a client that prints the responses. Both speak HTTP/1.1, or gRPC for
//! `grpc://` URLs.

pub(super) mod call;

use std::{convert::Infallible, env, sync::Arc};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    net::{TcpListener, lookup_host},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{grpc, log_progress, server};

/// Respond with the pod's name and the request headers.
#[derive(Debug, Args)]
pub struct EchoArgs {
    /// Ports for HTTP.
    #[arg(long, default_value = "8080")]
    port: Vec<u16>,
    /// Ports for gRPC.
    #[arg(long)]
    grpc: Vec<u16>,
    /// Ports for plain TCP; unused by the mesh tests.
    #[arg(long)]
    tcp: Vec<u16>,
    /// The HTTP ports that require TLS; unused by the mesh tests.
    #[arg(long)]
    tls: Vec<u16>,
    #[arg(long)]
    crt: Option<String>,
    #[arg(long)]
    key: Option<String>,
    /// Listen only on the pod IP, so that the sidecar can use the same ports on loopback.
    #[arg(long, env = "ECHO_POD_IP_ONLY")]
    pod_ip_only: bool,
}

impl EchoArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let name: Arc<str> = env::var("HOSTNAME").context("HOSTNAME is not set")?.into();
        let plain = self.port.iter().filter(|port| !self.tls.contains(port));
        let mut servers = JoinSet::new();
        for port in plain.chain(&self.grpc) {
            let listener = if self.pod_ip_only {
                let mut addresses = lookup_host((&*name, *port)).await?;
                server::listen(addresses.next().with_context(|| format!("{name} has no address"))?).await?
            } else {
                server::listen_on_all(*port).await?
            };
            log_progress(&format!("{name} responds on {}", listener.local_addr()?));
            servers.spawn(serve(listener, Arc::clone(&name)));
        }
        stop.cancelled().await;
        Ok(())
    }
}

async fn serve(listener: TcpListener, name: Arc<str>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let name = Arc::clone(&name);
        tokio::spawn(async move {
            let service = service_fn(move |request| {
                let response = respond(&request, &name);
                async move { anyhow::Ok(response) }
            });
            // Ignore errors from clients that disconnect.
            let _ = auto::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

fn respond(request: &Request<Incoming>, name: &str) -> Response<BoxBody<Bytes, Infallible>> {
    let mut text = format!("Hostname={name}\nURL={}\n", request.uri().path());
    for (name, value) in request.headers() {
        text.push_str(&format!("RequestHeader={name}:{}\n", String::from_utf8_lossy(value.as_bytes())));
    }
    if grpc::is_call(request.headers()) {
        return grpc::response(text.as_bytes());
    }
    Response::new(Full::new(Bytes::from(text)).boxed())
}
