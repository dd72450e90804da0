//! Finds the ServiceAccounts in a mesh's rules that no pod with a sidecar uses.
//!
//! The operator may not read ServiceAccounts, and only pods with a sidecar have an identity. An unused account
//! can be a typo or belong to a workload that is not running, so the condition is Unknown instead of False.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::{
    controller::conditions::{ConditionStatus, ConditionUpdate},
    index::{EffectiveMesh, Index},
};

/// Returns the ResolvedRefs condition if the rules name an unused account.
pub(in crate::controller) fn unused_accounts_condition(
    mesh: &EffectiveMesh,
    namespace: &str,
    index: &Index,
) -> Option<ConditionUpdate> {
    let access = &mesh.spec.access;
    let servers = access.allow.iter().map(|rule| &rule.to).chain(access.open.iter().map(|rule| &rule.to));
    let servers = servers.flatten().filter(|name| *name != "*" && !mesh.is_cluster_scoped());
    let callers = access.allow.iter().flat_map(|rule| &rule.from).map(ToString::to_string);
    let mut unused: BTreeSet<String> =
        servers.map(|name| format!("{namespace}/{name}")).chain(callers).collect();
    let mut accounts_by_namespace: HashMap<String, HashSet<String>> = HashMap::new();
    unused.retain(|account| {
        let (namespace, name) = account.split_once('/').unwrap_or_default();
        let in_use = accounts_by_namespace.entry(namespace.to_owned()).or_insert_with(|| {
            let pods = index.pods.values_in(namespace);
            pods.iter().filter_map(|pod| pod.service_account()).map(str::to_owned).collect()
        });
        if name == "*" { in_use.is_empty() } else { !in_use.contains(name) }
    });
    (!unused.is_empty()).then(|| {
        let message = format!(
            "mesh.allow or mesh.open names ServiceAccounts that no pod with a sidecar uses: {}. Correct any \
             misspelled name, because an account that no rule names in `to` admits every identity",
            Vec::from_iter(unused).join(", ")
        );
        ConditionUpdate::new(ConditionStatus::Unknown, "AccountNotInUse", message)
    })
}
