//! Signals a process by name, after checking in `/proc` that it handles the signal. The kernel enforces
//! permissions.
//!
//! A signal kills a program that has no handler yet, so a process that is still starting is never signaled. A
//! process that started after the file was replaced needs no signal, because it reads the new file at
//! startup. For an older process, the notification is retried until it has installed a handler.

use std::{
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use crds::config::ReloadSignal;
use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, Signal, geteuid, kill_process, pidfd_open, pidfd_send_signal},
};
use sidecar_base::watched_file;

use super::processes::{
    ProcessInfo, find_processes_by_name, select_signal_targets, start_ticks_for_process_age,
};

/// Minimum age of a process before it is signaled. Some runtimes, such as Go's, catch every signal at startup
/// and exit if one arrives before the program installs its own handler.
const MIN_PROCESS_AGE: Duration = Duration::from_secs(2);

/// Maximum size of a PID file.
const MAX_PID_FILE_BYTES: u64 = 32;

/// How long to wait before checking again whether a process blocks the signal. A process blocks signals
/// briefly while it spawns a child. If it still blocks the signal after this delay, it is assumed to receive
/// signals synchronously.
const BLOCKED_SIGNAL_RECHECK_DELAY: Duration = Duration::from_millis(50);

const AMBIGUOUS_NAME_WARNING: &str = "multiple processes have this name; signaling the oldest. Set reload.pidFile to select one, or notify by HTTP request";

/// The reason why a signal was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum SignalError {
    #[error("no process named {0:?} found; check the name, and in a pod set shareProcessNamespace: true")]
    NoProcess(String),
    #[error(
        "process {pid} ({name}) has no handler for {signal} and would be killed by it; unless it is \
         still starting, configure the signal that it reloads on"
    )]
    NotHandled { pid: i32, name: String, signal: &'static str },
    #[error(
        "process {pid} ({name}) runs as user {process_uid}, but the sidecar runs as {sidecar_uid}; run both as the same user"
    )]
    PermissionDenied { pid: i32, name: String, process_uid: u32, sidecar_uid: u32 },
    #[error("failed to read the PID of process {name:?} from {} ({source}); check reload.pidFile and the file's permissions", path.display())]
    PidFile { name: String, path: PathBuf, source: io::Error },
    #[error("failed to signal process {0} ({1})")]
    Failed(i32, io::Error),
}

impl SignalError {
    /// Returns whether the process is not running.
    pub(super) fn is_not_running(&self) -> bool {
        match self {
            Self::NoProcess(_) => true,
            Self::PidFile { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }
}

/// The process to signal after a file has been replaced.
pub(super) struct SignalTarget {
    signal: ReloadSignal,
    name: String,
    /// File containing the PID of the target process.
    pid_file: Option<PathBuf>,
    /// PID and start time of each matching process that was running when the file was replaced.
    processes_running_at_file_change: Vec<(i32, u64)>,
}

impl SignalTarget {
    /// Records the running processes called `name`. Call this after the file has been replaced.
    pub(super) fn new(signal: ReloadSignal, name: &str, pid_file: Option<PathBuf>) -> Self {
        let running = find_processes_by_name(Path::new("/proc"), name);
        let running_at_change = running.iter().map(|process| (process.pid, process.start_time)).collect();
        Self { signal, name: name.to_owned(), pid_file, processes_running_at_file_change: running_at_change }
    }

    /// Sends the signal, unless the process started after the change and has already read the new file.
    pub(super) fn notify(&self) -> Result<(), SignalError> {
        self.signal_if_older_than(MIN_PROCESS_AGE)
    }

    fn signal_if_older_than(&self, min_age: Duration) -> Result<(), SignalError> {
        let proc = Path::new("/proc");
        let own_uid = geteuid().as_raw();
        let mut processes = find_processes_by_name(proc, &self.name);
        if let Some(pid) = self.read_pid_file()? {
            processes.retain(|process| process.pid == pid);
        }
        let (signal, signal_name) = match self.signal {
            ReloadSignal::Hup => (Signal::HUP, "HUP"),
            ReloadSignal::Usr1 => (Signal::USR1, "USR1"),
            ReloadSignal::Usr2 => (Signal::USR2, "USR2"),
        };
        let not_handled = |process: &ProcessInfo| SignalError::NotHandled {
            pid: process.pid,
            name: self.name.clone(),
            signal: signal_name,
        };
        let selected =
            select_signal_targets(&processes, signal, start_ticks_for_process_age(proc, min_age), own_uid);
        let outdated: Vec<&ProcessInfo> =
            selected.iter().copied().filter(|process| self.was_running_at_file_change(process)).collect();
        let process = match outdated.iter().copied().min_by_key(|process| (process.start_time, process.pid)) {
            Some(oldest) => {
                if outdated.len() > 1 {
                    let pids: Vec<i32> = outdated.iter().map(|process| process.pid).collect();
                    tracing::warn!(name = self.name, ?pids, pid = oldest.pid, "{AMBIGUOUS_NAME_WARNING}");
                }
                oldest
            }
            None if !selected.is_empty() => return Ok(()),
            None if processes.is_empty() => return Err(SignalError::NoProcess(self.name.clone())),
            None => match processes.iter().find(|process| self.was_running_at_file_change(process)) {
                Some(starting) => return Err(not_handled(starting)),
                None => return Ok(()),
            },
        };
        match send_signal(proc, process, signal) {
            // If the process has exited in the meantime, it needs no signal: it reads the new file when it
            // restarts.
            Ok(true) | Err(Errno::SRCH) => Ok(()),
            Ok(false) => Err(not_handled(process)),
            Err(Errno::PERM) => Err(SignalError::PermissionDenied {
                pid: process.pid,
                name: self.name.clone(),
                process_uid: process.uids[1],
                sidecar_uid: own_uid,
            }),
            Err(error) => Err(SignalError::Failed(process.pid, error.into())),
        }
    }

    /// Reads the target PID from the PID file, if one is configured.
    fn read_pid_file(&self) -> Result<Option<i32>, SignalError> {
        let Some(path) = &self.pid_file else { return Ok(None) };
        let pid = watched_file::read_limited(path, MAX_PID_FILE_BYTES).and_then(|text| {
            let pid = str::from_utf8(&text).ok().and_then(|text| text.trim().parse().ok());
            pid.ok_or_else(|| io::Error::other("file does not contain a PID"))
        });
        pid.map(Some).map_err(|source| SignalError::PidFile {
            name: self.name.clone(),
            path: path.clone(),
            source,
        })
    }

    fn was_running_at_file_change(&self, process: &ProcessInfo) -> bool {
        self.processes_running_at_file_change.contains(&(process.pid, process.start_time))
    }
}

/// Sends `signal` to `process`. Returns `false`, without sending, if the process turns out not to handle it.
fn send_signal(proc: &Path, process: &ProcessInfo, signal: Signal) -> rustix::io::Result<bool> {
    let Some(pid) = Pid::from_raw(process.pid) else { return Err(Errno::SRCH) };
    // A pidfd guards against PID reuse, but is unavailable on old kernels and in restricted containers.
    let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(Errno::SRCH) => return Err(Errno::SRCH),
        pidfd => pidfd.ok(),
    };
    if !process.catches_signal(signal) {
        thread::sleep(BLOCKED_SIGNAL_RECHECK_DELAY);
    }
    let current = ProcessInfo::read(proc, process.pid).map(|(_, current)| current);
    let current = current.filter(|current| current.start_time == process.start_time).ok_or(Errno::SRCH)?;
    if !current.handles_signal(signal) {
        return Ok(false);
    }
    match pidfd {
        Some(pidfd) => pidfd_send_signal(pidfd, signal)?,
        None => kill_process(pid, signal)?,
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::Read as _,
        os::unix::fs::symlink,
        process::{Child, Command, Stdio},
    };

    use super::*;

    /// Spawns a shell under a unique process name and waits for its first byte of output.
    fn spawn_named_shell(directory: &Path, script: &str) -> (String, Child) {
        let name = format!("r{:x}", fastrand::u32(..) | 1 << 31);
        let program = directory.join(&name);
        symlink("/bin/sh", &program).unwrap();
        (name, spawn_script(&program, script))
    }

    fn spawn_script(program: &Path, script: &str) -> Child {
        let mut child = Command::new(program)
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        child
    }

    #[test]
    fn signals_process_only_with_handler() {
        let directory = tempfile::tempdir().unwrap();
        let error = SignalTarget::new(ReloadSignal::Usr1, "r-none", None).notify().unwrap_err().to_string();
        assert!(error.contains("r-none") && error.contains("shareProcessNamespace"), "{error}");

        let handler = "trap 'kill $!; exit 7' USR1; sleep 600 & printf 2; wait";
        let (name, mut child) = spawn_named_shell(directory.path(), &format!("printf 1; read go; {handler}"));
        let target = SignalTarget::new(ReloadSignal::Usr1, &name, None);
        let error = target.signal_if_older_than(Duration::ZERO).unwrap_err();
        assert!(matches!(error, SignalError::NotHandled { .. }), "{error}");
        assert!(child.try_wait().unwrap().is_none(), "process should still be running");
        child.kill().unwrap();
        child.wait().unwrap();

        let (name, mut child) = spawn_named_shell(directory.path(), handler);
        let target = SignalTarget::new(ReloadSignal::Usr1, &name, None);
        target.signal_if_older_than(Duration::ZERO).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(7));
    }

    #[test]
    fn skips_process_started_after_change() {
        let directory = tempfile::tempdir().unwrap();
        let (name, mut child) =
            spawn_named_shell(directory.path(), "trap 'exit 7' USR1; printf 1; read end; exit 0");
        let target = SignalTarget {
            signal: ReloadSignal::Usr1,
            name,
            pid_file: None,
            processes_running_at_file_change: Vec::new(),
        };
        target.signal_if_older_than(Duration::ZERO).unwrap();
        assert!(child.try_wait().unwrap().is_none());
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn pid_file_selects_among_instances() {
        let directory = tempfile::tempdir().unwrap();
        let script = "trap 'exit 7' USR1; printf 1; read end; exit 0";
        let (name, mut first) = spawn_named_shell(directory.path(), script);
        let mut second = spawn_script(&directory.path().join(&name), script);
        let pid_file = directory.path().join("pid");
        let target = SignalTarget::new(ReloadSignal::Usr1, &name, Some(pid_file.clone()));
        assert!(
            target.signal_if_older_than(Duration::ZERO).unwrap_err().is_not_running(),
            "a missing PID file means not running"
        );
        fs::write(&pid_file, format!("{}\n", second.id())).unwrap();
        target.signal_if_older_than(Duration::ZERO).unwrap();
        assert_eq!(second.wait().unwrap().code(), Some(7));
        assert!(first.try_wait().unwrap().is_none());

        let mut third = spawn_script(&directory.path().join(&name), script);
        SignalTarget::new(ReloadSignal::Usr1, &name, None).signal_if_older_than(Duration::ZERO).unwrap();
        assert_eq!(
            first.wait().unwrap().code(),
            Some(7),
            "the oldest process is signaled without a PID file"
        );
        assert!(third.try_wait().unwrap().is_none());
        third.kill().unwrap();
        third.wait().unwrap();
    }
}
