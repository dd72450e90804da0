//! API server clients, and the requests made at startup.

use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use k8s_openapi::{api::apps::v1::Deployment, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::{
    Api, Client,
    client::{ConfigExt, retry::RetryPolicy},
};
use operator_plugin::RunArgs;
use tokio::time::timeout;
use tower::{BoxError, ServiceBuilder, retry::RetryLayer};

use super::RunError;

/// Timeout for each API request at startup.
pub(super) const STARTUP_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum idle time of an open request. A watch may be idle until the API server ends it after 290 s.
const READ_TIMEOUT: Duration = Duration::from_secs(295);

/// Idle time before each TCP keepalive probe. The peer's kernel answers, even if the API server is busy.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 2;

/// API server clients with different retry behavior. All of them have a read timeout.
pub struct ApiClients {
    /// A client that does not retry. Its callers have their own backoff, and a retrying request would occupy
    /// a job slot that others are waiting for.
    pub non_retrying: Client,
    /// A client that retries if the API server is overloaded. Used for admission and startup, where the
    /// caller does not retry.
    pub retrying: Client,
    /// Like `non_retrying`, with connections of its own for the Lease, whose renewal is time-critical.
    pub lease: Client,
}

impl ApiClients {
    pub fn new(mut config: kube::Config) -> kube::Result<Self> {
        config.read_timeout = Some(READ_TIMEOUT);
        // Restart the read timeout on each write. Otherwise a connection's idle time would count toward it.
        config.reset_reader_on_write = true;
        let retrying = build_client(config.clone())?;
        // By default, kube retries 429, 503 and 504 up to 15 times, which takes minutes.
        config.default_retry = false;
        Ok(Self { non_retrying: build_client(config.clone())?, retrying, lease: build_client(config)? })
    }
}

/// Builds kube's default client, plus TCP keepalive, for which it has no setting. Otherwise a watch on a dead
/// connection would look idle for minutes, while new connections succeed.
fn build_client(config: kube::Config) -> kube::Result<Client> {
    // Probes would reach only the proxy.
    if config.proxy_url.is_some() {
        return Client::try_from(config);
    }
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
    tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
    // The kernel sends no probes while a request is unacknowledged.
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(KEEPALIVE_INTERVAL * (KEEPALIVE_RETRIES + 1)));

    let mut connector = TimeoutConnector::new(config.rustls_https_connector_with_connector(tcp)?);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    connector.set_reset_reader_on_write(config.reset_reader_on_write);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.default_retry.then(|| RetryLayer::new(RetryPolicy::server_retry())))
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(legacy::Builder::new(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector));
    Ok(Client::new(service, config.default_namespace))
}

pub(super) async fn with_startup_timeout<T>(request: BoxFuture<'_, kube::Result<T>>) -> Result<T, RunError> {
    Ok(timeout(STARTUP_REQUEST_TIMEOUT, request).await.map_err(|_| RunError::ApiTimeout)??)
}

/// Returns the operator's Deployment as the owner reference for the Secret and the Lease. Without a
/// Deployment, they have no owner and must be deleted manually.
pub(super) fn deployment_owner_reference<'a>(
    client: &Client,
    args: &'a RunArgs,
) -> BoxFuture<'a, kube::Result<Option<OwnerReference>>> {
    let deployments = Api::<Deployment>::namespaced(client.clone(), &args.namespace);
    async move {
        let deployment = deployments.get_opt(&args.deployment).await?;
        Ok(deployment.and_then(|deployment| {
            Some(OwnerReference {
                api_version: "apps/v1".to_owned(),
                kind: "Deployment".to_owned(),
                name: args.deployment.clone(),
                uid: deployment.metadata.uid?,
                ..OwnerReference::default()
            })
        }))
    }
    .boxed()
}

pub(super) fn has_endpoint_slices(client: &Client) -> BoxFuture<'static, kube::Result<bool>> {
    let client = client.clone();
    async move {
        match client.list_api_group_resources("discovery.k8s.io/v1").await {
            Ok(resources) => Ok(resources.resources.iter().any(|resource| resource.name == "endpointslices")),
            // Match on the code, because this response is plain text and has no `reason`.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
            Err(error) => Err(error),
        }
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
    };

    use axum::{Router, http::StatusCode};
    use hyper::{Request, Response};
    use k8s_openapi::api::core::v1::Namespace;
    use kube::client::Body;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn retry_only_on_retrying_client() {
        let requests = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests);
        let server = Router::new().fallback(move || {
            count.fetch_add(1, Ordering::Relaxed);
            async { StatusCode::TOO_MANY_REQUESTS }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, server).await });
        let clients = ApiClients::new(kube::Config::new(url.parse().unwrap())).unwrap();
        for client in [clients.non_retrying, clients.lease] {
            assert!(Api::<Namespace>::all(client).get("a").await.is_err());
            assert_eq!(requests.swap(0, Ordering::Relaxed), 1);
        }
        let retrying = Api::<Namespace>::all(clients.retrying);
        let _ = timeout(Duration::from_millis(500), retrying.get("a")).await;
        assert!(requests.load(Ordering::Relaxed) > 1);
    }
    #[tokio::test]
    async fn tolerates_missing_endpoint_slice_api() {
        let server = tower::service_fn(async |_: Request<Body>| {
            let mut response = Response::new(Body::from(b"404 page not found\n".to_vec()));
            *response.status_mut() = StatusCode::NOT_FOUND;
            Ok::<_, Infallible>(response)
        });
        assert!(!has_endpoint_slices(&Client::new(server, "default")).await.unwrap());
    }

    /// Reads an HTTP request head, sends `response` and returns the head.
    async fn exchange(stream: &mut TcpStream, response: &str) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(head).unwrap()
    }

    #[tokio::test]
    async fn uses_kubeconfig_proxy() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config = kube::Config::new("http://cluster.test:6443".parse().unwrap());
        config.proxy_url = Some(format!("http://{}", proxy.local_addr().unwrap()).parse().unwrap());
        let proxy_task = tokio::spawn(async move {
            let (mut stream, _) = proxy.accept().await.unwrap();
            let connect = exchange(&mut stream, "HTTP/1.1 200 OK\r\n\r\n").await;
            let body = r#"{"metadata":{"name":"a"}}"#;
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            (connect, exchange(&mut stream, &response).await)
        });
        let namespaces = Api::<Namespace>::all(ApiClients::new(config).unwrap().non_retrying);
        assert_eq!(namespaces.get("a").await.unwrap().metadata.name.as_deref(), Some("a"));
        let (connect, request) = proxy_task.await.unwrap();
        assert!(connect.starts_with("CONNECT cluster.test:6443 "), "{connect}");
        assert!(request.starts_with("GET /api/v1/namespaces/a "), "{request}");
    }

    /// Some kernels require privileges to attach a filter to a TCP socket.
    mod privileged {
        use socket2::{SockFilter, SockRef};

        use super::*;
        use operator_diagnosis::errors::format_error_chain;

        /// Answers one request, and then drops every packet of its connection, as a powered-off host would.
        async fn respond_and_vanish(response: &str) -> (Client, Response<Body>, TcpStream) {
            const BPF_RET: u16 = 6;
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let client = ApiClients::new(kube::Config::new(url.parse().unwrap())).unwrap().non_retrying;
            let (response, stream) = tokio::join!(client.send(Request::new(Body::empty())), async {
                let (mut stream, _) = listener.accept().await.unwrap();
                exchange(&mut stream, response).await;
                stream
            });
            // Without the client's delayed ACK, the server would keep retransmitting.
            tokio::time::sleep(Duration::from_millis(500)).await;
            SockRef::from(&stream).attach_filter(&[SockFilter::new(BPF_RET, 0, 0, 0)]).unwrap();
            (client, response.unwrap(), stream)
        }

        #[tokio::test]
        async fn watch_fails_when_server_vanishes() {
            let (_, watch, _server) =
                respond_and_vanish("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await;
            let result = timeout(Duration::from_secs(25), watch.into_body().collect_bytes()).await;
            let error = format_error_chain(&result.expect("the watch still looks idle").unwrap_err());
            assert!(error.contains("timed out"), "{error}");
        }

        #[tokio::test]
        async fn pooled_request_fails_when_server_vanishes() {
            let (client, _, _server) = respond_and_vanish("HTTP/1.1 204 No Content\r\n\r\n").await;
            let result = timeout(Duration::from_secs(25), client.send(Request::new(Body::empty()))).await;
            let error = format_error_chain(&result.expect("the request is still waiting").unwrap_err());
            assert!(error.contains("timed out"), "{error}");
        }
    }
}
