//! The identity server under test. It runs in a child process, which is this binary started with an
//! environment variable set.

use std::{
    collections::BTreeMap,
    env,
    io::{self, BufRead, BufReader, Read, Write},
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Client, Config, api::ObjectMeta, runtime::watcher::Event};
use operator::{
    identity::{self, IdentityCaManager, IdentityLifetimes, IdentitySigner, IssuerMetrics},
    relay::{self, RelayCache},
    server::{self, ServerLimits},
};
use operator_injection::index::{Index, ObjectKey, PodInfo};
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::BenchError;

const API_SERVER_ENV_VAR: &str = "IDENTITY_BENCH_API_SERVER";
const DAY: Duration = Duration::from_secs(86_400);

/// Returns the API server URL if this process was started as the identity server.
pub(crate) fn api_server_from_env() -> Option<String> {
    env::var(API_SERVER_ENV_VAR).ok()
}

/// Serves the identity API and the relay on separate ports, prints both ports to stdout, and exits when stdin
/// closes. Uses the same number of threads as the operator.
pub(crate) fn serve(api_server: &str) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let _runtime = runtime.enter();
    let mut config = Config::new(api_server.parse()?);
    config.accept_invalid_certs = true;
    let client = Client::try_from(config)?;
    let index = Arc::new(Index::default());
    let annotations = BTreeMap::from([("sidecar.io/injected-policy".to_owned(), "front".to_owned())]);
    let pod = PodInfo { uid: "u-1".to_owned(), annotations: annotations.into(), ..PodInfo::default() };
    index.pods.set(ObjectKey::new("shop", "web"), Some(pod));
    let lifetimes = IdentityLifetimes::new(365 * DAY, DAY)?;
    let signer =
        Arc::new(IdentitySigner::new("cluster.local".to_owned(), vec!["localhost".to_owned()], lifetimes)?);
    let manager = IdentityCaManager::new(
        client.clone(),
        Arc::clone(&index),
        Arc::clone(&signer),
        ("sidecar-system", "identity"),
        None,
    );
    let (_leader_tx, is_leader) = watch::channel(true);
    runtime.spawn(manager.run(is_leader));
    let metrics = IssuerMetrics::register(&mut Registry::default(), &signer);
    let tls = signer.tls_config();
    let shutdown = CancellationToken::new();
    let grace = Duration::ZERO;
    let relay_state = relay::RelayState {
        cache: Arc::new(seeded_mirror()),
        index: Arc::clone(&index),
        shutdown: shutdown.clone(),
    };
    let identity_state = identity::IssuerState { client, index, signer, metrics };
    let routers = [
        (ServerLimits::IDENTITY, identity::router(identity_state)),
        (ServerLimits::RELAY, relay::router(relay_state)),
    ];
    for (limits, router) in routers {
        let listener = server::listen(([0, 0, 0, 0], 0).into())?;
        writeln!(io::stdout().lock(), "{}", listener.local_addr()?.port())?;
        runtime.spawn(server::serve(limits, listener, Arc::clone(&tls), router, shutdown.clone(), grace));
    }
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Returns a relay mirror that holds the configuration of the sidecars' policy.
fn seeded_mirror() -> RelayCache {
    let mirror = RelayCache::default();
    let named = |name: &str| Some(name.to_owned());
    let metadata =
        ObjectMeta { name: named("sidecar-front"), namespace: named("shop"), ..ObjectMeta::default() };
    let data = Some(BTreeMap::from([("sidecar.v1.yaml".to_owned(), "http: []\n".repeat(100))]));
    mirror.apply_event(Event::Apply(ConfigMap { metadata, data, ..ConfigMap::default() }));
    mirror.apply_event::<ConfigMap>(Event::InitDone);
    mirror
}

/// A handle to the identity server process, which exits when this is dropped.
pub(crate) struct IdentityServerProcess {
    process: Child,
    pub(crate) address: SocketAddr,
    pub(crate) relay: SocketAddr,
}

impl IdentityServerProcess {
    pub(crate) fn start(api_server: SocketAddr) -> Result<Self, BenchError> {
        let mut process = Command::new(env::current_exe()?)
            .arg("identity")
            .env(API_SERVER_ENV_VAR, format!("https://{api_server}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut output = BufReader::new(process.stdout.take().ok_or("child process has no stdout")?);
        let mut address = || -> Result<SocketAddr, BenchError> {
            let mut line = String::new();
            output.read_line(&mut line)?;
            let port: u16 = line.trim().parse().map_err(|_| "the identity server did not start")?;
            Ok(([127, 0, 0, 1], port).into())
        };
        let (address, relay) = (address()?, address()?);
        Ok(Self { process, address, relay })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for IdentityServerProcess {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
