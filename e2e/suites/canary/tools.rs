//! Runs Flagger and Prometheus on this machine, next to the cluster.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::Result;
use crds::names::ADMIN_PORT;
use e2e::{Cluster, Namespace};
use serde_json::json;
use tempfile::TempDir;
use testkit::{Process, free_port, get, prebuilt_tool_path, tool_path_from_script};

const LOG_TAIL_LINES: usize = 40;

/// A Flagger controller for one namespace.
pub(crate) struct Flagger {
    _process: Process,
    log: PathBuf,
}

impl Flagger {
    /// Installs the CRDs of Flagger and Gateway API.
    pub(crate) async fn install_crds(cluster: &Cluster) -> Result<()> {
        let script = format!(
            "kubectl apply --server-side -k '{}'
             kubectl apply --server-side -f e2e/suites/canary/flagger/crds.yaml
             kubectl wait --for=condition=Established --timeout=120s crd --all",
            tool_path_from_script("e2e/suites/conformance/crds", &[])?.display(),
        );
        cluster.shell(&script).await?.require_success().map(drop)
    }

    pub(crate) async fn start(ns: &Namespace, metrics_url: &str) -> Result<Self> {
        let program = tool_path_from_script("e2e/suites/canary/flagger/build", &[])?;
        let kubeconfig = ns.cluster.run_cluster_script(&["kubeconfig"]).await?;
        let log = log_path("flagger");
        let process = Process::start("KILL", &log, |command| {
            command.arg(program).args(["-kubeconfig", &kubeconfig, "-namespace", &ns.name]);
            command.args(["-metrics-server", metrics_url, "-port", &free_port().to_string()]);
            command.args(["-control-loop-interval", "1s", "-zap-encoding", "console", "-log-level", "info"])
        })?;
        Ok(Self { _process: process, log })
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn describe(&self) -> String {
        log_tail(&self.log)
    }
}

/// A Prometheus server that scrapes one sidecar.
pub(crate) struct Prometheus {
    _process: Process,
    _directory: TempDir,
    address: SocketAddr,
    log: PathBuf,
}

impl Prometheus {
    pub(crate) fn start(address: SocketAddr, namespace: &str, pod_ip: IpAddr) -> Result<Self> {
        let program = prebuilt_tool_path("prometheus")?;
        let directory = tempfile::tempdir()?;
        // The chart's PodMonitor adds the same label.
        let target =
            json!({"targets": [SocketAddr::new(pod_ip, ADMIN_PORT)], "labels": {"namespace": namespace}});
        let job = json!({"job_name": "sidecar", "scrape_interval": "2s", "static_configs": [target]});
        let config = directory.path().join("prometheus.yaml");
        fs::write(&config, json!({"scrape_configs": [job]}).to_string())?;
        let log = log_path("prometheus");
        let process = Process::start("KILL", &log, |command| {
            command.arg(program).arg("--config.file").arg(&config);
            command.arg("--storage.tsdb.path").arg(directory.path().join("data"));
            command.arg(format!("--web.listen-address={address}"))
        })?;
        Ok(Self { _process: process, _directory: directory, address, log })
    }

    /// Returns the response to a query, which must be valid in a URL.
    pub(crate) fn query(&self, query: &str) -> String {
        get(self.address, &format!("/api/v1/query?query={query}")).map(|(_, body)| body).unwrap_or_default()
    }

    pub(crate) fn describe(&self) -> String {
        match get(self.address, "/api/v1/targets") {
            Some((_, targets)) => format!(
                "--- Prometheus\n{targets}\n{}\n",
                self.query("sum(sidecar_http_route_request_duration_seconds_count)by(route,site)")
            ),
            None => log_tail(&self.log),
        }
    }
}

/// Returns the path of a log that outlives the test.
fn log_path(program: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("canary-{program}.log"))
}

fn log_tail(path: &Path) -> String {
    let log = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    format!("--- {}\n{}\n", path.display(), lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
}
