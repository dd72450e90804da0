//! Polls a policy's sidecars for the configuration that they run, after each change and periodically. Only
//! the leader polls.
//!
//! Unreachable sidecars are cheap: concurrency is limited, each request times out after 2 s, and a poll ends
//! early if no sidecar responds.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crds::{diagnosis::Severity, mesh::MeshReport, names::ADMIN_PORT, settings::MeshAccess};
use futures::{StreamExt, stream};
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use operator_diagnosis::sidecars;
use operator_injection::{
    index::{ConfigSyncState, Index, ObjectKey, SidecarReports, SidecarSyncStatus},
    inject::mesh::PodMesh,
    sidecar_report::{DesiredConfig, Impairment, MeshSummary, ReportedConfigState, SidecarReport},
};
use tokio::time::{Instant, timeout, timeout_at};

use super::live;

/// Maximum concurrent requests to the sidecars of one policy.
const MAX_CONCURRENT_REQUESTS: usize = 32;
/// Timeout for the request to one sidecar.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a whole poll. The remaining sidecars are left for the next one.
const POLL_TIMEOUT: Duration = Duration::from_secs(40);
/// A poll is aborted if this many sidecars fail and none has responded. A NetworkPolicy probably blocks the
/// remaining sidecars too.
const UNRESPONSIVE_THRESHOLD: usize = 64;
/// Time allowed for a new configuration to reach a sidecar. If the sidecar cannot watch the ConfigMap, the
/// kubelet takes up to about 90 s to update the volume.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Minimum delay before an out-of-date sidecar is polled again.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between polls of all sidecars, whose reports cover about a minute of traffic.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(50);

/// A sidecar's status and, if its pod is meshed and it reported that too, the state of its mesh.
type PollResult = (SidecarReport, Option<MeshSummary>);

/// The meshed pods of a policy, and the rules that their reports are compared with.
struct MeshedPods {
    uids: HashSet<String>,
    access: MeshAccess,
}

impl MeshedPods {
    fn new(policy: &ObjectKey, index: &Index) -> Self {
        let by_policy = index.pods_by_policy(&policy.namespace);
        let pods = by_policy.injected_pods(&policy.name);
        let meshed = pods.filter(|pod| PodMesh::from_annotations(&pod.annotations).capture.is_some());
        let access = || Some(index.policy(policy)?.policy.as_ref().ok()?.spec.mesh.as_ref()?.access.clone());
        Self { uids: meshed.map(|pod| pod.uid.clone()).collect(), access: access().unwrap_or_default() }
    }
}

/// Polls the admin port of sidecars for their status.
#[derive(derive_ctor::ctor)]
pub(super) struct StatusPoller {
    client: Client,
    #[ctor(expr(ADMIN_PORT))]
    port: u16,
}

impl StatusPoller {
    /// Polls the policy's sidecars that are not known to run its configuration, or all of them if a full poll
    /// is due. Returns the delay until the next poll.
    pub(super) async fn poll(&self, policy: &ObjectKey, index: &Index) -> kube::Result<Option<Duration>> {
        let pods = index.sidecar_pods(policy);
        let Some(desired) = index.desired_config(policy).filter(|_| !pods.is_empty()) else {
            index.record_reports(policy, None);
            return Ok(None);
        };
        let previous = index.sidecar_reports.get(policy);
        let mut addresses: HashMap<String, IpAddr> = previous
            .iter()
            .flat_map(|previous| &previous.by_pod)
            .filter_map(|(uid, status)| Some((uid.clone(), status.address?)))
            .collect();
        let mut pod_states = HashMap::new();
        if pods.iter().any(|(_, uid)| !addresses.contains_key(uid)) {
            let group_label = index.common_group_label(policy);
            (addresses, pod_states) = live::fetch_pod_ips(&self.client, policy, group_label).await?;
        }

        let previous = previous.as_deref().filter(|previous| previous.desired == desired);
        let meshed = MeshedPods::new(policy, index);
        let recent = previous.filter(|previous| previous.last_full_poll.elapsed() < POLL_INTERVAL);
        let is_confirmed = |uid: &String| {
            let status = recent.and_then(|recent| recent.by_pod.get(uid));
            status.is_some_and(|status| status.state == ConfigSyncState::Current)
        };
        let targets = pods.iter().map(|(_, uid)| uid).filter(|uid| !is_confirmed(uid));
        let targets = targets.filter_map(|uid| Some((uid.clone(), *addresses.get(uid)?)));
        let mut reports = self.fetch_reports(targets.collect(), &meshed).await;

        let now = Instant::now();
        let by_pod: HashMap<String, SidecarSyncStatus> = pods
            .into_iter()
            .map(|(pod, uid)| {
                let last_status = previous.and_then(|previous| previous.by_pod.get(&uid));
                let address = addresses.get(&uid).copied();
                if let Some(last_status) = last_status.filter(|_| is_confirmed(&uid)) {
                    return (uid, SidecarSyncStatus { pod, address, ..last_status.clone() });
                }
                let (report, mesh) = reports.remove(&uid).unzip();
                let mesh = mesh.flatten();
                let has_responded = report.is_some();
                let pod_state = pod_states.get(&uid);
                let exit = pod_state.and_then(|state| state.sidecar_exit.as_ref());
                let has_never_run = exit.is_none() && pod_state.is_some_and(|state| state.is_sidecar_waiting);
                let exit = exit.and_then(|exit| exit.to_problem(Timestamp::now()));
                let exit = exit.filter(|problem| problem.severity == Severity::Error);
                let exit =
                    exit.map(|problem| Impairment { text: problem.to_string(), lacks_identity: false });
                let (mut state, state_since) = next_sync_state(report.as_ref(), &desired, last_status, now);
                if state == ConfigSyncState::Unresponsive && has_never_run {
                    state = ConfigSyncState::NotStarted;
                }
                // If the sidecar is unresponsive or outdated, look up its IP again next time. After a node
                // reboot, another pod may have the old IP.
                // The same lookup shows whether a sidecar that has exited does so again.
                let address =
                    address.filter(|_| has_responded && state != ConfigSyncState::Outdated && exit.is_none());
                // A starting sidecar is impaired only once its startup is overdue.
                let report =
                    report.filter(|report| !report.is_starting() || state != ConfigSyncState::Pending);
                let has_symptoms = exit.is_some()
                    || matches!(state, ConfigSyncState::Unresponsive | ConfigSyncState::NotStarted)
                    || report.as_ref().is_some_and(|report| !report.0.problems.is_empty())
                    || mesh.as_ref().is_some_and(|mesh| mesh.has_failures || !mesh.plaintext.is_empty());
                let problem = exit.or(report.and_then(|report| report.impairment()));
                (uid, SidecarSyncStatus { pod, state, problem, has_symptoms, mesh, address, state_since })
            })
            .collect();
        let is_pending = by_pod.values().any(|status| status.state == ConfigSyncState::Pending);
        let settled = !is_pending || previous.is_some_and(|previous| previous.propagation_complete);
        let last_full_poll = recent.map_or(now, |recent| recent.last_full_poll);
        let next = next_poll_delay(by_pod.values(), now, last_full_poll);
        index.record_reports(
            policy,
            Some(SidecarReports { desired, by_pod, propagation_complete: settled, last_full_poll }),
        );
        Ok(Some(next))
    }

    /// Fetches the reports of these sidecars, keyed by pod UID. Sidecars that do not respond are omitted.
    async fn fetch_reports(
        &self,
        targets: Vec<(String, IpAddr)>,
        meshed: &MeshedPods,
    ) -> HashMap<String, PollResult> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        let port = self.port;
        let mut requests = stream::iter(targets)
            .map(|(uid, address)| async move {
                let access = meshed.uids.contains(&uid).then_some(&meshed.access);
                let result = query_sidecar(SocketAddr::new(address, port), access.is_some()).await;
                let summarize = |mesh: Option<MeshReport>| Some(MeshSummary::new(&mesh?, access?));
                (uid, result.map(|(report, mesh)| (report, summarize(mesh))))
            })
            .buffer_unordered(MAX_CONCURRENT_REQUESTS);
        let mut reports = HashMap::new();
        let mut failures = 0;
        while let Ok(Some((uid, report))) = timeout_at(deadline, requests.next()).await {
            match report {
                Some(report) => _ = reports.insert(uid, report),
                None => failures += 1,
            }
            if reports.is_empty() && failures >= UNRESPONSIVE_THRESHOLD {
                break;
            }
        }
        reports
    }
}

/// Polls one sidecar.
pub(super) async fn query_sidecar(
    address: SocketAddr,
    is_meshed: bool,
) -> Option<(SidecarReport, Option<MeshReport>)> {
    let report = timeout(RESPONSE_TIMEOUT, sidecars::query_direct(address)).await.ok()?.ok()?;
    if !is_meshed || report.is_starting() {
        return Some((report, None));
    }
    let mesh =
        timeout(RESPONSE_TIMEOUT, sidecars::query_mesh_direct(address)).await.ok().and_then(Result::ok);
    Some((report, mesh.flatten()))
}

/// Returns a sidecar's new state and the time from which its propagation timeout is measured.
fn next_sync_state(
    report: Option<&SidecarReport>,
    desired: &DesiredConfig,
    last_status: Option<&SidecarSyncStatus>,
    now: Instant,
) -> (ConfigSyncState, Instant) {
    let since = last_status
        .filter(|last_status| last_status.state != ConfigSyncState::Current)
        .map_or(now, |last_status| last_status.state_since);
    let timed_out = now.duration_since(since) >= PROPAGATION_TIMEOUT;
    match report.map(|report| report.sync_state(desired)) {
        // Keep a starting sidecar pending so that it is polled again soon. Sidecars report problems only
        // after startup, and up-to-date ones are not polled for a minute.
        Some(ReportedConfigState::Current)
            if !timed_out && report.is_some_and(SidecarReport::is_starting) =>
        {
            (ConfigSyncState::Pending, since)
        }
        Some(ReportedConfigState::Current) => (ConfigSyncState::Current, now),
        Some(ReportedConfigState::Rejected(reason)) => (ConfigSyncState::Rejected(reason), since),
        Some(ReportedConfigState::Stale) if timed_out => (ConfigSyncState::Outdated, since),
        None if timed_out => (ConfigSyncState::Unresponsive, since),
        Some(ReportedConfigState::Stale) | None => (ConfigSyncState::Pending, since),
    }
}

/// Returns the delay until the next poll. The delay grows the longer sidecars stay out of date.
///
/// It never extends past the next periodic poll of all sidecars. That poll is jittered so that policies do
/// not all poll at once.
fn next_poll_delay<'a>(
    statuses: impl Iterator<Item = &'a SidecarSyncStatus>,
    now: Instant,
    last_full_poll: Instant,
) -> Duration {
    let remaining = POLL_INTERVAL.saturating_sub(now.duration_since(last_full_poll));
    let until_full_poll = remaining + POLL_INTERVAL.mul_f64(fastrand::f64() / 5.0);
    let not_current = statuses.filter(|statuses| statuses.state != ConfigSyncState::Current);
    match not_current.map(|statuses| now.duration_since(statuses.state_since)).min() {
        Some(waited) => {
            waited.clamp(MIN_POLL_INTERVAL, POLL_INTERVAL).min(until_full_poll.max(MIN_POLL_INTERVAL))
        }
        None => until_full_poll,
    }
}

#[cfg(test)]
mod tests;
