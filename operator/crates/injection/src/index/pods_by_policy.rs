//! Groups the pods of a namespace by the policy that matches them and by the policy they were injected with.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use crds::{
    names::{self, annotations},
    policy::SidecarPolicy,
};
use parking_lot::Mutex;

use super::{effective::PolicyRevisions, intern::MetadataMap, objects::PodInfo};
use crate::{
    index::PolicyList,
    inject::select::{candidates, choose_policy, selector_matches},
};

/// The pods of one namespace, grouped by policy name.
#[derive(Debug, Clone, Default, getset::Getters)]
pub struct PodsByPolicy {
    by_matching_policy: PodGroups,
    by_injected_policy: PodGroups,
    /// The names of the combined policies (several policies merged into one sidecar) that pods in
    /// this namespace match or were injected with.
    #[getset(get = "pub")]
    combined_policy_names: BTreeSet<String>,
    /// For each policy, the others that have won a pod that it selects. Entries stay until the pods are regrouped.
    winners_by_policy: HashMap<String, Arc<BTreeSet<String>>>,
}

/// Pods keyed by policy name, then by pod name.
type PodGroups = HashMap<String, Arc<HashMap<String, Arc<PodInfo>>>>;

impl PodsByPolicy {
    pub fn new(pods: Vec<Arc<PodInfo>>, mut matcher: PolicyMatcher<'_>) -> Self {
        let mut by_policy = Self::default();
        for pod in pods {
            let matched_policy = matcher.matching_policy(&pod);
            by_policy.add(pod, matched_policy);
        }
        by_policy.record_overlaps(&matcher);
        by_policy
    }

    /// Records which policies lose the pods that `matcher` has seen. Returns all policies that select any of them.
    pub(super) fn record_overlaps<'a>(&mut self, matcher: &'a PolicyMatcher<'_>) -> BTreeSet<&'a str> {
        let mut selecting = BTreeSet::new();
        for (policy, winner) in matcher.selections() {
            selecting.insert(policy);
            let is_known = self.winners_by_policy.get(policy).is_some_and(|winners| winners.contains(winner));
            if !is_known && !names::is_part_of_combined_policy(policy, winner) {
                Arc::make_mut(self.winners_by_policy.entry(policy.to_owned()).or_default())
                    .insert(winner.to_owned());
            }
        }
        selecting
    }

    /// Returns the policies and combinations that may have pods which `policy` also selects.
    pub fn possible_winners_over(&self, policy: &str) -> impl Iterator<Item = &str> {
        self.winners_by_policy.get(policy).into_iter().flat_map(|winners| winners.iter()).map(String::as_str)
    }

    pub fn add(&mut self, pod: Arc<PodInfo>, matched_policy: Option<String>) {
        for (groups, policy) in [
            (&mut self.by_injected_policy, pod.injected_policy()),
            (&mut self.by_matching_policy, matched_policy.as_deref()),
        ] {
            let Some(policy) = policy else { continue };
            if names::first_policy_name(policy) != policy {
                self.combined_policy_names.insert(policy.to_owned());
            }
            Arc::make_mut(groups.entry(policy.to_owned()).or_default())
                .insert(pod.name.clone(), Arc::clone(&pod));
        }
    }

    pub fn remove(&mut self, pod: &PodInfo, matched_policy: Option<&str>) {
        for (groups, policy) in [
            (&mut self.by_injected_policy, pod.injected_policy()),
            (&mut self.by_matching_policy, matched_policy),
        ] {
            let Some((policy, group)) = policy.and_then(|policy| Some((policy, groups.get_mut(policy)?)))
            else {
                continue;
            };
            Arc::make_mut(group).remove(&pod.name);
            if group.is_empty() {
                groups.remove(policy);
            }
        }
        for policy in [pod.injected_policy(), matched_policy].into_iter().flatten() {
            if !self.by_matching_policy.contains_key(policy) && !self.by_injected_policy.contains_key(policy)
            {
                self.combined_policy_names.remove(policy);
            }
        }
    }

    /// Returns the opted-in pods that the policy matches, excluding terminating ones.
    pub fn matched_pods(&self, policy: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.by_matching_policy.get(policy).into_iter().flat_map(|pods| pods.values())
    }

    /// Returns each combined policy (several policies merged into one sidecar) that includes `policy`, with
    /// the pods that it matches.
    pub fn matched_pods_by_combined_policy<'a>(
        &'a self,
        policy: &'a str,
    ) -> impl Iterator<Item = (&'a str, impl Iterator<Item = &'a Arc<PodInfo>>)> {
        self.combinations_with(policy).map(|name| (name.as_str(), self.matched_pods(name)))
    }

    /// Returns the names of the combinations that `policy` is part of.
    pub fn combinations_with(&self, policy: &str) -> impl Iterator<Item = &String> {
        self.combined_policy_names.iter().filter(move |name| names::is_part_of_combined_policy(policy, name))
    }

    /// Returns the pods that were injected with the policy, including terminating ones.
    pub fn injected_pods(&self, policy: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.by_injected_policy.get(policy).into_iter().flat_map(|pods| pods.values())
    }
}

/// Matches pods to policies as the webhook does. Results are memoized, because pods of the same owner share
/// their labels.
#[derive(derive_ctor::ctor)]
pub struct PolicyMatcher<'a> {
    namespace: &'a str,
    policies: &'a [Arc<SidecarPolicy>],
    #[ctor(default)]
    cache: HashMap<MatchKey, (Option<String>, Candidates<'a>)>,
}

type Candidates<'a> = Cow<'a, [Arc<SidecarPolicy>]>;

/// The inputs to policy matching: a pod's labels and the policy named in its annotation.
type MatchKey = (MetadataMap, Option<String>);

impl<'a> PolicyMatcher<'a> {
    /// Returns the policy that matches the pod, or `None` if there is none or the pod is terminating.
    pub(super) fn matching_policy(&mut self, pod: &PodInfo) -> Option<String> {
        if !pod.opted_in || pod.terminating {
            return None;
        }
        let match_key = (pod.labels.clone(), pod.annotations.get(annotations::POLICY).cloned());
        let choose = || {
            let candidates = candidates(self.policies, self.namespace, &pod.labels, &pod.annotations);
            let policy = choose_policy(&candidates, self.namespace, &pod.labels, &pod.annotations);
            (policy.ok().and_then(|policy| policy.metadata.name.clone()), candidates)
        };
        self.cache.entry(match_key).or_insert_with(choose).0.clone()
    }

    /// Returns each policy that selects a pod matched so far, with the policy that the pod got.
    fn selections(&self) -> impl Iterator<Item = (&str, &str)> {
        self.cache.iter().flat_map(|((labels, _), (winner, candidates))| {
            let selecting =
                candidates.iter().filter(|policy| selector_matches(&policy.spec.pod_selector, labels));
            selecting.filter_map(|policy| Some((policy.metadata.name.as_deref()?, winner.as_deref()?)))
        })
    }
}

/// A lazily built [`PodsByPolicy`] for each namespace.
pub(super) type PodsByNamespace = Mutex<HashMap<String, NamespacePods>>;

#[derive(Default)]
pub(super) struct NamespacePods {
    /// Cache revisions from which `policies` was computed, or `None` until the pods are first grouped.
    pub(super) revisions: Option<PolicyRevisions>,
    pub(super) policies: PolicyList,
    pub(super) pods: Arc<PodsByPolicy>,
}
