//! `kubectl sidecar edges -o allow`: the narrowest rules that admit the calls seen.
//!
//! The patch replaces the whole list, so it repeats the existing rules that cannot be derived from the traffic.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use crds::{
    mesh::EdgeTransport,
    settings::{MAX_ITEMS_PER_MESH_RULE, MAX_MESH_RULES, MeshAllowRule, MeshDefault, MeshMode},
    units::AccountPattern,
};
use operator_diagnosis::traffic::{MeshEdge, Peer, fold_edges};
use operator_injection::inject::select::is_cluster_scoped;
use serde_json::json;

use super::{Result, Selection, TrafficError, TrafficView};
use crate::output::format_names;

/// The calls to the pods of one namespace.
#[derive(Default)]
struct NamespaceCalls<'a> {
    /// The ports by called account and calling account.
    ports: BTreeMap<(&'a str, &'a str), BTreeSet<u16>>,
    /// The existing rules with `networks` or `requests`.
    kept: Vec<&'a MeshAllowRule>,
    /// The other existing rules.
    replaced: Vec<&'a MeshAllowRule>,
    /// The accounts that would admit everyone if no rule named them any more.
    restricted: BTreeSet<&'a str>,
    /// Whether the namespace is Strict already, so that the patch is no dry run.
    is_strict: bool,
    /// Calls that the user should review.
    remarks: BTreeSet<String>,
}

/// Prints one merge patch for each namespace.
pub(super) fn print_rules(view: &TrafficView, mut out: impl Write) -> Result<()> {
    // The other callers of any other workload are unknown, and a rule for it would lock them out.
    let callees: BTreeSet<&Peer> = view.selected_meshed_pods().map(|pod| &pod.workload).collect();
    let mut namespaces = BTreeMap::<&str, NamespaceCalls<'_>>::new();
    for edge in &view.edges {
        for callee in edge.to.iter().filter(|callee| callees.contains(callee)) {
            let Some((namespace, to)) = callee.account.as_ref().and_then(|name| name.split_once('/')) else {
                continue;
            };
            let calls = namespaces.entry(namespace).or_default();
            let is_exact = |name: &&str| name.parse::<AccountPattern>().is_ok() && !name.ends_with('*');
            if let Some(from) = edge.from.account.as_deref().filter(is_exact)
                && !edge.is_limited_to_requests
                && edge.transport != EdgeTransport::Rejected
            {
                let ports = calls.ports.entry((to, from)).or_default();
                ports.insert(edge.port);
                ports.extend(health_check_ports(view, edge, callee));
            }
        }
    }
    (!namespaces.is_empty()).ok_or(TrafficError::NoCalls)?;
    let folded = fold_edges(&view.edges);
    for (index, (namespace, calls)) in namespaces.iter_mut().enumerate() {
        let mut reports =
            view.survey.pods.iter().filter(|pod| pod.namespace() == *namespace).flat_map(|pod| &pod.report);
        calls.is_strict = reports.any(|report| report.mode == MeshMode::Strict);
        calls.add_existing_rules(view, namespace);
        for edge in &folded {
            for callee in edge.to.iter().filter(|peer| peer.namespace == *namespace && callees.contains(peer))
            {
                let from = edge.from.display_name(Some(namespace));
                let call = format!("The call from {from} to {}:{}", callee.name, edge.format_port());
                calls.remarks.extend(review(edge).map(|remark| format!("{call} {remark}.")));
            }
        }
        let sampled = view.sampled_workloads().into_iter().filter(|peer| peer.namespace == *namespace);
        if let Some(names) = format_names(sampled.map(|peer| &peer.name)) {
            calls.remarks.insert(format!("Plaintext is only sampled in {names}, so callers can be missing."));
        }
        if index > 0 {
            writeln!(out, "---")?;
        }
        writeln!(
            out,
            "# The calls to namespace {namespace} in the last {}. Add any that are made less often.",
            view.period()
        )?;
        let covered = match view.selection {
            Selection::Everything => None,
            Selection::Kind(kind) => Some(format!("{}s", kind.kind)),
            Selection::Service(_) | Selection::Pods(_) => Some(view.scope.clone()),
        };
        if let Some(covered) = covered {
            writeln!(out, "# These rules cover only {covered}, so merge them with the existing ones.")?;
        }
        calls.write_patch(&mut out)?;
    }
    Ok(())
}

/// Returns the reasons to review an edge, each as the end of a sentence.
fn review(edge: &MeshEdge) -> impl Iterator<Item = &'static str> {
    let access = match (edge.transport, edge.fails_in_strict) {
        _ if edge.port == 0 => {
            Some("stands for more callers and ports than a sidecar lists, and has no rule")
        }
        (_, Some(false)) => None,
        (_, Some(true)) if edge.is_limited_to_requests => {
            Some("does not always match `requests`, and these rules do not widen that")
        }
        (EdgeTransport::Tls, Some(true)) => Some("is denied by the current rules, and admitted by these"),
        (EdgeTransport::Bypassed | EdgeTransport::Plaintext | EdgeTransport::Rejected, _) => Some(
            "bypasses the mesh, so it needs `open`, `networks`, or a current sidecar with capture: Redirect",
        ),
        _ => None,
    };
    let port = "seems to use a random port: remove `ports` from its rule if so";
    access.into_iter().chain(edge.has_random_port.then_some(port))
}

/// Returns the ports on which the edge's caller checks the health of `callee`. They differ from the edge's port
/// if its listener sets `health.port`.
fn health_check_ports(view: &TrafficView, edge: &MeshEdge, callee: &Peer) -> impl Iterator<Item = u16> {
    let pods = view.survey.pods.iter().filter(move |pod| pod.workload == *callee);
    pods.flat_map(|pod| &pod.report)
        .flat_map(|report| &report.health_checks)
        .filter(|check| {
            edge.from.account.as_ref() == Some(&check.peer) && edge.service.as_ref() == Some(&check.service)
        })
        .map(|check| check.port)
}

impl<'a> NamespaceCalls<'a> {
    /// Reads the rules that the patch replaces: those of the namespace's own policies or, if none has a mesh,
    /// those of the cluster policies.
    fn add_existing_rules(&mut self, view: &'a TrafficView, namespace: &str) {
        let Some(policies) = view.survey.policies.get(namespace) else {
            self.remarks.insert("The current rules could not be read, so these may admit more.".to_owned());
            return;
        };
        let (cluster, own): (Vec<_>, Vec<_>) = policies
            .iter()
            .filter(|policy| policy.spec.mesh.is_some())
            .partition(|policy| is_cluster_scoped(policy));
        let patched = if own.is_empty() { cluster } else { own };
        let meshes = patched.iter().flat_map(|policy| &policy.spec.mesh);
        self.is_strict = meshes.map(|mesh| mesh.access.mode()).any(|mode| mode == MeshMode::Strict);
        if patched.len() > 1 {
            self.remarks.insert("Several policies have a mesh, so divide these rules among them.".to_owned());
        }
        for access in patched.into_iter().flat_map(|policy| &policy.spec.mesh).map(|mesh| &mesh.access) {
            for rule in &access.allow {
                if !rule.networks.is_empty() || !rule.requests.is_empty() {
                    self.kept.push(rule);
                    continue;
                }
                self.replaced.push(rule);
                if access.default == MeshDefault::Allow {
                    self.restricted.extend(rule.to.iter().map(String::as_str));
                }
            }
        }
        self.restricted.retain(|account| self.ports.keys().all(|(to, _)| to != account));
    }

    fn write_patch(&self, mut out: impl Write) -> io::Result<()> {
        let mut rules = self.format_rules();
        rules.extend(self.kept.iter().map(|rule| format!("    - {}    # unchanged\n", json!(rule))));
        for to in Vec::from_iter(&self.restricted).chunks(MAX_ITEMS_PER_MESH_RULE as usize) {
            rules.push(format!("    - to: {}    # stays restricted\n      from: []\n", json!(to)));
        }
        self.remarks.iter().try_for_each(|remark| writeln!(out, "# {remark}"))?;
        for rule in self.replaced.iter().filter(|_| !rules.is_empty()) {
            writeln!(out, "# Replaces the rule {}", json!(rule))?;
        }
        if rules.len() > MAX_MESH_RULES as usize {
            writeln!(out, "# A policy accepts only {MAX_MESH_RULES} rules, so combine some of these.")?;
        }
        match rules.is_empty() {
            true => writeln!(out, "spec:\n  mesh: {{}}"),
            false => {
                let mode = if self.is_strict { "" } else { "    mode: Permissive    # a dry run\n" };
                write!(out, "spec:\n  mesh:\n{mode}    allow:\n{}", rules.concat())
            }
        }
    }

    /// Groups the callers that use the same ports of an account, then the accounts that have the same callers.
    /// Names are quoted, because kubectl would read an account such as `no` as a boolean.
    fn format_rules(&self) -> Vec<String> {
        let max_items = MAX_ITEMS_PER_MESH_RULE as usize;
        let mut callers = BTreeMap::<(&str, Vec<u16>), Vec<&str>>::new();
        for ((to, from), ports) in &self.ports {
            for ports in Vec::from_iter(ports.iter().copied()).chunks(max_items) {
                callers.entry((to, ports.to_vec())).or_default().push(from);
            }
        }
        let mut callees = BTreeMap::<(&[&str], &[u16]), Vec<&str>>::new();
        for ((to, ports), from) in &callers {
            for from in from.chunks(max_items) {
                callees.entry((from, ports)).or_default().push(to);
            }
        }
        let mut rules = Vec::new();
        for ((from, ports), to) in &callees {
            rules.extend(to.chunks(max_items).map(|to| {
                format!(
                    "    - to: {}\n      from: {}\n      ports: {}\n",
                    json!(to),
                    json!(from),
                    json!(ports)
                )
            }));
        }
        rules.sort();
        rules
    }
}
