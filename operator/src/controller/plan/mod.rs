//! Computes a policy's desired objects, stale objects and conditions from the index, without I/O.
//!
//! The ConfigMap does not depend on any pod, so a policy and its pods can be created in one `kubectl apply`.
//! The pods of a policy that is not accepted keep the last valid configuration, apart from the [`fallback`].

mod document;
pub(super) mod fallback;
mod shadowed;

use std::collections::BTreeSet;

use crds::{
    config::{Identity, SidecarConfig},
    names,
    policy::{PodCounts, SidecarPolicy},
};
use k8s_openapi::api::rbac::v1::PolicyRule;
use operator_injection::{
    index::{EffectiveMesh, Index, ObjectKey, OwnedKind, PolicyInfo},
    inject::{
        InjectError, InjectSettings, combine_settings::PolicyConflict, kv_group, select,
        validate::check_bounds,
    },
    resolve::{
        ResolvedPolicy,
        deleted::{self, LastAppliedConfig},
        last_applied::{RetainedBackends, restore_last_applied_backends},
        mesh::MESH_OBJECT,
        resolve,
        service::remove_stale_cluster_ips,
        validate::{config_errors, policy_errors},
    },
    sidecar_report::DesiredConfig,
};

use self::document::{MAX_CONFIG_BYTES, serialize_to_fit, truncation_problem};
use super::{
    conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates, NO_PODS_REASON},
    enforced::report_bypasses,
    mesh,
    objects::DesiredObject,
    pod_counts,
    programmed::{
        added_policy_condition, missing_identity_condition, programmed_condition, rollout_halted_condition,
        unhealthy_condition,
    },
    reports::PolicyReport,
    sidecar_bypass::bypass_condition,
};
use crate::identity;

/// Policy names are used as label values, which have this limit.
const MAX_POLICY_NAME_LEN: usize = 63;

/// Planning inputs that are fixed for the lifetime of the operator.
#[derive(Debug, Clone)]
pub struct PlanContext {
    pub settings: InjectSettings,
    /// Whether the API server serves discovery.k8s.io/v1. If not, sidecars read core/v1 Endpoints.
    pub has_endpoint_slices: bool,
    /// Tells sidecars where to request their certificates.
    pub identity: identity::IdentitySettings,
    /// The operator's own Deployment and webhook, which are checked before each eviction. `None` if eviction
    /// is disabled.
    pub operator_install: Option<OperatorInstallation>,
}

/// The operator's own Deployment and webhook. They are checked before each eviction to make sure that a
/// replacement pod would get the right sidecar.
#[derive(Debug, Clone)]
pub struct OperatorInstallation {
    pub deployment: ObjectKey,
    /// Name of the MutatingWebhookConfiguration.
    pub webhook_configuration_name: String,
}

/// The changes and status that one reconcile of a policy should produce.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ReconcilePlan {
    /// Objects to apply, in order, starting with the ConfigMap.
    pub objects_to_apply: Vec<DesiredObject>,
    /// Objects of this policy that are no longer needed.
    pub objects_to_delete: Vec<StaleObject>,
    pub conditions: ConditionUpdates,
    pub pod_counts: PodCounts,
    /// Whether the policy has sidecars that this replica has not polled yet.
    pub awaiting_first_poll: bool,
    /// Whether the plan is complete only if it was computed with the last applied configuration.
    pub needs_applied_config: bool,
}

impl ReconcilePlan {
    pub(super) fn is_accepted(&self) -> bool {
        !self.objects_to_apply.is_empty()
    }
}

/// An object to delete, provided that its UID still matches.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct StaleObject {
    pub kind: OwnedKind,
    pub key: ObjectKey,
    pub uid: String,
}

/// Computes the plan for one policy. `applied` is the last applied configuration, which supplies values for
/// unresolved references and deleted policies.
pub(super) fn plan(
    info: &PolicyInfo,
    index: &Index,
    context: &PlanContext,
    applied: Option<&LastAppliedConfig>,
) -> ReconcilePlan {
    if names::policy_label(&info.key.name).len() > MAX_POLICY_NAME_LEN {
        let message = format!(
            "the policy name exceeds the label value limit of {MAX_POLICY_NAME_LEN} characters: \
             recreate the policy with a shorter name"
        );
        return rejected_plan("NameTooLong", message, PodCounts::default());
    }
    match &info.policy {
        Ok(policy) => {
            let mut plan = plan_parsed_policy(info, policy, index, context, applied);
            // With `combine`, each policy that has a mesh reports on all pods that use it.
            if info.combined_sources.is_none() {
                mesh::report_mutual_tls(&mut plan.conditions, &info.key, &policy.spec, index);
            }
            plan
        }
        Err(error) => rejected_plan("Unreadable", unparsable_policy_message(error), PodCounts::default()),
    }
}

fn plan_parsed_policy(
    info: &PolicyInfo,
    policy: &SidecarPolicy,
    index: &Index,
    context: &PlanContext,
    applied: Option<&LastAppliedConfig>,
) -> ReconcilePlan {
    let count = |desired| pod_counts::count_pods(&info.key, policy, index, &context.settings, desired);
    if let Err(error @ InjectError::OutOfBounds { .. }) = check_bounds(policy, &context.settings) {
        return rejected_plan("OutOfBounds", error.to_string(), count(None));
    }
    let mut resolution = resolve(&info.key, policy, index, &context.settings.cluster_domain);
    let permitted = |owner: &str| index.allows_service_access(owner, &info.key.namespace);
    let retained = applied.map_or_else(RetainedBackends::default, |applied| {
        restore_last_applied_backends(&mut resolution.config, &applied.config, permitted)
    });
    resolution.endpoint_slice_namespaces.extend(retained.endpoint_slice_namespaces);
    let parts = info.combined_sources.as_ref();
    let provenance =
        parts.map(|parts| deleted::retain_deleted_policies(&mut resolution.config, policy, parts, applied));
    if let Some(mesh) = &mut resolution.mesh
        && let Some(directory) = &mut resolution.config.mesh
        && let Some(applied) = applied
    {
        mesh.restore_retained_rules(&applied.mesh_blocks, &info.key, index);
        directory.access.clone_from(&mesh.spec.access);
    }
    remove_stale_cluster_ips(&mut resolution.config, index);
    if !info.has_all_source_policies() {
        let owners = resolution.config.services().map(|service| service.namespace.clone());
        resolution.endpoint_slice_namespaces.extend(owners.filter(|owner| permitted(owner)));
    }
    resolution.config.identity = Some(Identity {
        issuer: context.identity.issuer_url.parse().ok(),
        trust_domain: context.identity.trust_domain.clone(),
        relay: context.identity.relay_url.as_ref().and_then(|url| url.parse().ok()),
    });
    let (text, omitted) = match serialize_to_fit(&mut resolution.config, policy.spec.redirects()) {
        Ok(serialized) => serialized,
        Err(error) => {
            let message = format!("failed to serialize the configuration: {error}");
            return rejected_plan("Unwritable", message, count(None));
        }
    };
    resolution.problems.extend(truncation_problem(omitted, &info.key, index));
    if text.len() > MAX_CONFIG_BYTES {
        return rejected_plan("TooLarge", too_large_message(&resolution.config, text.len()), count(None));
    }
    if let Some(message) = invalid_config_message(config_errors(&resolution.config, &text)) {
        return rejected_plan("Invalid", message, count(None));
    }
    let desired = DesiredConfig::new(info.generation, &text);
    let sidecars = index.sidecar_pods(&info.key).len();
    let reports = index.sidecar_reports.get(&info.key);
    let mut programmed = programmed_condition(sidecars, reports.as_deref(), &desired);
    let is_combined = names::first_policy_name(&info.key.name) != info.key.name;
    let own_mesh = policy.spec.mesh.as_ref().filter(|_| !is_combined);
    if let Some(mesh) = own_mesh {
        programmed = mesh::include_combined_sidecars(programmed, &info.key, mesh, index);
    } else if sidecars == 0 {
        programmed = added_policy_condition(&info.key, index).unwrap_or(programmed);
    }
    // A key-value Service is created only for a single policy. A combination of merged policies uses the
    // Services of the policy that sets `kv`.
    let store = kv_group::store_name(policy)
        .filter(|_| !is_combined)
        .map(|name| ObjectKey::new(&info.key.namespace, name));
    let added_kv_service =
        store.as_ref().filter(|_| index.is_addition(&info.key)).map(DesiredObject::added_kv_service);
    let peer_service = store.as_ref().map(DesiredObject::kv_service).or_else(|| {
        resolution
            .config
            .cache_groups()
            .find(|group| group.member_account.is_none())
            .map(|_| DesiredObject::cache_group_service(&info.key.namespace, policy))
    });
    let watch_own_pod = provenance
        .as_ref()
        .map_or(policy.spec.injection.watch_own_pod, |provenance| provenance.watch_own_pod);
    let object_key = ObjectKey::new(&info.key.namespace, names::policy_object_name(&info.key.name));
    let config_map = DesiredObject::config_map(&object_key, &info.key, text, provenance.as_ref())
        .with_mesh_selection(resolution.mesh.as_ref().map(EffectiveMesh::selection));
    let base_objects = std::iter::once(config_map).chain(peer_service).chain(added_kv_service).collect();
    let apply = append_rbac_objects(
        &info.key,
        base_objects,
        local_rules(&info.key, watch_own_pod),
        &resolution.endpoint_slice_namespaces,
        index,
        context,
    );
    let mut updates = ConditionUpdates {
        conflicted: if is_combined {
            None
        } else {
            shadowed::shadowed_condition(&info.key, policy, index)
                .or_else(|| conflicted_condition(&info.key, index))
                .or_else(|| bypass_condition(&info.key, index))
                .or_else(|| own_mesh.and_then(|_| mesh::protocol_conflict_condition(&info.key, index)))
        },
        unhealthy: rollout_halted_condition(info.status())
            .or_else(|| unhealthy_condition(sidecars, reports.as_deref())),
        ..conditions_for_accepted_policy(&resolution, &retained.location_descriptions, programmed)
    };
    if updates.ready.status == ConditionStatus::True
        && let Some(update) = missing_identity_condition(reports.as_deref())
    {
        updates.ready = update;
    }
    if updates.resolved_refs.status == ConditionStatus::True
        && let Some(mesh) = own_mesh.filter(|_| !select::is_cluster_scoped(policy))
        && let Some(update) = mesh::unused_accounts_condition(&mesh.access, &info.key, index)
    {
        updates.resolved_refs = update;
    }
    report_bypasses(&mut updates, &info.key, &policy.spec, index, &context.settings.cluster_domain);
    ReconcilePlan {
        objects_to_delete: stale_objects(&info.key, &apply, index),
        objects_to_apply: apply,
        conditions: updates,
        pod_counts: count(Some(&desired)),
        awaiting_first_poll: sidecars > 0 && reports.is_none(),
        needs_applied_config: !resolution.problems.is_empty()
            || resolution.mesh.as_ref().is_some_and(EffectiveMesh::has_retained_blocks),
    }
}

fn too_large_message(config: &SidecarConfig, size: usize) -> String {
    let remedy = match config.mesh.as_ref().map_or(0, |mesh| mesh.services.len()) {
        0 => "split the listeners and addresses across several policies".to_owned(),
        count => format!(
            "the mesh has {count} Services. Remove entries from mesh.namespaces, add Services to mesh.exclude, or \
             set capture: Redirect"
        ),
    };
    format!(
        "the configuration is {} KiB, but a ConfigMap holds at most {} KiB: {remedy}",
        size.div_ceil(1024),
        MAX_CONFIG_BYTES / 1024
    )
}

/// Returns the Conflicted condition if one of the policy's settings is omitted from some pods because it
/// conflicts with another policy.
fn conflicted_condition(policy: &ObjectKey, index: &Index) -> Option<ConditionUpdate> {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let policies = index.effective_policies(&policy.namespace);
    let mut all_conflicts = by_policy.combined_policy_names().iter().flat_map(|combination| {
        let conflicts = select::policy_conflicts(&policies, &policy.namespace, combination).into_iter();
        let relevant = conflicts.filter(|conflict| conflict.policy == policy.name);
        relevant.map(|conflict| (names::first_policy_name(combination), conflict))
    });
    let (main, conflict) = all_conflicts.next()?;
    let PolicyConflict { setting, reason, remedy, .. } = conflict;
    let message = format!("{setting} is omitted from the pods of policy {main}: {reason}. {remedy}");
    Some(ConditionUpdate::new(ConditionStatus::True, "Conflicted", message))
}

/// Returns the permissions that sidecars need in their own namespace, apart from endpoints.
fn local_rules(policy: &ObjectKey, watch_own_pod: bool) -> Vec<PolicyRule> {
    let mut rules = vec![read_rule("", "configmaps", Some(names::policy_object_name(&policy.name)))];
    if watch_own_pod {
        // Controllers generate pod names, so the rule cannot be restricted with `resourceNames`.
        rules.push(read_rule("", "pods", None));
    }
    rules
}

/// Appends the policy's Roles and then its RoleBindings to `objects`, which already holds the ConfigMap and
/// the key-value Service, if any.
fn append_rbac_objects(
    policy: &ObjectKey,
    mut objects: Vec<DesiredObject>,
    mut local_rules: Vec<PolicyRule>,
    endpoint_namespaces: &BTreeSet<String>,
    index: &Index,
    context: &PlanContext,
) -> Vec<DesiredObject> {
    let local_key = ObjectKey::new(&policy.namespace, names::policy_object_name(&policy.name));
    let mut roles = Vec::new();
    for namespace in endpoint_namespaces {
        let rule = endpoints_read_rule(context);
        if *namespace == policy.namespace {
            local_rules.push(rule);
        } else {
            let name = names::cross_namespace_role_name(&policy.namespace, &policy.name);
            roles.push((ObjectKey::new(namespace, name), vec![rule]));
        }
    }
    roles.insert(0, (local_key, local_rules));

    let accounts = pod_counts::service_accounts(policy, index);
    let bindings: Vec<DesiredObject> = roles
        .iter()
        .filter(|_| !accounts.is_empty())
        .map(|(key, _)| DesiredObject::role_binding(key, policy, accounts.iter().cloned()))
        .collect();
    objects.extend(roles.into_iter().map(|(key, rules)| DesiredObject::role(&key, policy, rules)));
    objects.extend(bindings);
    objects
}

/// Returns the objects that have the policy's labels but are not in `needed`, RBAC objects first.
fn stale_objects(policy: &ObjectKey, needed: &[DesiredObject], index: &Index) -> Vec<StaleObject> {
    let is_needed = |kind: OwnedKind, key: &ObjectKey| {
        needed.iter().any(|object| object.kind() == kind && object.key() == *key)
    };
    let mut stale = Vec::new();
    for kind in OwnedKind::ALL {
        let owned = index.owned_objects(kind).entries_where(|info| info.policy == *policy);
        let unneeded = owned.into_iter().filter(|(key, _)| !is_needed(kind, key));
        stale.extend(unneeded.map(|(key, info)| StaleObject { kind, key, uid: info.uid.clone() }));
    }
    stale.retain(|stale| stale.kind != OwnedKind::Service || !index.is_group_shared(policy));
    stale.sort_by(|a, b| (b.kind, &a.key).cmp(&(a.kind, &b.key)));
    stale
}

fn endpoints_read_rule(context: &PlanContext) -> PolicyRule {
    if context.has_endpoint_slices {
        read_rule("discovery.k8s.io", "endpointslices", None)
    } else {
        read_rule("", "endpoints", None)
    }
}

fn read_rule(group: &str, resource: &str, name: Option<String>) -> PolicyRule {
    PolicyRule {
        api_groups: Some(vec![group.to_owned()]),
        resources: Some(vec![resource.to_owned()]),
        resource_names: name.map(|name| vec![name]),
        verbs: ["get", "list", "watch"].map(str::to_owned).into(),
        non_resource_urls: None,
    }
}

fn conditions_for_accepted_policy(
    ResolvedPolicy { problems, warnings: notes, .. }: &ResolvedPolicy,
    retained: &[String],
    programmed: ConditionUpdate,
) -> ConditionUpdates {
    let notes = if notes.is_empty() { String::new() } else { format!("; {}", notes.join("; ")) };
    let message = format!("the policy is valid{notes}");
    let accepted = ConditionUpdate::new(ConditionStatus::True, "Accepted", message);
    let Some(first) = problems.first() else {
        let ready = match programmed.status {
            ConditionStatus::False => {
                let message = "configuration and permissions are applied, but not all sidecars run the configuration: see Programmed";
                ConditionUpdate::new(ConditionStatus::False, programmed.reason, message)
            }
            ConditionStatus::True | ConditionStatus::Unknown => ConditionUpdate::new(
                ConditionStatus::True,
                "Applied",
                "configuration and permissions are applied",
            ),
        };
        let message = "all referenced objects exist and permit the reference";
        let resolved_refs = ConditionUpdate::new(ConditionStatus::True, "Resolved", message);
        return ConditionUpdates::new([accepted, resolved_refs, programmed, ready]);
    };
    let mut messages: Vec<String> = problems.iter().map(|problem| problem.message.clone()).collect();
    let mut message =
        "the configuration is applied, but listeners without a resolved backend return 503: see ResolvedRefs";
    if problems.iter().all(|problem| problem.unresolved_object == MESH_OBJECT) {
        message =
            "the configuration is applied, but the mesh refers to an unavailable object: see ResolvedRefs";
    }
    if !retained.is_empty() {
        messages.push(format!(
            "until then, the previously resolved backends stay in use: {}",
            retained.join(", ")
        ));
        message = "the configuration is applied, in part with previously resolved backends: see ResolvedRefs";
    }
    let resolved_refs = ConditionUpdate::new(ConditionStatus::False, first.reason, messages.join("; "));
    let ready = ConditionUpdate::new(ConditionStatus::False, "UnresolvedRefs", message);
    ConditionUpdates::new([accepted, resolved_refs, programmed, ready])
}

/// Builds the status report for a ClusterSidecarPolicy that no pod uses.
pub(super) fn report_without_pods(info: &PolicyInfo, context: &PlanContext) -> PolicyReport {
    let rejection = match &info.policy {
        Ok(policy) => match check_bounds(policy, &context.settings) {
            Err(error @ InjectError::OutOfBounds { .. }) => Some(("OutOfBounds", error.to_string())),
            _ => invalid_config_message(policy_errors(policy)).map(|message| ("Invalid", message)),
        },
        Err(error) => Some(("Unreadable", unparsable_policy_message(error))),
    };
    if let Some((reason, message)) = rejection {
        let ReconcilePlan { conditions: updates, pod_counts: pods, .. } =
            rejected_plan(reason, message, PodCounts::default());
        return PolicyReport { conditions: updates, pod_counts: pods, awaiting_first_poll: false };
    }
    let true_condition = |reason, message: &str| ConditionUpdate::new(ConditionStatus::True, reason, message);
    let has_mesh = info.policy.as_ref().is_ok_and(|policy| policy.spec.mesh.is_some());
    let waiting =
        "no pod uses the policy: configuration and permissions are created for the first one that does";
    let unknown = ConditionUpdate::new(ConditionStatus::Unknown, NO_PODS_REASON, waiting);
    let accepted = true_condition("Accepted", "the policy is valid");
    let ready = true_condition(NO_PODS_REASON, waiting);
    let mut updates = ConditionUpdates::new([accepted, unknown.clone(), ready.clone(), ready]);
    updates.mutual_tls = has_mesh.then_some(unknown);
    PolicyReport { conditions: updates, pod_counts: PodCounts::default(), awaiting_first_poll: false }
}

/// Formats configuration errors as the message of the Accepted condition. Returns `None` if there are no
/// errors.
fn invalid_config_message(errors: Vec<String>) -> Option<String> {
    (!errors.is_empty()).then(|| format!("sidecars would reject the configuration: {}", errors.join(". ")))
}

fn unparsable_policy_message(error: &str) -> String {
    format!(
        "this operator release cannot parse the policy ({error}): fix the policy, or upgrade the operator"
    )
}

/// Builds the plan for a combination whose ConfigMap cannot supply the settings of the `missing` policies.
pub(super) fn unrecoverable_plan(missing: &[String]) -> ReconcilePlan {
    let message = format!(
        "this operator release can read neither policy {} nor its last applied settings: restore the policy, or \
         restart its pods",
        missing.join(", ")
    );
    rejected_plan("Unreadable", message, PodCounts::default())
}

fn rejected_plan(reason: &'static str, message: String, pods: PodCounts) -> ReconcilePlan {
    let blocked =
        |status, text: &str| ConditionUpdate::new(status, "NotAccepted", format!("{text}: see Accepted"));
    let accepted = ConditionUpdate::new(ConditionStatus::False, reason, message);
    let resolved_refs = blocked(ConditionStatus::Unknown, "not evaluated");
    let programmed = blocked(ConditionStatus::False, "sidecars keep their current configuration");
    let ready = blocked(ConditionStatus::False, "the last accepted configuration remains in use");
    let updates = ConditionUpdates::new([accepted, resolved_refs, programmed, ready]);
    ReconcilePlan {
        objects_to_apply: Vec::new(),
        objects_to_delete: Vec::new(),
        conditions: updates,
        pod_counts: pods,
        awaiting_first_poll: false,
        needs_applied_config: false,
    }
}

#[cfg(test)]
mod tests;
