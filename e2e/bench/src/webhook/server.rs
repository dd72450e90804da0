//! The server under test. It runs in a child process, which is this binary started with an environment
//! variable set.

use std::{
    env,
    io::{self, BufRead, BufReader, Read, Write},
    net::SocketAddr,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use axum::{Router, body::Bytes, http::header, routing::post};
use crds::policy::SidecarPolicy;
use futures::{FutureExt, future::BoxFuture};
use operator::{
    server::{ServerLimits, serve as serve_tls, server_config},
    webhook::{WebhookMetrics, WebhookState},
};
use operator_diagnosis::policy_source::{FetchPoliciesError, PolicySource};
use operator_injection::{index::PolicyList, inject::InjectSettings};
use prometheus_client::registry::Registry;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::BenchError;

const SERVER_ENV_VAR: &str = "WEBHOOK_BENCH_SERVER";

#[derive(Debug, Clone, Copy)]
pub(crate) enum ServerKind {
    /// Reads the body and returns a precomputed response, to measure the cost of the listener alone.
    Baseline,
    /// The real webhook, with `policies` policies in the namespace. Only the last one selects the pod.
    Webhook { policies: usize },
}

impl ServerKind {
    /// Returns the kind of server if this process was started as one.
    pub(crate) fn from_env() -> Option<Self> {
        let policies = env::var(SERVER_ENV_VAR).ok()?;
        Some(policies.parse().map_or(Self::Baseline, |policies| Self::Webhook { policies }))
    }
}

/// Serves on a free port, prints the address and certificate to stdout, and exits when stdin closes.
pub(crate) fn serve(kind: ServerKind) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let certificate = certified.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()));
    let config = server_config(
        vec![certificate.clone()],
        key,
        rustls::server::WebPkiClientVerifier::no_client_auth(),
    )?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    writeln!(io::stdout().lock(), "{address} {}", hex::encode(&certificate))?;
    let tls = Arc::new(ArcSwap::from_pointee(config));
    let shutdown = CancellationToken::new();
    let grace = Duration::from_secs(1);
    let task =
        runtime.spawn(serve_tls(ServerLimits::WEBHOOK, listener, tls, router(kind), shutdown.clone(), grace));
    io::stdin().read_to_end(&mut Vec::new())?;
    shutdown.cancel();
    Ok(runtime.block_on(task)?)
}

pub(crate) fn router(kind: ServerKind) -> Router {
    match kind {
        ServerKind::Webhook { policies } => operator::webhook::router(WebhookState {
            policies: Arc::new(StaticPolicies((0..policies).map(|index| policy(index, policies)).collect())),
            cluster: Arc::default(),
            settings: Arc::new(InjectSettings::new("sidecar:bench", "sidecar-system")),
            metrics: Arc::new(WebhookMetrics::register(&mut Registry::default())),
        }),
        ServerKind::Baseline => {
            let response = Bytes::from(vec![b' '; 4_800]);
            let respond =
                move |_: Bytes| async move { ([(header::CONTENT_TYPE, "application/json")], response) };
            Router::new().route("/inject", post(respond))
        }
    }
}

/// A handle to a server process, which exits when this is dropped.
pub(crate) struct ServerProcess {
    process: std::process::Child,
    pub(crate) address: SocketAddr,
    pub(crate) certificate: CertificateDer<'static>,
}

impl ServerProcess {
    pub(crate) fn start(kind: ServerKind) -> Result<Self, BenchError> {
        let name = match kind {
            ServerKind::Baseline => "baseline".to_owned(),
            ServerKind::Webhook { policies } => policies.to_string(),
        };
        let mut process = Command::new(env::current_exe()?)
            .arg("webhook")
            .env(SERVER_ENV_VAR, name)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().ok_or("child process has no stdout")?).read_line(&mut line)?;
        let (address, certificate) = line.trim().split_once(' ').ok_or("the server did not start")?;
        Ok(Self { address: address.parse()?, certificate: hex::decode(certificate)?.into(), process })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

struct StaticPolicies(PolicyList);

impl PolicySource for StaticPolicies {
    fn cached_policies(&self, _: &str) -> PolicyList {
        self.0.clone()
    }

    fn is_cache_current(&self) -> bool {
        true
    }

    fn unparsable_policies(&self, _: &str) -> Vec<String> {
        Vec::new()
    }

    fn fetch_policies<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<PolicyList, FetchPoliciesError>> {
        std::future::ready(Ok(self.0.clone())).boxed()
    }
}

#[expect(clippy::expect_used, reason = "a benchmark may panic")]
fn policy(index: usize, policies: usize) -> Arc<SidecarPolicy> {
    let team = if index + 1 == policies { "data".to_owned() } else { format!("team-{index}") };
    let policy = json!({
        "apiVersion": "sidecar.io/v1alpha1",
        "kind": "SidecarPolicy",
        "metadata": {"name": format!("policy-{index}"), "namespace": "analytics", "generation": 7},
        "spec": {
            "podSelector": {"matchLabels": {"team": team}},
            "http": [{"name": "minio", "port": 9000, "sites": [
                {"name": "primary", "backends": [{"service": {"name": "minio", "port": 9000}}]},
            ]}],
        },
    });
    Arc::new(serde_json::from_value(policy).expect("the policy should be valid"))
}
