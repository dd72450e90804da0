//! Webhook benchmark: measures admission in process, and over TLS at 500 pods per second in a separate
//! process. The baseline is the same listener with a precomputed response. Prints a table and writes
//! `target/bench/webhook.jsonl`.
//!
//! Baseline and webhook runs alternate, so that a noisy neighbor affects both equally.

mod load;
mod review;
mod server;

use std::time::Duration;

use server::{ServerKind, ServerProcess};

use crate::{
    BenchError,
    figures::{self, Measurement, Samples},
    usage::{self, CpuTimer},
};

/// Prefix of the measurement names, and the name of the result file.
const BENCH_NAME: &str = "webhook";

const IN_PROCESS_ITERATIONS: usize = 5_000;
const ROUNDS: usize = 7;
const ROUND_DURATION: Duration = Duration::from_secs(3);
/// Number of policies in the pod's namespace, in the typical case and in the large case.
const FEW_POLICIES: ServerKind = ServerKind::Webhook { policies: 5 };
const MANY_POLICIES: ServerKind = ServerKind::Webhook { policies: 500 };

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Pods per second over TLS; a debug build cannot sustain the default
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if let Some(kind) = ServerKind::from_env() {
        return server::serve(kind);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut measurements = Vec::new();
    for _ in 0..ROUNDS {
        measurements.extend(runtime.block_on(measure_in_process())?);
        measurements.extend(runtime.block_on(measure_over_tls(options.rate))?);
    }
    figures::report(BENCH_NAME, &measurements)
}

/// Measures the router alone, on one thread and without a network.
async fn measure_in_process() -> Result<Vec<Measurement>, BenchError> {
    let router = server::router(FEW_POLICIES);
    let body = review::review_body();
    for _ in 0..IN_PROCESS_ITERATIONS / 10 {
        load::send_in_process(&router, &body).await?;
    }
    let mut samples = Samples::default();
    let timer = CpuTimer::start(std::process::id())?;
    for _ in 0..IN_PROCESS_ITERATIONS {
        samples.push(load::send_in_process(&router, &body).await?);
    }
    let cpu = timer.elapsed()?.as_secs_f64() * 1e6 / IN_PROCESS_ITERATIONS as f64;
    Ok(vec![
        Measurement::new("in process: latency p50", "us", samples.percentile(50.0)),
        Measurement::new("in process: latency p99", "us", samples.percentile(99.0)),
        Measurement::new("in process: CPU per admission", "us", cpu),
    ])
}

#[derive(Default)]
struct ServerStats {
    samples: Samples,
    cpu: Duration,
    rate: f64,
}

async fn measure_over_tls(rate: u32) -> Result<Vec<Measurement>, BenchError> {
    let children = [
        ServerProcess::start(ServerKind::Baseline)?,
        ServerProcess::start(FEW_POLICIES)?,
        ServerProcess::start(MANY_POLICIES)?,
    ];
    let mut stats = [ServerStats::default(), ServerStats::default(), ServerStats::default()];
    for child in &children {
        load::run_at_fixed_rate(child, rate, Duration::from_secs(1)).await?;
    }
    for (child, stats) in children.iter().zip(&mut stats) {
        let timer = CpuTimer::start(child.pid())?;
        stats.samples = load::run_at_fixed_rate(child, rate, ROUND_DURATION).await?;
        stats.cpu = timer.elapsed()?;
    }
    let resident =
        [usage::resident_memory_mib(children[0].pid())?, usage::resident_memory_mib(children[1].pid())?];
    for (child, stats) in children.iter().zip(&mut stats) {
        stats.rate = load::run_closed_loop(child, Duration::from_secs(1)).await?;
    }
    let [baseline, webhook, many_policies] = &mut stats;
    let cpu = |stats: &ServerStats| stats.cpu.as_secs_f64() * 1e6 / stats.samples.len() as f64;
    let baseline_cpu = cpu(baseline);
    let webhook_cpu = cpu(webhook);
    let many_policies_cpu = cpu(many_policies);
    let name = |figure: &str| format!("TLS, {rate} pods/s: {figure}");
    let mut compare = |name: &str, percentile| {
        Measurement::with_baseline(
            name,
            "us",
            webhook.samples.percentile(percentile),
            baseline.samples.percentile(percentile),
        )
    };
    let median = compare(&name("latency p50"), 50.0);
    let tail = compare(&name("latency p99"), 99.0);
    let many_policies_p99 = many_policies.samples.percentile(99.0);
    Ok(vec![
        median,
        tail,
        Measurement::new("500 policies: latency p99", "us", many_policies_p99),
        Measurement::new("500 policies: CPU per admission", "us", many_policies_cpu),
        Measurement::with_baseline(&name("CPU per admission"), "us", webhook_cpu, baseline_cpu),
        Measurement::with_baseline(&name("resident memory"), "MiB", resident[1], resident[0]),
        Measurement::with_baseline("TLS, as fast as it goes: pods", "1/s", webhook.rate, baseline.rate)
            .higher_is_better(),
    ])
}
