//! `kubectl sidecar stat --by path`: taps a workload for a while, and adds up its requests.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    time::{Duration, Instant},
};

use operator_diagnosis::traffic::{PathTable, PathTraffic};
use serde::Serialize;

use super::{Result, ScopeArgs, table::Table};
use crate::{
    cluster::connection::{Connection, ConnectionArgs},
    output::{Printable, format_latency, format_names},
    tap::{START_TIMEOUT, TapError, TapSession, select_pods},
};

const DEFAULT_WINDOW: crds::units::Duration = crds::units::Duration::from_secs(10);
/// After a tap has started, the next one must start within this time to be counted.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(super) struct PathList {
    items: Vec<PathTraffic>,
    /// The pods whose requests were counted.
    pods: BTreeSet<String>,
    #[serde(skip)]
    max_width: Option<usize>,
}

impl PathList {
    /// Blocks the calling thread until the window has ended.
    pub(super) async fn measure(
        args: &ScopeArgs,
        connection: &Connection,
        flags: &ConnectionArgs,
        max_width: Option<usize>,
        mut notes: impl Write,
    ) -> Result<Self> {
        let selected =
            select_pods(&args.full_reference().unwrap_or_default(), connection, flags, &mut notes).await?;
        let session =
            TapSession::start(flags, &connection.namespace, &selected, &[]).map_err(TapError::Kubectl)?;
        let pods = wait_for_taps(&session, &selected, &mut notes)?;
        let window = args.window.unwrap_or(DEFAULT_WINDOW);
        writeln!(notes, "Measuring for {window}...")?;
        let started_at = Instant::now();
        let mut table = PathTable::default();
        while let Some(line) = session.next_line_before(started_at + window.as_std())? {
            if pods.contains(&line.pod) && !table.record(&line.text) {
                line.write_notice(&mut notes)?;
            }
        }
        Ok(Self { items: table.summarize(started_at.elapsed().as_secs_f64()), pods, max_width })
    }
}

/// Returns the pods whose taps have started. Discards the requests until then, so that all cover the same time.
fn wait_for_taps(
    session: &TapSession,
    pods: &[String],
    mut notes: impl Write,
) -> Result<BTreeSet<String>, TapError> {
    let mut started = BTreeSet::new();
    let mut deadline = Instant::now() + START_TIMEOUT;
    while started.len() < pods.len()
        && let Some(line) = session.next_line_before(deadline)?
    {
        if line.is_start_notice() {
            started.insert(line.pod);
            deadline = Instant::now() + STRAGGLER_TIMEOUT;
        } else if !line.text.starts_with('{') {
            line.write_notice(&mut notes)?;
        }
    }
    (!started.is_empty()).ok_or(TapError::StartTimeout)?;
    if let Some(names) = format_names(pods.iter().filter(|pod| !started.contains(*pod))) {
        writeln!(notes, "warning: the requests of {names} are not counted, because no tap started there")?;
    }
    Ok(started)
}

impl Printable for PathList {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.items.is_empty() {
            return writeln!(out, "No requests were seen. Send some traffic, or use a longer --window.");
        }
        let rows = self.items.iter().map(|PathTraffic { to, method, path, traffic }| {
            [
                to.clone(),
                method.clone(),
                path.clone(),
                traffic.counters.requests.to_string(),
                traffic.format_success(),
                traffic.format_errors(),
                traffic.format_rate(),
                traffic.p50_seconds.map(format_latency).unwrap_or_default(),
                traffic.p95_seconds.map(format_latency).unwrap_or_default(),
                traffic.p99_seconds.map(format_latency).unwrap_or_default(),
            ]
        });
        let titles = &["TO", "METHOD", "PATH", "REQUESTS", "SUCCESS", "ERRORS", "RPS", "P50", "P95", "P99"];
        Table { titles, optional: &["P95", "REQUESTS", "P50"], max_width: self.max_width }.write(out, rows)
    }
}
