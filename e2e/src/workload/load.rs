//! The load generator. Each worker has one persistent connection, and all share one recorder.

use std::{
    path::PathBuf,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration as StdDuration, Instant},
};

use bytes::Bytes;
use clap::{Args, value_parser};
use crds::units::Duration;
use http::{Response, Uri};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    client::{Client, RequestArgs},
    log_progress, print_result,
    report::{LoadReport, ReportRecorder},
    server,
};

/// Delay after a failed request. Without it, a worker would count thousands of failures while connections are
/// refused.
const FAILURE_BACKOFF: StdDuration = StdDuration::from_millis(50);
const PROGRESS_INTERVAL: StdDuration = StdDuration::from_secs(10);
const FILE_POLL_INTERVAL: StdDuration = StdDuration::from_millis(200);

#[derive(Debug, Args)]
pub struct LoadArgs {
    /// URL to request, such as http://web/, grpc://web:8090/SERVICE/METHOD or tcp://web:9090. Can be repeated.
    #[arg(long = "url", value_name = "URL", required = true)]
    urls: Vec<Uri>,
    #[command(flatten)]
    request: RequestArgs,
    /// Number of workers for each URL, each with one connection.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Total requests per second across all workers; unlimited by default.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Stop after this duration.
    #[arg(long)]
    duration: Option<Duration>,
    /// Stop after this many requests.
    #[arg(long)]
    requests: Option<u64>,
    /// Stop once this file exists.
    #[arg(long)]
    until_file: Option<PathBuf>,
    /// Serve the current report on this port, at any path.
    #[arg(long)]
    report_port: Option<u16>,
    /// Open a connection for each HTTP request.
    #[arg(long)]
    reconnect: bool,
}

/// State shared by the workers.
struct LoadState {
    recorder: Mutex<ReportRecorder>,
    /// Number of requests that may still be sent.
    remaining_requests: AtomicU64,
    stop: CancellationToken,
}

impl LoadState {
    fn report(&self) -> LoadReport {
        self.recorder.lock().report()
    }
}

impl LoadArgs {
    /// Exits with a failure code if any request failed, so that a Job running it fails too.
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<ExitCode> {
        let shared = Arc::new(LoadState {
            recorder: Mutex::new(ReportRecorder::new()),
            remaining_requests: AtomicU64::new(self.requests.unwrap_or(u64::MAX)),
            stop,
        });
        if let Some(port) = self.report_port {
            let listener = server::listen_on_all(port).await?;
            let reported = shared.clone();
            let handler = move |_| {
                let body = serde_json::to_vec(&reported.report()).unwrap_or_default();
                async move { Response::new(Full::new(Bytes::from(body))) }
            };
            tokio::spawn(server::serve(listener, None, CancellationToken::new(), handler));
        }
        let mut workers = JoinSet::new();
        let worker_count = u32::from(self.concurrency) * u32::try_from(self.urls.len())?;
        let period = self.rate.map(|rate| StdDuration::from_secs(1) * worker_count / rate);
        for url in &self.urls {
            for _ in 0..self.concurrency {
                let client = Client::new(url, self.request.clone(), self.reconnect)?;
                workers.spawn(run_worker(client, period, shared.clone()));
            }
        }
        let monitor_task = tokio::spawn(log_progress_until_done(
            self.duration.map(Duration::as_std),
            self.until_file,
            shared.clone(),
        ));
        while workers.join_next().await.is_some() {}
        monitor_task.abort();
        let report = shared.report();
        print_result(&serde_json::to_string(&report)?)?;
        Ok(if report.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

async fn run_worker(mut client: Client, period: Option<StdDuration>, shared: Arc<LoadState>) {
    let mut ticks = period.map(|period| {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    });
    while !shared.stop.is_cancelled() && try_decrement(&shared.remaining_requests) {
        if let Some(ticks) = &mut ticks {
            ticks.tick().await;
        }
        let started_at = Instant::now();
        let response = client.send().await;
        let failed = response.is_err();
        {
            let mut recorder = shared.recorder.lock();
            match response {
                Ok((status, body)) => recorder.record_response(status, &body, started_at.elapsed()),
                Err(error) => recorder.record_failure(format!("{error:#}")),
            }
        }
        if failed {
            sleep(FAILURE_BACKOFF).await;
        }
    }
}

fn try_decrement(remaining: &AtomicU64) -> bool {
    remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(1)).is_ok()
}

/// Stops the load when the duration elapses or the file appears, and logs progress periodically.
async fn log_progress_until_done(
    duration: Option<StdDuration>,
    until_file: Option<PathBuf>,
    shared: Arc<LoadState>,
) {
    let started_at = Instant::now();
    let mut last_progress_at = started_at;
    loop {
        sleep(duration.map_or(FILE_POLL_INTERVAL, |total| {
            total.saturating_sub(started_at.elapsed()).min(FILE_POLL_INTERVAL)
        }))
        .await;
        if last_progress_at.elapsed() >= PROGRESS_INTERVAL {
            last_progress_at = Instant::now();
            let report = shared.report();
            log_progress(&format!(
                "{} requests, {} failed, by backend {:?}",
                report.requests, report.failed, report.backends
            ));
        }
        let expired = duration.is_some_and(|total| started_at.elapsed() >= total);
        if expired || until_file.as_deref().is_some_and(|file| file.exists()) {
            return shared.stop.cancel();
        }
    }
}
