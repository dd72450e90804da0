//! `sidecar tap`: prints the requests of a running sidecar until the reader of its output is gone.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::{fd::AsFd, unix::net::UnixStream},
    path::PathBuf,
    sync::mpsc::{self, SyncSender},
    thread,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use clap::Args;
use sidecar_core::{flags::duration, telemetry::tap::TapFilter};
use tokio::{io::Interest, net::unix::pipe};

use crate::runtime::{hooks, tap::STARTED_NOTICE};

pub(super) const EXAMPLES: &str = "Examples:
  sidecar tap --state-dir /var/run/sidecar
  sidecar tap --state-dir /var/run/sidecar --path /api --status 500-599";

#[derive(Debug, Args)]
pub(super) struct TapArgs {
    /// State directory of the sidecar
    #[arg(long, value_name = "DIR")]
    state_dir: PathBuf,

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
        let stream = hooks::start_tap(&self.state_dir, &self.filter)?;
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

/// Copies requests to stdout and notices to stderr.
fn print_lines(stream: UnixStream) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).context("the sidecar did not start the tap")?;
    ensure!(line == STARTED_NOTICE, "the sidecar did not start the tap: {}", line.trim());
    stream.get_ref().set_read_timeout(None)?;
    while line.ends_with('\n') {
        match line.starts_with('{') {
            true => io::stdout().write_all(line.as_bytes())?,
            false => io::stderr().write_all(line.as_bytes())?,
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
