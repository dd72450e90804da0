//! Measures the API server load caused by the watches of 1,000 sidecars, compared with as many plain clients,
//! both when idle and across an API server restart. Prints a table and writes `target/bench/watches.jsonl`.
//!
//! The watchers run in a separate process, so only the API server's CPU time is measured.

mod watchers;

use std::time::{Duration, Instant};

use testkit::apiserver::ApiServer;
use watchers::{SIDECAR_COUNT, WATCH_COUNT, WatcherKind, WatcherProcess};

use crate::{
    BenchError,
    figures::{self, Measurement},
    usage::{self, CpuTimer},
};

/// Prefix of the result names, and the name of the output file.
const BENCH_NAME: &str = "watches";

const IDLE_PERIOD: Duration = Duration::from_secs(15);
/// Maximum time for all watches to be established.
const WATCH_SETUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Load that a set of watchers puts on the API server.
struct ApiServerLoad {
    connections: f64,
    /// CPU usage while idle, as a percentage of one core, in two periods.
    idle_cpu_percent: [f64; 2],
    /// CPU time used from the restart until all watches are re-established.
    restart_cpu_time: Duration,
    recovery_time: Duration,
}

pub(crate) fn run() -> Result<(), BenchError> {
    if let Some(kind) = WatcherKind::from_env() {
        return watchers::watch(kind);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut server = ApiServer::start()?;
    let mut loads = Vec::new();
    for kind in [WatcherKind::Sidecars, WatcherKind::Plain] {
        loads.push(runtime.block_on(measure(&mut server, kind))?);
    }
    let [sidecars, plain] = &loads[..] else { return Err("expected exactly two measurements".into()) };
    let name = |metric: &str| format!("{SIDECAR_COUNT} sidecars: {metric}");
    let idle = |period: usize| {
        Measurement::with_baseline(
            &name("API server CPU, idle"),
            "%",
            sidecars.idle_cpu_percent[period],
            plain.idle_cpu_percent[period],
        )
    };
    let figures = [
        Measurement::with_baseline(&name("connections"), "", sidecars.connections, plain.connections),
        idle(0),
        idle(1),
        Measurement::with_baseline(
            &name("CPU for a restart"),
            "s",
            sidecars.restart_cpu_time.as_secs_f64(),
            plain.restart_cpu_time.as_secs_f64(),
        ),
        Measurement::with_baseline(
            &name("time to reconnect"),
            "s",
            sidecars.recovery_time.as_secs_f64(),
            plain.recovery_time.as_secs_f64(),
        ),
    ];
    figures::report(BENCH_NAME, &figures)
}

async fn measure(server: &mut ApiServer, kind: WatcherKind) -> Result<ApiServerLoad, BenchError> {
    let watchers = WatcherProcess::start(server.kubeconfig(), kind)?;
    wait_for_watches(server).await?;
    let connections = watchers.socket_count()? as f64;
    let mut idle_cpu_percent = [0.0; 2];
    for percent in &mut idle_cpu_percent {
        *percent = usage::cpu_percent(server.pid(), IDLE_PERIOD).await?;
    }
    let started = Instant::now();
    server.restart()?;
    let timer = CpuTimer::start(server.pid())?;
    wait_for_watches(server).await?;
    Ok(ApiServerLoad {
        connections,
        idle_cpu_percent,
        restart_cpu_time: timer.elapsed()?,
        recovery_time: started.elapsed(),
    })
}

/// Waits until all watches are established on the API server.
async fn wait_for_watches(server: &ApiServer) -> Result<(), BenchError> {
    let client = server.client().await?;
    let start = Instant::now();
    loop {
        let page =
            client.request_text(hyper::Request::get("/metrics").body(Vec::new())?).await.unwrap_or_default();
        let watches = page.lines().filter(|line| {
            line.starts_with("apiserver_longrunning_requests{")
                && line.contains("verb=\"WATCH\"")
                && watchers::WATCHED_RESOURCES
                    .iter()
                    .any(|resource| line.contains(&format!("resource=\"{resource}\"")))
        });
        let count: f64 = watches.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
        // The API server has a few watches of its own.
        if count >= WATCH_COUNT as f64 {
            return Ok(());
        }
        if start.elapsed() > WATCH_SETUP_TIMEOUT {
            return Err(format!(
                "only {count} of {WATCH_COUNT} watches established after {WATCH_SETUP_TIMEOUT:?}"
            )
            .into());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
