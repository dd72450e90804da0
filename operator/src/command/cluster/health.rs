//! Finds the listeners that have no healthy backend. They are derived from the sidecar's metrics, which every
//! release serves.

use std::{collections::BTreeMap, fmt, time::Duration};

use futures::{StreamExt, stream};
use kube::Client;
use serde::Serialize;
use tokio::time::sleep;
use top_view::{ListenerReport, MetricsSource, Report, SiteState};

use super::{
    applied_config::{AppliedConfig, POLICY_DELETED, fetch_applied_config},
    injected_pods::InjectedPod,
    pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy},
};
use crate::{
    command::finding::{Finding, Severity},
    errors::format_error_chain,
    sidecars::sanitize,
};

/// Maximum number of sidecars that `check` queries.
const MAX_CHECKED_SIDECARS: usize = 500;
/// Maximum time that `check` spends querying sidecars.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// A listener without a healthy backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct UnhealthyListener {
    name: String,
    /// The number of known backends, all of which are down or ejected.
    backends: usize,
}

impl fmt::Display for UnhealthyListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "listener {} has no healthy backend", self.name)?;
        match self.backends {
            0 => write!(f, " (none discovered)"),
            count => write!(f, " ({count} down)"),
        }
    }
}

/// The health of the listeners of a sidecar that responded.
pub(crate) struct ListenerHealth {
    unhealthy: Vec<UnhealthyListener>,
    /// Why `unhealthy` may be incomplete.
    unknown_reason: Option<String>,
}

impl ListenerHealth {
    /// Returns the unhealthy listeners, or `None` if it is unknown whether there are any.
    pub(crate) fn into_unhealthy(self) -> Option<Vec<UnhealthyListener>> {
        (self.unknown_reason.is_none() || !self.unhealthy.is_empty()).then_some(self.unhealthy)
    }
}

/// Scrapes a sidecar and returns the health of its listeners, or the reason why it is unknown. `applied` is
/// the sidecar's configuration, or the reason why it is unavailable.
pub(crate) async fn fetch_listener_health(
    sidecar: &PodProxy,
    applied: Result<&AppliedConfig, &str>,
) -> Result<ListenerHealth, String> {
    let metrics = sidecar.scrape().await.map_err(|error| format_error_chain(&*error))?;
    let report = Report::from_metrics(&metrics).map_err(|error| error.to_string())?;
    if !report.started {
        return Err("the sidecar is still starting".to_owned());
    }
    // Metrics do not distinguish a listener that needs no backends from one that has discovered none.
    let forwarding = applied.and_then(|applied| {
        applied.forwarding_listeners.as_deref().ok_or("this release cannot parse the configuration")
    });
    let has_no_backends =
        |listener: &&ListenerReport| listener.sites.iter().all(|site| site.backends.is_empty());
    let unknown_reason = forwarding.err().and_then(|reason| {
        let name = sanitize(&report.listeners.iter().find(has_no_backends)?.name);
        Some(format!("cannot tell whether listener {name} needs backends: {reason}"))
    });
    let forwarding = forwarding.unwrap_or_default();
    let to_unhealthy = |listener: &ListenerReport| {
        let backends = listener.sites.iter().map(|site| site.backends.len()).sum();
        let needs_backends = backends > 0 || forwarding.contains(&listener.name);
        let is_down = listener.sites.iter().all(|site| site.state == SiteState::Down);
        (needs_backends && is_down).then(|| UnhealthyListener { name: sanitize(&listener.name), backends })
    };
    Ok(ListenerHealth {
        unhealthy: report.listeners.iter().filter_map(to_unhealthy).collect(),
        unknown_reason,
    })
}

/// The result of querying one sidecar for `check`.
type PodHealth<'a> = (&'a InjectedPod, Result<ListenerHealth, String>);

/// Queries the sidecars of `pods`, and returns one finding for each policy and listener without a healthy
/// backend. In a large cluster, only a sample of each policy's pods is queried.
pub(crate) async fn check_backends(
    client: &Client,
    pods: &[InjectedPod],
    context_flags: &str,
) -> Vec<Finding> {
    let mut results: Vec<PodHealth<'_>> = stream::iter(interleave_policies(pods))
        .take(MAX_CHECKED_SIDECARS)
        .map(|pod| async move {
            let applied = fetch_applied_config(client, &pod.namespace, &pod.policy).await;
            let applied = applied.map_err(|error| format_error_chain(&error));
            let applied = applied
                .as_ref()
                .map_err(String::as_str)
                .and_then(|applied| applied.as_ref().ok_or(POLICY_DELETED));
            let sidecar = PodProxy::new(client, &pod.namespace, &pod.name);
            (pod, fetch_listener_health(&sidecar, applied).await)
        })
        .buffer_unordered(MAX_CONCURRENT_QUERIES)
        .take_until(sleep(CHECK_TIMEOUT))
        .collect()
        .await;
    results.sort_by_key(|(pod, _)| *pod);
    let mut findings = describe_unhealthy_listeners(&results, context_flags);
    let failures: Vec<_> = results
        .iter()
        .filter_map(|(pod, result)| match result {
            Ok(health) => Some((pod, health.unknown_reason.as_ref()?)),
            Err(reason) => Some((pod, reason)),
        })
        .collect();
    let responded = results.len() - failures.len();
    let total = pods.len();
    if findings.is_empty() && responded > 0 {
        let text = format!("every listener has a healthy backend in {responded} of {total} sidecars");
        findings.push(Finding::new(Severity::Ok, text));
    }
    if let Some((pod, reason)) = failures.first() {
        let text = format!(
            "backend health in {} of {total} sidecars: unknown (pod {}/{}: {reason})",
            failures.len(),
            pod.namespace,
            pod.name
        );
        findings.push(Finding::new(Severity::Note, text));
    }
    if results.len() < total {
        let text = format!(
            "backend health was checked in only {} of {total} sidecars: `kubectl sidecar status{context_flags}` \
             queries all of them",
            results.len()
        );
        findings.push(Finding::new(Severity::Note, text));
    }
    findings
}

/// Orders pods so that every policy's first pod comes before any policy's second.
fn interleave_policies(pods: &[InjectedPod]) -> Vec<&InjectedPod> {
    let mut counts = BTreeMap::new();
    let mut ranked: Vec<(usize, &InjectedPod)> = Vec::new();
    for pod in pods {
        let count = counts.entry(pod.config_key()).or_default();
        ranked.push((*count, pod));
        *count += 1;
    }
    ranked.sort();
    ranked.into_iter().map(|(_, pod)| pod).collect()
}

fn describe_unhealthy_listeners(results: &[PodHealth<'_>], context_flags: &str) -> Vec<Finding> {
    let mut responded = BTreeMap::<_, usize>::new();
    let mut affected = BTreeMap::<_, Vec<_>>::new();
    for (pod, health) in results {
        let Ok(health) = health else { continue };
        *responded.entry(pod.config_key()).or_default() += 1;
        for listener in &health.unhealthy {
            affected.entry((pod.config_key(), &listener.name)).or_default().push((&pod.name, listener));
        }
    }
    let mut findings = Vec::new();
    for ((key @ (namespace, policy), _), pods) in affected {
        let Some((pod, listener)) = pods.first() else { continue };
        let text = format!(
            "policy {policy} in namespace {namespace}: {listener} in {} of {} pods: see `kubectl sidecar top {pod} \
             -n {namespace}{context_flags}`",
            pods.len(),
            responded.get(&key).copied().unwrap_or_default(),
        );
        findings.push(Finding::new(Severity::Error, text));
    }
    findings
}
