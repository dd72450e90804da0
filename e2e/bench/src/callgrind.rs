//! Counts the instructions that a process executes in user space.

use std::{ffi::OsString, fs, path::Path, process::Command};

use tempfile::TempDir;
use testkit::kill_on_parent_exit;

use crate::BenchError;

const VGDB_TIMEOUT_SECONDS: &str = "60";

/// Holds the control pipes and the dumps of one process.
pub(crate) struct Callgrind {
    directory: TempDir,
}

impl Callgrind {
    pub(crate) fn new() -> Result<Self, BenchError> {
        Ok(Self { directory: tempfile::tempdir()? })
    }

    /// Returns a command that runs `program`. Counting is slow, so it stays off until [`Self::start_counting`].
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = kill_on_parent_exit(Path::new("valgrind"));
        command
            .args(["--quiet", "--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no"])
            .arg(self.path_option("--vgdb-prefix=", "pipe"))
            .arg(self.path_option("--callgrind-out-file=", "dump"))
            .arg(program);
        command
    }

    pub(crate) fn start_counting(&self) -> Result<(), BenchError> {
        self.send(&["instrumentation", "on"])
    }

    /// Returns the instructions since the previous call, or since counting started.
    pub(crate) fn take_count(&self) -> Result<u64, BenchError> {
        self.send(&["dump"])?;
        let mut count = 0;
        for entry in fs::read_dir(self.directory.path())? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("dump.") {
                let dump = fs::read_to_string(entry.path())?;
                for total in dump.lines().filter_map(|line| line.strip_prefix("totals:")) {
                    count += total.trim().parse::<u64>()?;
                }
                fs::remove_file(entry.path())?;
            }
        }
        if count == 0 {
            return Err("callgrind counted no instructions".into());
        }
        Ok(count)
    }

    fn send(&self, words: &[&str]) -> Result<(), BenchError> {
        let output = Command::new("timeout")
            .args(["--kill-after=1", VGDB_TIMEOUT_SECONDS, "vgdb"])
            .arg(self.path_option("--vgdb-prefix=", "pipe"))
            .args(words)
            .output()?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("`vgdb {}` failed with {}: {error}", words.join(" "), output.status).into());
        }
        Ok(())
    }

    fn path_option(&self, option: &str, file_name: &str) -> OsString {
        let mut argument = OsString::from(option);
        argument.push(self.directory.path().join(file_name));
        argument
    }
}
