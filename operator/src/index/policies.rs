//! Policies as the pods of a namespace have them: its own, those of the cluster that are for it, and several in one sidecar. No client required.

use std::{collections::BTreeMap, sync::Arc};

use crds::{names, policy::SidecarPolicy};

use super::{
    cache::Key,
    effective::{Stamps, effective},
    policy_facts::{ClusterPolicyFact, PolicyFact},
    watched::Index,
};
use crate::{
    inject::{
        combine::Combination,
        select::{self, Parts},
    },
    webhook::PolicyList,
};

impl Index {
    /// A policy as the pods of a namespace have it, or several in one sidecar. One of the cluster is there while it is for the namespace and
    /// a pod there has opted in; several are while a pod has them together or is to have them, and one of them is there.
    pub fn policy(&self, key: &Key) -> Option<Arc<PolicyFact>> {
        let fact = match names::is_cluster_policy(&key.name) {
            _ if names::main_policy(&key.name) != key.name => return self.together(key),
            None => self.policies.get(key)?,
            Some(name) => {
                let fact = self.cluster_policies.get(&Key::new("", name))?;
                let is_there = self.pods.has_any_in(&key.namespace)
                    && !fact.only_fills()
                    && fact.selects(&self.labels_of(&key.namespace));
                is_there.then(|| Arc::new(fact.within(key.clone())))?
            }
        };
        if fact.policy.is_err() {
            return Some(fact);
        }
        let policy = select::recorded(&self.effective_policies(&key.namespace), &key.namespace, &key.name)?;
        let is_same = fact.policy.as_ref().is_ok_and(|own| Arc::ptr_eq(own, &policy));
        Some(if is_same { fact } else { Arc::new(fact.having(policy)) })
    }

    /// What is left of policies that a sidecar has together, while a pod has them or is to have them.
    fn together(&self, key: &Key) -> Option<Arc<PolicyFact>> {
        if !self.pods_by_policy(&key.namespace).together().contains(&key.name) {
            return None;
        }
        let policies = self.effective_policies(&key.namespace);
        let (Combination { policy, added, .. }, gone) =
            select::remaining(&policies, &key.namespace, &key.name)?;
        Some(Arc::new(PolicyFact::together(key.clone(), policy, Parts { gone, added })))
    }

    /// A main policy and all that sidecars have of it together with others: every member of its group runs one of these.
    pub fn group(&self, main: &Key) -> Vec<Key> {
        let by_policy = self.pods_by_policy(&main.namespace);
        let together = by_policy.together().iter().filter(|name| names::main_policy(name) == main.name);
        together.chain([&main.name]).map(|name| Key::new(&main.namespace, name)).collect()
    }

    /// A policy as users wrote it: for what a namespace has of the cluster, the cluster's.
    pub fn written(&self, key: &Key) -> Option<Arc<PolicyFact>> {
        let main = names::main_policy(&key.name);
        let Some(name) = names::is_cluster_policy(main) else {
            return self.policies.get(&Key::new(&key.namespace, main));
        };
        let fact = self.cluster_policies.get(&Key::new("", name))?;
        Some(Arc::new(fact.within(Key::new("", main))))
    }

    /// The policies that pods of a namespace can get, with a stand-in for each that this release cannot read.
    pub fn effective_policies(&self, namespace: &str) -> PolicyList {
        self.effective.get(namespace, self.stamps(namespace), || {
            let facts = self.policies.in_namespace(namespace);
            let own = facts.iter().filter_map(|fact| fact.choosing().cloned());
            effective(own.collect(), self.cluster_policies_of(namespace).iter().map(|(_, fact)| &**fact))
        })
    }

    /// Of all that decides which policies a namespace has.
    pub(super) fn stamps(&self, namespace: &str) -> Stamps {
        let of_cluster = self.cluster_policies.stamp("");
        // The labels of namespaces only matter to policies of the cluster.
        let of_namespaces = if of_cluster > 0 { self.namespaces.stamp("") } else { 0 };
        [self.policies.stamp(namespace), of_cluster, of_namespaces]
    }

    /// The policies of the cluster that are for a namespace, by their names there.
    pub(super) fn cluster_policies_of(&self, namespace: &str) -> Vec<(String, Arc<ClusterPolicyFact>)> {
        // Most clusters have none, and then no admission pays for them.
        let mut all = self.cluster_policies.named_in_namespace("");
        if !all.is_empty() {
            let labels = self.labels_of(namespace);
            all.retain(|(_, fact)| fact.selects(&labels));
        }
        all.into_iter().map(|(name, fact)| (names::cluster_policy(&name), fact)).collect()
    }

    /// Whether a policy of the cluster fills what others leave out.
    pub(super) fn any_fills(&self) -> bool {
        self.cluster_policies.any(|fact| fact.defaults().is_some())
    }

    /// Whether a policy adds to others. Most clusters have none.
    pub(super) fn any_combines(&self) -> bool {
        let combines = |policy: &Arc<SidecarPolicy>| policy.spec.combine;
        self.policies.any(|fact| fact.policy.as_ref().is_ok_and(combines))
            || self.cluster_policies.any(|fact| fact.policy().is_some_and(combines))
    }

    /// Of a namespace. Its name is a label of each, also of one that the watch has not shown yet.
    pub(super) fn labels_of(&self, namespace: &str) -> BTreeMap<String, String> {
        let known = self.namespaces.get(&Key::new("", namespace));
        let mut labels = known.map(|known| known.labels.clone()).unwrap_or_default();
        labels.entry("kubernetes.io/metadata.name".to_owned()).or_insert_with(|| namespace.to_owned());
        labels
    }
}
