//! Performs the application's probes and HTTP lifecycle hooks for the kubelet, whose own connections would be
//! redirected and judged like those of any other plaintext caller.
//!
//! A request only selects one of the probes that the webhook declared. The caller learns the outcome, but never
//! sees the application's response, so the endpoint is no way around the access rules.

mod request;
mod response;
mod tls;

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
    mesh::{PROBE_TOKEN_HEADER, PROBES_ENV_VAR, RewrittenProbe},
    units::Address,
};
use http::{HeaderMap, Method, Request, StatusCode};
use k8s_openapi::api::core::v1;
use sidecar_core::probe::{GrpcProbe, Probe};
use sidecar_net::{
    ConnectTarget, Stream,
    tls::{TlsClient, TlsPeer},
};
use tokio::{
    sync::Semaphore,
    time::{self, Instant},
};

use self::{request::ProbeRequest, response::ProbeResponse};

type Result<T, E = BoxError> = std::result::Result<T, E>;

/// Timeout of a lifecycle hook. The kubelet gives up earlier if the pod's grace period ends.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum concurrent runs of one probe. The kubelet needs one.
const MAX_CONCURRENT_RUNS: usize = 16;
/// The kubelet's limit on the requests of one probe, including redirects.
const MAX_REQUESTS: usize = 10;

type BoxError = Box<dyn Error + Send + Sync>;

/// The probes that the webhook declared for this pod.
#[derive(Default)]
pub struct AppProbes(Vec<AppProbe>);

/// One probe or hook of the application.
pub struct AppProbe {
    path: String,
    token: Option<String>,
    address: SocketAddr,
    /// `None` for a lifecycle hook.
    timeout: Option<Duration>,
    handler: v1::Probe,
    /// Set by `httpGet.protocol: HTTP2`.
    forces_http2: bool,
    /// Set by `grpc.mode: TLS`.
    has_grpc_tls: bool,
    runs: Semaphore,
    /// The runs for callers without the token, which must not crowd out the kubelet.
    public_runs: Semaphore,
}

impl AppProbes {
    pub fn from_env() -> Self {
        let Ok(text) = env::var(PROBES_ENV_VAR) else { return Self::default() };
        Self::parse(&text).unwrap_or_else(|error| {
            tracing::error!(%error, "invalid {PROBES_ENV_VAR}; the application's probes will fail until the pod is injected again");
            Self::default()
        })
    }

    fn parse(text: &str) -> Result<Self> {
        let ip: IpAddr = sidecar_net::pod_ip().ok_or("POD_IP is not set")?;
        let convert = |probe: RewrittenProbe| -> Result<AppProbe> {
            Ok(AppProbe {
                path: probe.path,
                token: probe.token,
                address: (ip, probe.port).into(),
                timeout: probe.timeout_seconds.map(Duration::from_secs),
                forces_http2: probe.handler["httpGet"]["protocol"] == "HTTP2",
                has_grpc_tls: probe.handler["grpc"]["mode"] == "TLS",
                handler: serde_json::from_value(probe.handler)?,
                runs: Semaphore::new(MAX_CONCURRENT_RUNS),
                public_runs: Semaphore::new(MAX_CONCURRENT_RUNS),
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
    ///
    /// `as_caller` is the kubelet's address, if the pod's rules can show it to the application.
    pub async fn respond(
        &self,
        headers: &HeaderMap,
        as_caller: Option<IpAddr>,
    ) -> io::Result<(StatusCode, String)> {
        let as_caller = as_caller.filter(|ip| !ip.is_loopback() && ip.is_ipv4() == self.address.is_ipv4());
        let limit = self.limit();
        let outcome = time::timeout(limit, Box::pin(self.run(headers, as_caller))).await;
        match outcome.unwrap_or_else(|_| Err(format!("no response within {} s", limit.as_secs()).into())) {
            Ok(status) if (200..400).contains(&status.as_u16()) => Ok((StatusCode::OK, "ok\n".to_owned())),
            Ok(status) => {
                let reported =
                    if status.is_informational() { StatusCode::SERVICE_UNAVAILABLE } else { status };
                Ok((reported, format!("the application returned {status}\n")))
            }
            Err(error) if self.is_hook() => {
                tracing::warn!(port = self.address.port(), %error, "lifecycle hook failed");
                Err(io::Error::other(error))
            }
            Err(error) => {
                let message = format!("port {}: {}\n", self.address.port(), format_error_chain(&*error));
                Ok((StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    async fn run(&self, headers: &HeaderMap, as_caller: Option<IpAddr>) -> Result<StatusCode> {
        let sent_token = headers.get(PROBE_TOKEN_HEADER).and_then(|value| value.to_str().ok());
        let runs = if sent_token == self.token.as_deref() { &self.runs } else { &self.public_runs };
        let _permit = runs.try_acquire().map_err(|_| "too many concurrent requests for this probe")?;
        if let Some(action) = &self.handler.http_get {
            let request = ProbeRequest::new(action, self.address, headers)?;
            return self.get(request, as_caller).await;
        }
        let address = Address::from(self.address);
        let tls = self.has_grpc_tls.then(|| unverified_peer(&address)).transpose()?;
        let target = ConnectTarget { as_caller, ..ConnectTarget::new(&address, tls.as_ref()) };
        if let Some(grpc) = &self.handler.grpc {
            let probe =
                Probe::Grpc(GrpcProbe { service: grpc.service.clone().unwrap_or_default(), host: None });
            probe.check(target, None, &[], self.limit()).await?;
        } else {
            sidecar_net::connect(target, &[], &[], self.limit()).await?;
        }
        Ok(StatusCode::OK)
    }

    async fn get(&self, request: ProbeRequest, as_caller: Option<IpAddr>) -> Result<StatusCode> {
        let started_at = Instant::now();
        let response = match self.follow_redirects(request.clone(), as_caller).await {
            Err(error) if self.is_hook() && tls::is_plaintext_response(&*error) => {
                self.follow_redirects(request.without_tls(), as_caller).await?
            }
            response => response?,
        };
        let status = response.status;
        // The kubelet ignores a run whose body is broken or never ends. Such a pod does not become ready, but it is
        // not restarted either.
        if self.is_hook() || self.path.contains("/livenessProbe") {
            let _ = time::timeout_at(started_at + self.limit() / 2, response.discard_body()).await;
        } else {
            response.discard_body().await?;
        }
        Ok(status)
    }

    /// Sends the request and, like the kubelet, follows redirects as long as they lead to the pod's IP.
    async fn follow_redirects(
        &self,
        mut request: ProbeRequest,
        as_caller: Option<IpAddr>,
    ) -> Result<ProbeResponse> {
        for _ in 0..MAX_REQUESTS {
            let response = self.send(&request, as_caller).await?;
            match response.redirect_location().map_or(Ok(None), |location| request.redirect(location))? {
                Some(next) => request = next,
                None => return Ok(response),
            }
        }
        Err("too many redirects".into())
    }

    async fn send(&self, request: &ProbeRequest, as_caller: Option<IpAddr>) -> Result<ProbeResponse> {
        let address = Address::from(request.address);
        let target = ConnectTarget { as_caller, ..ConnectTarget::new(&address, None) };
        let stream = match sidecar_net::connect(target, &[], &[], self.limit()).await? {
            Stream::Plain(socket) if request.is_https => {
                let alpn = sidecar_net::alpn_protocols(Some(BackendProtocol::Auto));
                tls::handshake(socket, request.address.ip(), alpn).await?
            }
            stream => stream,
        };
        if matches!(stream.alpn(), Some(b"h2")) || (self.forces_http2 && !self.is_hook()) {
            ProbeResponse::fetch_http2(stream, request).await
        } else {
            ProbeResponse::fetch_http1(stream, request).await
        }
    }

    fn is_hook(&self) -> bool {
        self.timeout.is_none()
    }

    fn limit(&self) -> Duration {
        self.timeout.unwrap_or(HOOK_TIMEOUT)
    }
}

/// Returns TLS settings that accept any certificate, as the kubelet's do.
fn unverified_peer(address: &Address) -> Result<TlsPeer> {
    let mut tls = BackendTls::default();
    tls.settings.insecure_skip_verify = true;
    Ok(TlsPeer::new(Arc::new(TlsClient::load(&tls)?), address, None))
}
