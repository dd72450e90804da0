//! Runs the linearizability suite on the clients' stores, and holds its verdicts against the faults.

use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;
use testkit::{Process, eventually, prebuilt_tool_path};

use crate::{
    callers::MAX_SILENCE,
    deployment::{CLIENTS, STORE_REDIS_PORT},
    faults::FaultKind,
    timeline::{Timeline, now},
};

pub(crate) struct Histories {
    checker: Process,
    log: NamedTempFile,
}

impl Histories {
    pub(crate) fn start(seed: u64) -> Result<Self> {
        let program = prebuilt_tool_path("linearizability")?;
        let mut arguments = vec![format!("--seed={seed}"), format!("--address=127.0.0.1:{STORE_REDIS_PORT}")];
        for pod in CLIENTS {
            arguments.push(format!("--pod={}", find_network_namespace(pod)?.display()));
        }
        let log = NamedTempFile::new()?;
        let checker = Process::start("KILL", log.path(), |command| command.arg(program).args(arguments))?;
        Ok(Self { checker, log })
    }

    pub(crate) async fn stop_and_check(mut self, timeline: &mut Timeline) -> Result<()> {
        self.checker.signal("TERM")?;
        let status =
            eventually(MAX_SILENCE, "the last history has ended", async || Ok(self.checker.exit_status()))
                .await?;
        let log = format!("\n{}", fs::read_to_string(&self.log)?);
        let mut counts = BTreeMap::<&str, usize>::new();
        for report in log.split("\nhistory ").skip(1) {
            let mut fields = report.splitn(4, ' ');
            let [start, end, verdict, detail] = std::array::from_fn(|_| fields.next().unwrap_or_default());
            let period = start.parse()?..=end.parse()?;
            let overlaps = |kind| timeline.overlaps(kind, &period);
            let is_expected = match verdict {
                "ok" | "undecided" => true,
                // Each side of a partition has its own order.
                _ if overlaps(FaultKind::DisconnectNode) => true,
                "disturbed" => overlaps(FaultKind::KillServer) || overlaps(FaultKind::KillSidecar),
                _ => false,
            };
            if !is_expected {
                timeline.add_violation(*period.end(), format!("a history is {verdict}: {detail}"));
            }
            *counts.entry(verdict).or_default() += 1;
        }
        println!("histories: {counts:?}");
        ensure!(status.success(), "the checker ended with {status}: {:?}", log.lines().last());
        if counts.get("ok").is_none_or(|passed| 2 * passed < counts.values().sum()) {
            timeline.add_violation(now(), format!("most histories have tested nothing: {counts:?}"));
        }
        Ok(())
    }
}

/// Every node runs on this machine, and the soak's cluster has a PID namespace of its own. The oldest process of a pod
/// with this variable outlives the commands that it runs.
fn find_network_namespace(pod: &str) -> Result<PathBuf> {
    let variable = format!("HOSTNAME={pod}");
    let processes = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_in_pod = |id: &u32| {
        let environment = fs::read_to_string(format!("/proc/{id}/environ")).unwrap_or_default();
        environment.split('\0').any(|entry| entry == variable)
    };
    let id = processes.filter(is_in_pod).min().with_context(|| format!("{pod} has no process"))?;
    Ok(format!("/proc/{id}/ns/net").into())
}
