//! Reads the CPU time and the memory of a process.

use std::{collections::BTreeMap, ffi::OsString, fs, time::Duration};

use crate::BenchError;

/// Measures the CPU time of a process with nanosecond resolution. Threads that exit meanwhile are not counted.
pub(crate) struct CpuTimer {
    pid: u32,
    at_start: BTreeMap<OsString, u64>,
}

impl CpuTimer {
    pub(crate) fn start(pid: u32) -> Result<Self, BenchError> {
        Ok(Self { pid, at_start: nanos_by_thread(pid)? })
    }

    pub(crate) fn elapsed(&self) -> Result<Duration, BenchError> {
        let threads = nanos_by_thread(self.pid)?.into_iter();
        let spent = threads.map(|(id, now)| now.saturating_sub(self.at_start.get(&id).copied().unwrap_or(0)));
        Ok(Duration::from_nanos(spent.sum()))
    }
}

fn nanos_by_thread(pid: u32) -> Result<BTreeMap<OsString, u64>, BenchError> {
    let mut threads = BTreeMap::new();
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let task = task?;
        if let Ok(text) = fs::read_to_string(task.path().join("schedstat")) {
            threads.insert(task.file_name(), text.split(' ').next().unwrap_or_default().parse()?);
        }
    }
    if threads.is_empty() {
        return Err(format!("process {pid} has no schedstat; use a kernel with CONFIG_SCHED_INFO").into());
    }
    Ok(threads)
}

/// Waits for `period`, and returns the CPU usage of a process as a percentage of one core.
pub(crate) async fn cpu_percent(pid: u32, period: Duration) -> Result<f64, BenchError> {
    let timer = CpuTimer::start(pid)?;
    tokio::time::sleep(period).await;
    Ok(timer.elapsed()?.div_duration_f64(period) * 100.0)
}

/// Returns the resident memory of a process in MiB.
pub(crate) fn resident_memory_mib(pid: u32) -> Result<f64, BenchError> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    let kibibytes: f64 = line.split_whitespace().next().ok_or("VmRSS is empty")?.parse()?;
    Ok(kibibytes / 1024.0)
}
