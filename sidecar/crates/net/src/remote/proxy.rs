//! Connections to and through an HTTP forward proxy.
//!
//! TLS is tunneled with CONNECT. Plain requests are sent to the proxy with an absolute URL, because most
//! proxies allow CONNECT only to port 443.

use std::{fmt, io, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use crds::units::{Address, HttpUrl};
use http::{HeaderMap, HeaderValue, StatusCode, header::PROXY_AUTHORIZATION};
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::UnixStream,
    time::timeout,
};

use crate as net;
use crate::{
    ConnectTarget, Socket, Stream,
    dns::DnsResolver,
    tls::{TlsClient, TlsPeer},
};

/// Maximum size of the response headers for a CONNECT request.
const MAX_HEAD_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 100;

/// A forward proxy. It is displayed without its credentials.
pub struct Proxy {
    url: HttpUrl,
    authorization: Option<HeaderValue>,
}

impl Proxy {
    /// Parses `[http[s]://][USER[:PASSWORD]@]HOST[:PORT]`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let (credentials, rest) = match rest.rsplit_once('@') {
            Some((credentials, rest)) => (Some(credentials), rest),
            None => (None, rest),
        };
        let authority = rest.split('/').next()?;
        let url = format!("{}://{authority}", scheme.to_ascii_lowercase()).parse().ok()?;
        Some(Self { url, authorization: credentials.and_then(basic_authorization) })
    }

    /// Adds the `Proxy-Authorization` header, if the proxy has credentials.
    pub fn authorize(&self, headers: &mut HeaderMap) {
        if let Some(authorization) = &self.authorization {
            headers.insert(PROXY_AUTHORIZATION, authorization.clone());
        }
    }

    /// Fails if the status of a response shows that the proxy rejected the credentials.
    pub fn check_authorized(&self, status: StatusCode) -> io::Result<()> {
        match status {
            StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(self.add_proxy_to_error(&rejection_error(status)))
            }
            _ => Ok(()),
        }
    }

    /// Connects to the proxy for plain HTTP requests.
    pub async fn connect(&self, dns: &dyn DnsResolver, limit: Duration) -> io::Result<Stream> {
        self.with_timeout(limit, self.connect_to_proxy(dns, limit)).await
    }

    /// Opens a TLS connection to a server through the proxy, which resolves `host`.
    pub async fn tunnel(
        &self,
        host: &str,
        port: u16,
        peer: &TlsPeer,
        alpn: &[&[u8]],
        dns: &dyn DnsResolver,
        limit: Duration,
    ) -> io::Result<Stream> {
        let tunnel = async {
            let mut stream = self.connect_to_proxy(dns, limit).await?;
            stream.write_all(&self.connect_request(host, port)).await?;
            stream.flush().await?;
            match read_status(&mut stream).await? {
                status if status.is_success() => {
                    peer.handshake(into_tunnel_socket(stream)?, alpn, false).await
                }
                status => Err(rejection_error(status)),
            }
        };
        self.with_timeout(limit, tunnel).await
    }

    async fn connect_to_proxy(&self, dns: &dyn DnsResolver, limit: Duration) -> io::Result<Stream> {
        let host = self.url.host();
        let addresses = match host.parse() {
            Ok(address) => vec![address],
            Err(_) => dns.lookup(host, &[]).await.map_err(io::Error::other)?.addresses,
        };
        let addresses: Vec<Address> = addresses.into_iter().map(|ip| (ip, self.url.port()).into()).collect();
        let (first, alternate_addresses) = addresses.split_first().ok_or(io::ErrorKind::NotFound)?;
        let tls = self.url.is_secure().then(|| TlsClient::from_ca_bundle(None, true)).transpose();
        let peer = tls.map_err(io::Error::other)?.map(|client| TlsPeer::for_host(Arc::new(client), host));
        net::connect_via_mesh(
            ConnectTarget { alternate_addresses, ..ConnectTarget::new(first, peer.as_ref()) },
            &[b"http/1.1"],
            limit,
        )
        .await
    }

    fn connect_request(&self, host: &str, port: u16) -> Vec<u8> {
        let authority =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n").into_bytes();
        if let Some(authorization) = &self.authorization {
            request.extend([b"Proxy-Authorization: ", authorization.as_bytes(), b"\r\n"].concat());
        }
        request.extend(b"\r\n");
        request
    }

    /// Applies the connect timeout and adds the proxy's URL to errors.
    async fn with_timeout(
        &self,
        limit: Duration,
        connecting: impl Future<Output = io::Result<Stream>>,
    ) -> io::Result<Stream> {
        let result = timeout(limit, connecting).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        result.map_err(|error| self.add_proxy_to_error(&error))
    }

    fn add_proxy_to_error(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("via proxy {self}: {error}"))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.url.as_str())
    }
}

fn basic_authorization(credentials: &str) -> Option<HeaderValue> {
    let mut decoded: Vec<u8> = percent_decode_str(credentials).collect();
    if !credentials.contains(':') {
        decoded.push(b':');
    }
    let mut value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(decoded))).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn rejection_error(status: StatusCode) -> io::Error {
    let remedy = match status.as_u16() {
        401 | 407 => "check the user and password in the proxy's URL",
        _ => "check that the proxy allows and reaches the host, or add the host to NO_PROXY",
    };
    io::Error::other(format!("the proxy returned {status}; {remedy}"))
}

/// Reads the response to a CONNECT request and returns its status. This cannot consume tunneled data, because
/// in TLS the client speaks first.
async fn read_status(stream: &mut Stream) -> io::Result<StatusCode> {
    let invalid = || io::Error::other("invalid response to CONNECT; check that this is an HTTP proxy");
    let mut head = vec![0; MAX_HEAD_BYTES];
    let mut len = 0;
    while len < head.len() {
        match stream.read(&mut head[len..]).await? {
            0 => return Err(io::Error::other("the proxy closed the connection; check its log")),
            count => len += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(&head[..len]).map_err(|_| invalid())?.is_complete() {
            return response.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or_else(invalid);
        }
    }
    Err(invalid())
}

/// Converts the connection to the proxy into a socket for the tunneled TLS handshake. If that connection uses
/// TLS itself, it is relayed through a socket pair.
fn into_tunnel_socket(stream: Stream) -> io::Result<Socket> {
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::dns::SystemDns;

    #[test]
    fn parses_proxy_url() {
        for (text, url, credentials) in [
            ("proxy:3128", "http://proxy:3128", None),
            (" HTTP://proxy:3128/ ", "http://proxy:3128", None),
            ("https://[2001:db8::1]:8443", "https://[2001:db8::1]:8443", None),
            ("http://me:a%40b%2F@proxy", "http://proxy", Some("me:a@b/")),
            ("me:a@b/#@proxy:1", "http://proxy:1", Some("me:a@b/#")),
            ("http://token@proxy", "http://proxy", Some("token:")),
        ] {
            let proxy = Proxy::parse(text).unwrap();
            assert_eq!(proxy.to_string(), url);
            let expected = credentials.map(|credentials| format!("Basic {}", STANDARD.encode(credentials)));
            assert_eq!(
                proxy.authorization.as_ref().map(|value| value.to_str().unwrap()),
                expected.as_deref()
            );
        }
        for text in ["socks5://proxy:1080", "http://", "http://me:secret", "a b"] {
            assert!(Proxy::parse(text).is_none(), "{text}");
        }
    }

    #[tokio::test]
    async fn reports_failed_connect() {
        let endless = format!("HTTP/1.1 200 OK\r\nX: {}", "a".repeat(MAX_HEAD_BYTES));
        for (response, expected) in [
            ("HTTP/1.0 407 No\r\n\r\n", "check the user and password"),
            ("HTTP/1.1 403 No\r\n\r\n", "NO_PROXY"),
            ("SSH-2.0\r\n", "invalid response"),
            (endless.as_str(), "invalid response"),
            ("", "closed the connection"),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let proxy = Proxy::parse(&format!("me:hush@{address}")).unwrap();
            let client = TlsClient::from_roots(Arc::new(rustls::RootCertStore::empty())).unwrap();
            let peer = TlsPeer::for_host(Arc::new(client), "a.test");
            let serve = async {
                let (mut socket, _) = listener.accept().await?;
                socket.write_all(response.as_bytes()).await?;
                socket.shutdown().await?;
                socket.read_to_end(&mut Vec::new()).await
            };
            let dns = SystemDns::default();
            let tunnel = proxy.tunnel("a.test", 443, &peer, &[], &dns, Duration::from_secs(20));
            let error = tokio::join!(tunnel, serve).0.unwrap_err().to_string();
            assert!(error.starts_with(&format!("via proxy http://{address}: ")), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }
}
