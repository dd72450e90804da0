//! An HTTP forward proxy: its URL, its credentials and its tunnels.
//!
//! TLS is tunneled with CONNECT. Plain requests are sent to the proxy with an absolute URL, because most
//! proxies allow CONNECT only to port 443.

use std::io;

use base64::{Engine, engine::general_purpose::STANDARD};
use crds::units::HttpUrl;
use http::{HeaderMap, HeaderValue, StatusCode, header::PROXY_AUTHORIZATION};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Stream;

/// Maximum size of the response headers for a CONNECT request.
const MAX_HEAD_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 100;

/// A forward proxy. It is displayed without its credentials.
#[derive(derive_more::Display)]
#[display("{}", url.as_str())]
pub struct Proxy {
    pub(super) url: HttpUrl,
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

    /// Asks the proxy at the end of `stream` for a tunnel to `host`, which the proxy resolves. hyper-util's
    /// `Tunnel` is not used, because its errors omit the status, on which the remedy depends.
    pub(super) async fn open_tunnel(&self, stream: &mut Stream, host: &str, port: u16) -> io::Result<()> {
        stream.write_all(&self.connect_request(host, port)).await?;
        stream.flush().await?;
        match read_status(stream).await? {
            status if status.is_success() => Ok(()),
            status => Err(rejection_error(status)),
        }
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

    pub(super) fn add_proxy_to_error(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("via proxy {self}: {error}"))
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

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use tokio::net::TcpListener;

    use super::*;
    use crate::{
        dns::SystemDns,
        remote::RemoteServer,
        tls::{TlsClient, TlsPeer},
    };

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
            let server = RemoteServer {
                host: "a.test",
                port: 443,
                tls: Some(&peer),
                alpn: &[],
                dns: &dns,
                uses_mesh: true,
            };
            let tunnel = server.connect(Some(&proxy), Duration::from_secs(20));
            let error = tokio::join!(tunnel, serve).0.unwrap_err().to_string();
            assert!(error.starts_with(&format!("via proxy http://{address}: ")), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }
}
