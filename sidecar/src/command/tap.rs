//! `sidecar tap`: prints the requests of a running sidecar until the reader of its output is gone.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::{fd::AsFd, unix::net::UnixStream},
    path::PathBuf,
    sync::mpsc::{self, SyncSender},
    thread,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use sidecar_core::{flags::duration, telemetry::tap::TapFilter};
use tokio::{io::Interest, net::unix::pipe};

use crate::runtime::{hooks, process_socket, tap::STARTED_NOTICE};

const START_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const EXAMPLES: &str = "Examples:
  sidecar tap
  sidecar tap --pid 4242 --errors
  sidecar tap --state-dir /var/run/sidecar --path /api --status 500-599";

#[derive(Debug, Args)]
pub(super) struct TapArgs {
    /// State directory of the sidecar, if it has one
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,

    /// Process ID of a sidecar without a state directory, such as `sidecar balance` or `sidecar login`
    /// [default: the only one that is running]
    #[arg(long, value_name = "PID", conflicts_with = "state_dir")]
    pid: Option<u32>,

    #[command(flatten)]
    filter: TapFilter,

    /// Exit if standard input is closed or silent for this long. `kubectl sidecar tap` sets this, because a
    /// container runtime keeps reading a command's output after its client has disconnected
    #[arg(long, hide = true, value_name = "DURATION", value_parser = duration::parse)]
    heartbeat_timeout: Option<Duration>,
}

enum TapEvent {
    Heartbeat,
    Finished(anyhow::Result<()>),
}

/// A blocking operation. It returns the result of the command, or `None` if the command continues.
type TapTask = Box<dyn FnOnce(&SyncSender<TapEvent>) -> Option<anyhow::Result<()>> + Send>;

impl TapArgs {
    /// Runs each blocking operation on its own thread, and returns as soon as one of them finishes.
    pub(super) fn execute(self) -> anyhow::Result<()> {
        let mut stream = match &self.state_dir {
            Some(directory) => hooks::connect_tap(directory)?,
            None => connect_to_process(self.pid.map_or_else(find_only_process, Ok)?)?,
        };
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        stream.set_write_timeout(Some(START_TIMEOUT))?;
        // A sidecar that rejects the tap may already have closed the socket. Its reason can still be read.
        let _ = writeln!(stream, "{}", serde_json::to_string(&self.filter)?);
        let (sender, events) = mpsc::sync_channel(1);
        let spawn = |task: TapTask| {
            let sender = sender.clone();
            let run = move || task(&sender).map(|result| sender.send(TapEvent::Finished(result)).is_ok());
            thread::Builder::new().spawn(run).context("failed to start a thread")
        };
        spawn(Box::new(|_| Some(print_lines(stream))))?;
        // A file cannot be watched, and has no reader that could go away.
        spawn(Box::new(|_| wait_for_closed_stdout().ok().map(Ok)))?;
        if self.heartbeat_timeout.is_some() {
            spawn(Box::new(|sender| {
                while matches!(io::stdin().read(&mut [0]), Ok(1)) && sender.send(TapEvent::Heartbeat).is_ok()
                {
                }
                Some(Ok(()))
            }))?;
        }
        loop {
            let event = events.recv_timeout(self.heartbeat_timeout.unwrap_or(Duration::MAX));
            if let TapEvent::Finished(result) = event.context("the client stopped sending heartbeats")? {
                return result;
            }
        }
    }
}

fn find_only_process() -> anyhow::Result<u32> {
    let pids = process_socket::list_processes().context("failed to look for a sidecar; pass --pid")?;
    let names: Vec<String> = pids.iter().map(u32::to_string).collect();
    ensure!(pids.len() <= 1, "several sidecars are running; pass --pid with one of {}", names.join(", "));
    pids.first().copied().context("found no running sidecar; if it has a state directory, pass --state-dir")
}

fn connect_to_process(pid: u32) -> anyhow::Result<UnixStream> {
    process_socket::connect(pid).map_err(|error| {
        anyhow!("failed to reach a sidecar in process {pid} ({error}); if it has a state directory, pass --state-dir")
    })
}

/// Copies requests to stdout and notices to stderr.
fn print_lines(stream: UnixStream) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).context("the sidecar did not start the tap")?;
    ensure!(line == STARTED_NOTICE, "the sidecar did not start the tap: {}", line.trim());
    stream.get_ref().set_read_timeout(None)?;
    while line.ends_with('\n') {
        match line.starts_with('{') {
            true => terminal_output::stdout().write_all(line.as_bytes())?,
            false => terminal_output::stderr().write_all(line.as_bytes())?,
        }
        line.clear();
        stream.read_line(&mut line).context("failed to read from the sidecar")?;
    }
    bail!("the sidecar ended the tap, because it is stopping or the output was not read")
}

/// Returns when the other end of stdout is closed. Without traffic, no failed write would reveal that.
fn wait_for_closed_stdout() -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        // The unchecked constructor leaves stdout in blocking mode.
        let stdout = pipe::Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
        stdout.ready(Interest::ERROR).await.map(drop)
    })
}
