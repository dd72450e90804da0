//! Collects faults and violations. Times are Unix seconds, because all nodes share this machine's clock.

use std::{collections::BTreeMap, ops::RangeInclusive, time::UNIX_EPOCH};

use anyhow::{Result, ensure};

use crate::faults::{Fault, FaultKind};

/// The callers' timeout. A call that started on a disconnected node can fail this much later.
const CALL_TIMEOUT_SECONDS: u64 = 30;

/// The time for disconnecting a node, and for the store to notice its silence.
const FAILOVER_SECONDS: u64 = 5;

pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(crate) struct Timeline {
    pub(crate) start: u64,
    /// Each fault, from its start until the cluster had recovered.
    faults: Vec<(Fault, RangeInclusive<u64>)>,
    /// The times of each message, grouped by the index of the preceding fault.
    violations: BTreeMap<(Option<usize>, String), Vec<u64>>,
}

impl Timeline {
    pub(crate) fn new() -> Self {
        Self { start: now(), faults: Vec::new(), violations: BTreeMap::new() }
    }

    pub(crate) fn add_fault(&mut self, fault: Fault, period: RangeInclusive<u64>) {
        self.faults.push((fault, period));
    }

    pub(crate) fn add_violation(&mut self, time: u64, message: String) {
        let fault = self.faults.iter().rposition(|(_, period)| *period.start() <= time);
        self.violations.entry((fault, message)).or_default().push(time);
    }

    /// Returns the value, or records the error as a violation.
    pub(crate) fn check<T>(&mut self, subject: &str, result: Result<T>) -> Option<T> {
        result.inspect_err(|error| self.add_violation(now(), format!("{subject}: {error:#}"))).ok()
    }

    /// Returns `true` if a call that ended at `time` may have started while `node` was disconnected.
    pub(crate) fn was_disconnected(&self, node: &str, time: u64) -> bool {
        self.faults.iter().any(|(fault, period)| {
            fault.kind == FaultKind::DisconnectNode
                && fault.node == Some(node)
                && (*period.start()..=period.end() + CALL_TIMEOUT_SECONDS).contains(&time)
        })
    }

    /// Returns `true` if a write that ended at `time` may have been under way to a primary when a node was disconnected.
    pub(crate) fn was_store_failing_over(&self, time: u64) -> bool {
        self.faults.iter().any(|(fault, period)| {
            fault.kind == FaultKind::DisconnectNode
                && (*period.start()..=period.start() + FAILOVER_SECONDS).contains(&time)
        })
    }

    /// A call that hangs until its timeout ends after this period.
    pub(crate) fn was_database_down(&self, time: u64) -> bool {
        self.faults
            .iter()
            .any(|(fault, period)| fault.kind == FaultKind::KillDatabase && period.contains(&time))
    }

    /// Returns `true` if `times` overlap a fault of this kind, or the calls that started during one.
    pub(crate) fn overlaps(&self, kind: FaultKind, times: &RangeInclusive<u64>) -> bool {
        self.faults.iter().any(|(fault, period)| {
            fault.kind == kind
                && period.start() <= times.end()
                && *times.start() <= period.end() + CALL_TIMEOUT_SECONDS
        })
    }

    pub(crate) fn format_time(&self, time: u64) -> String {
        let seconds = time.saturating_sub(self.start);
        format!("{:02}:{:02}", seconds / 60, seconds % 60)
    }

    pub(crate) fn into_result(self) -> Result<()> {
        let mut violations: Vec<_> = self.violations.iter().collect();
        violations.sort_by_key(|(_, times)| times[0]);
        let lines: Vec<_> = violations
            .into_iter()
            .map(|((fault, message), times)| self.describe(*fault, message, times))
            .collect();
        ensure!(
            lines.is_empty(),
            "violations, where 00:00 is Unix time {}:\n{}",
            self.start,
            lines.join("\n")
        );
        Ok(())
    }

    fn describe(&self, fault: Option<usize>, message: &str, times: &[u64]) -> String {
        let cause = match fault.map(|index| &self.faults[index]) {
            Some((fault, period)) => format!("{} s after {fault}", times[0] - period.start()),
            None => "before any fault".to_owned(),
        };
        let repeats = match times {
            [_, .., last] => format!(" ({} times until {})", times.len(), self.format_time(*last)),
            _ => String::new(),
        };
        format!("{}, {cause}: {message}{repeats}", self.format_time(times[0]))
    }
}
