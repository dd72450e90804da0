//! The inputs of a prediction: the policies before and after a change, and the objects that stay as they are.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    config::SidecarConfig,
    names::{self, annotations},
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use kube::ResourceExt;

use super::Workload;
use crate::{
    index::{ClusterPolicyInfo, Index, MaybeParsed, ObjectKey, PolicyList, merge_policies},
    inject::{InjectSettings, cluster::ClusterInfo, select, services::ServiceInfoSource},
    resolve::resolve,
};

type Labels = BTreeMap<String, String>;

pub struct Environment<'a> {
    /// The Services that injection sees.
    pub services: &'a dyn ServiceInfoSource,
    /// The Services and routes that the resolver sees.
    pub index: &'a Index,
    pub cluster: &'a ClusterInfo,
    pub settings: &'a InjectSettings,
    /// The labels of the namespaces, as far as they are known.
    pub namespaces: &'a BTreeMap<String, Labels>,
    /// Whether the running pods were looked up. If so, a policy without any has nothing to lose.
    pub has_cluster: bool,
    /// Whether a policy that is not in the change is known not to exist.
    pub has_all_policies: bool,
}

impl Environment<'_> {
    pub(super) fn has_namespace_label(&self, namespace: &str, key: &str, value: &str) -> Option<bool> {
        Some(self.namespaces.get(namespace)?.get(key).is_some_and(|actual| actual == value))
    }

    pub(super) fn resolve(&self, namespace: &str, policy: &SidecarPolicy) -> SidecarConfig {
        let key = ObjectKey::new(namespace, policy.name_any());
        resolve(&key, policy, self.index, &self.settings.cluster_domain).config
    }
}

#[derive(Debug, Clone, Default)]
pub struct PolicyChange {
    pub before: PolicySet,
    pub after: PolicySet,
    /// The policies that are being applied. The namespace of a cluster policy, if it has one, is that in which
    /// its references are checked.
    pub proposed: Vec<Arc<SidecarPolicy>>,
}

impl PolicyChange {
    /// Returns a test for whether the change is about a workload of `namespace`: whether a policy that is
    /// applied, deleted or given other defaults selects it, is named by it or runs in it.
    pub fn filter_for(&self, namespace: &str, labels: Option<&Labels>) -> impl Fn(&Workload) -> bool + use<> {
        let before = self.before.effective(namespace, labels);
        let after = self.after.effective(namespace, labels);
        let is_in = |list: &PolicyList, policy: &SidecarPolicy| {
            list.iter().any(|other| other.metadata.name == policy.metadata.name && other.spec == policy.spec)
        };
        let old = before.iter().filter(|policy| !is_in(&after, policy));
        let new = after.iter().filter(|policy| !is_in(&before, policy) || self.is_proposed(policy));
        let touched: Vec<Arc<SidecarPolicy>> = old.chain(new).cloned().collect();
        move |workload| {
            let (labels, pinned) = (workload.labels(), workload.annotations().remove(annotations::POLICY));
            touched.iter().any(|policy| {
                let name = policy.metadata.name.as_deref().unwrap_or_default();
                select::selector_matches(&policy.spec.pod_selector, &labels)
                    || pinned.as_deref() == Some(name)
                    || workload.running.iter().any(|pod| names::is_part_of_combined_policy(name, &pod.policy))
            })
        }
    }

    pub(super) fn is_proposed(&self, policy: &SidecarPolicy) -> bool {
        self.proposed.iter().any(|proposed| {
            proposed.metadata.name == policy.metadata.name && may_share_pods(proposed, policy)
        })
    }
}

#[derive(Debug, Clone, Default)]
pub struct PolicySet {
    pub namespaced: BTreeMap<ObjectKey, Arc<SidecarPolicy>>,
    /// By name, without the prefix.
    pub cluster: BTreeMap<String, Arc<ClusterPolicyInfo>>,
}

impl PolicySet {
    /// Creates or edits a policy.
    pub fn apply(&mut self, mut policy: SidecarPolicy) {
        let key = ObjectKey::from_object(&policy);
        if let Some(stored) = self.namespaced.get(&key) {
            // The age decides the precedence, the UID is part of a store's settings, and the status has the
            // stable image of a rollout.
            policy.metadata.creation_timestamp = stored.creation_timestamp();
            policy.metadata.uid = stored.uid();
            policy.status.clone_from(&stored.status);
        }
        self.namespaced.insert(key, Arc::new(policy));
    }

    /// Like [`Self::apply`], for a cluster policy.
    pub fn apply_cluster_policy(&mut self, mut policy: ClusterSidecarPolicy) {
        let name = policy.name_any();
        if let Some(stored) = self.cluster.get(&name).and_then(|info| info.policy()) {
            policy.metadata.creation_timestamp = stored.creation_timestamp();
            policy.metadata.uid = stored.uid();
            policy.status.clone_from(&stored.status);
        }
        self.cluster
            .extend(ClusterPolicyInfo::parse(MaybeParsed(Ok(policy))).map(|info| (name, info.into())));
    }

    /// Returns the policies of a namespace, with their defaults. If its `labels` are unknown, every cluster
    /// policy is assumed to select it.
    pub fn effective(&self, namespace: &str, labels: Option<&Labels>) -> PolicyList {
        let own = self.namespaced.range(ObjectKey::new(namespace, "")..);
        let own = own.take_while(|(key, _)| key.namespace == namespace).map(|(_, policy)| Arc::clone(policy));
        let cluster = self.cluster.values().map(Arc::as_ref);
        let selecting = cluster.filter(|info| labels.is_none_or(|labels| info.selects_namespace(labels)));
        merge_policies(&own.collect::<Vec<_>>(), selecting)
    }

    pub fn policies(&self) -> impl Iterator<Item = &SidecarPolicy> {
        let cluster = self.cluster.values().filter_map(|info| info.policy());
        self.namespaced.values().chain(cluster).map(Arc::as_ref)
    }
}

pub(super) fn may_share_pods(one: &SidecarPolicy, other: &SidecarPolicy) -> bool {
    one.metadata.namespace == other.metadata.namespace
        || select::is_cluster_scoped(one)
        || select::is_cluster_scoped(other)
}
