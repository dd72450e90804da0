//! `kubectl sidecar tap`: streams the requests of a workload's sidecars. It runs `kubectl exec` for each pod,
//! so the user needs exec permission.

mod line;
#[cfg(test)]
mod tests;

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use crds::{
    names::{SIDECAR_CONTAINER, volumes::STATE_PATH},
    units::StatusRange,
};

use super::{
    TargetArgs,
    cluster::{
        connection::{self, ConnectionArgs},
        error::ClusterError,
        target::{ResourceKind, Target},
    },
};
use crate::sidecars::sanitize;

/// Maximum number of pods to tap, each of which needs a kubectl process.
const MAX_PODS: usize = 16;
const QUEUE_CAPACITY: usize = 256;
/// Lines are split at this length, which no access log line reaches.
const MAX_LINE_BYTES: u64 = 64 << 10;
/// Time allowed for the first tap to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The command in the pod exits if it receives no heartbeat for this long.
const HEARTBEAT_TIMEOUT_FLAG: &str = "--heartbeat-timeout=30s";

/// An error tapping sidecars.
#[derive(Debug, thiserror::Error)]
pub enum TapError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("failed to run kubectl: add it to your PATH")]
    Kubectl(#[source] io::Error),
    #[error("no tap started within {} s: check that `kubectl exec` works for the pod", START_TIMEOUT.as_secs())]
    StartTimeout,
    #[error("no pod is being tapped any more")]
    Ended,
    #[error("failed to write output")]
    Write(#[from] io::Error),
}

/// Arguments of `kubectl sidecar tap`.
#[derive(Debug, Clone, Args)]
pub struct TapArgs {
    #[command(flatten)]
    target: TargetArgs,

    /// Only requests to this mesh Service or listener; `inbound` selects the mesh's calls to the tapped pods
    #[arg(long, value_name = "[NAMESPACE/]NAME[:PORT]", value_parser = |text: &str| parse_name(text, "svc/"))]
    to: Option<String>,

    /// Only requests from this ServiceAccount, which requires mutual TLS
    #[arg(long, value_name = "[NAMESPACE/]NAME", value_parser = |text: &str| parse_name(text, "sa/"))]
    from: Option<String>,

    /// Only requests whose path starts with this prefix; the query is ignored
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,

    /// Only requests with this HTTP method
    #[arg(long, value_name = "METHOD")]
    method: Option<String>,

    /// Only these statuses or ranges, such as 404,500-599; a gRPC status counts as its HTTP equivalent
    #[arg(long, value_name = "STATUS", value_delimiter = ',')]
    status: Vec<StatusRange>,

    /// Only requests with a status of 400 or above, or without a complete response
    #[arg(long)]
    errors: bool,

    /// Output format; json has all fields of the access log
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    format: TapFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum TapFormat {
    Text,
    Json,
}

/// A `kubectl exec` process, which is killed on drop.
struct ExecProcess(Child);

/// A line of either output of an [`ExecProcess`].
struct PodLine {
    pod: String,
    text: String,
}

/// Prints requests until the user interrupts or all taps have ended. This blocks the calling thread.
pub async fn tap(
    args: &TapArgs,
    flags: &ConnectionArgs,
    out: impl Write,
    mut notes: impl Write,
) -> Result<(), TapError> {
    let target = Target::parse(&args.target.reference)?;
    let connection = connection::connect(flags).map_err(ClusterError::from)?;
    let (pods, _) = target.list_injected_pods(&connection, flags).await?;
    if pods.len() > MAX_PODS {
        writeln!(notes, "Found {} pods, tapping {MAX_PODS} of them", pods.len())?;
    }
    let (sender, lines) = mpsc::sync_channel(QUEUE_CAPACITY);
    let mut processes = Vec::new();
    for pod in pods.iter().take(MAX_PODS) {
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["exec", "-i", "-n", &connection.namespace, pod, "-c", SIDECAR_CONTAINER]);
        kubectl.args(flags.to_kubectl_flags());
        kubectl.args(["--", "/sidecar", "tap", "--state-dir", STATE_PATH, HEARTBEAT_TIMEOUT_FLAG]);
        kubectl.args(args.to_filter_flags());
        processes.push(ExecProcess::spawn(kubectl, pod, &sender).map_err(TapError::Kubectl)?);
    }
    drop(sender);
    print_lines(&lines, args.format, out, notes)
}

fn print_lines(
    lines: &Receiver<PodLine>,
    format: TapFormat,
    mut out: impl Write,
    mut notes: impl Write,
) -> Result<(), TapError> {
    let mut start_deadline = Some(Instant::now() + START_TIMEOUT);
    loop {
        let timeout = start_deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        let PodLine { pod, text } = lines.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => TapError::StartTimeout,
            RecvTimeoutError::Disconnected => TapError::Ended,
        })?;
        if text == "tap started" {
            start_deadline = None;
        }
        match line::format_request(&pod, &text, format) {
            Some(request) => writeln!(out, "{request}")?,
            None if text.contains("unrecognized subcommand") => {
                writeln!(notes, "{pod}: the sidecar is an older version without `tap`: restart the pod")?;
            }
            None => writeln!(notes, "{pod}: {}", sanitize(&text))?,
        }
    }
}

impl TapArgs {
    /// Returns the flags that make the sidecar filter, so that a rare request is not lost among the others.
    fn to_filter_flags(&self) -> Vec<String> {
        let values = [("to", &self.to), ("from", &self.from), ("path", &self.path), ("method", &self.method)];
        let flags =
            values.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?)));
        let statuses = self.status.iter().map(|range| format!("--status={range}"));
        flags.chain(statuses).chain(self.errors.then(|| "--errors".to_owned())).collect()
    }
}

/// Removes an optional type `prefix`, and rejects workloads, which would silently match nothing.
fn parse_name(text: &str, prefix: &str) -> Result<String, String> {
    match text.split_once('/').and_then(|(spelling, name)| Some((ResourceKind::find(spelling)?.kind, name))) {
        Some(("Service", name)) if prefix == "svc/" => Ok(name.to_owned()),
        Some((kind, _)) => Err(format!("requests cannot be selected by {kind}; use {prefix}NAME")),
        None => Ok(text.strip_prefix(prefix).unwrap_or(text).to_owned()),
    }
}

impl ExecProcess {
    /// Starts `command`, sends its output to `lines`, and writes heartbeats to its input.
    fn spawn(mut command: Command, pod: &str, lines: &SyncSender<PodLine>) -> io::Result<Self> {
        let mut process =
            Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?);
        let Child { stdin, stdout, stderr, .. } = &mut process.0;
        stdout.take().map(|output| forward_lines(output, pod.to_owned(), lines.clone())).transpose()?;
        stderr.take().map(|output| forward_lines(output, pod.to_owned(), lines.clone())).transpose()?;
        if let Some(mut stdin) = stdin.take() {
            thread::Builder::new().spawn(move || {
                while stdin.write_all(b"\n").is_ok() {
                    thread::sleep(HEARTBEAT_INTERVAL);
                }
            })?;
        }
        Ok(process)
    }
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        // An error only means that the process has already exited.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn forward_lines(
    output: impl Read + Send + 'static,
    pod: String,
    lines: SyncSender<PodLine>,
) -> io::Result<()> {
    let mut output = BufReader::new(output);
    let forward = move || {
        let mut line = Vec::new();
        while matches!(output.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line), Ok(1..)) {
            let text = String::from_utf8_lossy(&line).trim_end().to_owned();
            if !text.is_empty() && lines.send(PodLine { pod: pod.clone(), text }).is_err() {
                return;
            }
            line.clear();
        }
    };
    thread::Builder::new().spawn(forward).map(drop)
}
