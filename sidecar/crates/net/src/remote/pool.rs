//! Reuses connections to a server that the sidecar calls for every client request.

use std::{io, time::Duration};

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{Proxy, RemoteEndpoint, RemoteError, RequestSpec, to_body_error};

const MAX_IDLE_CONNECTIONS: usize = 64;

/// How long a connection is reused. The limit lets changes to DNS records and certificates take effect.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);

/// A [`RemoteEndpoint`] with a pool of HTTP/1.1 connections.
#[derive(Debug)]
pub struct PooledEndpoint {
    endpoint: RemoteEndpoint,
    idle: Mutex<Vec<Connection>>,
}

/// An open connection. Dropping it closes the socket.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    forward_proxy: Option<&'static Proxy>,
    opened_at: Instant,
}

impl PooledEndpoint {
    pub fn new(endpoint: RemoteEndpoint) -> Self {
        Self { endpoint, idle: Mutex::default() }
    }

    /// See [`RemoteEndpoint::url`].
    pub fn url(&self) -> &str {
        self.endpoint.url()
    }

    /// Like [`RemoteEndpoint::send`]. The request must be idempotent, because it is repeated on a new
    /// connection if the server closes an idle one without responding.
    pub async fn send(&self, spec: RequestSpec) -> Result<Response<Bytes>, RemoteError> {
        let deadline = Instant::now() + spec.timeout;
        if let Some(connection) = self.checkout() {
            match self.exchange(connection, spec.clone(), deadline).await {
                Err(RemoteError::Http(_)) => {}
                result => return result,
            }
        }
        let connection = timeout_at(deadline, self.connect(spec.timeout)).await;
        let connection = connection.map_err(|_| RemoteError::Connect(io::ErrorKind::TimedOut.into()))??;
        self.exchange(connection, spec, deadline).await
    }

    fn checkout(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|idle| !idle.sender.is_closed() && idle.opened_at.elapsed() < MAX_CONNECTION_AGE);
        idle.pop()
    }

    async fn connect(&self, limit: Duration) -> Result<Connection, RemoteError> {
        let (stream, forward_proxy) = self.endpoint.connect(limit).await?;
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(RemoteError::Http)?;
        tokio::spawn(driver);
        Ok(Connection { sender, forward_proxy, opened_at: Instant::now() })
    }

    /// Sends the request and reads the response. Only a complete exchange returns the connection to the pool.
    async fn exchange(
        &self,
        mut connection: Connection,
        spec: RequestSpec,
        deadline: Instant,
    ) -> Result<Response<Bytes>, RemoteError> {
        let RequestSpec { timeout, max_response_bytes, .. } = spec;
        let request = self.endpoint.build_request(connection.forward_proxy, spec)?;
        let exchange = async {
            connection.sender.ready().await.map_err(RemoteError::Http)?;
            let response = connection.sender.send_request(request).await.map_err(RemoteError::Http)?;
            read_body(response, max_response_bytes).await
        };
        let response = timeout_at(deadline, exchange).await.map_err(|_| RemoteError::TimedOut(timeout))??;
        if let Some(proxy) = connection.forward_proxy {
            proxy.check_authorized(response.status()).map_err(RemoteError::Connect)?;
        }
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(connection);
        }
        Ok(response)
    }
}

async fn read_body(response: Response<Incoming>, max_bytes: usize) -> Result<Response<Bytes>, RemoteError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, max_bytes).collect().await;
    Ok(Response::from_parts(head, body.map_err(|error| to_body_error(error, max_bytes))?.to_bytes()))
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Connection").field("opened_at", &self.opened_at).finish_non_exhaustive()
    }
}
