//! What a change concerns: the policies that the controller has to look at again.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use crds::names;

use super::{
    cache::{Change, Key},
    facts::{NamespaceFact, NodeFact, OwnedFact, PodFact, ServiceFact},
    policy_facts::{ClusterPolicyFact, PolicyFact},
    watched::Index,
};
use crate::inject::cluster::Cluster;

impl Index {
    /// A change of which pods one policy is for can change the choice for every pod of its namespace.
    pub fn policies_changed(&self, changes: &[Change<PolicyFact>]) {
        for change in changes {
            self.work.add([change.key.clone()]);
            self.work.add(self.together_with(&change.key));
            if !change.before.iter().zip(&change.after).any(|(before, after)| before.chooses_like(after)) {
                self.work.add(self.policies_in(&change.key.namespace));
            }
        }
        self.work.sweep(changes.iter().any(|change| change.after.is_none()));
        self.work.routes(!changes.is_empty());
    }

    /// What sidecars have together with this policy.
    fn together_with(&self, policy: &Key) -> Vec<Key> {
        let by_policy = self.pods_by_policy(&policy.namespace);
        let names = by_policy.together().iter().filter(|name| names::is_among(&policy.name, name));
        names.map(|name| Key::new(&policy.namespace, name)).collect()
    }

    /// The same in every namespace that has pods; and the policy itself, whose status covers all of them.
    pub fn cluster_policies_changed(&self, changes: &[Change<ClusterPolicyFact>]) {
        let is_other = |change: &&Change<ClusterPolicyFact>| {
            !change.before.iter().zip(&change.after).any(|(before, after)| before.says_the_same(after))
        };
        let edited: Vec<String> =
            changes.iter().filter(is_other).map(|change| names::cluster_policy(&change.key.name)).collect();
        let fills = |fact: &Option<Arc<ClusterPolicyFact>>| {
            fact.as_ref().is_some_and(|fact| fact.defaults().is_some())
        };
        if changes.iter().filter(is_other).any(|change| fills(&change.before) || fills(&change.after)) {
            self.work.add(self.policies_where(|_| true));
        }
        if !edited.is_empty() {
            for namespace in self.pods.namespaces() {
                self.work.add(self.policies_in(&namespace));
                self.work.add(edited.iter().map(|name| Key::new(&namespace, name)));
            }
        }
        self.work.add(changes.iter().map(|change| Key::new("", names::cluster_policy(&change.key.name))));
        self.work.sweep(changes.iter().any(|change| change.after.is_none()));
        self.work.routes(!changes.is_empty());
    }

    pub fn services_changed(&self, changes: &[Change<ServiceFact>]) {
        let changed: BTreeSet<Key> = changes.iter().map(|change| change.key.clone()).collect();
        let mut services = self.routed_to(|service| changed.contains(service));
        services.extend(changed);
        self.add_users(&services);
        self.work.routes(!changes.is_empty());
    }

    /// Concerns the policies that lead to Services of a namespace, which decides who may use them.
    pub(super) fn consent_changed(&self, owner: &str) {
        let is_used = |policy: &PolicyFact| policy.services.iter().any(|service| service.namespace == owner);
        self.work.add(self.policies_where(is_used));
        self.add_users(&self.routed_to(|service| service.namespace == owner));
    }

    pub fn namespaces_changed(&self, changes: &[Change<NamespaceFact>]) {
        for change in changes {
            let name = &change.key.name;
            self.consent_changed(name);
            let labels = [&change.before, &change.after].map(|fact| fact.as_ref().map(|fact| &fact.labels));
            let is_concerned = || self.pods.has_any_in(name) || self.any_fills();
            if labels[0] != labels[1] && is_concerned() {
                self.work.add(self.policies_in(name));
                self.work.add(self.all_cluster_policies(name));
            }
        }
        let opts_in = |fact: &Option<Arc<NamespaceFact>>| fact.as_ref().is_some_and(|fact| fact.opts_in());
        if changes.iter().any(|change| opts_in(&change.before) != opts_in(&change.after)) {
            self.relist_pods.notify_one();
        }
        for change in changes.iter().filter(|change| change.after.is_none()) {
            self.effective.forget(&change.key.name);
            self.pods_by_policy.forget(&change.key.name);
        }
        self.work.sweep(!changes.is_empty());
        self.work.routes(!changes.is_empty());
    }

    /// Concerns the policies that the pods have, and those that they are to have.
    pub fn pods_changed(&self, changes: &[Change<PodFact>]) {
        self.work.add(self.recount(changes));
        let mut new: HashMap<&str, usize> = HashMap::new();
        for Change { key, before, after } in changes {
            let namespace = key.namespace.as_str();
            *new.entry(namespace).or_default() += usize::from(before.is_none());
            let injected = [before, after].into_iter().flatten().filter_map(|pod| pod.injected_policy());
            self.work.poll(injected.map(|policy| Key::new(namespace, policy)));
        }
        for (namespace, new) in new {
            // Policies of the cluster apply to a namespace from its first pods on, and have nothing to do there after the last.
            if self.pods.count_in(namespace) <= new {
                self.work.add(self.all_cluster_policies(namespace));
            }
        }
        self.work.sweep(changes.iter().any(|change| change.after.is_none()));
    }

    /// Only the oldest kubelet that may run a pod matters: pods are shaped alike wherever they may be scheduled.
    pub fn nodes_changed(&self) {
        let nodes = self.nodes.all().into_iter();
        let older_nodes = nodes.filter_map(|(_, node)| match &*node {
            NodeFact::Older(labels) => Some(labels.clone()),
            NodeFact::Current => None,
        });
        let older_nodes: BTreeSet<_> = older_nodes.collect();
        let change =
            |before: &Arc<Cluster>| Cluster { older_nodes: older_nodes.clone(), ..Cluster::clone(before) };
        if self.cluster.rcu(change).older_nodes != older_nodes {
            self.work.add(self.policies_where(|_| true));
        }
    }

    /// Only concerns new pods: those that run have what their namespace asked for.
    pub fn limits_changed(&self) {
        self.cluster.rcu(|before| {
            let quotas = self.cpu_quotas.all().into_iter().map(|(quota, fact)| (quota.namespace, fact));
            let ranges = self.limit_ranges.all().into_iter().map(|(range, fact)| (range.namespace, *fact));
            Cluster::clone(before).with_quotas(quotas).with_limit_ranges(ranges)
        });
    }

    pub fn owned_changed(&self, changes: &[Change<OwnedFact>]) {
        for change in changes {
            let facts = [&change.before, &change.after];
            self.work.add(facts.into_iter().flatten().map(|fact| fact.policy.clone()));
            let [before, after] = facts.map(|fact| fact.as_ref().map(|fact| &fact.configurations));
            if before != after {
                self.work.poll(facts.into_iter().flatten().map(|fact| fact.policy.clone()));
            }
        }
        self.work.sweep(!changes.is_empty());
        if !changes.is_empty() {
            self.config_maps_changed.notify_one();
        }
    }

    /// One policy again.
    pub(crate) fn look_at(&self, policy: Key) {
        self.work.add([policy]);
    }

    /// Everything again, for a controller that begins to lead.
    pub fn everything_changed(&self) {
        self.work.add(self.policies_where(|_| true));
        // A cluster policy's status has its own key, which nothing else queues while the policy has no pods.
        self.work.add(self.all_cluster_policies(""));
        self.work.poll(self.policies_where(|_| true));
        self.work.sweep(true);
        self.work.routes(true);
    }

    fn policies_in(&self, namespace: &str) -> Vec<Key> {
        let own = self.policies.in_namespace(namespace);
        let own = own.iter().map(|policy| policy.key.clone());
        let of_cluster = self.cluster_policies_of(namespace).into_iter();
        let mut keys: Vec<Key> = own.chain(of_cluster.map(|(name, _)| Key::new(namespace, name))).collect();
        keys.extend(self.pods_by_policy(namespace).together().iter().map(|name| Key::new(namespace, name)));
        keys
    }

    /// Also those that are not for the namespace, and may have been before.
    fn all_cluster_policies(&self, namespace: &str) -> Vec<Key> {
        let all = self.cluster_policies.named_in_namespace("").into_iter();
        all.map(|(name, _)| Key::new(namespace, names::cluster_policy(&name))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Barrier, thread};

    use crds::{names::labels, policy::SidecarPolicy};
    use futures::FutureExt;

    use super::*;
    use crate::index::{
        Guarded,
        facts::{CpuQuotaFact, LimitRangeFact},
        testing,
    };

    fn concerned(index: &Index) -> Vec<String> {
        index.work.take_now().policies.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn new_leader_reconciles_unused_cluster_policy() {
        let index = Index::default();
        let policy = "{apiVersion: sidecar.io/v1alpha1, kind: ClusterSidecarPolicy, metadata: {name: mesh}, spec: {kv: {}}}";
        let policy = Guarded(Ok(serde_yaml::from_str(policy).unwrap()));
        index.cluster_policies.set(Key::new("", "mesh"), ClusterPolicyFact::parse(policy));
        index.everything_changed();
        assert_eq!(concerned(&index), ["cluster/mesh"]);
    }

    #[test]
    fn pods_are_listed_again_when_their_namespace_begins_or_ceases_to_ask_for_sidecars() {
        let index = Index::default();
        for (label, relists) in [
            (None, false),
            (Some("enabled"), true),
            (Some("enabled"), false),
            (Some("no"), true),
            (None, false),
        ] {
            let labels = label.map(|value| (labels::INJECT.to_owned(), value.to_owned()));
            let mut fact = NamespaceFact::exporting_to("");
            fact.labels = labels.into_iter().collect();
            let change = index.namespaces.set(Key::new("", "shop"), Some(fact));
            index.namespaces_changed(&Vec::from_iter(change));
            assert_eq!(index.relist_pods.notified().now_or_never().is_some(), relists, "{label:?}");
            assert_eq!(index.opts_in("shop"), label == Some("enabled"));
        }
    }

    #[test]
    fn each_change_reaches_the_policies_it_concerns_and_no_others() {
        let index = Index::default();
        testing::policy(&index, "a", "one", "backends: [{service: {name: web, port: 80}}]");
        testing::policy(&index, "a", "two", "backends: [{addresses: ['10.0.0.1:80']}]");
        testing::policy(&index, "b", "three", "backends: [{service: {name: web, namespace: a, port: 80}}]");

        let change = index.services.set(Key::new("a", "web"), Some(ServiceFact::default()));
        index.services_changed(&Vec::from_iter(change));
        assert_eq!(concerned(&index), ["a/one", "b/three"]);

        let change = index.namespaces.set(Key::new("", "a"), Some(NamespaceFact::exporting_to("b")));
        index.namespaces_changed(&Vec::from_iter(change));
        let pending = index.work.take_now();
        assert_eq!(Vec::from_iter(&pending.policies), [&Key::new("a", "one"), &Key::new("b", "three")]);
        assert!(pending.sweep, "consent may have been withdrawn");

        let pod = PodFact { opted_in: true, ..PodFact::default() };
        let change = index.pods.set(Key::new("a", "pod"), Some(pod));
        index.pods_changed(&Vec::from_iter(change));
        assert_eq!(concerned(&index), ["a/one"], "the policy that is chosen for it");

        index.nodes.set(Key::new("", "node"), Some(NodeFact::Older(Default::default())));
        index.nodes_changed();
        assert_eq!(concerned(&index).len(), 3);
        let platform = |namespace: &str| index.cluster.load().platform_of(namespace, &Default::default());
        assert!(!platform("a").native_sidecars);
        index.nodes_changed();
        assert!(concerned(&index).is_empty());

        index.cpu_quotas.set(Key::new("a", "quota"), Some(CpuQuotaFact::default()));
        index.limits_changed();
        assert!(platform("a").needs_cpu_limit && !platform("b").needs_cpu_limit);
        assert!(!platform("b").native_sidecars, "the nodes are what they were");

        let range = serde_json::json!({"metadata": {"name": "small"}, "spec": {"limits": [{"type": "Container", "max": {"memory": "1Gi"}}]}});
        let range = LimitRangeFact::parse(serde_json::from_value(range).unwrap());
        index.limit_ranges.set(Key::new("b", "small"), range);
        index.limits_changed();
        assert!(platform("b").limit_range == range.unwrap() && platform("a").limit_range != range.unwrap());
        assert!(platform("a").needs_cpu_limit, "the quotas are what they were");
    }

    /// Each watch has its own task.
    #[test]
    fn what_two_watches_see_at_once_is_all_known() {
        for _ in 0..1000 {
            let (index, start) = (Index::default(), Barrier::new(2));
            index.nodes.set(Key::new("", "node"), Some(NodeFact::Older(Default::default())));
            index.cpu_quotas.set(Key::new("a", "quota"), Some(CpuQuotaFact::default()));
            thread::scope(|scope| {
                let (index, start) = (&index, &start);
                for changed in [Index::nodes_changed, Index::limits_changed] {
                    scope.spawn(move || {
                        start.wait();
                        changed(index);
                    });
                }
            });
            let platform = index.cluster.load().platform_of("a", &Default::default());
            assert!(!platform.native_sidecars && platform.needs_cpu_limit);
        }
    }

    #[test]
    fn policies_that_a_sidecar_has_together_follow_each_other() {
        let index = Index::default();
        testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let extra = testing::policy(&index, "a", "extra", "backends: [{addresses: ['10.0.0.2:80']}]");
        let edited = |port: u16| {
            let mut policy = SidecarPolicy::clone(extra.policy.as_ref().unwrap());
            (policy.spec.combine, policy.spec.http[0].port) = (true, Some(port));
            let fact = PolicyFact { policy: Ok(Arc::new(policy)), ..(*extra).clone() };
            index.policies.set(extra.key.clone(), Some(fact)).unwrap().after
        };
        let before = edited(9_000);
        let both = [("sidecar.io/injected-policy", "data+extra")];
        testing::pod(&index, "a", "pod", &both);
        let pod = index.pods.get(&Key::new("a", "pod"));
        index.pods_changed(&[Change { key: Key::new("a", "pod"), before: None, after: pod }]);
        assert_eq!(concerned(&index), ["a/data", "a/data+extra", "a/extra"], "all of them count it");
        let after = edited(9_001);
        index.policies_changed(&[Change { key: extra.key.clone(), before, after }]);
        assert_eq!(
            concerned(&index),
            ["a/data", "a/data+extra", "a/extra"],
            "an edit reaches what they are together"
        );
    }
}
