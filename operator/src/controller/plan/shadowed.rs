//! Reports a policy that selects pods, but loses them to another policy.

use crds::{
    names::{self, annotations},
    policy::SidecarPolicy,
};
use operator_injection::{
    index::{Index, ObjectKey, PodInfo},
    inject::select::{adds_only_mesh, is_cluster_scoped, is_mesh_only, selector_matches},
};

use crate::controller::conditions::{ConditionStatus, ConditionUpdate, pluralize};

/// Returns the Conflicted condition if the policy loses pods. Intended exceptions do not count:
/// a pod that names its policy, a cluster policy that serves as a fallback, and a higher priority for some pods.
pub(super) fn shadowed_condition(
    key: &ObjectKey,
    policy: &SidecarPolicy,
    index: &Index,
) -> Option<ConditionUpdate> {
    let spec = &policy.spec;
    let has_exceptions = !spec.combine;
    if has_exceptions && is_cluster_scoped(policy) || is_mesh_only(policy) {
        return None;
    }
    let by_policy = index.pods_by_policy(&key.namespace);
    let (partial, whole): (Vec<_>, Vec<_>) = by_policy
        .matched_pods_by_combined_policy(&key.name)
        .partition(|(name, _)| adds_only_mesh(policy) && names::first_policy_name(name) != key.name);
    let combined = whole.into_iter().flat_map(|(_, pods)| pods);
    let has_pods = by_policy.matched_pods(&key.name).chain(combined).next().is_some();
    let has_higher_priority = |winner: &str| {
        let info = index.policy_as_written(&ObjectKey::new(&key.namespace, winner));
        info.is_some_and(|info| info.policy.as_ref().is_ok_and(|other| other.spec.priority > spec.priority))
    };
    let is_lost = |pod: &PodInfo, winner: &str| {
        let is_intended =
            || pod.annotations.contains_key(annotations::POLICY) || has_pods && has_higher_priority(winner);
        selector_matches(&spec.pod_selector, &pod.labels) && !(has_exceptions && is_intended())
    };
    let mut lost = Vec::new();
    for winner in by_policy.possible_winners_over(&key.name).chain(partial.iter().map(|(name, _)| *name)) {
        lost.extend(
            by_policy.matched_pods(winner).filter(|pod| is_lost(pod, winner)).map(|pod| (&pod.name, winner)),
        );
    }
    let (pod, winner) = lost.iter().min()?;
    let effect = if spec.mesh.is_some() { ", except for its mesh," } else { "" };
    let remedy = match spec.combine {
        true => "At most eight policies are added to a pod: merge some",
        false => "Set `combine: true` in this policy",
    };
    let message = format!(
        "the policy is ignored{effect} in {} that it selects; pod {}/{pod} gets policy {winner} instead. {remedy}, \
         or narrow a podSelector",
        pluralize(lost.len(), "pod", "pods"),
        key.namespace
    );
    Some(ConditionUpdate::new(ConditionStatus::True, "Shadowed", message))
}
