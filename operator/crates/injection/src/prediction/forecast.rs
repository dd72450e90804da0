//! Predicts the effects of a change on each policy and workload.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    config::{KvStore, SidecarConfig},
    names::{annotations, is_part_of_combined_policy},
    policy::SidecarPolicy,
};
use itertools::Itertools;
use kube::ResourceExt;

use super::{
    Effect, Environment, Finding, PolicyChange, RunningPod, Workload, WorkloadSource,
    admission::{Admission, InjectedPod},
    config_diff::live_updates,
    outages::{check_store, compare_configs, store_name},
    policy_check::{check_own_services, check_policy},
    revocation::check_revocation,
};
use crate::{
    index::PolicyList,
    inject::{
        InjectError, describe_injection, kv_group,
        select::{is_cluster_scoped, resolve_recorded_policy, selector_matches, selects_everything},
    },
};

#[derive(Debug)]
pub struct Forecast {
    /// The findings for each proposed policy, in the same order.
    pub policies: Vec<Vec<Finding>>,
    /// The findings for each workload, in the same order.
    pub workloads: Vec<Vec<Finding>>,
    /// For each workload, its new pods if they get a sidecar.
    pub pods: Vec<Option<InjectedPod>>,
}

/// Predicts what `change` does to `workloads`. If nothing changes, predicts what replacing their pods does.
pub fn predict(change: &PolicyChange, workloads: &[Workload], environment: &Environment<'_>) -> Forecast {
    let mut namespaces = BTreeMap::new();
    let mut cases = Vec::new();
    for workload in workloads {
        let policies = namespaces.entry(&workload.namespace).or_insert_with(|| {
            let labels = environment.namespaces.get(&workload.namespace);
            [&change.before, &change.after].map(|set| set.effective(&workload.namespace, labels))
        });
        cases.push(Case::new(workload, policies.clone(), environment));
    }
    let is_used = |policy: &SidecarPolicy| cases.iter().any(|case| case.uses(policy));
    let check_proposed = |policy: &Arc<SidecarPolicy>| {
        let mut findings = check_policy(policy, &change.after, environment);
        if !is_used(policy) {
            findings.extend(check_without_workloads(policy, change, environment));
        }
        findings.into_iter().unique().collect()
    };
    let check_workload = |case: &Case<'_>| {
        let mut findings = case.check_last_copy(&cases);
        if case.workload.source == WorkloadSource::Removed {
            return findings;
        }
        findings.extend(case.check_new_pods());
        findings.extend(case.check_unused_s3(&cases));
        if matches!(case.new, Admission::NotOptedIn) {
            findings.extend(case.check_missing_opt_in(change, is_used));
        }
        findings.extend(case.running.iter().flat_map(|pod| case.check_running_pod(pod)));
        findings.into_iter().unique().collect()
    };
    Forecast {
        policies: change.proposed.iter().map(check_proposed).collect(),
        workloads: cases.iter().map(check_workload).collect(),
        pods: cases
            .iter()
            .map(|case| {
                case.new.injected().filter(|_| case.workload.source != WorkloadSource::Removed).cloned()
            })
            .collect(),
    }
}

/// Checks a policy for the pods that its selector describes. Without a cluster, they may be running the policy
/// that it replaces.
fn check_without_workloads(
    policy: &SidecarPolicy,
    change: &PolicyChange,
    environment: &Environment<'_>,
) -> Vec<Finding> {
    let Some(namespace) = &policy.metadata.namespace else { return Vec::new() };
    let [before, after] = [&change.before, &change.after].map(|set| set.effective(namespace, None));
    let find = |list: &PolicyList, name: &str| resolve_recorded_policy(list, namespace, name);
    let renamed = before.iter().find(|old| {
        old.spec.pod_selector == policy.spec.pod_selector && find(&after, &old.name_any()).is_none()
    });
    let old = find(&before, &policy.name_any()).or(renamed.cloned()).filter(|_| !environment.has_cluster);
    let old = old.map(|old| environment.resolve(namespace, &old));
    let labels = policy.spec.pod_selector.match_labels.clone().unwrap_or_default();
    let mut findings = check_own_services(policy, namespace, &labels, environment);
    findings.extend(compare_configs(old.as_ref(), &environment.resolve(namespace, policy)));
    findings
}

/// Returns whether a store outlives its pods, which get the configuration `new` before they stop.
fn is_saved(store: &KvStore, new: &SidecarConfig) -> bool {
    let keeps_bucket = new.kv.as_ref().is_some_and(|new| new.snapshot_bucket.is_some());
    store.settings.snapshot.is_some() || store.snapshot_bucket.is_some() && keeps_bucket
}

/// One workload, before and after the change.
struct Case<'a> {
    workload: &'a Workload,
    environment: &'a Environment<'a>,
    before: PolicyList,
    after: PolicyList,
    /// The result of admitting the current template with each set of policies.
    old: Admission,
    new: Admission,
    running: Vec<RunningPod>,
}

impl<'a> Case<'a> {
    fn new(
        workload: &'a Workload,
        [before, after]: [PolicyList; 2],
        environment: &'a Environment<'a>,
    ) -> Self {
        let old = Admission::new(workload, &workload.template, &before, environment);
        let new = Admission::new(workload, &workload.template, &after, environment);
        let mut running = workload.running.clone();
        if let Some(template) = &workload.previous_template
            && let Admission::Injected(pod) = Admission::new(workload, template, &before, environment)
        {
            running.extend(RunningPod::from_annotations(&pod.annotations));
        }
        Self { workload, environment, before, after, old, new, running }
    }

    /// Returns `true` if the workload's pods have the policy, would get it, or would be rejected despite asking.
    fn uses(&self, policy: &SidecarPolicy) -> bool {
        let name = policy.name_any();
        let is_for_new_pods = match &self.new {
            Admission::Injected(pod) => is_part_of_combined_policy(&name, &pod.policy.name_any()),
            Admission::Rejected(_) => selector_matches(&policy.spec.pod_selector, &self.workload.labels()),
            Admission::NotOptedIn | Admission::Skipped(_) => false,
        };
        let is_visible =
            is_cluster_scoped(policy) || policy.metadata.namespace.as_ref() == Some(&self.workload.namespace);
        is_visible
            && self.workload.source != WorkloadSource::Removed
            && (is_for_new_pods
                || self.running.iter().any(|pod| is_part_of_combined_policy(&name, &pod.policy)))
    }

    fn check_new_pods(&self) -> Vec<Finding> {
        let Self { workload, environment, .. } = *self;
        let pod = match &self.new {
            Admission::Injected(pod) => pod,
            Admission::Rejected(error) => return vec![self.describe_rejection(error)],
            Admission::Skipped(reason) if self.running.is_empty() => {
                return vec![Finding::new(Effect::Note, format!("not injected: {reason}"))];
            }
            Admission::Skipped(_) | Admission::NotOptedIn => return Vec::new(),
        };
        let namespace = &workload.namespace;
        let mut findings =
            vec![Finding::new(Effect::Injection, describe_injection(&pod.policy.name_any(), 0))];
        findings.extend(pod.describe_capture(namespace, &environment.settings.cluster_domain));
        findings.extend(pod.describe_warnings(self.old.injected(), workload, environment));
        findings.extend(check_own_services(&pod.policy, namespace, &workload.labels(), environment));
        if self.running.is_empty() {
            findings.extend(compare_configs(None, &environment.resolve(namespace, &pod.policy)));
            if workload.source != WorkloadSource::Files && self.old.injected().is_none() {
                findings.push(Finding::new(Effect::Restart, "needs a restart: only new pods get a sidecar"));
            }
        }
        findings
    }

    /// Reports new pods whose containers all bypass `spec.s3`. That is only a warning if the policy's cache serves
    /// another workload.
    fn check_unused_s3(&self, all: &[Self]) -> Option<Finding> {
        let pod = self.new.injected()?;
        let reason = pod.s3.as_ref()?.bypass_reason.as_ref()?;
        let has_clients = |other: &InjectedPod| other.s3.as_ref().is_some_and(|s3| !s3.clients.is_empty());
        let mut others = all.iter().filter_map(|case| case.new.injected());
        let is_used = others.any(|other| other.policy.spec.s3 == pod.policy.spec.s3 && has_clients(other));
        let effect = if is_used { Effect::Warning } else { Effect::NoEffect };
        Some(Finding::new(effect, format!("its S3 cache would do nothing, because {reason}")))
    }

    fn describe_rejection(&self, error: &InjectError) -> Finding {
        let namespace = &self.workload.namespace;
        let has_known_policy =
            |pod: &RunningPod| resolve_recorded_policy(&self.before, namespace, &pod.policy).is_some();
        let may_have_other_policy = !self.environment.has_all_policies
            && error.is_policy_missing()
            && !self.running.iter().any(has_known_policy)
            && (self.environment.has_cluster || error.namespace_without_policies().is_some());
        match (may_have_other_policy, self.environment.has_cluster) {
            (false, _) => Finding::new(Effect::Rejection, format!("new pods would be rejected: {error}")),
            (true, false) => Finding::new(
                Effect::Note,
                "it opts in to injection, but these files have no policy for its namespace",
            ),
            (true, true) => {
                Finding::new(Effect::Note, format!("unless a policy that you cannot read applies, {error}"))
            }
        }
    }

    /// Reports a proposed policy that is meant for this workload, which does not opt in. A policy that selects
    /// everything is meant for it only if no other workload uses that policy.
    fn check_missing_opt_in(
        &self,
        change: &PolicyChange,
        is_used: impl Fn(&SidecarPolicy) -> bool,
    ) -> Option<Finding> {
        let pinned = self.workload.annotations().remove(annotations::POLICY);
        let is_in_files = self.workload.source == WorkloadSource::Files;
        let mut proposed = self.after.iter().filter(|policy| change.is_proposed(policy));
        let (policy, is_mistake) = proposed.find_map(|policy| {
            let selector = &policy.spec.pod_selector;
            let is_broad = selects_everything(selector);
            let is_pinned = pinned == policy.metadata.name;
            let is_selected = selector_matches(selector, &self.workload.labels());
            let is_wasted = is_selected && !is_used(policy) && !(is_broad && is_cluster_scoped(policy));
            let is_mistake = is_in_files && (is_pinned || is_wasted);
            (is_mistake || is_selected && !is_broad).then_some((policy, is_mistake))
        })?;
        let message = format!("policy {} selects its pods, but they get no sidecar", policy.name_any());
        let fix = format!(
            "annotate the pod template with {}: \"true\", or add its Namespace to the files if that opts in",
            annotations::INJECT
        );
        Some(Finding::new(if is_mistake { Effect::NoEffect } else { Effect::Warning }, message).with_fix(fix))
    }

    /// Predicts what reaches a pod at once, and what happens when it is replaced.
    fn check_running_pod(&self, pod: &RunningPod) -> Vec<Finding> {
        let namespace = &self.workload.namespace;
        let resolve = |policies: &PolicyList| {
            let policy = resolve_recorded_policy(policies, namespace, &pod.policy)?;
            let config = self.environment.resolve(namespace, &policy);
            Some((policy, config))
        };
        let current = resolve(&self.before);
        let mut findings = Vec::new();
        // A pod whose policy is deleted keeps its configuration.
        if let Some((old_policy, old_config)) = &current
            && let Some((new_policy, new_config)) = &resolve(&self.after)
        {
            let updates = live_updates((old_policy, old_config), (new_policy, new_config));
            if !updates.is_empty() {
                findings.push(Finding::new(
                    Effect::LiveUpdate,
                    format!("applies at once: {}", updates.join(", ")),
                ));
            }
            findings.extend(compare_configs(Some(old_config), new_config));
            findings.extend(check_revocation(self.workload, &old_policy.spec, &new_policy.spec));
        }
        let config = current.as_ref().map(|(_, config)| config).or(pod.retained_config.as_ref());
        findings.extend(self.check_replacement(pod, config));
        findings
    }

    fn check_replacement(&self, pod: &RunningPod, config: Option<&SidecarConfig>) -> Vec<Finding> {
        let store = config.and_then(|config| config.kv.as_ref());
        let reason = match &self.new {
            Admission::Injected(new) => {
                let new_config = self.environment.resolve(&self.workload.namespace, &new.policy);
                let restart = self.describe_restart(pod, new);
                let kept = store.filter(|store| check_store(store, new_config.kv.as_ref()).is_none());
                let kept = kept
                    .filter(|_| restart.is_some())
                    .and_then(|store| self.check_update(store, &new_config));
                return restart.into_iter().chain(kept).chain(compare_configs(config, &new_config)).collect();
            }
            Admission::Rejected(_) => return Vec::new(),
            Admission::Skipped(reason) => reason.as_str(),
            Admission::NotOptedIn => "they do not opt in",
        };
        let warning =
            Finding::new(Effect::Warning, format!("new pods would start without a sidecar: {reason}"));
        let unserved = config.map(|config| compare_configs(Some(config), &SidecarConfig::default()));
        [warning].into_iter().chain(unserved.into_iter().flatten()).collect()
    }

    /// Reports the stores that no pod has once this workload has none.
    fn check_last_copy(&self, all: &[Self]) -> Vec<Finding> {
        let namespace = &self.workload.namespace;
        let resolve = |policies: &PolicyList, name: &str| {
            Some(self.environment.resolve(namespace, &*resolve_recorded_policy(policies, namespace, name)?))
        };
        let is_held = |store: &KvStore| {
            let others =
                all.iter().filter(|other| other.workload.namespace == *namespace && !other.has_no_pods());
            let mut names = others.filter_map(|other| kv_group::store_name(&other.new.injected()?.policy));
            names.any(|name| name == store_name(store))
        };
        let lost = self.running.iter().filter(|_| self.has_no_pods()).filter_map(|pod| {
            let old = resolve(&self.before, &pod.policy).or_else(|| pod.retained_config.clone())?;
            let new = resolve(&self.after, &pod.policy).unwrap_or_else(|| old.clone());
            let store = old.kv.filter(|store| !is_saved(store, &new) && !is_held(store))?;
            let message =
                format!("all its pods would stop, so the data of store {} would be lost", store_name(&store));
            Some(
                Finding::new(Effect::DataLoss, message)
                    .with_fix("keep a pod, or first roll out kv.snapshotBucket"),
            )
        });
        lost.collect()
    }

    fn has_no_pods(&self) -> bool {
        self.workload.replicas == Some(0) || self.workload.source == WorkloadSource::Removed
    }

    /// Predicts whether the data reaches new pods that have the same store. They copy it from the old ones.
    fn check_update(&self, store: &KvStore, new: &SidecarConfig) -> Option<Finding> {
        let name = store_name(store);
        if self.workload.replicas.unwrap_or(1).max(1) > self.workload.pods_stopped_first {
            let message = format!("a rolling update keeps the data of store {name}");
            return Some(Finding::new(Effect::DataKept, message));
        }
        let message = format!("an update stops all pods first, so it would lose the data of store {name}");
        let fix = "start a new pod before the last old one stops, or first roll out kv.snapshotBucket";
        (!is_saved(store, new)).then(|| Finding::new(Effect::DataLoss, message).with_fix(fix))
    }

    fn describe_restart(&self, pod: &RunningPod, new: &InjectedPod) -> Option<Finding> {
        let policy = new.policy.name_any();
        let message = if policy == pod.policy {
            let old = self.old.injected()?;
            let parts = new.changed_parts(old);
            let hash = new.annotation(annotations::SIDECAR_TEMPLATE_HASH);
            let is_reverted = pod.template_hash.as_deref() == Some(hash)
                && old.annotation(annotations::SIDECAR_TEMPLATE_HASH) != hash;
            (!parts.is_empty() && !is_reverted).then(|| format!("needs a restart: {}", parts.join(", ")))?
        } else if pod.pinned_policy.as_ref() == new.annotations.get(annotations::POLICY) {
            format!("needs a restart: policy {policy} replaces {}", pod.policy)
        } else {
            format!("rolls out with the pod template: policy {policy} replaces {}", pod.policy)
        };
        Some(Finding::new(Effect::Restart, message))
    }
}
