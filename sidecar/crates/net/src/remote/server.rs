//! Opens the connections for the sidecar's own requests, directly or through a forward proxy.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use crds::units::Address;
use tokio::{
    io::copy_bidirectional,
    net::UnixStream,
    time::{Instant, timeout, timeout_at},
};

use super::proxy::Proxy;
use crate::{
    ConnectTarget, Socket, Stream,
    connect::{connect, connect_via_mesh, first_to_connect},
    dns::{DnsResolver, LookupError},
    tls::{TlsClient, TlsPeer},
};

/// A server that is known by its host name or IP address, and the settings for connecting to it.
pub struct RemoteServer<'a> {
    /// The name or address, without brackets.
    pub host: &'a str,
    pub port: u16,
    /// The TLS settings, or `None` for plaintext.
    pub tls: Option<&'a TlsPeer>,
    pub alpn: &'a [&'a [u8]],
    pub dns: &'a dyn DnsResolver,
    pub uses_mesh: bool,
}

/// The cause of a connection error if the server's name could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("failed to resolve {host}: {cause}")]
pub struct ResolveError {
    host: String,
    cause: LookupError,
}

impl RemoteServer<'_> {
    /// Connects within `limit`, which includes the DNS lookup and the TLS handshake. With a proxy and without
    /// TLS, the connection ends at the proxy, so its requests need absolute URLs.
    pub async fn connect(&self, proxy: Option<&Proxy>, limit: Duration) -> io::Result<Stream> {
        let Some(proxy) = proxy else { return self.connect_directly(limit).await };
        let connected = timeout(limit, self.connect_via(proxy, limit)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|error| proxy.add_proxy_to_error(&error))
    }

    async fn connect_via(&self, proxy: &Proxy, limit: Duration) -> io::Result<Stream> {
        let host = proxy.url.host();
        let tls = proxy.url.is_secure().then(|| TlsClient::from_ca_bundle(None, true)).transpose();
        let tls = tls.map_err(io::Error::other)?.map(|client| TlsPeer::for_host(Arc::new(client), host));
        let next_hop =
            RemoteServer { host, port: proxy.url.port(), tls: tls.as_ref(), alpn: &[b"http/1.1"], ..*self };
        let mut stream = next_hop.connect_directly(limit).await?;
        let Some(tls) = self.tls else { return Ok(stream) };
        proxy.open_tunnel(&mut stream, self.host, self.port).await?;
        tls.handshake(into_socket(stream)?, self.alpn, false).await
    }

    /// Connects to the first address that also completes the TLS handshake.
    async fn connect_directly(&self, limit: Duration) -> io::Result<Stream> {
        let deadline = Instant::now() + limit;
        let timed_out = |message: String| io::Error::new(io::ErrorKind::TimedOut, message);
        let addresses = timeout_at(deadline, self.resolve()).await;
        let addresses =
            addresses.map_err(|_| timed_out(format!("DNS lookup for {} timed out", self.host)))??;
        // An address that answered says more about the fault than one that cannot be reached.
        let handshake_error = OnceLock::new();
        let attempts = addresses.into_iter().map(|address| {
            let handshake_error = &handshake_error;
            async move {
                let stream = self.connect_to(address, deadline).await?;
                let Some(tls) = self.tls else { return Ok(stream) };
                let handshake = timeout_at(deadline, tls.handshake(into_socket(stream)?, self.alpn, false));
                let result = handshake.await.unwrap_or_else(|_| {
                    let millis = limit.as_millis();
                    Err(timed_out(format!("TLS: the handshake did not complete within {millis} ms")))
                });
                result.map_err(|error| handshake_error.get_or_init(|| error).kind().into())
            }
        });
        let result = first_to_connect(attempts.collect()).await;
        result.map_err(|error| handshake_error.into_inner().unwrap_or(error))
    }

    async fn resolve(&self) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = self.host.parse() {
            return Ok(vec![address]);
        }
        match self.dns.lookup(self.host, &[]).await {
            Ok(answer) => Ok(answer.addresses),
            Err(cause) => Err(io::Error::other(ResolveError { host: self.host.to_owned(), cause })),
        }
    }

    /// Connects to one address, without TLS. Each address may belong to a different pod of the mesh.
    async fn connect_to(&self, address: IpAddr, deadline: Instant) -> io::Result<Stream> {
        let address = Address::from((address, self.port));
        let target = ConnectTarget::new(&address, None);
        let limit = deadline.saturating_duration_since(Instant::now());
        match self.uses_mesh {
            true => connect_via_mesh(target, limit).await,
            false => connect(target, &[], &[], limit).await,
        }
    }
}

/// Converts a connection into a socket for a TLS handshake. A connection to a proxy may use TLS itself, and is
/// then relayed through a socket pair.
fn into_socket(stream: Stream) -> io::Result<Socket> {
    match stream {
        Stream::Plain(socket) => Ok(socket),
        mut tls @ Stream::Tls(_) => {
            let (near, mut far) = UnixStream::pair()?;
            // Errors are ignored here. If copying fails, `far` is closed and the returned socket reports EOF.
            tokio::spawn(async move { copy_bidirectional(&mut far, &mut tls).await });
            Ok(Socket::Unix(near))
        }
    }
}
