//! HTTP/1.1 connections, and their reuse for a server that the sidecar calls for every client request.
//!
//! hyper-util's pool is not used, because it never retires a busy connection, and does not repeat a request that
//! crossed the server's closing of an idle one.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::proxy::Proxy;
use crate::Stream;

const MAX_IDLE_CONNECTIONS: usize = 64;

/// How long a connection is reused. The limit lets changes to DNS records and certificates take effect.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);

/// An open connection. Dropping it closes the socket.
pub(super) struct Connection {
    pub(super) sender: SendRequest<Full<Bytes>>,
    /// The proxy that requests are addressed to, if the connection carries plain HTTP to one.
    pub(super) forward_proxy: Option<&'static Proxy>,
    opened_at: Instant,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl Connection {
    pub(super) async fn new(stream: Stream, forward_proxy: Option<&'static Proxy>) -> hyper::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        let driver = AbortOnDropHandle::new(tokio::spawn(driver));
        Ok(Self { sender, forward_proxy, opened_at: Instant::now(), _driver: driver })
    }
}

/// The idle connections to one server.
#[derive(Default)]
pub(super) struct Pool(Mutex<Vec<Connection>>);

impl Pool {
    pub(super) fn checkout(&self) -> Option<Connection> {
        let mut idle = self.0.lock();
        idle.retain(|idle| !idle.sender.is_closed() && idle.opened_at.elapsed() < MAX_CONNECTION_AGE);
        let newest_ready = idle.iter().rposition(|idle| idle.sender.is_ready())?;
        Some(idle.remove(newest_ready))
    }

    pub(super) fn put(&self, connection: Connection) {
        let mut idle = self.0.lock();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(connection);
        }
    }
}
