//! `kubectl sidecar edges -o allow`: the narrowest rules that admit the calls seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use crds::{
    mesh::EdgeTransport,
    settings::{MAX_ITEMS_PER_MESH_RULE, MAX_MESH_RULES},
    units::AccountPattern,
};
use serde_json::json;

use super::{Selection, TrafficError, TrafficView};
use crate::traffic::{MeshEdge, Peer};

/// The calls to the pods of one namespace.
#[derive(Default)]
struct NamespaceCalls<'a> {
    /// The ports by called account and calling account.
    ports: BTreeMap<(&'a str, &'a str), BTreeSet<u16>>,
    /// Calls that the user should review.
    remarks: BTreeSet<String>,
}

/// Prints one merge patch for each namespace.
pub(super) fn print_rules(view: &TrafficView, mut out: impl Write) -> Result<(), TrafficError> {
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
            if let Some(from) = edge.from.account.as_deref().filter(is_exact) {
                let ports = calls.ports.entry((to, from)).or_default();
                ports.insert(edge.port);
                ports.extend(health_check_ports(view, edge, callee));
            }
            let remark = match (edge.transport, edge.fails_in_strict) {
                (EdgeTransport::Tls, Some(true)) => "is denied by the current rules, and admitted by these",
                (EdgeTransport::Bypassed, None | Some(true)) => {
                    "bypasses the mesh, so it needs a sidecar or `open`"
                }
                _ => continue,
            };
            let from = edge.from.display_name(Some(namespace));
            calls.remarks.insert(format!("The call from {from} to {}:{} {remark}.", callee.name, edge.port));
        }
    }
    if namespaces.is_empty() {
        return Err(TrafficError::NoCalls);
    }
    for (index, (namespace, calls)) in namespaces.iter().enumerate() {
        if index > 0 {
            writeln!(out, "---")?;
        }
        writeln!(
            out,
            "# The calls to namespace {namespace} in the last minute. Add any that are made less often."
        )?;
        if !matches!(view.selection, Selection::Everything) {
            writeln!(out, "# These rules cover only {}, so merge them with the existing ones.", view.scope)?;
        }
        calls.write_patch(&mut out)?;
    }
    Ok(())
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

impl NamespaceCalls<'_> {
    fn write_patch(&self, mut out: impl Write) -> io::Result<()> {
        let rules = self.format_rules();
        self.remarks.iter().try_for_each(|remark| writeln!(out, "# {remark}"))?;
        if rules.len() > MAX_MESH_RULES as usize {
            writeln!(out, "# A policy accepts only {MAX_MESH_RULES} rules, so combine some of these.")?;
        }
        match rules.is_empty() {
            true => writeln!(out, "spec:\n  mesh: {{}}"),
            false => write!(out, "spec:\n  mesh:\n    allow:\n{}", rules.concat()),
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
