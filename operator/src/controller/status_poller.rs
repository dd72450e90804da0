//! The leader asks the sidecars of a policy which configuration they run: after each change of it, and periodically. Needs a client certificate.
//!
//! Unreachable sidecars cost little: few are asked at once, each has 2 s, and where none responds, the rest is not asked.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crds::names::ADMIN_PORT;
use futures::{StreamExt, stream};
use kube::Client;
use tokio::time::{Instant, timeout, timeout_at};

use super::live;
use crate::{
    index::{Heard, Index, Key, SidecarReports, State},
    sidecars::{self, DesiredConfig, Running, SidecarReport},
};

/// Sidecars of one policy that are asked at once.
const AT_ONCE: usize = 32;
/// Longest that one may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest that all of them may take; the others are asked the next time.
const ALL: Duration = Duration::from_secs(40);
/// After so many without a response, and none with one, the others are taken to be behind the same NetworkPolicy.
const SILENT: usize = 64;
/// A kubelet brings an edit within some 90 s to a sidecar that cannot watch it.
const ARRIVAL: Duration = Duration::from_secs(120);
/// How soon those are asked again that do not run the configuration yet, and how often all of them.
const SOONEST: Duration = Duration::from_secs(5);
const PERIOD: Duration = Duration::from_secs(300);

/// Asks sidecars.
pub(super) struct StatusPoller {
    client: Client,
    port: u16,
}

impl StatusPoller {
    pub(super) fn new(client: Client) -> Self {
        Self { client, port: ADMIN_PORT }
    }

    /// Asks those of a policy that are not known to run its configuration; all of them periodically. Returns when to ask again.
    pub(super) async fn poll(&self, policy: &Key, index: &Index) -> Result<Option<Duration>, kube::Error> {
        let pods = index.sidecars_of(policy);
        let Some(desired) = index.desired(policy).filter(|_| !pods.is_empty()) else {
            index.heard(policy, None);
            return Ok(None);
        };
        let former = index.reports.get(policy);
        let mut addresses: HashMap<String, IpAddr> = former
            .iter()
            .flat_map(|former| &former.by_pod)
            .filter_map(|(uid, heard)| Some((uid.clone(), heard.address?)))
            .collect();
        if pods.iter().any(|(_, uid)| !addresses.contains_key(uid)) {
            let labelled = index.are_labelled(policy);
            addresses = live::addresses(&self.client, policy, labelled).await?;
        }

        let former = former.as_deref().filter(|former| former.desired == desired);
        let recent = former.filter(|former| former.asked_all.elapsed() < PERIOD);
        let is_known = |uid: &String| {
            let heard = recent.and_then(|recent| recent.by_pod.get(uid));
            heard.is_some_and(|heard| heard.state == State::Current)
        };
        let asked = pods.iter().map(|(_, uid)| uid).filter(|uid| !is_known(uid));
        let asked = asked.filter_map(|uid| Some((uid.clone(), *addresses.get(uid)?)));
        let mut reports = self.reports(asked.collect()).await;

        let now = Instant::now();
        let by_pod: HashMap<String, Heard> = pods
            .into_iter()
            .map(|(pod, uid)| {
                let before = former.and_then(|former| former.by_pod.get(&uid));
                let address = addresses.get(&uid).copied();
                if let Some(before) = before.filter(|_| is_known(&uid)) {
                    return (uid, Heard { pod, address, ..before.clone() });
                }
                let report = reports.remove(&uid);
                let has_responded = report.is_some();
                let (state, since) = state(report.as_ref(), &desired, before, now);
                // Asked for again the next time: a pod has another one once its node was started again, and another pod may have its old one.
                let address = address.filter(|_| has_responded && state != State::Behind);
                (uid, Heard { pod, state, remark: report.and_then(|report| report.remark()), address, since })
            })
            .collect();
        let is_pending = by_pod.values().any(|heard| heard.state == State::Pending);
        let settled = !is_pending || former.is_some_and(|former| former.settled);
        let asked_all = recent.map_or(now, |recent| recent.asked_all);
        let next = next(by_pod.values(), now, asked_all);
        index.heard(policy, Some(SidecarReports { desired, by_pod, settled, asked_all }));
        Ok(Some(next))
    }

    /// The reports of the sidecars that responded, by their pods' uids: what they run, and what does not work.
    async fn reports(&self, asked: Vec<(String, IpAddr)>) -> HashMap<String, SidecarReport> {
        let deadline = Instant::now() + ALL;
        let port = self.port;
        let mut asking = stream::iter(asked)
            .map(|(uid, address)| async move {
                let report =
                    timeout(RESPONSE_TIMEOUT, sidecars::directly(SocketAddr::new(address, port))).await;
                (uid, report.ok().and_then(Result::ok))
            })
            .buffer_unordered(AT_ONCE);
        let (mut reports, mut silent) = (HashMap::new(), 0);
        while let Ok(Some((uid, report))) = timeout_at(deadline, asking.next()).await {
            match report {
                Some(report) => _ = reports.insert(uid, report),
                None => silent += 1,
            }
            if reports.is_empty() && silent >= SILENT {
                break;
            }
        }
        reports
    }
}

/// What is known now, and since when.
fn state(
    report: Option<&SidecarReport>,
    desired: &DesiredConfig,
    before: Option<&Heard>,
    now: Instant,
) -> (State, Instant) {
    let since = before.filter(|before| before.state != State::Current).map_or(now, |before| before.since);
    let is_late = now.duration_since(since) >= ARRIVAL;
    match report.map(|report| report.running(desired)) {
        // Its remarks come after its start, and a current sidecar is not polled again for minutes.
        Some(Running::Current) if !is_late && report.is_some_and(SidecarReport::is_starting) => {
            (State::Pending, since)
        }
        Some(Running::Current) => (State::Current, now),
        Some(Running::Refused(reason)) => (State::Refused(reason), since),
        Some(Running::Former) if is_late => (State::Behind, since),
        None if is_late => (State::Silent, since),
        Some(Running::Former) | None => (State::Pending, since),
    }
}

/// Soon where something is about to change, then at growing intervals; all within the period and some more, so that policies spread out.
fn next<'a>(heard: impl Iterator<Item = &'a Heard>, now: Instant, asked_all: Instant) -> Duration {
    let rest = PERIOD.saturating_sub(now.duration_since(asked_all));
    let all = rest + PERIOD.mul_f64(fastrand::f64() / 5.0);
    let open = heard.filter(|heard| heard.state != State::Current);
    match open.map(|heard| now.duration_since(heard.since)).min() {
        Some(waited) => waited.clamp(SOONEST, PERIOD).min(all.max(SOONEST)),
        None => all,
    }
}

#[cfg(test)]
mod tests;
