//! Runs a user-supplied check command on new content. The command must exit with code 0 within the timeout.

use std::{
    ffi::OsString,
    io::{self, PipeWriter},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};
use sidecar_base::problem::Problem;
use tokio_util::sync::CancellationToken;

/// Maximum run time of the user's validation command. The command only reads one file, so it should finish
/// quickly.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The placeholder for the path of the new content.
const PATH_PLACEHOLDER: &str = "{}";

/// Runs the command to completion. Its output goes to stderr, alongside the log.
pub(super) fn run(command: &[String], content_path: &Path, stop: &CancellationToken) -> Result<(), Problem> {
    let Some((program, arguments)) = command.split_first() else { return Ok(()) };
    let spawn_error =
        |error| Problem::new(format!("failed to run check command {program:?} ({error})"), "check its name");
    let output = forward_to_stderr().map_err(spawn_error)?;
    let mut child = Command::new(program)
        .args(arguments.iter().map(|argument| substitute_path(argument, content_path)))
        .stdin(Stdio::null())
        .stdout(output.try_clone().map_err(spawn_error)?)
        .stderr(output)
        // Use a separate process group, so that child processes are killed too.
        .process_group(0)
        .spawn()
        .map_err(spawn_error)?;
    let started_at = Instant::now();
    let error = loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return Ok(()),
            Ok(Some(status)) => {
                let message = format!("check command {program:?} failed ({status})");
                return Err(Problem::new(message, "see its output in the sidecar's log"));
            }
            Ok(None) if stop.is_cancelled() => {
                break Problem::new("check command was canceled because the file is no longer managed", "");
            }
            Ok(None) if started_at.elapsed() < COMMAND_TIMEOUT => thread::sleep(EXIT_POLL_INTERVAL),
            Ok(None) => {
                let limit = COMMAND_TIMEOUT.as_secs();
                let message = format!("check command {program:?} timed out after {limit} s and was killed");
                break Problem::new(message, "use a faster command");
            }
            Err(error) => break spawn_error(error),
        }
    };
    kill_group(&mut child);
    Err(error)
}

/// Returns a pipe whose contents are escaped and copied to stderr. A command often quotes the content that it
/// rejects.
fn forward_to_stderr() -> io::Result<PipeWriter> {
    let (mut reader, writer) = io::pipe()?;
    thread::Builder::new().spawn(move || io::copy(&mut reader, &mut terminal_output::stderr()))?;
    Ok(writer)
}

/// Returns whether the path placeholder is embedded in a longer argument, such as a shell script.
pub(super) fn has_embedded_path_placeholder(command: &[String]) -> bool {
    command.iter().skip(1).any(|argument| argument != PATH_PLACEHOLDER && argument.contains(PATH_PLACEHOLDER))
}

fn substitute_path(argument: &str, content_path: &Path) -> OsString {
    let mut parts = argument.split(PATH_PLACEHOLDER);
    let mut result = OsString::from(parts.next().unwrap_or_default());
    for part in parts {
        result.push(content_path);
        result.push(part);
    }
    result
}

fn kill_group(child: &mut Child) {
    if let Some(group) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        // The process may have just exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = child.wait();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, stop: &CancellationToken) -> Result<(), String> {
        let command = ["sh", "-c", script, "{}", "at={}"].map(str::to_owned);
        super::run(&command, Path::new("/a b"), stop).map_err(|error| error.to_string())
    }

    #[test]
    fn passes_path_and_checks_exit_code() {
        let stop = CancellationToken::new();
        assert_eq!(run("test \"$0\" = '/a b' && test \"$1\" = 'at=/a b'", &stop), Ok(()));
        assert!(run("exit 3", &stop).unwrap_err().contains("exit status: 3"));
        assert!(run("kill -9 $$", &stop).unwrap_err().contains("signal: 9"));
        let missing = super::run(&["/nowhere".to_owned()], Path::new(""), &stop);
        assert!(missing.unwrap_err().to_string().contains("failed to run"));
    }

    #[test]
    fn cancellation_kills_process_group() {
        let stop = CancellationToken::new();
        let directory = tempfile::tempdir().unwrap();
        let pid_file = directory.path().join("begun");
        let script = format!("sleep 600 & echo $! > {0}.new; mv {0}.new {0}; wait", pid_file.display());
        thread::scope(|scope| {
            let running = scope.spawn(|| run(&script, &stop));
            while !pid_file.exists() {
                thread::yield_now();
            }
            stop.cancel();
            assert!(running.join().unwrap().unwrap_err().contains("no longer managed"));
        });
        let pid = std::fs::read_to_string(pid_file).unwrap();
        let path = format!("/proc/{}/stat", pid.trim());
        // Treat a zombie as exited: nothing reaps it in a container without an init process.
        while std::fs::read_to_string(&path).is_ok_and(|state| !state.contains(") Z ")) {
            thread::yield_now();
        }
    }
}
