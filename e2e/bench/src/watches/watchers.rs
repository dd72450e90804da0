//! Runs the watchers in a child process, which is this same binary with an environment variable set.

use std::{
    env,
    io::{self, Read},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use futures::StreamExt;
use k8s_openapi::api::{core::v1::ConfigMap, discovery::v1::EndpointSlice};
use kube::{
    Api, Client,
    runtime::{WatchStreamExt, watcher},
};
use sidecar_core::kubernetes::{Cluster, watch_objects};
use tokio::{task::JoinSet, time::sleep};

use crate::BenchError;

/// The watchers share two cores with the API server. With more of them, it exceeds its own startup timeout.
pub(crate) const SIDECAR_COUNT: usize = 1_000;
/// Each sidecar watches its configuration and the backends of one Service.
pub(crate) const WATCHED_RESOURCES: [&str; 2] = ["configmaps", "endpointslices"];
pub(crate) const WATCH_COUNT: usize = SIDECAR_COUNT * WATCHED_RESOURCES.len();

/// Delay between starting one sidecar and the next.
const START_INTERVAL: Duration = Duration::from_millis(20);

const KIND_ENV_VAR: &str = "WATCHES_BENCH_KIND";
const NAMESPACE: &str = "default";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatcherKind {
    Sidecars,
    /// Watches with the client library's default behavior.
    Plain,
}

impl WatcherKind {
    /// Returns the kind of watcher to run, or `None` if this is not the child process.
    pub(crate) fn from_env() -> Option<Self> {
        match env::var(KIND_ENV_VAR).ok()?.as_str() {
            "sidecars" => Some(Self::Sidecars),
            _ => Some(Self::Plain),
        }
    }
}

/// Runs the watchers until stdin is closed.
pub(crate) fn watch(kind: WatcherKind) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _watchers = runtime.block_on(async {
        let mut watchers = JoinSet::new();
        for _ in 0..SIDECAR_COUNT {
            match kind {
                WatcherKind::Sidecars => _ = watchers.spawn(run_sidecar_watcher()),
                WatcherKind::Plain => _ = watchers.spawn(run_plain_watcher()),
            }
            // Stagger the starts like real pods. The benchmark measures the restart, not the initial
            // connections.
            sleep(START_INTERVAL).await;
        }
        watchers
    });
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

async fn run_sidecar_watcher() {
    let cluster = Cluster::default();
    let config_maps = |client| Api::<ConfigMap>::namespaced(client, NAMESPACE);
    let slices = |client| Api::<EndpointSlice>::namespaced(client, NAMESPACE);
    let mut config_maps =
        watch_objects(&cluster, "ConfigMaps".to_owned(), config_maps, watcher::Config::default(), drop);
    let mut slices =
        watch_objects(&cluster, "EndpointSlices".to_owned(), slices, watcher::Config::default(), drop);
    loop {
        tokio::select! {
            _ = config_maps.next() => {}
            _ = slices.next() => {}
        }
    }
}

async fn run_plain_watcher() {
    let Ok(client) = Client::try_default().await else { return };
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
    let slices = Api::<EndpointSlice>::namespaced(client, NAMESPACE);
    let config_maps =
        watcher(config_maps, watcher::Config::default()).default_backoff().for_each(|_| async {});
    let slices = watcher(slices, watcher::Config::default()).default_backoff().for_each(|_| async {});
    futures::join!(config_maps, slices);
}

/// The child process that runs the watchers. It exits when this is dropped.
pub(crate) struct WatcherProcess(Child);

impl WatcherProcess {
    pub(crate) fn start(kubeconfig: &Path, kind: WatcherKind) -> Result<Self, BenchError> {
        let kind = if kind == WatcherKind::Sidecars { "sidecars" } else { "plain" };
        let process = Command::new(env::current_exe()?)
            .arg("watches")
            .env(KIND_ENV_VAR, kind)
            .env("KUBECONFIG", kubeconfig)
            .stdin(Stdio::piped())
            .spawn()?;
        Ok(Self(process))
    }

    /// Returns the number of open sockets, nearly all of which are connections.
    pub(crate) fn socket_count(&self) -> Result<usize, BenchError> {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.0.id()))?;
        let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        Ok(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count())
    }
}

impl Drop for WatcherProcess {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}
