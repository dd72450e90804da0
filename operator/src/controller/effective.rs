//! Computes the Effective condition, which reports settings and selectors that have no effect.

use std::collections::BTreeMap;

use crds::{names, policy::SidecarPolicy};
use operator_diagnosis::diagnosis::NO_MATCHING_PODS_REASON;
use operator_injection::{
    index::{Index, ObjectKey, empty_features},
    inject::{mesh_warnings::mesh_warnings, select::selects_everything},
    resolve::ineffective::policy_warnings,
};
use validation::empty_feature_warning;

use super::{
    conditions::{ConditionStatus, ConditionUpdate},
    reports::PolicyReport,
};

/// Returns the condition if it is False. The policy stays Ready.
pub(super) fn effective_condition(
    key: &ObjectKey,
    report: &PolicyReport,
    index: &Index,
) -> Option<ConditionUpdate> {
    let info = index.policy_as_written(key)?;
    let policy = info.policy.as_deref().ok()?;
    let settings = policy_warnings(&policy.spec, is_combined(key, index));
    let namespaces = match names::strip_cluster_prefix(&key.name) {
        Some(name) => index.selected_namespaces(name),
        None => vec![key.namespace.clone()],
    };
    let mesh = mesh_warnings(policy, &index.mesh_namespaces_for(policy, namespaces));
    let warnings = empty_features::recorded(policy).map(empty_feature_warning).chain(settings).chain(mesh);
    let mut messages: Vec<String> = warnings.map(|warning| warning.to_string()).collect();
    let reason = if messages.is_empty() { NO_MATCHING_PODS_REASON } else { "IneffectiveSetting" };
    let conditions = &report.conditions;
    // Accepted and Conflicted give the other reasons for which a policy has no pods.
    if report.pod_counts.matched == 0
        && conditions.accepted.status == ConditionStatus::True
        && conditions.conflicted.is_none()
    {
        messages.extend(describe_unmatched_selectors(key, policy, index));
    }
    (!messages.is_empty()).then(|| ConditionUpdate::new(ConditionStatus::False, reason, messages.join(". ")))
}

fn is_combined(key: &ObjectKey, index: &Index) -> bool {
    let is_combined_in = |namespace: &str| {
        index.pods_by_policy(namespace).matched_pods_by_combined_policy(&key.name).next().is_some()
    };
    match key.namespace.as_str() {
        "" => index.pods.namespaces().iter().any(|namespace| is_combined_in(namespace)),
        namespace => is_combined_in(namespace),
    }
}

fn describe_unmatched_selectors(key: &ObjectKey, policy: &SidecarPolicy, index: &Index) -> Option<String> {
    let cluster_policy = names::strip_cluster_prefix(&key.name)
        .and_then(|name| index.cluster_policies.get(&ObjectKey::new("", name)));
    let selects_pods = !selects_everything(&policy.spec.pod_selector);
    if cluster_policy.as_ref().is_some_and(|policy| policy.is_defaults_only()) {
        return selects_pods.then(|| "spec.podSelector: has no effect on defaults; remove it".to_owned());
    }
    let selects_namespaces = cluster_policy.is_some_and(|policy| !policy.selects_namespace(&BTreeMap::new()));
    let fields = match (selects_pods, selects_namespaces) {
        (true, true) => "spec.podSelector and spec.namespaceSelector",
        (true, false) => "spec.podSelector",
        (false, true) => "spec.namespaceSelector",
        (false, false) => return None,
    };
    Some(format!(
        "{fields}: the policy applies to no pod; unless a pod template pins it, correct the labels, or create pods that opt in to injection"
    ))
}
