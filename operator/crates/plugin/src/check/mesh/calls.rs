//! Reports the recent calls that a proposed Strict policy would break.

use std::{collections::BTreeSet, time::Duration};

use crds::{mesh::EdgeTransport, settings::MeshMode};
use kube::{Api, Client, api::ListParams};
use operator_diagnosis::policy_source::fetch_policies;
use operator_diagnosis::traffic::{MeshEdge, MeshSurvey, Peer, SurveyedPod, fold_edges, merge_edges};

use crate::{
    cluster::pod_proxy::PodProxy,
    finding::{Finding, Severity},
    output::format_names,
};

/// Time after which no further sidecars are queried.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Maximum number of calls that are listed for one namespace.
const MAX_LISTED_CALLS: usize = 20;

/// Reads a namespace's pods, Services and policies. Returns a finding for each kind that is missing.
pub(super) async fn survey_namespace(client: &Client, namespace: &str) -> (MeshSurvey, Vec<Finding>) {
    let mut survey = MeshSurvey::default();
    let results = [
        ("pods", survey.list_pods(&Api::namespaced(client.clone(), namespace), &ListParams::default()).await),
        ("Services", survey.list_services(client, Some(namespace)).await),
        (
            "policies",
            fetch_policies(client, namespace).await.map(|found| survey.set_policies(namespace, &found)),
        ),
    ];
    let findings =
        results.into_iter().filter_map(|(kind, result)| Some(Finding::unknown(kind, &result.err()?)));
    (survey, findings.collect())
}

/// Fetches the reports of the pods whose policy is Strict.
pub(super) async fn query_strict_pods(survey: &mut MeshSurvey, client: &Client, time_limit: Duration) {
    let query = |pod: &SurveyedPod| PodProxy::new(client, pod.namespace(), &pod.name).query_mesh();
    survey.query_sidecars(SurveyedPod::is_strict, time_limit, query).await;
    survey.find_outside_callers(client).await;
}

/// Reports the calls of `pods` that would fail under their proposed policy. Those that are served now are an outage.
pub(super) fn check_proposed_calls(
    survey: &MeshSurvey,
    namespace: &str,
    pods: &[&SurveyedPod],
) -> Vec<Finding> {
    let workloads: BTreeSet<&Peer> = pods.iter().map(|pod| &pod.workload).collect();
    let is_switch = pods.iter().flat_map(|pod| &pod.report).any(|report| report.mode == MeshMode::Permissive);
    let mut findings = Vec::new();
    for edge in fold_edges(&merge_edges(survey)) {
        let callees = || pods.iter().filter(|pod| pod.is_strict() && edge.to.contains(&pod.workload));
        // For these, the callee's policy decides.
        let is_affected = match edge.transport {
            EdgeTransport::Tls
            | EdgeTransport::Bypassed
            | EdgeTransport::Plaintext
            | EdgeTransport::Rejected => callees().next().is_some(),
            _ => workloads.contains(&edge.from),
        };
        let counters = &edge.traffic.counters;
        let is_served = counters.open_connections > 0
            || counters.calls() > counters.outcomes.denied.saturating_add(counters.outcomes.refused);
        let is_revoked = counters.outcomes.denied > 0 && !callees().any(|pod| pod.has_unapplied_rules);
        let (severity, prefix) = match (edge.fails_in_strict, edge.transport) {
            _ if !is_affected => continue,
            (_, EdgeTransport::NoBackend) | (Some(true), EdgeTransport::Rejected) => {
                (Severity::Note, "already failing")
            }
            (Some(true), _) if is_switch => (Severity::Error, "not ready for Strict mode"),
            (Some(true), _) if is_served && !is_revoked => (Severity::Error, "calls in use would fail"),
            (Some(true), _) => (Severity::Note, "already failing"),
            (None, _) => (Severity::Note, "possibly not ready for Strict mode"),
            (Some(false), EdgeTransport::Bypassed)
                if callees().any(|pod| !pod.admits_plaintext(edge.port)) =>
            {
                (Severity::Note, "not protected by Strict mode")
            }
            (Some(false), _) => continue,
        };
        let text = format!("{prefix}: {}", describe_call(&edge, namespace));
        findings.push(Finding { severity, text, is_outage: severity == Severity::Error });
    }
    summarize(findings, pods)
}

fn describe_call(edge: &MeshEdge, namespace: &str) -> String {
    const ADMIT: &str = "recreate the caller in a mesh with capture: Redirect, or add the port to mesh.open";
    let to = format_names(edge.to.iter().map(|peer| peer.display_name(Some(namespace))));
    let to = to.or_else(|| edge.service.clone()).unwrap_or_default();
    let calls =
        format!("the calls from {} to {to}:{}", edge.from.display_name(Some(namespace)), edge.format_port());
    match edge.transport {
        _ if edge.is_limited_to_requests => format!(
            "{calls} must be HTTP and match `requests`: with these rules in Permissive mode, `kubectl sidecar edges` \
             counts the others as denied"
        ),
        EdgeTransport::Tls if edge.fails_in_strict.is_none() => format!("mesh.allow may deny {calls}"),
        EdgeTransport::Tls => format!("mesh.allow denies {calls}"),
        EdgeTransport::Rejected => format!("{calls} are plaintext, and were rejected: {ADMIT}"),
        EdgeTransport::Plaintext | EdgeTransport::Bypassed => format!("{calls} are plaintext: {ADMIT}"),
        EdgeTransport::NoBackend => {
            format!("{calls} were not sent: check that the server is ready and meshed")
        }
        EdgeTransport::Refused => {
            format!("{calls} are plaintext: mesh the server, or add it to mesh.exclude")
        }
        _ => format!("{calls} are {}: see the caller's sidecar log", edge.format_security()),
    }
}

/// Shortens the list of calls, and adds the reasons why it may be incomplete.
fn summarize(mut findings: Vec<Finding>, pods: &[&SurveyedPod]) -> Vec<Finding> {
    findings.sort_by_key(|finding| finding.severity != Severity::Error);
    let omitted = findings.len().saturating_sub(MAX_LISTED_CALLS);
    findings.truncate(MAX_LISTED_CALLS);
    let strict = pods.iter().filter(|pod| pod.is_strict());
    let missing = strict.clone().filter(|pod| pod.report.is_none() && !pod.ips.is_empty()).count();
    let notes = [
        (omitted > 0).then(|| format!("`kubectl sidecar edges` lists {omitted} more such calls")),
        (missing > 0).then(|| {
            format!(
                "the traffic of {missing} of {} meshed pods is unknown: see `kubectl sidecar status`",
                strict.count()
            )
        }),
        describe_sampling(pods),
    ];
    findings.extend(notes.into_iter().flatten().map(Finding::note));
    findings
}

pub(super) fn describe_sampling(pods: &[&SurveyedPod]) -> Option<String> {
    let sampled = pods.iter().filter(|pod| pod.is_strict() && pod.is_sampled());
    Some(format!(
        "plaintext is only sampled in {}, so short or rejected connections can be missing: recreate the pods with \
         capture: Redirect to count every call",
        format_names(sampled.map(|pod| &pod.workload.name))?
    ))
}
