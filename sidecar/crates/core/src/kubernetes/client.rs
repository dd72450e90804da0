//! The API server client. Thousands of sidecars use one server, so all watches of a sidecar share a single
//! HTTP/2 connection. kube's default client would open one per watch.

use std::{net::SocketAddr, sync::Arc, time::Duration, vec};

use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy::connect::{HttpConnector, dns::Name},
    rt::{TokioExecutor, TokioTimer},
};
use kube::{
    Client, Config,
    client::{Body, ClientBuilder, ConfigExt},
};
use rustls::{ClientConfig, pki_types::ServerName};
use sidecar_net::dns::{DnsResolver, LookupError, SystemDns};
use tower::{ServiceBuilder, service_fn, util::BoxCloneSyncService};

use super::{ClusterError, MAX_WATCH_DURATION};

/// TCP connect timeout. It is short so that a retry can quickly reach another API server if one is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for connecting, including the TLS handshake. A server is slow when thousands of sidecars connect
/// concurrently, and giving up to reconnect would only add load.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for response headers. The server itself ends every request except a watch after 60 s.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(65);
/// Interval between HTTP/2 keepalive pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Read timeout that detects a dead connection when HTTP/2 pings are unavailable. It is longer than any watch
/// lasts, so that a quiet watch does not time out.
const READ_TIMEOUT: Duration = Duration::from_secs(MAX_WATCH_DURATION.as_secs() + PING_INTERVAL.as_secs());

/// An HTTP client that multiplexes all requests over one connection if the server supports HTTP/2.
pub(super) type HttpClient<B = Body> =
    hyper_util::client::legacy::Client<TimeoutConnector<HttpsConnector<HttpConnector<HyperResolver>>>, B>;

type HyperResolver = BoxCloneSyncService<Name, vec::IntoIter<SocketAddr>, LookupError>;

pub(super) fn connect(config: Config) -> Result<Client, ClusterError> {
    connect_with_dns(Arc::new(SystemDns::default()), config)
}

fn connect_with_dns(dns: Arc<dyn DnsResolver>, config: Config) -> Result<Client, ClusterError> {
    config.proxy_url.is_none().ok_or(ClusterError::ProxyUnsupported)?;
    let name = config
        .tls_server_name
        .clone()
        .map(|name| ServerName::try_from(name.clone()).map_err(|_| ClusterError::InvalidServerName(name)));
    let client: HttpClient = build_http_client(dns, config.rustls_client_config()?, name.transpose()?);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .timeout(RESPONSE_TIMEOUT)
        .service(client);
    Ok(ClientBuilder::new(service, config.default_namespace).build())
}

pub(super) fn http_client<B: hyper::body::Body<Data: Send> + Send>(tls: ClientConfig) -> HttpClient<B> {
    build_http_client(Arc::new(SystemDns::default()), tls, None)
}

/// Builds an HTTPS client. If `server_name` is set, the server certificate is verified against it instead of
/// the URL's host.
fn build_http_client<B: hyper::body::Body<Data: Send> + Send>(
    dns: Arc<dyn DnsResolver>,
    tls: ClientConfig,
    server_name: Option<ServerName<'static>>,
) -> HttpClient<B> {
    let mut tcp_connector = HttpConnector::new_with_resolver(hyper_resolver(dns));
    tcp_connector.enforce_http(false);
    tcp_connector.set_nodelay(true);
    tcp_connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let mut tls = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(server_name) = server_name {
        tls = tls.with_server_name_resolver(FixedServerNameResolver::new(server_name));
    }
    let https_connector = tls.enable_all_versions().wrap_connector(tcp_connector);
    let mut connector = TimeoutConnector::new(https_connector);
    connector.set_connect_timeout(Some(HANDSHAKE_TIMEOUT));
    connector.set_read_timeout(Some(READ_TIMEOUT));
    hyper_util::client::legacy::Client::builder(TokioExecutor::new())
        .timer(TokioTimer::new())
        .http2_keep_alive_interval(PING_INTERVAL)
        .http2_keep_alive_timeout(PING_TIMEOUT)
        .build(connector)
}

/// Adapts the sidecar's DNS resolver for hyper, which replaces the port. `getaddrinfo` cannot be used, because it
/// resolves the names of redirected Services to the sidecar itself.
fn hyper_resolver(dns: Arc<dyn DnsResolver>) -> HyperResolver {
    HyperResolver::new(service_fn(move |name: Name| {
        let dns = Arc::clone(&dns);
        async move {
            let addresses = dns.lookup(name.as_str(), &[]).await?.addresses;
            Ok(addresses.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect::<Vec<_>>().into_iter())
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        io::ErrorKind,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use hyper::{Request, Response, Version, body::Incoming, service::service_fn};
    use hyper_util::{rt::TokioIo, server::conn::auto};
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::{Api, api::ListParams};
    use rustls::{ServerConfig, pki_types::PrivateKeyDer};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };
    use tokio_rustls::TlsAcceptor;

    use super::*;

    async fn respond(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
        assert_eq!(request.version(), Version::HTTP_2);
        Ok(Response::new(
            r#"{"kind": "ConfigMapList", "apiVersion": "v1", "metadata": {}, "items": []}"#.to_owned(),
        ))
    }

    #[tokio::test]
    async fn requests_share_one_connection() {
        let certified = rcgen::generate_simple_self_signed(["api.test".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        let tls = ServerConfig::builder_with_provider(Arc::clone(&sidecar_net::tls::PROVIDER))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let mut tls = tls.with_single_cert(vec![certified.cert.der().clone()], key).unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let port = listener.local_addr().unwrap().port();
        let accepted = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&accepted);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                let socket = TokioIo::new(acceptor.accept(socket).await.unwrap());
                tokio::spawn(async move {
                    let server = auto::Builder::new(TokioExecutor::new());
                    let _ = server.serve_connection(socket, service_fn(respond)).await;
                });
            }
        });
        let mut config = Config::new(format!("https://localhost:{port}").parse().unwrap());
        config.root_cert = Some(vec![certified.cert.der().to_vec()]);
        config.tls_server_name = Some("api.test".to_owned());
        let client = connect(config).unwrap();
        for namespace in ["a", "b", "c"] {
            let maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
            assert!(maps.list(&ListParams::default()).await.unwrap().items.is_empty());
        }
        assert_eq!(accepted.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn rejects_proxy_without_leaking_password() {
        let mut config = Config::new("https://localhost".parse().unwrap());
        config.proxy_url = Some("http://me:hush@localhost".parse().unwrap());
        let error = connect(config).err().unwrap().to_string();
        assert!(error.contains("proxy-url") && !error.contains("hush"), "{error}");
    }

    /// Binds the same port on 127.0.0.2, 127.0.0.1 and, if available, ::1, so that `localhost` can only reach
    /// this test.
    async fn bind_loopback_listeners() -> Vec<TcpListener> {
        loop {
            let first = TcpListener::bind("127.0.0.2:0").await.unwrap();
            let port = first.local_addr().unwrap().port();
            let Ok(second) = TcpListener::bind(("127.0.0.1", port)).await else { continue };
            return match TcpListener::bind(("::1", port)).await {
                Ok(third) => vec![first, second, third],
                Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
                Err(_) => vec![first, second],
            };
        }
    }

    #[tokio::test]
    async fn uses_sidecar_dns_resolver() {
        let directory = tempfile::tempdir().unwrap();
        let hosts = directory.path().join("hosts");
        std::fs::write(&hosts, "127.0.0.2 localhost\n").unwrap();
        let listeners = bind_loopback_listeners().await;
        let port = listeners[0].local_addr().unwrap().port();
        for (index, listener) in listeners.into_iter().enumerate() {
            tokio::spawn(async move {
                let (mut socket, _) = listener.accept().await.unwrap();
                let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{index}");
                socket.read_u8().await.unwrap();
                socket.write_all(response.as_bytes()).await.unwrap();
                let _ = socket.read_to_end(&mut Vec::new()).await;
            });
        }
        let dns = Arc::new(SystemDns::from_files(hosts, directory.path().join("resolv.conf"), port));
        let mut config = Config::new(format!("http://localhost:{port}").parse().unwrap());
        config.tls_server_name = Some("api.test".to_owned());
        let client = connect_with_dns(dns, config).unwrap();
        let request = Request::get("/").body(Vec::new()).unwrap();
        assert_eq!(client.request_text(request).await.unwrap(), "0");
    }
}
