//! Finds the calls that the mesh denies or cannot encrypt, and the Services that nobody can call.

use std::collections::BTreeSet;

use crds::{
    diagnosis::{Code, Severity},
    mesh::{EdgeTransport, MeshCapture},
    pluralize,
    policy::SidecarPolicySpec,
};

use super::{
    calls::callee_of,
    problem::{Problem, service_subject, short_name},
    reported::ReportedProblem,
};
use crate::traffic::{MeshEdge, MeshSurvey, Peer, SurveyedPod};

pub(super) fn check_edges(survey: &MeshSurvey, edges: &[MeshEdge], may_name_accounts: bool) -> Vec<Problem> {
    let mut problems = Vec::<Problem>::new();
    for edge in edges {
        let Some(callee) = callee_of(edge) else { continue };
        let found = match edge.transport {
            EdgeTransport::Tls => check_denials(edge, &callee, may_name_accounts),
            _ => check_transport(survey, edge, &callee),
        };
        let Some(problem) = found else { continue };
        let mut problem = problem.called_by(&BTreeSet::from([&edge.from]));
        problem.failed_calls = edge.traffic.counters.outcomes.denied;
        problem.workloads.extend(edge.to.iter().cloned());
        // The ports of one callee share a problem.
        let is_same = |other: &&mut Problem| {
            (&other.namespace, &other.title, &other.fix) == (&problem.namespace, &problem.title, &problem.fix)
        };
        match problems.iter_mut().rev().take_while(|other| other.caller == problem.caller).find(is_same) {
            Some(other) => other.failed_calls = other.failed_calls.saturating_add(problem.failed_calls),
            None => problems.push(problem),
        }
    }
    problems
}

/// Returns `true` for a reader that finds no members while the mesh denies a caching pod of its namespace. To a
/// reader, a member that is kept from the origin looks like one that is down.
pub(super) fn explains_misses(survey: &MeshSurvey, known: &[Problem], group: &ReportedProblem<'_>) -> bool {
    let has_cache =
        |spec: &SidecarPolicySpec| spec.s3.is_some() || spec.http.iter().any(|http| http.cache.is_some());
    let is_denied = |pod: &SurveyedPod| {
        let mut denials = known.iter().filter(|known| known.code == Code::CallsDenied && known.is_error());
        denials.any(|known| known.caller == Some(pod.workload.display_name(Some(&known.namespace))))
    };
    let mut neighbors = survey.pods.iter().filter(|pod| pod.namespace() == group.pod.namespace());
    group.worst.code == Code::CacheMisses
        && group.worst.message.contains("no members")
        && neighbors
            .any(|pod| pod.policy.as_ref().is_some_and(|policy| has_cache(&policy.spec)) && is_denied(pod))
}

fn check_denials(edge: &MeshEdge, callee: &Peer, may_name_accounts: bool) -> Option<Problem> {
    let counters = &edge.traffic.counters;
    let (severity, verb, outcome) = match (counters.outcomes.denied, counters.denied) {
        (0, 0) => return None,
        (0, _) => (Severity::Warning, "would be", "They were served, but Strict mode will reject them."),
        _ => (Severity::Error, "is", "The mesh rejected them."),
    };
    let accounts = edge.to.iter().filter_map(|peer| peer.account.as_ref()?.rsplit('/').next());
    let accounts = Vec::from_iter(accounts.collect::<BTreeSet<_>>()).join(", ");
    let change = match &edge.from.account {
        _ if edge.is_limited_to_requests && may_name_accounts => {
            "extend `requests` in its rule in".to_owned()
        }
        Some(caller) if may_name_accounts && !accounts.is_empty() => {
            format!("add `{{to: [{accounts}], from: [{caller}]}}` to")
        }
        _ => "add its ServiceAccount to".to_owned(),
    };
    let calls = pluralize(counters.denied.max(counters.outcomes.denied), "call", "calls");
    let detail =
        format!("No rule admitted {calls} to port {} in the last minute. {outcome}", edge.format_port());
    let fix = format!("If this caller should have access, {change} `mesh.allow` in the callee's policy.");
    Some(Problem {
        severity,
        title: format!("{} {verb} denied by {}", short_name(&edge.from), short_name(callee)),
        command: Some("kubectl sidecar edges -o allow".to_owned()),
        ..Problem::new(Code::CallsDenied, callee, detail, fix)
    })
}

fn check_transport(survey: &MeshSurvey, edge: &MeshEdge, callee: &Peer) -> Option<Problem> {
    use EdgeTransport::{
        Blocked, Bypassed, ClusterIp, HandshakeFailed, NoBackend, Plaintext, Refused, Rejected, Tls,
    };
    let counters = &edge.traffic.counters;
    let mut ends =
        survey.pods.iter().filter(|pod| pod.workload == edge.from || edge.to.contains(&pod.workload));
    let mut callees = ends.clone().filter(|pod| edge.to.contains(&pod.workload));
    let may_be_probe =
        edge.from.namespace.is_empty() && callees.any(|pod| pod.probed_ports.contains(&edge.port));
    let mut callers =
        ends.clone().filter(|pod| pod.workload == edge.from && edge.from_pods.contains(&pod.name));
    let is_caller_meshed =
        callers.clone().count() > 0 && callers.all(|pod| pod.mesh.capture == Some(MeshCapture::Transparent));
    let (cause, fix) = match edge.transport {
        Tls | NoBackend => return None,
        _ if counters.is_encrypted() && edge.fails_in_strict != Some(true) => return None,
        // The policy allows this plaintext.
        Plaintext | Refused | Rejected
            if edge.fails_in_strict == Some(false) && counters.outcomes.denied == 0 =>
        {
            return None;
        }
        // Nothing was sent.
        Refused if counters.outcomes.refused > 0 && counters.outcomes.refused == counters.calls() => {
            return None;
        }
        // `RedirectUnavailable` has the cause.
        Bypassed | Plaintext if ends.any(|pod| pod.mesh.why.is_some()) => return None,
        Plaintext | Rejected if may_be_probe => (
            "The caller is not a pod, and may be the kubelet, which probes that port directly.",
            "Remove the annotation `sidecar.io/rewrite-probes` and restart the pods, or list the port in `mesh.open`.",
        ),
        Plaintext | Rejected if is_caller_meshed => (
            "The caller is meshed, but opened no tunnel.",
            "If this continues once the pods have started, see what the caller skips with `kubectl sidecar explain`.",
        ),
        Plaintext | Rejected => (
            "The caller has no meshed sidecar, and so no identity.",
            "Give the caller a sidecar with `capture: Redirect`, or admit it with `mesh.open` or a rule's `networks`.",
        ),
        Refused => (
            "The server has no meshed sidecar.",
            "Restart the server with a sidecar, or list its Service in `mesh.exclude`.",
        ),
        Blocked => {
            ("The server's tunnel port does not respond.", "Allow port 15472 in your NetworkPolicies.")
        }
        HandshakeFailed => (
            "One side has no valid identity.",
            "Read both sidecars' logs, and check that they can reach the operator.",
        ),
        ClusterIp => (
            "The caller could not read the Service's endpoints.",
            "Allow the caller to reach the operator and the API server.",
        ),
        Bypassed => (
            "The sidecar did not capture the connection.",
            "Set `capture: Redirect` in the policy if it is missing, and restart the pods.",
        ),
    };
    let (from, to, port) = (short_name(&edge.from), short_name(callee), edge.format_port());
    let (code, title, detail) = match edge.transport {
        Rejected => (
            Code::PlaintextRejected,
            format!("{from} is denied by {to}"),
            format!("Strict mode rejected its plaintext calls to port {port}. {cause}"),
        ),
        _ => (
            Code::PlaintextCalls,
            format!("{from} calls {to} in plaintext"),
            format!("The calls to port {port} are not encrypted. {cause}"),
        ),
    };
    Some(Problem { title, ..Problem::new(code, callee, detail, fix) })
}

/// Reports the Services without endpoints in the namespaces that have sidecars.
pub(super) fn check_services<'a>(
    survey: &'a MeshSurvey,
    edges: &'a [MeshEdge],
) -> impl Iterator<Item = Problem> + 'a {
    let namespaces = survey.injected_namespaces();
    // A Service without a selector can exist only as the parent of a route.
    let is_routed = move |name: &&String| {
        survey.services.get(*name).is_some_and(|info| info.selector.is_empty())
            && edges.iter().any(|edge| {
                edge.service.as_ref() == Some(*name) && edge.traffic.counters.outcomes.success > 0
            })
    };
    let services =
        survey.empty_services.iter().filter(move |name| !is_routed(name)).map(|name| service_subject(name));
    services.filter(move |service| namespaces.contains(service.namespace.as_str())).map(|service| {
        let name = short_name(&service);
        let problem = Problem::new(
            Code::NoEndpoints,
            &service,
            "Unless a route or listener serves it, the kernel refuses its connections, so they are not counted.",
            "Start its pods, or correct its selector or their readiness probe.",
        );
        Problem { command: Some(format!("kubectl describe service {name}")), ..problem }
            .titled(&format!("Service {name}"))
    })
}
