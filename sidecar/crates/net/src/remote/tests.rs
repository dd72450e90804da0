use std::net::{IpAddr, SocketAddr};

use futures::{FutureExt, future::BoxFuture};
use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::dns::{DnsAnswer, LookupError, SrvRecord};

/// A resolver that gives the same answer for every name.
struct FixedDns(Result<Vec<IpAddr>, LookupError>);

impl DnsResolver for FixedDns {
    fn lookup<'a>(&'a self, _: &'a str, _: &'a [IpAddr]) -> BoxFuture<'a, Result<DnsAnswer, LookupError>> {
        async { self.0.clone().map(|addresses| DnsAnswer { addresses, ttl: Duration::ZERO }) }.boxed()
    }

    fn lookup_srv<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<(Vec<SrvRecord>, Duration), LookupError>> {
        async { Err(LookupError::NoSuchName) }.boxed()
    }

    fn reverse_lookup(&self, _: IpAddr) -> BoxFuture<'_, Result<String, LookupError>> {
        async { Err(LookupError::NoSuchName) }.boxed()
    }
}

fn endpoint(port: u16, answer: Result<Vec<IpAddr>, LookupError>) -> RemoteEndpoint {
    RemoteEndpoint::new(format!("http://a.test:{port}/").parse().unwrap(), None, Arc::new(FixedDns(answer)))
}

fn get(timeout: Duration) -> RequestSpec {
    RequestSpec {
        method: Method::GET,
        headers: HeaderMap::new(),
        body: Bytes::new(),
        timeout,
        max_response_bytes: 2,
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Accepts a connection, reads the head of a request and sends `response`.
async fn respond(listener: &TcpListener, response: &str) -> TcpStream {
    let (mut socket, _) = listener.accept().await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap());
    }
    socket.write_all(response.as_bytes()).await.unwrap();
    socket
}

#[tokio::test]
async fn request_tries_every_address() {
    let (listener, address) = listen().await;
    let addresses = [5, 4, 3, 2, 1].map(|last| IpAddr::from([127, 0, 0, last]));
    let endpoint = endpoint(address.port(), Ok(addresses.to_vec()));
    tokio::spawn(async move { respond(&listener, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await });
    assert_eq!(endpoint.fetch(get(Duration::from_secs(20))).await.unwrap(), "ok");
}

#[tokio::test]
async fn failed_lookup_names_host_and_remedy() {
    let error =
        endpoint(80, Err(LookupError::NoSuchName)).fetch(get(Duration::from_secs(20))).await.unwrap_err();
    assert_eq!(error.to_string(), format!("failed to resolve a.test: {}", LookupError::NoSuchName));
}

#[tokio::test]
async fn failed_request_closes_its_connection() {
    let (listener, address) = listen().await;
    let endpoint = endpoint(address.port(), Ok(vec![address.ip()]));
    for (response, seconds, expected) in [
        ("", 1, "did not respond within 1 s"),
        ("SSH-2.0\r\n", 20, "check that the URL points to an HTTP server"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc", 20, "exceeds 2 bytes"),
        ("HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\n", 20, "returned 503"),
    ] {
        let request = endpoint.fetch(get(Duration::from_secs(seconds)));
        let (result, mut socket) = tokio::join!(request, respond(&listener, response));
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        let closed = tokio::time::timeout(Duration::from_secs(5), socket.read_u8()).await;
        assert!(closed.expect("the connection is still open").is_err());
    }
}

/// Returns a server for `name`, and the settings of a client that trusts it.
fn tls_pair(name: &str) -> (TlsAcceptor, TlsPeer) {
    let certified = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::clone(&crate::tls::PROVIDER))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    let client = TlsClient::from_ca_bundle(Some(certified.cert.pem().as_bytes()), false).unwrap();
    (TlsAcceptor::from(Arc::new(config)), TlsPeer::for_host(Arc::new(client), name))
}

#[tokio::test]
async fn tls_is_tunneled_through_proxy() {
    let (acceptor, tls) = tls_pair("a.test");
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        let socket = respond(&listener, "HTTP/1.1 200 OK\r\n\r\n").await;
        let mut stream = acceptor.accept(socket).await.unwrap();
        stream.write_u8(7).await.unwrap();
        stream.shutdown().await.unwrap();
    });
    let dns = FixedDns(Err(LookupError::NoSuchName));
    let server =
        RemoteServer { host: "a.test", port: 443, tls: Some(&tls), alpn: &[], dns: &dns, uses_mesh: true };
    let proxy = Proxy::parse(&address.to_string()).unwrap();
    let mut stream = server.connect(Some(&proxy), Duration::from_secs(20)).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn failed_handshake_tries_next_address() {
    let (acceptor, tls) = tls_pair("a.test");
    let (untrusted, _) = tls_pair("b.test");
    let (listener, working) = listen().await;
    let [wrong_certificate, silent, closed] = [2, 3, 4].map(|last| IpAddr::from([127, 0, 0, last]));
    let port = working.port();
    let wrong_listener = TcpListener::bind((wrong_certificate, port)).await.unwrap();
    let _silent_listener = TcpListener::bind((silent, port)).await.unwrap();
    for (listener, acceptor) in [(listener, acceptor), (wrong_listener, untrusted)] {
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                if let Ok(mut stream) = acceptor.accept(socket).await {
                    stream.write_u8(7).await.unwrap();
                    stream.shutdown().await.unwrap();
                }
            }
        });
    }
    let connect = async |addresses: [IpAddr; 2]| {
        let dns = FixedDns(Ok(addresses.to_vec()));
        let server =
            RemoteServer { host: "a.test", port, tls: Some(&tls), alpn: &[], dns: &dns, uses_mesh: true };
        server.connect(None, Duration::from_secs(20)).await
    };
    for first in [wrong_certificate, silent] {
        assert_eq!(connect([first, working.ip()]).await.unwrap().read_u8().await.unwrap(), 7, "{first}");
    }
    let error = connect([wrong_certificate, closed]).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}
