//! Commands that lifecycle hooks and users send to a running sidecar, over a Unix socket in its state
//! directory.
//! \n`leave` asks remote clients to disconnect. The preStop hook sends it, because a native sidecar gets
//! SIGTERM only after the application has exited.
//! \n`ready` is answered once the sidecar is serving. The postStart hook sends it, which delays the start of
//! the pod's next container.
//! \n`log` changes the log level. Its argument is the first letter of the level, as in `log d` for debug.
//! \n`tap` streams requests, as [`tap`] describes.

use std::{
    io::{self, Read, Write},
    os::unix::net,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use sidecar_core::telemetry::{
    log::{self, Level},
    tap::Tap,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{command_socket::CommandSocket, tap};
use crate::admin::SidecarHealth;

const HOOK_SOCKET_FILE_NAME: &str = "leave.sock";

/// A six-byte command that is sent over the hook socket, such as `ready` followed by a newline. A connection
/// that sends no command is ignored, because it may only be checking whether the socket is in use.
type HookCommand = [u8; 6];
const START_DRAIN_COMMAND: &HookCommand = b"leave\n";
const WAIT_READY_COMMAND: &HookCommand = b"ready\n";
const TAP_COMMAND: &HookCommand = b"tap  \n";
const LOG_LEVEL_COMMANDS: [(&HookCommand, Level); 5] = [
    (b"log e\n", Level::Error),
    (b"log w\n", Level::Warn),
    (b"log i\n", Level::Info),
    (b"log d\n", Level::Debug),
    (b"log t\n", Level::Trace),
];

/// Maximum number of hooks waiting concurrently for readiness. There is one per container.
const MAX_WAITING_HOOKS: usize = 16;

/// Delay between attempts to connect to a socket that does not exist yet.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Read and write timeout on both ends of the socket.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a command to the sidecar failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("failed to reach a sidecar at {path} ({source}); pass the --state-dir of a running sidecar")]
    Unreachable { path: PathBuf, source: io::Error },
    #[error("{} does not exist; pass the sidecar's --state-dir", .0.display())]
    NoStateDirectory(PathBuf),
    #[error("the sidecar rejected the command; see its log for the reason")]
    Rejected,
    #[error("the sidecar is not ready after {} s; see its log or /ready for what it is waiting on", .0.as_secs())]
    ReadinessTimeout(Duration),
}

/// Tells the sidecar using `state_dir` that its pod is terminating, and waits for the acknowledgment.
pub(crate) fn notify_pod_terminating(state_dir: &Path) -> Result<(), HookError> {
    // The sidecar acknowledges the command by closing the connection.
    send(state_dir, START_DRAIN_COMMAND, IO_TIMEOUT).map(drop).map_err(unreachable(state_dir))
}

/// Changes the log level of the sidecar using `state_dir`.
pub(crate) fn set_log_level(state_dir: &Path, level: Level) -> Result<(), HookError> {
    let command = LOG_LEVEL_COMMANDS
        .into_iter()
        .find(|(_, candidate)| *candidate == level)
        .map_or(LOG_LEVEL_COMMANDS[2].0, |(command, _)| command);
    let response_len = send(state_dir, command, IO_TIMEOUT).map_err(unreachable(state_dir))?;
    if response_len == 1 { Ok(()) } else { Err(HookError::Rejected) }
}

/// Waits until the sidecar using `state_dir` is ready. Its process does not need to have started yet.
pub(crate) fn wait_until_ready(state_dir: &Path, timeout: Duration) -> Result<(), HookError> {
    let started_at = Instant::now();
    loop {
        let remaining = timeout.saturating_sub(started_at.elapsed());
        if remaining.is_zero() {
            let missing = !state_dir.exists();
            return Err(if missing {
                HookError::NoStateDirectory(state_dir.into())
            } else {
                HookError::ReadinessTimeout(timeout)
            });
        }
        // No response arrives if the sidecar exits. It may be restarted, so keep trying.
        if matches!(send(state_dir, WAIT_READY_COMMAND, remaining), Ok(1)) {
            return Ok(());
        }
        thread::sleep(CONNECT_RETRY_INTERVAL);
    }
}

/// Returns a connection on which the sidecar using `state_dir` awaits the filter of a tap.
pub(crate) fn connect_tap(state_dir: &Path) -> Result<net::UnixStream, HookError> {
    connect_and_write(state_dir, TAP_COMMAND, IO_TIMEOUT).map_err(unreachable(state_dir))
}

fn unreachable(state_dir: &Path) -> impl FnOnce(io::Error) -> HookError {
    move |source| HookError::Unreachable { path: state_dir.join(HOOK_SOCKET_FILE_NAME), source }
}

/// Sends a command and returns the number of response bytes read.
fn send(state_dir: &Path, command: &HookCommand, read_timeout: Duration) -> io::Result<usize> {
    connect_and_write(state_dir, command, read_timeout)?.read(&mut [0])
}

fn connect_and_write(
    state_dir: &Path,
    request: &[u8],
    read_timeout: Duration,
) -> io::Result<net::UnixStream> {
    let mut stream = net::UnixStream::connect(state_dir.join(HOOK_SOCKET_FILE_NAME))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.set_read_timeout(Some(read_timeout))?;
    stream.write_all(request)?;
    Ok(stream)
}

/// Serves hook commands. Cancels `pod_terminating` when the preStop hook runs. If the socket cannot be
/// created, commands are unavailable but the sidecar keeps running.
pub(super) async fn serve(
    state_dir: PathBuf,
    pod_terminating: CancellationToken,
    health: Arc<SidecarHealth>,
    tap: Tap,
) {
    let consequence = "lifecycle hooks, `sidecar log` and `sidecar tap` will not work";
    let Some(socket) = CommandSocket::open(&state_dir.join(HOOK_SOCKET_FILE_NAME), consequence).await else {
        return;
    };
    let mut waiting = JoinSet::new();
    let mut taps = tap::TapReaders::new(tap);
    loop {
        while waiting.try_join_next().is_some() {}
        let mut stream = socket.accept().await;
        match read_command(&mut stream).await.as_ref() {
            Some(START_DRAIN_COMMAND) => pod_terminating.cancel(),
            Some(WAIT_READY_COMMAND) if waiting.len() < MAX_WAITING_HOOKS => {
                let health = Arc::clone(&health);
                waiting.spawn(async move {
                    health.wait_until_started().await;
                    // A write error only means that the client has disconnected.
                    let _ = timeout(IO_TIMEOUT, stream.write_all(b"\n")).await;
                });
            }
            Some(TAP_COMMAND) => taps.add(stream).await,
            Some(command) => {
                if let Some((_, level)) =
                    LOG_LEVEL_COMMANDS.iter().find(|(candidate, _)| *candidate == command)
                {
                    log::set_level(*level);
                    let _ = timeout(IO_TIMEOUT, stream.write_all(b"\n")).await;
                }
            }
            None => {}
        }
    }
}

async fn read_command(stream: &mut UnixStream) -> Option<HookCommand> {
    let mut command = HookCommand::default();
    timeout(IO_TIMEOUT, stream.read_exact(&mut command)).await.ok()?.ok()?;
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::LifecyclePhase;

    #[tokio::test]
    async fn wait_hook_returns_only_when_ready() {
        let directory = tempfile::tempdir().unwrap();
        let wait = |timeout| {
            let path = directory.path().to_owned();
            tokio::task::spawn_blocking(move || wait_until_ready(&path, timeout))
        };
        let early = wait(Duration::from_secs(60));
        let leave = CancellationToken::new();
        let health = Arc::new(SidecarHealth::new());
        let hooks = tokio::spawn(serve(
            directory.path().to_owned(),
            leave.clone(),
            Arc::clone(&health),
            Tap::default(),
        ));
        let error = wait(CONNECT_RETRY_INTERVAL * 3).await.unwrap().unwrap_err().to_string();
        assert!(error.contains("is not ready"), "{error}");
        assert!(!early.is_finished());
        health.set_phase(LifecyclePhase::Started);
        early.await.unwrap().unwrap();
        assert!(!leave.is_cancelled());
        hooks.abort();
    }

    #[tokio::test]
    async fn changes_log_level_at_runtime() {
        log::init(Level::Info, None);
        let directory = tempfile::tempdir().unwrap();
        let leave = CancellationToken::new();
        let health = Arc::new(SidecarHealth::new());
        health.set_phase(LifecyclePhase::Started);
        let hooks = tokio::spawn(serve(directory.path().to_owned(), leave.clone(), health, Tap::default()));
        for level in [Level::Debug, Level::Info] {
            let path = directory.path().to_owned();
            let set = move || wait_until_ready(&path, IO_TIMEOUT).and_then(|()| set_log_level(&path, level));
            tokio::task::spawn_blocking(set).await.unwrap().unwrap();
            assert_eq!(tracing::enabled!(tracing::Level::DEBUG), level == Level::Debug);
        }
        assert!(!leave.is_cancelled());
        hooks.abort();
    }
}
