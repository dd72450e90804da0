//! Finds the problems of a namespace, and says how to fix each.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    mesh::{EdgeTransport, MeshListenerName},
    policy::conditions::READY,
    settings::MeshMode,
};
use serde::Serialize;
use top_view::{CacheObstacle, StoreReport};

use super::{
    graph::{Graph, NamespaceDetails, Node, PlacedEdge, PodSummary},
    listeners::{CacheSummary, ListenerSummary},
    traffic::Traffic,
};
use crate::{
    controller::conditions::{is_problem, pluralize},
    traffic::{MeshEdge, MeshSurvey},
};

/// A smaller share of failed calls is only a warning.
const ERROR_SHARE: f64 = 0.01;
/// A cache with a smaller share of hits is cold.
const COLD_HIT_SHARE: f64 = 0.2;
/// Fewer reads say nothing about a cache.
const MIN_CACHE_READS: f64 = 5.0;
const MAX_LISTED_NAMES: usize = 3;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
enum Severity {
    Error,
    #[default]
    Warning,
}

#[derive(Default, Serialize)]
pub(super) struct Problem {
    severity: Severity,
    /// The node that has the problem, if any.
    node: Option<String>,
    /// The node at the other end, for a problem with an edge.
    caller: Option<String>,
    title: String,
    detail: String,
    fix: String,
    /// A command that helps with the fix, without the flags for the cluster and the namespace.
    command: Option<String>,
}

/// Returns the problems, with errors first.
pub(super) fn find_problems(
    graph: &Graph,
    survey: &MeshSurvey,
    edges: &[PlacedEdge<'_>],
    details: Option<&NamespaceDetails>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (id, node) in &graph.nodes {
        let inbound: Vec<_> = edges.iter().filter(|edge| edge.to == *id).collect();
        let mut found = Vec::from_iter(check_failures(id, node, &inbound, survey, details));
        for placed in inbound {
            let problem =
                check_denials(placed, survey, details.is_some()).or_else(|| check_transport(placed));
            found.extend(problem.map(|problem| Problem { caller: Some(placed.from.clone()), ..problem }));
        }
        // The mesh's edges already blame the callee.
        let has_failing_edge =
            edges.iter().any(|placed| placed.from == *id && placed.edge.traffic.counters.failed_calls() > 0);
        for (name, listener) in &node.listeners {
            let failures = || check_listener_failures(id, name, listener).filter(|_| !has_failing_edge);
            // A policy gives its listeners to all of its workloads. Those that do not use one share one problem.
            let list = if listener.traffic.is_idle() { &mut problems } else { &mut found };
            list.extend(check_backends(id, name, listener).or_else(failures));
            found.extend(listener.cache.as_ref().and_then(|cache| check_cache(id, name, cache)));
        }
        found.extend(node.pods.iter().find_map(check_pod));
        found.extend(node.pods.iter().find_map(|pod| check_store(&pod.name, pod.store.as_ref()?)));
        problems.extend(found.into_iter().map(|problem| Problem { node: Some(id.clone()), ..problem }));
    }
    problems.extend(survey.empty_services.iter().map(|service| describe_empty_service(service)));
    problems.extend(details.into_iter().flat_map(check_policies));
    problems.extend(check_reports(&graph.namespace, survey, details));
    problems.sort_by_key(|problem| problem.severity);
    let mut titles = BTreeSet::new();
    problems
        .retain(|problem| titles.insert((problem.node.clone(), problem.title.clone(), problem.fix.clone())));
    problems
}

impl Severity {
    fn error_if(is_error: bool) -> Self {
        if is_error { Self::Error } else { Self::Warning }
    }
}

fn check_failures(
    id: &str,
    node: &Node,
    inbound: &[&PlacedEdge<'_>],
    survey: &MeshSurvey,
    details: Option<&NamespaceDetails>,
) -> Option<Problem> {
    let mut failures = 0.0;
    let mut callers = BTreeSet::new();
    let mut methods = BTreeSet::new();
    for PlacedEdge { from, edge, .. } in inbound {
        let counters = &edge.traffic.counters;
        let failed = counters.failed_calls().saturating_sub(rejected_calls(edge, survey));
        if failed > 0 {
            failures += failed as f64;
            callers.insert(from.as_str());
            methods.extend(counters.failed_methods.keys().map(String::as_str));
        }
    }
    let calls = node.inbound?.calls;
    let mut detail =
        format!("{failures} of {calls} calls failed in the last minute, from {}.", list_names(&callers)?);
    detail.extend(list_names(&methods).map(|methods| format!(" Failing methods: {methods}.")));
    Some(Problem {
        severity: Severity::error_if(failures >= calls * ERROR_SHARE),
        title: format!("{} is failing", short_name(id)),
        detail,
        fix: details.and_then(|details| find_sidecar_problem(node, details)).unwrap_or_else(|| {
            "Tap the failing requests to see their paths and causes, and read the application's log. If the \
             failures began with a rollout, undo it."
                .to_owned()
        }),
        command: node.pods.first().map(|pod| format!("kubectl logs {} --all-containers --tail 50", pod.name)),
        ..Problem::default()
    })
}

/// Returns what a policy's conditions say about one of the node's sidecars, such as that it is overloaded.
fn find_sidecar_problem(node: &Node, details: &NamespaceDetails) -> Option<String> {
    details.conditions.iter().find_map(|(_, condition)| {
        let (name, problem) = condition.message.split_once("; pod ")?.1.split_once(": ")?;
        let is_affected = node.pods.iter().any(|pod| pod.name == name);
        is_affected.then(|| format!("Start with the sidecar in {name}, which reports: {problem}."))
    })
}

/// Returns the number of denied calls that were not served.
fn rejected_calls(edge: &MeshEdge, survey: &MeshSurvey) -> u64 {
    let counters = &edge.traffic.counters;
    let mut reports =
        survey.pods.iter().filter(|pod| edge.to.contains(&pod.workload)).flat_map(|pod| &pod.report);
    match edge.transport {
        EdgeTransport::Rejected => counters.failed_calls().max(counters.denied),
        _ if counters.denied == 0 || reports.any(|report| report.mode == MeshMode::Permissive) => 0,
        _ => counters.denied.min(counters.failed_calls()),
    }
}

fn check_denials(placed: &PlacedEdge<'_>, survey: &MeshSurvey, may_name_accounts: bool) -> Option<Problem> {
    let edge = placed.edge;
    let denied = edge.traffic.counters.denied;
    if denied == 0 || edge.transport != EdgeTransport::Tls {
        return None;
    }
    let is_rejected = rejected_calls(edge, survey) > 0;
    let (verb, outcome) = match is_rejected {
        true => ("is", "The mesh rejected them."),
        false => ("would be", "They were served, but Strict mode will reject them."),
    };
    let callees = edge.to.iter().filter_map(|peer| peer.account.as_ref()?.rsplit('/').next());
    let callees = Vec::from_iter(callees.collect::<BTreeSet<_>>()).join(", ");
    let change = match &edge.from.account {
        _ if edge.is_limited_to_requests && may_name_accounts => {
            "extend `requests` in its rule in".to_owned()
        }
        Some(caller) if may_name_accounts && !callees.is_empty() => {
            format!("add `{{to: [{callees}], from: [{caller}]}}` to")
        }
        _ => "add its ServiceAccount to".to_owned(),
    };
    Some(Problem {
        severity: Severity::error_if(is_rejected),
        title: format!("{} {verb} denied by {}", short_name(&placed.from), short_name(&placed.to)),
        detail: format!(
            "No rule admitted {} to port {} in the last minute. {outcome}",
            pluralize(denied, "call", "calls"),
            edge.format_port()
        ),
        fix: format!("If this caller should have access, {change} `mesh.allow` in the callee's policy."),
        command: Some("kubectl sidecar edges -o allow".to_owned()),
        ..Problem::default()
    })
}

fn check_transport(PlacedEdge { from, to, edge }: &PlacedEdge<'_>) -> Option<Problem> {
    use EdgeTransport::{
        Blocked, Bypassed, ClusterIp, HandshakeFailed, NoBackend, Plaintext, Refused, Rejected, Tls,
    };
    let (detail, fix) = match edge.transport {
        Tls => return None,
        // The policy allows this plaintext.
        Plaintext | Refused if edge.fails_in_strict == Some(false) => return None,
        Plaintext | Rejected => (
            "The caller has no sidecar, and so no identity.",
            "Give the caller a sidecar, or admit it with `mesh.open` or a rule's `networks`.",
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
            "Set `capture: Redirect` in the policy, and restart the pods.",
        ),
        NoBackend => (
            "There is no backend, or none with a sidecar in Strict mode.",
            "Check that the server's pods are ready and meshed.",
        ),
    };
    let [from, to] = [from, to].map(|id| short_name(id));
    let (severity, title) = match edge.transport {
        Rejected => (Severity::Error, format!("{from} is denied by {to}")),
        NoBackend => (Severity::Error, format!("{from} cannot reach {to}")),
        _ => (Severity::Warning, format!("{from} calls {to} in plaintext")),
    };
    Some(Problem { severity, title, detail: detail.to_owned(), fix: fix.to_owned(), ..Problem::default() })
}

fn check_backends(id: &str, name: &str, listener: &ListenerSummary) -> Option<Problem> {
    let down = listener.backends.iter().filter(|(_, backend)| backend.down > 0);
    let down: BTreeSet<_> =
        down.map(|(address, backend)| backend.pod.as_deref().unwrap_or(address)).collect();
    let is_total = listener.backends.values().all(|backend| backend.down == backend.observers);
    let state = match is_total {
        true => "no healthy backend".to_owned(),
        false => pluralize(down.len(), "unhealthy backend", "unhealthy backends"),
    };
    let name = name.trim_start_matches("mesh:");
    Some(Problem {
        severity: Severity::error_if(is_total),
        title: match listener.traffic.is_idle() {
            true => format!("Listener {name} has {state}"),
            false => format!("{} has {state} for {name}", short_name(id)),
        },
        detail: format!("Health checks or consecutive calls failed for {}.", list_names(&down)?),
        fix:
            "Check that these servers are running, and that the listener's port and `health` match them. The \
              sidecar's log has the cause."
                .to_owned(),
        command: Some(format!("kubectl logs {id} -c sidecar --tail 50")),
        ..Problem::default()
    })
}

fn check_listener_failures(id: &str, name: &str, listener: &ListenerSummary) -> Option<Problem> {
    let Traffic { calls, failures, .. } = listener.traffic;
    let fix = match listener.backends.is_empty() {
        true => {
            "The listener has no backends. Check that its Service or DNS name exists and has ready endpoints."
        }
        false => "Find the failing server under Backends, and read its log.",
    };
    (failures > 0.0 && MeshListenerName::parse(name).is_none()).then(|| Problem {
        severity: Severity::error_if(failures >= calls * ERROR_SHARE),
        title: format!("{name} is failing for {}", short_name(id)),
        detail: format!("{failures} of {calls} recent calls through this listener failed."),
        fix: fix.to_owned(),
        command: Some(format!("kubectl sidecar top {id}")),
        ..Problem::default()
    })
}

fn check_cache(id: &str, name: &str, cache: &CacheSummary) -> Option<Problem> {
    let (hits, reads) = match cache.recent_hits + cache.recent_misses {
        reads if reads >= MIN_CACHE_READS => (cache.recent_hits, reads),
        _ => (cache.hits, cache.hits + cache.misses),
    };
    let is_down = cache.obstacle == Some(CacheObstacle::StoreDown);
    let fix = match cache.obstacle {
        Some(CacheObstacle::StoreDown) => {
            "Its disk or bucket is failing. Check the volume's free space, or the bucket's address and \
             credentials. The sidecar's log has the cause."
        }
        Some(CacheObstacle::NoMemory) => "It lacks the memory to store responses. Raise `cache.fillMemory`.",
        Some(CacheObstacle::SlowStore) => "Its store cannot keep up. Use a faster disk or a closer bucket.",
        Some(CacheObstacle::NoSpace) => {
            "The data does not fit. Raise `cache.local.capacity`, or `cache.capacity` for a bucket."
        }
        None => {
            "Only repeated reads can hit, so a new cache needs time. If different pods read the same objects, \
             share them with `cache.group` or a bucket. The `Cache-Status` response header explains each miss."
        }
    };
    (is_down || reads >= MIN_CACHE_READS && hits < reads * COLD_HIT_SHARE).then(|| Problem {
        severity: Severity::error_if(is_down),
        title: format!("Cache {name} of {} is {}", short_name(id), if is_down { "down" } else { "cold" }),
        detail: format!("The cache served {hits} of {reads} reads."),
        fix: fix.to_owned(),
        command: cache.obstacle.map(|_| format!("kubectl logs {id} -c sidecar --tail 50")),
        ..Problem::default()
    })
}

fn check_pod(PodSummary { name, state, .. }: &PodSummary) -> Option<Problem> {
    (!state.is_ready && state.status != "Terminating").then(|| Problem {
        severity: Severity::error_if(state.status.ends_with("BackOff")),
        title: format!("Pod {name} is not ready"),
        detail: format!(
            "Its status is {}, after {}.",
            state.status,
            pluralize(state.restarts, "restart", "restarts")
        ),
        fix: "Unless it is still starting, fix the probe, image or container that its events name."
            .to_owned(),
        command: Some(format!("kubectl describe pod {name}")),
        ..Problem::default()
    })
}

fn check_store(pod: &str, store: &StoreReport) -> Option<Problem> {
    let (state, detail, fix) = if store.peers > 0 && store.connected_peers == 0 {
        (
            "isolated",
            "It is connected to none of its peers, so writes are not shared.",
            "Allow port 15471 between the pods. The sidecar's log says if a peer was rejected.",
        )
    } else if store.max_bytes > 0 && store.used_bytes >= store.max_bytes / 5 * 4 {
        ("full", "It rejects new values at 80% of its size.", "Delete keys, or raise `kv.maxSize`.")
    } else {
        return None;
    };
    Some(Problem {
        severity: Severity::Error,
        title: format!("The store in {pod} is {state}"),
        detail: detail.to_owned(),
        fix: fix.to_owned(),
        command: Some(format!("kubectl logs {pod} -c sidecar --tail 50")),
        ..Problem::default()
    })
}

fn describe_empty_service(service: &str) -> Problem {
    let name = short_name(service);
    Problem {
        title: format!("Service {name} has no endpoints"),
        detail: "Connections to it are refused, and are not counted.".to_owned(),
        fix: "Start its pods, or correct its selector or their readiness probe.".to_owned(),
        command: Some(format!("kubectl describe service {name}")),
        ..Problem::default()
    }
}

fn check_policies(details: &NamespaceDetails) -> impl Iterator<Item = Problem> {
    let conditions = details.conditions.iter();
    let failed = conditions.filter(|(_, condition)| condition.status != "Unknown" && is_problem(condition));
    failed.map(|(policy, condition)| Problem {
        severity: Severity::error_if(condition.type_ == READY),
        title: format!("Policy {policy} needs attention"),
        detail: format!("Its condition {} is {} ({}).", condition.type_, condition.status, condition.reason),
        fix: condition.message.clone(),
        command: Some(format!("kubectl describe sidecarpolicy {policy}")),
        ..Problem::default()
    })
}

fn check_reports(
    namespace: &str,
    survey: &MeshSurvey,
    details: Option<&NamespaceDetails>,
) -> Option<Problem> {
    let mut reasons = BTreeMap::new();
    for (name, pod) in details.iter().flat_map(|details| &details.pods) {
        if let Some(Err(reason)) = &pod.metrics {
            reasons.insert(name.as_str(), reason);
        }
    }
    let unreachable = survey.unreachable.iter().filter(|pod| pod.namespace == namespace);
    reasons.extend(unreachable.map(|pod| (pod.pod.as_str(), &pod.reason)));
    let (pod, reason) = reasons.first_key_value()?;
    let fix = match details {
        Some(_) => {
            "You need permission to get `pods/proxy`, and the policy must not set `injection.localMetrics`."
        }
        None => "Allow the operator to reach port 15470, and turn off `injection.localMetrics`.",
    };
    Some(Problem {
        title: format!("{} did not report", pluralize(reasons.len(), "sidecar", "sidecars")),
        detail: format!(
            "The traffic of {} is missing. For {pod}: {reason}.",
            list_names(&reasons.keys().copied().collect())?
        ),
        fix: format!("Check that the sidecars are running. {fix}"),
        command: Some("kubectl sidecar status".to_owned()),
        ..Problem::default()
    })
}

/// Removes the type from a name in the viewed namespace.
fn short_name(id: &str) -> &str {
    id.split_once('/').map(|(_, name)| name).filter(|name| !name.contains('/')).unwrap_or(id)
}

fn list_names(names: &BTreeSet<&str>) -> Option<String> {
    let listed = names.iter().take(MAX_LISTED_NAMES).copied().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=MAX_LISTED_NAMES => Some(listed),
        count => Some(format!("{listed} and {} more", count - MAX_LISTED_NAMES)),
    }
}
