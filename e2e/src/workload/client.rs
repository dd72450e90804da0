//! A client whose URL scheme selects the protocol: `http`, `grpc`, or `tcp`, which exchanges one line per
//! connection.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use crds::units::Duration;
use http::{Method, StatusCode, Uri};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::{get::KeepAliveClient, grpc::GrpcClient};

#[derive(Debug, Clone, Args)]
pub(super) struct RequestArgs {
    /// Method of HTTP requests.
    #[arg(long, default_value = "GET")]
    method: Method,
    /// The HTTP body, gRPC message or TCP line to send.
    #[arg(long, default_value = "")]
    body: String,
    /// Request timeout. A request that exceeds it counts as failed.
    #[arg(long, default_value = "10s")]
    timeout: Duration,
}

/// Sends the same request to the same URL each time.
pub(super) struct Client {
    protocol: Protocol,
    request: RequestArgs,
}

enum Protocol {
    Http(KeepAliveClient),
    Grpc(GrpcClient),
    Tcp(Uri),
}

impl Client {
    /// With `reconnect`, each HTTP request uses a new connection.
    pub(super) fn new(url: &Uri, request: RequestArgs, reconnect: bool) -> Result<Self> {
        let protocol = match url.scheme_str() {
            Some("grpc") => Protocol::Grpc(GrpcClient::new(url)?),
            Some("tcp") => Protocol::Tcp(url.clone()),
            _ => Protocol::Http(KeepAliveClient::new(url.clone())?.with_connection_per_request(reconnect)),
        };
        Ok(Self { protocol, request })
    }

    /// Returns the status and body of the response. A successful gRPC or TCP exchange has the status 200.
    pub(super) async fn send(&mut self) -> Result<(StatusCode, String)> {
        let body = Bytes::from(self.request.body.clone());
        let limit = self.request.timeout.as_std();
        let (name, response) = match &mut self.protocol {
            Protocol::Http(client) => {
                return client.send_to_url(self.request.method.clone(), body, limit).await;
            }
            Protocol::Grpc(client) => ("gRPC", timeout(limit, client.call(&body)).await),
            Protocol::Tcp(url) => ("TCP", timeout(limit, exchange_line(url, &body)).await),
        };
        let response = response.with_context(|| format!("no {name} response within {limit:?}"))?;
        let response = response.with_context(|| format!("the {name} call failed"))?;
        Ok((StatusCode::OK, String::from_utf8_lossy(&response).into_owned()))
    }
}

async fn exchange_line(url: &Uri, line: &[u8]) -> Result<Bytes> {
    let mut stream = BufReader::new(connect(url).await?);
    stream.write_all(&[line, b"\n"].concat()).await?;
    let mut response = Vec::new();
    stream.read_until(b'\n', &mut response).await?;
    ensure!(response.pop() == Some(b'\n'), "the connection ended before a response");
    Ok(response.into())
}

pub(super) async fn connect(url: &Uri) -> Result<TcpStream> {
    let address = url.authority().with_context(|| format!("{url} has no host"))?.as_str();
    let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
