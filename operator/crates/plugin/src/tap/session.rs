//! Runs `sidecar tap` in several pods through `kubectl exec`, and merges their output.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    thread,
    time::{Duration, Instant},
};

use crds::names::{SIDECAR_CONTAINER, volumes::STATE_PATH};
use operator_injection::sidecar_report::sanitize;

use super::{MAX_PODS, TapError};
use crate::cluster::connection::ConnectionArgs;

const QUEUE_CAPACITY: usize = 256;
/// Lines are split at this length, which no access log line reaches.
const MAX_LINE_BYTES: u64 = 64 << 10;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The command in the pod exits if it receives no heartbeat for this long.
const HEARTBEAT_TIMEOUT_FLAG: &str = "--heartbeat-timeout=30s";

/// The running taps, which end on drop.
pub(crate) struct TapSession {
    pub(crate) lines: Receiver<PodLine>,
    _processes: Vec<ExecProcess>,
}

/// A request as JSON, or a notice from the sidecar or from kubectl.
pub(crate) struct PodLine {
    pub(crate) pod: String,
    pub(crate) text: String,
}

/// A `kubectl exec` process, which is killed on drop.
struct ExecProcess(Child);

impl TapSession {
    /// Taps the first [`MAX_PODS`] pods.
    pub(crate) fn start(
        flags: &ConnectionArgs,
        namespace: &str,
        pods: &[String],
        filter_flags: &[String],
    ) -> io::Result<Self> {
        let (sender, lines) = mpsc::sync_channel(QUEUE_CAPACITY);
        let mut processes = Vec::new();
        for pod in pods.iter().take(MAX_PODS) {
            let mut kubectl = Command::new("kubectl");
            kubectl.args(["exec", "-i", "-n", namespace, pod, "-c", SIDECAR_CONTAINER]);
            kubectl.args(flags.to_kubectl_flags());
            kubectl.args(["--", "/sidecar", "tap", "--state-dir", STATE_PATH, HEARTBEAT_TIMEOUT_FLAG]);
            kubectl.args(filter_flags);
            processes.push(ExecProcess::spawn(kubectl, pod, &sender)?);
        }
        Ok(Self { lines, _processes: processes })
    }

    /// Waits for a line. Returns `None` once `deadline` has passed.
    pub(crate) fn next_line_before(&self, deadline: Instant) -> Result<Option<PodLine>, TapError> {
        let Some(timeout) = deadline.checked_duration_since(Instant::now()) else { return Ok(None) };
        match self.lines.recv_timeout(timeout) {
            Err(RecvTimeoutError::Disconnected) => Err(TapError::Ended),
            result => Ok(result.ok()),
        }
    }
}

impl PodLine {
    pub(crate) fn is_start_notice(&self) -> bool {
        self.text == "tap started"
    }

    pub(crate) fn write_notice(&self, mut notes: impl Write) -> io::Result<()> {
        writeln!(notes, "{}: {}", self.pod, sanitize(&self.text))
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
