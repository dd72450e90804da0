//! Selects the policy for an opted-in pod, deterministically. A policy named by the pod wins. Otherwise
//! matching policies are ordered by priority, then age, then name. Policies that set `combine` rank last and
//! are merged into the winner. So is the mesh of every policy that selects the pod.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap, sync::Arc};

use crds::{
    names::{self, annotations},
    policy::{Injection, InjectionMode, SidecarPolicy, SidecarPolicySpec},
};
use itertools::Itertools;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use kube::ResourceExt;

pub use super::combine::adds_only_mesh;
use super::{
    combine::{CombinedPolicy, combine},
    combine_settings::PolicyConflict,
    error::{InjectError, quote_truncated},
};

/// Maximum number of policies merged into a pod's main policy. Any beyond that are ignored, unless they have
/// a mesh.
const MAX_POLICIES_MERGED_INTO_MAIN: usize = 8;

/// Maximum number of policies whose subsets are searched for the combination of a copied pod.
const MAX_SEARCHED_POLICIES: usize = 12;

/// Internal annotation that marks a policy as unparsable except for its pod selector. The key contains
/// spaces, so it cannot collide with a real annotation.
const UNREADABLE_MARKER: &str = "unreadable by this release";

/// Narrows `policies` to those that select the pod, so that each selector is evaluated once. Keeps all if the pod names
/// its policy or none selects it.
pub(crate) fn candidates<'a>(
    policies: &'a [Arc<SidecarPolicy>],
    namespace: &str,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Cow<'a, [Arc<SidecarPolicy>]> {
    let is_pinned = annotations.contains_key(annotations::POLICY);
    let selecting = policies.iter().filter(|policy| !is_pinned && selects(policy, namespace, labels));
    let selecting = selecting.cloned().collect_vec();
    if selecting.is_empty() { policies.into() } else { selecting.into() }
}

fn selects(policy: &SidecarPolicy, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
    selector_matches(&policy.spec.pod_selector, labels) && is_visible(policy, namespace)
}

/// Selects a pod's policy from those in `namespace` and the cluster-scoped ones. If the pod names a policy in
/// its annotation, that policy is used regardless of its selector.
pub fn choose_policy(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Result<Arc<SidecarPolicy>, InjectError> {
    let readable = || readable_policies(policies, namespace);
    if let Some(name) = annotations.get(annotations::POLICY) {
        if let Some(policy) = find_readable_policy(policies, namespace, name) {
            return merge_combining_policies(policy, policies, namespace, labels);
        }
        let existing = readable().map(|policy| policy.name_any()).sorted().collect();
        return Err(InjectError::MissingPolicy { namespace: namespace.into(), name: name.clone(), existing });
    }
    let selecting = policies.iter().filter(|policy| selects(policy, namespace, labels));
    let ranked =
        selecting.sorted_by_cached_key(|policy| (policy.spec.combine, precedence_key(policy))).collect_vec();
    if let Some(main) = choose_main_policy(&ranked) {
        return merge_combining_policies(main, policies, namespace, labels);
    }
    let reasons = readable()
        .filter_map(|policy| Some((policy.name_any(), mismatch_reason(&policy.spec.pod_selector, labels)?)));
    Err(InjectError::NoMatchingPolicy { namespace: namespace.into(), reasons: reasons.sorted().collect() })
}

/// Returns the main policy among the `ranked` ones. One that has only a mesh does not hide the next.
fn choose_main_policy<'a>(ranked: &[&'a Arc<SidecarPolicy>]) -> Option<&'a Arc<SidecarPolicy>> {
    let (&winner, others) = ranked.split_first()?;
    let hidden = others.iter().find(|other| {
        is_mesh_only(winner) && !other.spec.combine && !is_mesh_only(other) && can_join(winner, other)
    });
    Some(hidden.copied().unwrap_or(winner))
}

/// Returns `true` if the policy configures nothing but `mesh` and `capture`.
pub fn is_mesh_only(policy: &SidecarPolicy) -> bool {
    let spec = &policy.spec;
    spec.mesh.is_some()
        && !has_features_besides_mesh(spec)
        && spec.injection == Injection::default()
        && !is_unreadable(policy)
}

pub(crate) fn has_features_besides_mesh(spec: &SidecarPolicySpec) -> bool {
    spec.listeners().next().is_some()
        || spec.kv.is_some()
        || spec.files.is_some()
        || spec.aws_credentials.is_some()
}

/// Returns `false` if `hidden` rules out the mesh, or if a higher priority makes `mesh` a deliberate exception from
/// the other settings of `hidden`.
fn can_join(mesh: &SidecarPolicy, hidden: &SidecarPolicy) -> bool {
    let is_exception = hidden.spec.mesh.is_some()
        && is_cluster_scoped(mesh) == is_cluster_scoped(hidden)
        && mesh.spec.priority > hidden.spec.priority;
    !is_exception && hidden.spec.injection.mode != InjectionMode::Container
}

/// Returns `true` if both lists hold the same policies with the same selectors and precedence.
pub(crate) fn all_select_identically(before: &[Arc<SidecarPolicy>], after: &[Arc<SidecarPolicy>]) -> bool {
    let is_equivalent = |(before, after): (&Arc<SidecarPolicy>, &Arc<SidecarPolicy>)| {
        Arc::ptr_eq(before, after) || selects_identically(before, after)
    };
    before.len() == after.len() && before.iter().zip(after).all(is_equivalent)
}

/// Returns `true` if both are the same policy object with the same selector and precedence.
pub(crate) fn selects_identically(one: &SidecarPolicy, other: &SidecarPolicy) -> bool {
    let identity = |policy: &SidecarPolicy| (policy.uid(), policy.namespace(), policy.name_any());
    let (spec, other_spec) = (&one.spec, &other.spec);
    (&spec.pod_selector, spec.priority, spec.combine, is_unreadable(one))
        == (&other_spec.pod_selector, other_spec.priority, other_spec.combine, is_unreadable(other))
        && spec.mesh.is_some() == other_spec.mesh.is_some()
        && (is_mesh_only(one), spec.injection.mode) == (is_mesh_only(other), other_spec.injection.mode)
        && identity(one) == identity(other)
}

/// Marks a policy as one that this release cannot parse. It can still be selected for a pod, but is never
/// injected.
#[must_use]
pub fn mark_unreadable(mut policy: SidecarPolicy) -> SidecarPolicy {
    policy.annotations_mut().insert(UNREADABLE_MARKER.to_owned(), String::new());
    policy
}

pub(crate) fn is_unreadable(policy: &SidecarPolicy) -> bool {
    policy.annotations().contains_key(UNREADABLE_MARKER)
}

/// Returns `true` if one of the policies listed in `name` exists, but this release cannot parse it.
pub(super) fn has_unreadable_part(policies: &[Arc<SidecarPolicy>], namespace: &str, name: &str) -> bool {
    policies
        .iter()
        .filter(|policy| is_visible(policy, namespace))
        .any(|policy| is_unreadable(policy) && names::is_part_of_combined_policy(&policy.name_any(), name))
}

/// Returns the policies visible in `namespace` that this release can parse.
fn readable_policies<'a>(
    policies: &'a [Arc<SidecarPolicy>],
    namespace: &str,
) -> impl Iterator<Item = &'a Arc<SidecarPolicy>> {
    policies.iter().filter(move |policy| is_visible(policy, namespace) && !is_unreadable(policy))
}

/// Returns `true` if pods in `namespace` may use the policy. Nearly all policies that callers pass are visible,
/// so scans check this last.
fn is_visible(policy: &SidecarPolicy, namespace: &str) -> bool {
    policy.metadata.namespace.as_deref() == Some(namespace) || is_cluster_scoped(policy)
}

fn find_readable_policy<'a>(
    policies: &'a [Arc<SidecarPolicy>],
    namespace: &str,
    name: &str,
) -> Option<&'a Arc<SidecarPolicy>> {
    let mut named = policies.iter().filter(|policy| policy.metadata.name.as_deref() == Some(name));
    named.find(|policy| is_visible(policy, namespace) && !is_unreadable(policy))
}

/// Returns `true` if the policy applies to the pod whichever its main policy is.
fn is_addition(policy: &SidecarPolicy, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
    (policy.spec.combine || policy.spec.mesh.is_some()) && selects(policy, namespace, labels)
}

/// Merges all matching policies that set `combine` or have a mesh into `main`. Fails if this release cannot
/// parse one of them.
fn merge_combining_policies(
    main: &Arc<SidecarPolicy>,
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Result<Arc<SidecarPolicy>, InjectError> {
    let combining = policies.iter().filter(|policy| is_addition(policy, namespace, labels));
    let mut needed = std::iter::once(main).chain(combining);
    if let Some(unreadable) = needed.find(|policy| is_unreadable(policy)) {
        return Err(InjectError::UnreadablePolicy { names: vec![unreadable.name_any()], otherwise: None });
    }
    let mut additions = matching_combining_policies(&main.name_any(), policies, namespace, labels);
    remove_excess_policies(&mut additions);
    Ok(with_additions(main, &additions))
}

fn with_additions(main: &Arc<SidecarPolicy>, additions: &[Arc<SidecarPolicy>]) -> Arc<SidecarPolicy> {
    if additions.is_empty() { Arc::clone(main) } else { Arc::new(combine(main, additions).policy) }
}

/// Returns the policies that are added to `main` in this pod, in order of precedence.
fn matching_combining_policies(
    main: &str,
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Vec<Arc<SidecarPolicy>> {
    policies
        .iter()
        .filter(|policy| is_addition(policy, namespace, labels))
        .filter(|policy| !is_unreadable(policy) && policy.metadata.name.as_deref() != Some(main))
        .cloned()
        .sorted_by_cached_key(|policy| precedence_key(policy))
        .collect()
}

/// Removes and returns the policies beyond the limit. Those with a mesh stay, or adding a policy could take a
/// pod out of its mesh.
fn remove_excess_policies(additions: &mut Vec<Arc<SidecarPolicy>>) -> Vec<Arc<SidecarPolicy>> {
    let mut count = 0;
    let is_excess = |policy: &mut Arc<SidecarPolicy>| {
        count += usize::from(policy.spec.combine);
        count > MAX_POLICIES_MERGED_INTO_MAIN && policy.spec.mesh.is_none()
    };
    additions.extract_if(.., is_excess).collect()
}

/// Returns `true` if a mesh selects the pod, but is not among the `recorded` policies that it was injected with.
pub(super) fn lacks_mesh(
    policies: &[Arc<SidecarPolicy>],
    recorded: &str,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    let meshes = policies.iter().filter(|policy| policy.spec.mesh.is_some());
    let mut selecting = meshes.filter(|policy| selects(policy, namespace, labels));
    selecting.any(|policy| !names::is_part_of_combined_policy(&policy.name_any(), recorded))
}

/// Returns the policies that select the pod, and that no user has set aside for it with a pin, a priority or a
/// namespaced policy. `selected` may lack some of their settings nonetheless.
pub(super) fn intended_policies<'a>(
    policies: &'a [Arc<SidecarPolicy>],
    selected: &SidecarPolicy,
    namespace: &'a str,
    labels: &'a BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> impl Iterator<Item = &'a Arc<SidecarPolicy>> + use<'a> {
    let rank = |policy: &SidecarPolicy| (is_cluster_scoped(policy), policy.spec.priority);
    let tie = (!annotations.contains_key(annotations::POLICY)).then(|| rank(selected));
    policies.iter().filter(move |policy| {
        (policy.spec.combine || tie == Some(rank(policy))) && selects(policy, namespace, labels)
    })
}

/// Looks up the policy name recorded on an injected pod. If the name lists several policies, merges them.
/// Returns `None` if any of them was deleted.
pub fn resolve_recorded_policy(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    name: &str,
) -> Option<Arc<SidecarPolicy>> {
    let find = |name: &str| find_readable_policy(policies, namespace, name).cloned();
    let additions: Vec<_> = names::policy_names_after_first(name).map(find).collect::<Option<_>>()?;
    Some(with_additions(&find(names::first_policy_name(name))?, &additions))
}

/// Describes the individual policies that were merged into one sidecar.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CombinedPolicySources {
    pub deleted_policies: Vec<String>,
    /// Names of the listeners added to the main policy, by contributing policy.
    pub added_listeners: BTreeMap<String, Vec<String>>,
    /// The added policy that provides each other setting, such as `kv`.
    pub setting_owners: BTreeMap<String, String>,
}

/// Merges the policies listed in `name` that still exist, and also returns the names of the deleted ones.
/// Returns `None` if all were deleted.
pub(crate) fn combine_existing_policies(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    name: &str,
) -> Option<(CombinedPolicy, Vec<String>)> {
    let find = |name: &str| find_readable_policy(policies, namespace, name).cloned();
    let main_name = names::first_policy_name(name);
    let main = find(main_name);
    let all = std::iter::once(main_name).chain(names::policy_names_after_first(name));
    let missing = all.filter(|name| find(name).is_none()).map(str::to_owned).collect();
    let present: Vec<_> = names::policy_names_after_first(name).filter_map(find).collect();
    if main.is_none() && present.is_empty() {
        return None;
    }
    let main = main.unwrap_or_else(|| Arc::new(SidecarPolicy::new(main_name, SidecarPolicySpec::default())));
    let mut combination = combine(&main, &present);
    combination.policy.metadata.name = Some(name.to_owned());
    Some((combination, missing))
}

/// Returns the conflicts that arise from merging the policies listed in `name`.
pub fn policy_conflicts(policies: &[Arc<SidecarPolicy>], namespace: &str, name: &str) -> Vec<PolicyConflict> {
    if names::first_policy_name(name) == name {
        return Vec::new();
    }
    combine_existing_policies(policies, namespace, name)
        .map_or_else(Vec::new, |(combination, _)| combination.conflicts)
}

/// Returns the name of the policy, or set of merged policies, that this ConfigMap belongs to. Returns `None`
/// if no such policy exists any more.
pub(super) fn policy_for_config_map(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    config_map: &str,
) -> Option<String> {
    let names = || readable_policies(policies, namespace).map(|policy| policy.name_any());
    if let Some(name) = names().find(|name| names::policy_object_name(name) == config_map) {
        return Some(name);
    }
    let mut additions: Vec<_> = readable_policies(policies, namespace)
        .filter(|policy| policy.spec.combine || policy.spec.mesh.is_some())
        .cloned()
        .collect();
    additions.sort_by_cached_key(|policy| precedence_key(policy));
    remove_excess_policies(&mut additions);
    additions.truncate(MAX_SEARCHED_POLICIES);
    let additions: Vec<String> = additions.into_iter().map(|policy| policy.name_any()).collect();
    let has_prefix = |name: &str| {
        config_map.rsplit_once('-').map(|(prefix, _)| prefix.to_owned()) == combined_config_map_prefix(name)
    };
    // The copied pod has lost the labels that selected its policies. Try every subset of the policies that
    // set `combine`, until one yields the name of the pod's ConfigMap.
    names().filter(|main| has_prefix(main)).find_map(|main| {
        (1..1_u32 << additions.len()).find_map(|mask| {
            let added = additions.iter().enumerate().filter(|(index, _)| mask >> index & 1 == 1);
            let combined = names::combined_policy_name(&main, added.map(|(_, name)| name.clone()));
            (names::policy_object_name(&combined) == config_map).then_some(combined)
        })
    })
}

/// Returns the ConfigMap name prefix used when other policies are merged into `policy`. The full name appends
/// a hash.
fn combined_config_map_prefix(policy: &str) -> Option<String> {
    let sample = names::policy_object_name(&names::combined_policy_name(policy, [policy.to_owned()]));
    sample.rsplit_once('-').map(|(prefix, _)| prefix.to_owned())
}

/// Describes the policies and settings that select a pod, but that it does not get with `selected`.
pub fn selection_warnings(
    policies: &[Arc<SidecarPolicy>],
    selected: &SidecarPolicy,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Vec<String> {
    let name = selected.name_any();
    let ignored = policies.iter().filter(|policy| {
        !policy.spec.combine
            && selector_matches(&policy.spec.pod_selector, labels)
            && policy.metadata.namespace == selected.metadata.namespace
            && !annotations.contains_key(annotations::POLICY)
            && !is_mesh_only(policy)
            && names::first_policy_name(&name) != policy.name_any()
    });
    let mut warnings = Vec::from_iter(ignored.min_by_key(|policy| precedence_key(policy)).map(|other| {
        let effect = if other.spec.mesh.is_some() { "adds only its mesh" } else { "is ignored" };
        format!(
            "using policy {name}; policy {} also selects the pod but {effect}: set `combine: true` in it",
            other.name_any()
        )
    }));
    for PolicyConflict { policy, setting, reason, .. } in policy_conflicts(policies, namespace, &name) {
        warnings.push(format!("{setting} of policy {policy} is skipped: {reason}"));
    }
    let mut additions =
        matching_combining_policies(names::first_policy_name(&name), policies, namespace, labels);
    for name in remove_excess_policies(&mut additions).iter().map(|policy| policy.name_any()) {
        warnings.push(format!("policy {name} is ignored: the limit of eight combined policies is reached"));
    }
    warnings
}

/// Returns the sort key for precedence, lowest first. Namespaced policies precede cluster-scoped ones. A
/// policy without a creation time, such as one read from a file, counts as the newest.
pub(crate) fn precedence_key(policy: &SidecarPolicy) -> impl Ord + use<> {
    let created = policy.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let cluster_scoped = is_cluster_scoped(policy);
    (cluster_scoped, Reverse(policy.spec.priority), created.is_none(), created, policy.name_any())
}

/// Returns `true` if the policy was converted from a ClusterSidecarPolicy.
pub fn is_cluster_scoped(policy: &SidecarPolicy) -> bool {
    policy.metadata.name.as_deref().is_some_and(|name| names::strip_cluster_prefix(name).is_some())
}

/// Returns `true` if the selector matches the labels. This runs for every policy and pod, so it avoids
/// building the full mismatch message.
pub fn selector_matches(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    let is_equal = |(key, expected): (&String, &String)| labels.get(key) == Some(expected);
    selector.match_labels.iter().flatten().all(is_equal)
        && selector
            .match_expressions
            .iter()
            .flatten()
            .all(|requirement| unmet_requirement(requirement, labels).is_none())
}

/// Returns `true` if the selector has no requirements.
pub fn selects_everything(selector: &LabelSelector) -> bool {
    selector.match_labels.iter().all(BTreeMap::is_empty)
        && selector.match_expressions.iter().all(Vec::is_empty)
}

/// Explains why the selector does not match the labels. Returns `None` if it matches.
fn mismatch_reason(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> Option<String> {
    let label_mismatch =
        selector.match_labels.iter().flatten().find_map(|(key, expected)| match labels.get(key) {
            Some(value) if value == expected => None,
            Some(value) => {
                Some(format!("it requires label {key}={expected} but the pod has {}", quote_truncated(value)))
            }
            None => Some(format!("it requires label {key}={expected} but the pod has no {key}")),
        });
    label_mismatch.or_else(|| {
        selector
            .match_expressions
            .iter()
            .flatten()
            .find_map(|requirement| unmet_requirement(requirement, labels))
    })
}

fn unmet_requirement(
    requirement: &LabelSelectorRequirement,
    labels: &BTreeMap<String, String>,
) -> Option<String> {
    let LabelSelectorRequirement { key, operator, values } = requirement;
    let values = values.as_deref().unwrap_or_default();
    let actual = labels.get(key);
    let listed = actual.is_some_and(|value| values.contains(value));
    let describe_actual = || actual.map_or_else(|| format!("no {key}"), |value| quote_truncated(value));
    let (met, expected) = match operator.as_str() {
        "In" | "NotIn" if values.is_empty() => {
            return Some(format!("its podSelector is invalid: {operator} of {key} needs values"));
        }
        "In" => (listed, format!("label {key} to be one of {}", values.join(", "))),
        "NotIn" => (!listed, format!("label {key} to be none of {}", values.join(", "))),
        "Exists" => (actual.is_some(), format!("a label {key}")),
        "DoesNotExist" => (actual.is_none(), format!("no label {key}")),
        _ => {
            return Some(format!(
                "its podSelector is invalid: operator {} is not one of In, NotIn, Exists, DoesNotExist",
                quote_truncated(operator)
            ));
        }
    };
    (!met).then(|| format!("it requires {expected} but the pod has {}", describe_actual()))
}
