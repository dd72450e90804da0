//! Performs the application's probes and HTTP lifecycle hooks for the kubelet, in a pod whose inbound filter
//! would reset the kubelet's own connections.
//!
//! A request only selects one of the probes that the webhook declared. The caller learns the outcome, but never
//! sees the application's response, so the endpoint is no way around the filter.

use std::{
    env,
    error::Error,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crds::{
    config::{BackendProtocol, BackendTls},
    format_error_chain,
    mesh::{PROBES_ENV_VAR, RewrittenProbe},
    units::Address,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{ACCEPT, CONNECTION, HOST, LOCATION, USER_AGENT},
};
use http_body_util::{Full, LengthLimitError};
use k8s_openapi::api::core::v1::{self, HTTPGetAction};
use sidecar_core::probe::{GrpcProbe, Probe};
use sidecar_net::{
    ConnectTarget, NegotiatedProtocol,
    http_client::{self, ResponseBody},
    tls::{TlsClient, TlsPeer},
};
use tokio::{sync::Semaphore, time};
use url::{Position, Url};

/// Timeout of a lifecycle hook. The kubelet gives up earlier if the pod's grace period ends.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum concurrent runs of one probe. The kubelet needs one.
const MAX_CONCURRENT_RUNS: usize = 16;
/// The kubelet's limit on the requests of one probe, including redirects.
const MAX_REQUESTS: usize = 10;
/// The kubelet reads this much of a response before it reports success.
const MAX_BODY_BYTES: usize = 10 * 1024;

type BoxError = Box<dyn Error + Send + Sync>;

/// The probes that the webhook declared for this pod.
#[derive(Default)]
pub struct AppProbes(Vec<AppProbe>);

/// One probe or hook of the application.
pub struct AppProbe {
    path: String,
    address: SocketAddr,
    /// `None` for a lifecycle hook.
    timeout: Option<Duration>,
    handler: v1::Probe,
    runs: Semaphore,
}

impl AppProbes {
    pub fn from_env() -> Self {
        let Ok(text) = env::var(PROBES_ENV_VAR) else { return Self::default() };
        Self::parse(&text).unwrap_or_else(|error| {
            tracing::error!(%error, "invalid {PROBES_ENV_VAR}; the application's probes will fail until the pod is injected again");
            Self::default()
        })
    }

    fn parse(text: &str) -> Result<Self, BoxError> {
        let ip: IpAddr = sidecar_net::pod_ip().ok_or("POD_IP is not set")?;
        let convert = |probe: RewrittenProbe| -> Result<AppProbe, BoxError> {
            Ok(AppProbe {
                path: probe.path,
                address: (ip, probe.port).into(),
                timeout: probe.timeout_seconds.map(Duration::from_secs),
                handler: serde_json::from_value(probe.handler)?,
                runs: Semaphore::new(MAX_CONCURRENT_RUNS),
            })
        };
        let probes: Vec<RewrittenProbe> = serde_json::from_str(text)?;
        Ok(Self(probes.into_iter().map(convert).collect::<Result<_, _>>()?))
    }

    pub fn find<B>(&self, request: &Request<B>) -> Option<&AppProbe> {
        self.0.iter().find(|probe| request.method() == Method::GET && probe.path == request.uri().path())
    }
}

impl AppProbe {
    /// Runs the probe and returns the response. A hook that cannot reach the application returns an error, which
    /// closes the connection, because the kubelet accepts every response to a hook.
    pub async fn respond(&self, headers: &HeaderMap) -> io::Result<(StatusCode, String)> {
        let limit = self.timeout.unwrap_or(HOOK_TIMEOUT);
        let outcome = time::timeout(limit, self.run(headers, limit)).await;
        match outcome.unwrap_or_else(|_| Err(format!("no response within {} s", limit.as_secs()).into())) {
            Ok(status) if (200..400).contains(&status.as_u16()) => Ok((StatusCode::OK, "ok\n".to_owned())),
            Ok(status) => {
                let reported =
                    if status.is_informational() { StatusCode::SERVICE_UNAVAILABLE } else { status };
                Ok((reported, format!("the application returned {status}\n")))
            }
            Err(error) if self.timeout.is_none() => {
                tracing::warn!(port = self.address.port(), %error, "lifecycle hook failed");
                Err(io::Error::other(error))
            }
            Err(error) => {
                let message = format!("port {}: {}\n", self.address.port(), format_error_chain(&*error));
                Ok((StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    async fn run(&self, headers: &HeaderMap, limit: Duration) -> Result<StatusCode, BoxError> {
        let _permit = self.runs.try_acquire().map_err(|_| "too many concurrent requests for this probe")?;
        if let Some(action) = &self.handler.http_get {
            return self.get(action, request_headers(action, headers)?, limit).await;
        }
        let address = Address::from(self.address);
        let target = ConnectTarget::new(&address, None);
        if let Some(grpc) = &self.handler.grpc {
            let probe =
                Probe::Grpc(GrpcProbe { service: grpc.service.clone().unwrap_or_default(), host: None });
            probe.check(target, None, &[], limit).await?;
        } else {
            sidecar_net::connect(target, &[], &[], limit).await?;
        }
        Ok(StatusCode::OK)
    }

    /// Sends the request and, like the kubelet, follows redirects as long as they lead to the pod's IP.
    async fn get(
        &self,
        action: &HTTPGetAction,
        mut headers: HeaderMap,
        limit: Duration,
    ) -> Result<StatusCode, BoxError> {
        let scheme = if action.scheme.as_deref() == Some("HTTPS") { "https" } else { "http" };
        let path = action.path.as_deref().unwrap_or_default();
        let path = path.strip_prefix('/').unwrap_or(path);
        let mut url = Url::parse(&format!("{scheme}://{}/{path}", self.address))?;
        for _ in 0..MAX_REQUESTS {
            let (head, body) = self.send(&url, headers.clone(), limit).await?.into_parts();
            let is_redirect = matches!(head.status.as_u16(), 301 | 302 | 303 | 307 | 308);
            let Some(location) = head.headers.get(LOCATION).filter(|_| is_redirect) else {
                return match body.read().await {
                    Err(error) if self.timeout.is_some() && !error.is::<LengthLimitError>() => Err(error),
                    _ => Ok(head.status),
                };
            };
            let location = String::from_utf8_lossy(location.as_bytes());
            let next = url.join(&location)?;
            if next.host() != url.host() {
                return Ok(head.status);
            }
            if Url::parse(&location).is_ok() {
                // A custom `Host` applies only to relative redirects.
                headers.remove(HOST);
            }
            url = next;
        }
        Err("too many redirects".into())
    }

    async fn send(
        &self,
        url: &Url,
        mut headers: HeaderMap,
        limit: Duration,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let port = url.port_or_known_default().ok_or("redirected to an unsupported scheme")?;
        let address = Address::from(SocketAddr::new(self.address.ip(), port));
        let tls = (url.scheme() == "https").then(|| unverified_peer(&address)).transpose()?;
        let alpn = sidecar_net::alpn_protocols(Some(BackendProtocol::Auto));
        let stream =
            sidecar_net::connect(ConnectTarget::new(&address, tls.as_ref()), alpn, &[], limit).await?;
        let authority = &url[Position::BeforeHost..Position::AfterPort];
        let host = headers.remove(HOST).map_or_else(|| HeaderValue::from_str(authority), Ok)?;
        let path = &url[Position::BeforePath..Position::AfterQuery];
        let request = match sidecar_net::negotiated_protocol(&stream, BackendProtocol::Auto)? {
            NegotiatedProtocol::Http1 => Request::get(path).header(HOST, host).header(CONNECTION, "close"),
            NegotiatedProtocol::Http2 => {
                Request::get(format!("https://{}{path}", host.to_str()?)).version(Version::HTTP_2)
            }
        };
        let mut request = request.body(Full::default())?;
        request.headers_mut().extend(headers);
        Ok(http_client::send(stream, request, MAX_BODY_BYTES).await?)
    }
}

/// Returns TLS settings that accept any certificate, as the kubelet's do.
fn unverified_peer(address: &Address) -> Result<TlsPeer, BoxError> {
    let mut tls = BackendTls::default();
    tls.settings.insecure_skip_verify = true;
    Ok(TlsPeer::new(Arc::new(TlsClient::load(&tls)?), address, None))
}

/// Returns the declared headers with the kubelet's defaults. Of the caller's headers, only a `User-Agent` in
/// the kubelet's format is passed on, because applications recognize probes by it.
fn request_headers(action: &HTTPGetAction, caller: &HeaderMap) -> Result<HeaderMap, BoxError> {
    let mut headers = HeaderMap::new();
    for header in action.http_headers.iter().flatten() {
        headers.append(HeaderName::try_from(&header.name)?, HeaderValue::try_from(&header.value)?);
    }
    let is_kubelet = |agent: &&HeaderValue| {
        let mut bytes = agent.as_bytes().iter();
        agent.as_bytes().starts_with(b"kube-")
            && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"-/.+".contains(byte))
    };
    let agent = caller.get(USER_AGENT).filter(is_kubelet).cloned();
    let agent = agent.unwrap_or(HeaderValue::from_static("kube-probe/1"));
    for (name, default) in [(USER_AGENT, agent), (ACCEPT, HeaderValue::from_static("*/*"))] {
        // An empty value removes the header.
        if headers.entry(&name).or_insert(default).is_empty() {
            headers.remove(name);
        }
    }
    Ok(headers)
}
