//! An HTTP/1.1 client with one persistent connection, and the `get` subcommand.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration as StdDuration};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Args;
use crds::units::Duration;
use http::{
    Method, Request, StatusCode, Uri,
    header::{AUTHORIZATION, HOST},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};

/// Maximum response body size. A longer body is an error.
pub(super) const MAX_BODY: usize = 1 << 20;

#[derive(Debug, Args)]
pub struct GetArgs {
    /// URL to request, such as http://127.0.0.1:9000/.
    url: Uri,
    /// Request timeout.
    #[arg(long, default_value = "10s")]
    timeout: Duration,
    /// File whose content is sent as the Authorization header.
    #[arg(long)]
    authorization_file: Option<PathBuf>,
}

impl GetArgs {
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        let authorization = self.authorization_file.map(fs::read_to_string).transpose()?;
        let mut client = KeepAliveClient { authorization, ..KeepAliveClient::new(self.url)? };
        let (status, body) = client.send_to_url(Method::GET, Bytes::new(), self.timeout.as_std()).await?;
        super::print_result(&format!("{} {body}", status.as_u16()))?;
        Ok(if status.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Sends requests over one connection, and reconnects when it is closed.
pub(super) struct KeepAliveClient {
    url: Uri,
    authority: String,
    address: String,
    sender: Option<SendRequest<Full<Bytes>>>,
    connection_per_request: bool,
    authorization: Option<String>,
}

impl KeepAliveClient {
    pub(super) fn new(url: Uri) -> anyhow::Result<Self> {
        let authority =
            url.authority().with_context(|| format!("{url} has no host; write http://host:port/path"))?;
        if url.scheme_str() != Some("http") {
            bail!("{url} is not http; write http://host:port/path");
        }
        let host = authority.host();
        let address = format!("{host}:{}", authority.port_u16().unwrap_or(80));
        let authority = authority.to_string();
        Ok(Self { url, authority, address, sender: None, connection_per_request: false, authorization: None })
    }

    /// Sets whether each request uses a new connection.
    pub(super) fn with_connection_per_request(self, connection_per_request: bool) -> Self {
        Self { connection_per_request, ..self }
    }

    /// Sends a request to the client's URL.
    pub(super) async fn send_to_url(
        &mut self,
        method: Method,
        body: Bytes,
        limit: StdDuration,
    ) -> anyhow::Result<(StatusCode, String)> {
        let target = self.url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        self.send(method, &target, body, limit).await
    }

    /// Sends an arbitrary request to the same server.
    pub(super) async fn send(
        &mut self,
        method: Method,
        target: &str,
        body: Bytes,
        limit: StdDuration,
    ) -> anyhow::Result<(StatusCode, String)> {
        let mut request = Request::builder().method(method).uri(target).header(HOST, &self.authority);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body)).context("cannot write the request")?;
        let response = timeout(limit, self.send_with_reconnect(request));
        let response = response.await.unwrap_or_else(|_| bail!("no response within {limit:?}"));
        if response.is_err() || self.connection_per_request {
            self.sender = None;
        }
        response
    }

    /// If the server closed the idle connection before the request was sent, retries on a new connection, as
    /// any client would. A request that may have been sent is never retried.
    async fn send_with_reconnect(
        &mut self,
        mut request: Request<Full<Bytes>>,
    ) -> anyhow::Result<(StatusCode, String)> {
        if let Some(sender) = &mut self.sender
            && sender.ready().await.is_ok()
        {
            match sender.try_send_request(request).await {
                Ok(response) => return read_response(response).await,
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(error.into_error()).context("the connection ended before a response"),
                },
            }
        }
        let sender = self.sender.insert(connect(&self.address).await?);
        let response =
            sender.send_request(request).await.context("the connection ended before a response")?;
        read_response(response).await
    }
}

async fn connect(address: &str) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Connection errors are reported through the affected request.
    tokio::spawn(connection);
    Ok(sender)
}

async fn read_response(
    response: http::Response<hyper::body::Incoming>,
) -> anyhow::Result<(StatusCode, String)> {
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_BODY)
        .collect()
        .await
        .map_err(|error| anyhow::anyhow!("the body broke off: {error}"))?
        .to_bytes();
    Ok((status, String::from_utf8_lossy(&body).trim_end().to_owned()))
}
