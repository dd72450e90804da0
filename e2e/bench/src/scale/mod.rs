//! Scale benchmark: runs the operator binary against a real API server with thousands of pods. Prints a table
//! and writes `target/bench/operator.jsonl`.
//!
//! The pods never run; only the operator's work is measured.

mod instructions;
mod lookups;
mod population;
mod replica;

use std::time::{Duration, Instant};

use kube::Client;
use population::ClusterFixture;
use replica::OperatorProcess;
use testkit::apiserver::ApiServer;

use crate::{
    BenchError,
    figures::{self, Measurement, Samples},
    usage::{self, CpuTimer},
};

/// Prefix of the measurement names, and the name of the result file.
const BENCH_NAME: &str = "operator";

const POD_COUNT: usize = 5_000;
const POLICY_COUNT: usize = 500;
const NAMESPACE_COUNT: usize = 1_000;
const ROUNDS: usize = 2;
/// Number of pods added to measure the CPU cost per pod. Each one changes the pod count of one policy.
const CHURN_POD_COUNT: usize = 200;
const POD_CREATION_SAMPLES: usize = 300;

const IDLE_SAMPLE_DURATION: Duration = Duration::from_secs(15);
/// Time allowed for the operator to become idle.
const SETTLE_TIME: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// With --lookups, use a tenth of the pods and sidecars
    #[arg(long)]
    quick: bool,
    /// Measure only the CPU time and the latency of new pods
    #[arg(long)]
    pod_creation: bool,
    /// Measure address lookups instead, with 10,000 pods and 2,000 sidecars
    #[arg(long)]
    lookups: bool,
    /// Count the instructions per new pod and per admission instead; needs valgrind
    #[arg(long, conflicts_with = "lookups")]
    instructions: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let server = ApiServer::start()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if options.lookups {
        let namespace_count = if options.quick { 10 } else { 100 };
        return figures::report("lookup", &runtime.block_on(lookups::measure(&server, namespace_count))?);
    }
    if options.instructions {
        return figures::report("operator-counts", &runtime.block_on(instructions::measure(&server))?);
    }
    let mut measurements = Vec::new();
    let result = runtime.block_on(measure(&server, options, &mut measurements));
    // Report partial results even after a failure, because they took minutes to collect.
    figures::report(BENCH_NAME, &measurements)?;
    result
}

async fn measure(
    server: &ApiServer,
    options: &Options,
    measurements: &mut Vec<Measurement>,
) -> Result<(), BenchError> {
    let client = server.client().await?;
    let cluster = ClusterFixture::new(client.clone());
    cluster.create_policies(POLICY_COUNT).await?;
    cluster.create_pods(0..POD_COUNT).await?;
    if !options.pod_creation {
        cluster.create_namespaces(NAMESPACE_COUNT).await?;
    }
    let replica = OperatorProcess::start(server).await?;
    let started = Instant::now();
    cluster.wait_for_matched_pods(POD_COUNT).await?;
    let name = format!("{POD_COUNT} pods, {POLICY_COUNT} policies");
    measurements.push(Measurement::new(
        &format!("{name}: time to count all pods"),
        "s",
        elapsed_secs(started),
    ));
    tokio::time::sleep(SETTLE_TIME).await;
    let mut pods = POD_COUNT;
    for _ in 0..ROUNDS {
        let timer = CpuTimer::start(replica.pid())?;
        cluster.create_pods(pods..pods + CHURN_POD_COUNT).await?;
        pods += CHURN_POD_COUNT;
        cluster.wait_for_matched_pods(pods).await?;
        let spent = timer.elapsed()?;
        measurements.push(Measurement::new(
            &format!("{name}: CPU per new pod"),
            "ms",
            micros(spent) / 1e3 / CHURN_POD_COUNT as f64,
        ));
    }
    if options.pod_creation {
        measurements.extend(measure_pod_creation(&client, &replica, &cluster).await?);
        return Ok(());
    }
    measurements.extend(measure_idle(&replica, &name).await?);
    measurements.extend(measure_pod_creation(&client, &replica, &cluster).await?);
    measurements.extend(measure_cluster_policy_edit(&cluster).await?);
    Ok(())
}

/// Measures CPU and memory usage while nothing changes.
async fn measure_idle(replica: &OperatorProcess, name: &str) -> Result<Vec<Measurement>, BenchError> {
    tokio::time::sleep(SETTLE_TIME).await;
    let mut measurements = Vec::new();
    for _ in 0..ROUNDS {
        let percent = usage::cpu_percent(replica.pid(), IDLE_SAMPLE_DURATION).await?;
        let resident = usage::resident_memory_mib(replica.pid())?;
        measurements.extend([
            Measurement::new(&format!("{name}: idle CPU usage"), "%", percent),
            Measurement::new(&format!("{name}: resident memory"), "MiB", resident),
        ]);
    }
    Ok(measurements)
}

/// Measures the latency that the webhook adds to pod creation, by comparing opted-in pods with others.
async fn measure_pod_creation(
    client: &Client,
    replica: &OperatorProcess,
    cluster: &ClusterFixture,
) -> Result<Vec<Measurement>, BenchError> {
    replica.register_webhook(client).await?;
    let mut measurements = Vec::new();
    for round in 0..ROUNDS {
        let (seconds_before, calls_before) = replica.admission_totals().await?;
        let mut plain = Samples::default();
        let mut injected = Samples::default();
        for index in 0..POD_CREATION_SAMPLES {
            for (opted_in, samples) in [(false, &mut plain), (true, &mut injected)] {
                let started = Instant::now();
                cluster.create_extra_pod(&format!("new-{round}-{index}-{opted_in}"), opted_in).await?;
                samples.push(micros(started.elapsed()));
            }
        }
        let (seconds, calls) = replica.admission_totals().await?;
        let added = (injected.percentile(50.0) - plain.percentile(50.0)) / 1e3;
        measurements.extend([
            Measurement::new("latency added to pod creation, p50", "ms", added),
            Measurement::new("pod creation without injection, p50", "ms", plain.percentile(50.0) / 1e3),
            Measurement::new(
                "time in the webhook's handler, mean",
                "us",
                (seconds - seconds_before) / (calls - calls_before) * 1e6,
            ),
        ]);
    }
    OperatorProcess::unregister_webhook(client).await?;
    Ok(measurements)
}

/// Measures how long an edit of a cluster policy takes to reach every namespace, and how many API calls it
/// needs.
async fn measure_cluster_policy_edit(cluster: &ClusterFixture) -> Result<Vec<Measurement>, BenchError> {
    cluster.apply_cluster_policy(9_000).await?;
    cluster.wait_for_config_maps(NAMESPACE_COUNT, 9_000).await?;
    let mut measurements = Vec::new();
    for port in (9_001..).take(ROUNDS) {
        tokio::time::sleep(SETTLE_TIME).await;
        let before = cluster.api_request_count().await?;
        let started = Instant::now();
        cluster.apply_cluster_policy(port).await?;
        cluster.wait_for_config_maps(NAMESPACE_COUNT, port).await?;
        let elapsed = elapsed_secs(started);
        let calls = cluster.api_request_count().await? - before;
        let name = format!("an edit for {NAMESPACE_COUNT} namespaces");
        measurements.extend([
            Measurement::new(&format!("{name}: propagation time"), "s", elapsed),
            Measurement::new(&format!("{name}: API calls per namespace"), "", calls / NAMESPACE_COUNT as f64),
        ]);
    }
    Ok(measurements)
}

fn elapsed_secs(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}
