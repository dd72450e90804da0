//! One policy and the index -> the objects it needs, those it no longer needs, what to say about it. Pure; no client
//! required.
//!
//! The ConfigMap depends on no pod, so that policy and pods may come in one `kubectl apply`. A policy that is not accepted
//! changes nothing: its pods keep the last good configuration.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    config::{Identity, SidecarConfig, VERSION},
    names,
    policy::{PodCounts, SidecarPolicy},
};
use k8s_openapi::api::rbac::v1::PolicyRule;

use super::{
    called_directly::called_directly,
    conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates},
    counts,
    enforced::report_bypasses,
    objects::Desired,
    programmed::{halted, programmed, unhealthy, without_identity},
    reports::Report,
};
use crate::{
    identity,
    index::{Index, Key, Kind, PolicyFact},
    inject::{InjectError, Settings, allowed::check_bounds, select},
    resolve::{
        Resolution, consents,
        former::{Retained, keep},
        gone::{self, Former},
        resolve,
        service::remove_stale_cluster_ips,
        validate::{config_errors, policy_errors},
    },
    sidecars::DesiredConfig,
};

/// Of all versions together. A ConfigMap may have 1 MiB, of which metadata and the identity's CAs take their part.
const LARGEST_CONFIGURATION: usize = 900 * 1024;

/// Names go into labels, which hold no more.
const LONGEST_POLICY_NAME: usize = 63;

/// What does not change while the operator runs.
#[derive(Debug, Clone)]
pub struct PlanContext {
    pub settings: Settings,
    /// Whether the API server has discovery.k8s.io/v1; else the pods read core/v1 Endpoints.
    pub endpoint_slices: bool,
    /// Where sidecars get their certificates.
    pub identity: identity::Settings,
    /// Where the operator may evict pods.
    pub evicts: Option<OwnObjects>,
}

/// The operator's own objects, by which it knows whether new pods get their sidecars: no pod is evicted while they may not.
#[derive(Debug, Clone)]
pub struct OwnObjects {
    pub deployment: Key,
    /// Name of the MutatingWebhookConfiguration.
    pub webhook: String,
}

/// What is to be done for a policy.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Plan {
    /// In the order in which they are to be applied.
    pub apply: Vec<Desired>,
    /// The policy's own objects that it no longer needs.
    pub remove: Vec<Stale>,
    pub updates: ConditionUpdates,
    pub pods: PodCounts,
    /// Whether the policy has sidecars, and this replica has not asked them yet what they run.
    pub unasked: bool,
}

/// An object to delete, if it still is the one that was seen.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Stale {
    pub kind: Kind,
    pub key: Key,
    pub uid: String,
}

/// Plans for one policy. `former` is what is applied, which replaces what does not resolve and for policies that are gone.
pub(super) fn plan(fact: &PolicyFact, index: &Index, context: &PlanContext, former: Option<&Former>) -> Plan {
    if names::policy_label(&fact.key.name).len() > LONGEST_POLICY_NAME {
        let message = format!(
            "the policy's name is longer than {LONGEST_POLICY_NAME} characters, which labels cannot hold: create the policy \
             under a shorter name"
        );
        return refused("NameTooLong", message, PodCounts::default());
    }
    match &fact.policy {
        Ok(policy) => plan_readable(fact, policy, index, context, former),
        Err(error) => refused("Unreadable", unreadable(error), PodCounts::default()),
    }
}

fn plan_readable(
    fact: &PolicyFact,
    policy: &SidecarPolicy,
    index: &Index,
    context: &PlanContext,
    former: Option<&Former>,
) -> Plan {
    let count = |desired| counts::count(&fact.key, policy, index, &context.settings, desired);
    if let Err(error @ InjectError::Bound { .. }) = check_bounds(policy, &context.settings) {
        return refused("OutOfBounds", error.to_string(), count(None));
    }
    let mut resolution = resolve(&fact.key, policy, index, &context.settings.cluster_domain);
    let permitted = |owner: &str| consents(index, owner, &fact.key.namespace);
    let retained = former
        .map_or_else(Retained::default, |former| keep(&mut resolution.config, &former.config, permitted));
    resolution.slices_of.extend(retained.slices_of);
    let parts = fact.parts.as_ref();
    let origins = parts.map(|parts| gone::keep(&mut resolution.config, policy, parts, former));
    remove_stale_cluster_ips(&mut resolution.config, index);
    if !fact.is_whole() {
        let owners = resolution.config.services().map(|service| service.namespace.clone());
        resolution.slices_of.extend(owners.filter(|owner| permitted(owner)));
    }
    resolution.config.identity = Some(Identity {
        issuer: context.identity.issuer.parse().ok(),
        trust_domain: context.identity.trust_domain.clone(),
        relay: context.identity.relay.as_ref().and_then(|url| url.parse().ok()),
    });
    let versions = match versions(&resolution.config) {
        Ok(versions) => versions,
        Err(error) => {
            let message = format!("the configuration cannot be written: {error}");
            return refused("Unwritable", message, count(None));
        }
    };
    let size: usize = versions.values().map(String::len).sum();
    if size > LARGEST_CONFIGURATION {
        let message = format!(
            "the configuration has {} KiB and a ConfigMap takes {}: spread listeners and addresses over several policies",
            size.div_ceil(1024),
            LARGEST_CONFIGURATION / 1024
        );
        return refused("TooLarge", message, count(None));
    }
    let errors = versions.values().last().map(|newest| config_errors(&resolution.config, newest));
    if let Some(message) = errors.and_then(invalid) {
        return refused("Invalid", message, count(None));
    }
    let desired = DesiredConfig::new(fact.generation, versions.values());
    let (sidecars, reports) = (index.sidecars_of(&fact.key).len(), index.reports.get(&fact.key));
    let programmed = programmed(sidecars, reports.as_deref(), &desired);
    let is_together = names::main_policy(&fact.key.name) != fact.key.name;
    // The main policy's, whatever others add to it.
    let group = policy.spec.kv.as_ref().filter(|_| !is_together).map(|_| Desired::kv_service(&fact.key));
    let mut own_rules = vec![read("", "configmaps", Some(names::policy_object(&fact.key.name)))];
    if origins.as_ref().map_or(policy.spec.injection.watch_own_pod, |origins| origins.watch_own_pod) {
        // Pods of controllers have generated names, which no rule can name.
        own_rules.push(read("", "pods", None));
    }
    let own = Key::new(&fact.key.namespace, names::policy_object(&fact.key.name));
    let config_map = Desired::config_map(&own, &fact.key, versions, origins.as_ref());
    let first = std::iter::once(config_map).chain(group).collect();
    let apply = objects(&fact.key, first, own_rules, &resolution.slices_of, index, context);
    let mut updates = ConditionUpdates {
        conflicted: if is_together {
            None
        } else {
            conflicted(&fact.key, index).or_else(|| called_directly(&fact.key, index))
        },
        unhealthy: halted(fact.status()).or_else(|| unhealthy(sidecars, reports.as_deref())),
        ..accepted(&resolution, &retained.places, programmed)
    };
    if updates.ready.status == ConditionStatus::True
        && let Some(update) = without_identity(reports.as_deref())
    {
        updates.ready = update;
    }
    report_bypasses(&mut updates, &fact.key, &policy.spec, index, &context.settings.cluster_domain);
    Plan {
        remove: unneeded(&fact.key, &apply, index),
        apply,
        updates,
        pods: count(Some(&desired)),
        unasked: sidecars > 0 && reports.is_none(),
    }
}

/// Of a policy whose listeners are left out of some pods.
fn conflicted(policy: &Key, index: &Index) -> Option<ConditionUpdate> {
    let (by_policy, policies) =
        (index.pods_by_policy(&policy.namespace), index.effective_policies(&policy.namespace));
    let mut all_conflicts = by_policy.together().iter().flat_map(|together| {
        let conflicts = select::conflicts(&policies, &policy.namespace, together).into_iter();
        let own = conflicts.filter(|conflict| conflict.addition == policy.name);
        own.map(|conflict| (names::main_policy(together), conflict))
    });
    let (main, conflict) = all_conflicts.next()?;
    let message = format!(
        "listener {} is left out of the pods of policy {main}: {}. Give it another name or port",
        conflict.listener, conflict.why
    );
    Some(ConditionUpdate::new(ConditionStatus::True, "Conflicted", message))
}

/// The configuration by the keys of its versions: the first has what every sidecar can do, and a newer one is added where it has more.
fn versions(config: &SidecarConfig) -> Result<BTreeMap<String, String>, serde_yaml::Error> {
    let mut versions = BTreeMap::new();
    let mut last = None;
    for version in VERSION..=config.version() {
        let content = config.for_version(version);
        if last.as_ref() != Some(&content) {
            versions.insert(names::config_key(version), serde_yaml::to_string(&content)?);
            last = Some(content);
        }
    }
    Ok(versions)
}

/// ConfigMap and the Service of the key-value group, which are there, then Roles, then RoleBindings.
fn objects(
    policy: &Key,
    mut objects: Vec<Desired>,
    mut own_rules: Vec<PolicyRule>,
    slices_of: &BTreeSet<String>,
    index: &Index,
    context: &PlanContext,
) -> Vec<Desired> {
    let own = Key::new(&policy.namespace, names::policy_object(&policy.name));
    let mut roles = Vec::new();
    for namespace in slices_of {
        let rule = read_endpoints(context);
        if *namespace == policy.namespace {
            own_rules.push(rule);
        } else {
            let name = names::exported_object(&policy.namespace, &policy.name);
            roles.push((Key::new(namespace, name), vec![rule]));
        }
    }
    roles.insert(0, (own, own_rules));

    let accounts = counts::service_accounts(policy, index);
    let bindings: Vec<Desired> = roles
        .iter()
        .filter(|_| !accounts.is_empty())
        .map(|(key, _)| Desired::role_binding(key, policy, accounts.iter().cloned()))
        .collect();
    objects.extend(roles.into_iter().map(|(key, rules)| Desired::role(&key, policy, rules)));
    objects.extend(bindings);
    objects
}

/// Everything that carries the policy's labels and is not in `needed`, rights first.
fn unneeded(policy: &Key, needed: &[Desired], index: &Index) -> Vec<Stale> {
    let is_needed =
        |kind: Kind, key: &Key| needed.iter().any(|object| object.kind() == kind && object.key() == *key);
    let mut stale: Vec<Stale> = Kind::ALL
        .into_iter()
        .rev()
        .flat_map(|kind| {
            index
                .owned(kind)
                .all()
                .into_iter()
                .filter(move |(key, fact)| fact.policy == *policy && !is_needed(kind, key))
                .map(move |(key, fact)| Stale { kind, key, uid: fact.uid.clone() })
        })
        .collect();
    stale.sort_by(|a, b| (b.kind, &a.key).cmp(&(a.kind, &b.key)));
    stale
}

fn read_endpoints(context: &PlanContext) -> PolicyRule {
    if context.endpoint_slices {
        read("discovery.k8s.io", "endpointslices", None)
    } else {
        read("", "endpoints", None)
    }
}

fn read(group: &str, resource: &str, name: Option<String>) -> PolicyRule {
    PolicyRule {
        api_groups: Some(vec![group.to_owned()]),
        resources: Some(vec![resource.to_owned()]),
        resource_names: name.map(|name| vec![name]),
        verbs: ["get", "list", "watch"].map(str::to_owned).into(),
        non_resource_urls: None,
    }
}

fn accepted(
    Resolution { problems, notes, .. }: &Resolution,
    retained: &[String],
    programmed: ConditionUpdate,
) -> ConditionUpdates {
    let notes = if notes.is_empty() { String::new() } else { format!("; {}", notes.join("; ")) };
    let message = format!("the policy is valid{notes}");
    let accepted = ConditionUpdate::new(ConditionStatus::True, "Accepted", message);
    let Some(first) = problems.first() else {
        let ready = match programmed.status {
            ConditionStatus::False => {
                let message =
                    "configuration and rights are in place, and not all sidecars run it: see Programmed";
                ConditionUpdate::new(ConditionStatus::False, programmed.reason, message)
            }
            ConditionStatus::True | ConditionStatus::Unknown => ConditionUpdate::new(
                ConditionStatus::True,
                "Applied",
                "configuration and rights are in place",
            ),
        };
        return ConditionUpdates {
            accepted,
            resolved: ConditionUpdate::new(
                ConditionStatus::True,
                "Resolved",
                "everything that the policy names exists and consents",
            ),
            programmed,
            conflicted: None,
            unhealthy: None,
            enforced: None,
            ready,
        };
    };
    let mut messages: Vec<String> = problems.iter().map(|problem| problem.message.clone()).collect();
    let mut message = "the configuration is in place and its listeners return 503 where no backend resolves: see ResolvedRefs";
    if !retained.is_empty() {
        messages.push(format!("until then what resolved before stays in use: {}", retained.join(", ")));
        message = "the configuration is in place, in part as it resolved before: see ResolvedRefs";
    }
    ConditionUpdates {
        accepted,
        resolved: ConditionUpdate::new(ConditionStatus::False, first.reason, messages.join("; ")),
        programmed,
        conflicted: None,
        unhealthy: None,
        enforced: None,
        ready: ConditionUpdate::new(ConditionStatus::False, "UnresolvedRefs", message),
    }
}

/// What to say of a policy of the cluster while no namespace has pods for it.
pub(super) fn unused(fact: &PolicyFact, context: &PlanContext) -> Report {
    let refusal = match &fact.policy {
        Ok(policy) => match check_bounds(policy, &context.settings) {
            Err(error @ InjectError::Bound { .. }) => Some(("OutOfBounds", error.to_string())),
            _ => invalid(policy_errors(policy)).map(|message| ("Invalid", message)),
        },
        Err(error) => Some(("Unreadable", unreadable(error))),
    };
    if let Some((reason, message)) = refusal {
        let Plan { updates, pods, .. } = refused(reason, message, PodCounts::default());
        return Report { updates, pods, unasked: false };
    }
    let good = |reason, message: &str| ConditionUpdate::new(ConditionStatus::True, reason, message);
    let waiting = "no pod has it: configuration and rights come with the first one that does";
    let updates = ConditionUpdates {
        accepted: good("Accepted", "the policy is valid"),
        resolved: ConditionUpdate::new(ConditionStatus::Unknown, "NoPods", waiting),
        programmed: good("NoPods", waiting),
        conflicted: None,
        unhealthy: None,
        enforced: None,
        ready: good("NoPods", waiting),
    };
    Report { updates, pods: PodCounts::default(), unasked: false }
}

/// Returns the message of the Accepted condition, or `None` if there are no errors.
fn invalid(errors: Vec<String>) -> Option<String> {
    (!errors.is_empty()).then(|| format!("sidecars would reject the configuration: {}", errors.join(". ")))
}

fn unreadable(error: &str) -> String {
    format!(
        "this release of the operator cannot read the policy ({error}): correct the policy, or upgrade the operator"
    )
}

fn refused(reason: &'static str, message: String, pods: PodCounts) -> Plan {
    let updates = ConditionUpdates {
        accepted: ConditionUpdate::new(ConditionStatus::False, reason, message),
        resolved: ConditionUpdate::new(
            ConditionStatus::Unknown,
            "NotAccepted",
            "not looked at: see Accepted",
        ),
        programmed: ConditionUpdate::new(
            ConditionStatus::False,
            "NotAccepted",
            "sidecars keep what they have: see Accepted",
        ),
        conflicted: None,
        unhealthy: None,
        enforced: None,
        ready: ConditionUpdate::new(
            ConditionStatus::False,
            "NotAccepted",
            "the last accepted configuration stays: see Accepted",
        ),
    };
    Plan { apply: Vec::new(), remove: Vec::new(), updates, pods, unasked: false }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "plan_validation_tests.rs"]
mod validation_tests;
