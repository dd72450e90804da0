//! Decides when the store counts as full or as cut off from its peers, and reports the commands that it
//! refuses.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use crds::{
    diagnosis::{Code, Severity, SidecarProblem},
    names::KV_PEERS_PORT,
    pluralize,
};
use gossip::{Shortage, Shortages};
use sidecar_base::{minute_window::MinuteWindow, problem::Problem};
use tokio::time::Instant;

use crate::call_errors::CallErrors;

const SUBJECT: &str = "the key-value store";

/// A store whose keys expire as fast as they are written finds room between its rejections, but is still full.
const MIN_FULL_DURATION: Duration = Duration::from_secs(3);
/// During a rollout, a pod's address outlasts the pod by seconds, and a new pod lacks a certificate as briefly.
const FAULT_GRACE_PERIOD: Duration = Duration::from_secs(20);
/// A new pod is listed as a peer while it still pulls its images.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A library may send the refused command only now and then, such as when it connects.
const REFUSAL_DURATION: Duration = Duration::from_secs(600);

/// Why the store is connected to none of its peers.
pub(super) enum Isolation {
    /// Every peer refuses connections.
    NotRunning,
    Unreachable,
    /// The store is not ready, because it cannot reach these peers, which may have its data.
    Awaiting(Vec<SocketAddr>),
    /// The store lacks a certificate, or it and a peer do not accept each other.
    NotAccepted(Problem),
}

#[derive(Debug, Default)]
pub(super) struct StoreProblems {
    /// Counts the rejected values, tombstones and remote entries, and then all of the clients' writes.
    writes: MinuteWindow<4>,
    shortages: Shortages,
    last_rejection_at: Option<Instant>,
    full: Option<SidecarProblem>,
    pub(super) errors: CallErrors,
    failing: Option<SidecarProblem>,
    bucket: Option<SidecarProblem>,
    /// The problem, and the end of its grace period.
    isolation: Option<(SidecarProblem, Instant)>,
    has_logged_wait: bool,
    /// When each kind of Redis command was last refused, and for which key.
    refusals: BTreeMap<String, (Instant, Option<String>)>,
}

impl StoreProblems {
    /// Takes the node's shortages, and the total number of the clients' writes.
    pub(super) fn update_capacity(&mut self, shortages: Shortages, writes: u64) {
        let kinds = |all: Shortages| [all.values, all.tombstones, all.remote_entries];
        let totals = |all: Shortages| kinds(all).map(|shortage| shortage.rejections);
        if totals(shortages) != totals(self.shortages) {
            self.last_rejection_at = Some(Instant::now());
        }
        self.shortages = shortages;
        let [values, tombstones, remote] = totals(shortages);
        let [values, tombstones, remote, writes] = self.writes.update([values, tombstones, remote, writes]);
        let is_rejecting = self.last_rejection_at.is_some_and(|time| time.elapsed() < MIN_FULL_DURATION);
        let is_short =
            |shortage: Shortage, recent: u64| recent > 0 && (is_rejecting || shortage.is_ongoing());
        let cause = if is_short(shortages.values, values) {
            Some((
                "the key-value store is full, and rejects writes that would take it beyond 80% of its size",
                "raise `kv.maxSize`, delete keys, write them with a TTL, or let a cache evict with `kv.redis.cacheDatabases`",
            ))
        } else if is_short(shortages.tombstones, tombstones) {
            Some((
                "the key-value store is full of tombstones, and rejects deletions and new keys with a TTL",
                "raise `kv.maxSize`, or make all peers reachable, so that tombstones are collected within an hour",
            ))
        } else {
            is_short(shortages.remote_entries, remote).then_some((
                "the key-value store is full, and lacks entries from its peers or its snapshot that do not fit",
                "raise `kv.maxSize` to the same value on all peers, delete keys, or write them with a TTL",
            ))
        };
        let failed_calls = values + tombstones;
        self.full = cause.map(|(message, fix)| SidecarProblem {
            failed_calls,
            calls: writes.max(failed_calls),
            ..SidecarProblem::new(Code::StoreFull, SUBJECT, message, fix)
        });
    }

    /// Takes the total number of the clients' calls.
    pub(super) fn update_calls(&mut self, calls: u64) {
        self.failing = self.errors.update(SUBJECT, calls);
    }

    pub(super) fn update_isolation(&mut self, isolation: Option<Isolation>) {
        let previous = self.isolation.take();
        let Some(isolation) = isolation else { return };
        let connectivity =
            format!("check connectivity to the peers (in a cluster, port {KV_PEERS_PORT} between the pods)");
        let mut impact = "the key-value store can reach none of its peers, so keys may be missing and new writes \
                          would be lost with this instance";
        let is_awaiting = matches!(isolation, Isolation::Awaiting(_));
        let (cause, severity, grace_period) = match isolation {
            Isolation::Awaiting(peers) => {
                impact = "the key-value store stays unready, so that a rollout does not erase its data";
                let message = format!(
                    "it cannot reach {} that may have it, such as {}",
                    pluralize(peers.len(), "peer", "peers"),
                    peers[0]
                );
                let discard = "to discard the data, delete those pods, or without Kubernetes remove them from the peers; \
                     --sync-timeout only makes the store ready";
                (
                    Problem::new(message, format!("{connectivity}; {discard}")),
                    Severity::Error,
                    FAULT_GRACE_PERIOD,
                )
            }
            Isolation::NotRunning => (
                Problem::new(
                    "they refuse connections",
                    format!("check that their sidecars are running, and {connectivity}"),
                ),
                Severity::Warning,
                STARTUP_GRACE_PERIOD,
            ),
            Isolation::Unreachable => {
                (Problem::new("they do not respond", connectivity), Severity::Error, FAULT_GRACE_PERIOD)
            }
            Isolation::NotAccepted(cause) => (cause, Severity::Error, FAULT_GRACE_PERIOD),
        };
        let problem = cause.with_context(impact).into_status(Code::StoreIsolated, SUBJECT);
        let previous = previous.filter(|(previous, _)| previous.severity == severity);
        let due_at = previous.map_or_else(|| Instant::now() + grace_period, |(_, due_at)| due_at);
        if is_awaiting && Instant::now() >= due_at && !std::mem::replace(&mut self.has_logged_wait, true) {
            tracing::warn!("{problem}");
        }
        self.isolation = Some((SidecarProblem { severity, ..problem }, due_at));
    }

    pub(super) fn update_bucket(&mut self, failure: Option<Problem>) {
        self.bucket = failure.map(|problem| problem.into_status(Code::StoreBucketFailing, SUBJECT));
    }

    pub(super) fn record_refusal(&mut self, command: &str, subject: Option<String>) {
        let previous = self.refusals.insert(command.to_owned(), (Instant::now(), subject));
        if previous.is_none_or(|(time, _)| time.elapsed() >= REFUSAL_DURATION) {
            tracing::warn!(command, "refused a Redis command; its client may ignore the error");
        }
    }

    fn refusal_problem(&self) -> Option<SidecarProblem> {
        let recent = self.refusals.iter().filter(|(_, (time, _))| time.elapsed() < REFUSAL_DURATION);
        let commands = recent.map(|(command, (_, subject))| match subject {
            Some(subject) => format!("{command} for {subject}"),
            None => command.clone(),
        });
        let commands: Vec<String> = commands.collect();
        (!commands.is_empty()).then(|| {
            let message = format!(
                "the key-value store has refused Redis commands ({}), and libraries that ignore the error may \
                 skip a rate limit, a lock or a write",
                commands.join(", ")
            );
            let fix = "turn off the feature of the library that sends them, or point it at a Redis server";
            SidecarProblem::new(Code::StoreCommandRefused, SUBJECT, message, fix)
        })
    }

    /// Returns all problems, including an isolation that may be part of a rollout.
    pub(super) fn current(&self) -> Vec<SidecarProblem> {
        self.with_isolation(self.isolation.as_ref())
    }

    /// Returns the problems that have outlasted their grace period.
    pub(super) fn lasting(&self) -> Vec<SidecarProblem> {
        self.with_isolation(self.isolation.as_ref().filter(|(_, due_at)| Instant::now() >= *due_at))
    }

    fn with_isolation(&self, isolation: Option<&(SidecarProblem, Instant)>) -> Vec<SidecarProblem> {
        let isolation = isolation.map(|(problem, _)| problem);
        let problems = self.full.iter().chain(isolation).chain(&self.bucket).chain(&self.failing);
        problems.cloned().chain(self.refusal_problem()).collect()
    }
}

#[cfg(test)]
mod tests {
    use gossip::{Node, NodeSettings, Now, WriteCondition};
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn full_store_is_reported_for_a_minute_or_until_it_has_room() {
        let now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };
        for (max_size, lasts) in [(50_000, Duration::from_secs(60)), (100_000, MIN_FULL_DURATION)] {
            let settings = NodeSettings {
                group: "a".into(),
                max_size: 50_000,
                digest_key: [1; 16],
                boot_id: 1,
                seed: 1,
            };
            let mut node = Node::new(settings, now);
            node.put(now, b"large", &[0; 41_000], WriteCondition::Always).unwrap_err();
            node.set_max_size(max_size);
            node.put(now, b"small", b"1", WriteCondition::Always).unwrap();
            let mut problems = StoreProblems::default();
            let second = Duration::from_secs(1);
            for (delay, expected) in [(lasts - second, Some((1, 2))), (second, Some((1, 2))), (second, None)]
            {
                problems.update_capacity(node.status(now).shortages, 2);
                assert_eq!(problems.lasting().first().map(|full| (full.failed_calls, full.calls)), expected);
                advance(delay).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refused_command_is_named_until_it_stops() {
        let mut problems = StoreProblems::default();
        problems.record_refusal("sadd", None);
        advance(REFUSAL_DURATION / 2).await;
        problems.record_refusal("lpush", None);
        for expected in ["(lpush, sadd)", "(lpush)"] {
            assert!(problems.lasting()[0].message.contains(expected), "{problems:?}");
            advance(REFUSAL_DURATION / 2).await;
        }
        assert_eq!(problems.current(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn isolation_is_reported_only_if_it_outlasts_a_rollout() {
        let mut problems = StoreProblems::default();
        problems.update_isolation(Some(Isolation::NotRunning));
        advance(FAULT_GRACE_PERIOD * 2).await;
        for isolation in [Isolation::NotRunning, Isolation::Unreachable] {
            problems.update_isolation(Some(isolation));
            assert_eq!((problems.current().len(), problems.lasting().len()), (1, 0));
        }
        advance(FAULT_GRACE_PERIOD).await;
        problems.update_isolation(Some(Isolation::Unreachable));
        assert!(problems.lasting()[0].fix.contains("port 15471"), "{problems:?}");
        problems.update_isolation(None);
        assert_eq!(problems.current(), []);
    }
}
