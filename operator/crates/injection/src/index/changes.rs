//! Maps cache changes to the policies that the controller must requeue.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use crds::names::{self, annotations};

use super::{
    addresses::AddressChange,
    cache::{CacheChange, ObjectKey},
    objects::{NamespaceInfo, NodeInfo, OwnedObjectInfo, PodInfo, ServiceInfo},
    policy_info::{ClusterPolicyInfo, PolicyInfo},
    store::Index,
};
use crate::inject::cluster::ClusterInfo;

impl Index {
    /// Requeues the changed policies. If a policy's pod selection changed, requeues all policies in its
    /// namespace, because any pod there may now match a different one. The same goes for its mesh's mode
    /// and its capture, on which the others' warnings depend.
    pub fn on_policies_changed(&self, changes: &[CacheChange<PolicyInfo>]) {
        if let [CacheChange { key, before: Some(before), after: Some(after) }] = changes
            && before.differs_only_in_counts(after)
        {
            return self.work_queue.enqueue_status_check(key.clone());
        }
        let enforcement = |info: &PolicyInfo| {
            let spec = &info.policy.as_ref().ok()?.spec;
            let access = spec.mesh.as_ref().map(|mesh| &mesh.access);
            Some((spec.capture, access.map(|access| (access.mode(), access.written_mode, access.default))))
        };
        let mut policies = changes.iter().filter_map(|change| change.after.as_ref()?.policy_or_placeholder());
        if policies.any(|policy| policy.spec.mesh.is_some()) {
            self.track_addresses();
        }
        self.addresses
            .announce(changes.iter().map(|change| AddressChange::CallersIn(change.key.namespace.clone())));
        for change in changes {
            self.work_queue.enqueue([change.key.clone()]);
            self.work_queue.enqueue(self.combined_policies_containing(&change.key));
            if !change.before.iter().zip(&change.after).any(|(before, after)| {
                before.has_same_selection(after) && enforcement(before) == enforcement(after)
            }) {
                self.work_queue.enqueue(self.policies_in(&change.key.namespace));
            }
        }
        self.work_queue.request_garbage_collection_if(changes.iter().any(|change| change.after.is_none()));
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }

    /// Returns the keys of all combined policies (several policies merged into one sidecar) that include
    /// `policy`.
    fn combined_policies_containing(&self, policy: &ObjectKey) -> Vec<ObjectKey> {
        let by_policy = self.pods_by_policy(&policy.namespace);
        by_policy
            .combinations_with(&policy.name)
            .map(|name| ObjectKey::new(&policy.namespace, name))
            .collect()
    }

    /// Requeues the affected policies in every namespace that has pods. Also requeues each changed cluster
    /// policy itself, because its status aggregates all namespaces.
    pub fn on_cluster_policies_changed(&self, changes: &[CacheChange<ClusterPolicyInfo>]) {
        let is_edit = |change: &&CacheChange<ClusterPolicyInfo>| {
            !change.before.iter().zip(&change.after).any(|(before, after)| before.is_equivalent(after))
        };
        let edits = changes.iter().filter(is_edit);
        let edited: Vec<String> =
            edits.clone().map(|change| names::qualify_cluster_policy(&change.key.name)).collect();
        let mut versions = edits.flat_map(|change| change.before.iter().chain(&change.after));
        if versions.any(|info| info.defaults().is_some()) {
            self.work_queue.enqueue(self.policies_where(|_| true));
        }
        let mut policies = changes.iter().filter_map(|change| change.after.as_ref()?.policy_or_placeholder());
        if policies.any(|policy| policy.spec.mesh.is_some()) {
            self.track_addresses();
        }
        if !edited.is_empty() {
            self.addresses.announce([AddressChange::AllCallers]);
            for namespace in self.pods.namespaces() {
                self.work_queue.enqueue(self.policies_in(&namespace));
                self.work_queue.enqueue(edited.iter().map(|name| ObjectKey::new(&namespace, name)));
            }
        }
        self.work_queue.enqueue(
            changes.iter().map(|change| ObjectKey::new("", names::qualify_cluster_policy(&change.key.name))),
        );
        self.work_queue.request_garbage_collection_if(changes.iter().any(|change| change.after.is_none()));
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }

    pub fn on_services_changed(&self, changes: &[CacheChange<ServiceInfo>]) {
        let changed: BTreeSet<ObjectKey> = changes.iter().map(|change| change.key.clone()).collect();
        let mut services = self.services_routing_to(|service| changed.contains(service));
        services.extend(changed);
        self.update_service_addresses(&services);
        self.requeue_policies_using_services(&services);
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }

    /// Requeues the policies that reference Services in `service_namespace`. Called when the set of
    /// namespaces allowed to use those Services changes.
    pub(super) fn on_service_access_changed(&self, service_namespace: &str) {
        let is_used = |policy: &PolicyInfo| {
            policy.referenced_services.iter().any(|service| service.namespace == service_namespace)
                || self.mesh_namespaces(policy).iter().any(|namespace| namespace == service_namespace)
        };
        self.work_queue.enqueue(self.policies_where(is_used));
        let mut services = self.services_routing_to(|service| service.namespace == service_namespace);
        self.requeue_policies_using_services(&services);
        services.extend(self.addresses.read().services_in(service_namespace).map(|(key, _)| key.clone()));
        self.update_service_addresses(&services);
        self.addresses.announce([AddressChange::AllCallers]);
    }

    pub fn on_namespaces_changed(&self, changes: &[CacheChange<NamespaceInfo>]) {
        self.update_id_ranges(changes);
        for change in changes {
            let name = &change.key.name;
            self.on_service_access_changed(name);
            let labels = [&change.before, &change.after].map(|info| info.as_ref().map(|info| &info.labels));
            let is_affected = || self.pods.has_any_in(name) || self.has_cluster_defaults();
            if labels[0] != labels[1] && is_affected() {
                self.work_queue.enqueue(self.policies_in(name));
                self.work_queue.enqueue(self.cluster_policy_keys(name));
            }
        }
        let opts_in =
            |info: &Option<Arc<NamespaceInfo>>| info.as_ref().is_some_and(|info| info.is_injection_enabled());
        if changes.iter().any(|change| opts_in(&change.before) != opts_in(&change.after)) {
            self.pod_relist_requested.notify_one();
        }
        for change in changes.iter().filter(|change| change.after.is_none()) {
            self.effective_policy_cache.remove_namespace(&change.key.name);
            self.pods_by_policy.lock().remove(&change.key.name);
        }
        self.work_queue.request_garbage_collection_if(!changes.is_empty());
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }

    /// Updates the ID ranges used for injection. Nothing is requeued, because they affect only new pods.
    fn update_id_ranges(&self, changes: &[CacheChange<NamespaceInfo>]) {
        let ranges = |info: &Option<Arc<NamespaceInfo>>| info.as_ref()?.id_ranges;
        if changes.iter().all(|change| ranges(&change.before) == ranges(&change.after)) {
            return;
        }
        self.cluster.rcu(|before| {
            let mut cluster = ClusterInfo::clone(before);
            for change in changes {
                cluster.set_id_ranges(&change.key.name, ranges(&change.after));
            }
            cluster
        });
    }

    /// Requeues the policies that the changed pods were injected with or are matched by.
    pub fn on_pods_changed(&self, changes: &[CacheChange<PodInfo>]) {
        self.work_queue.enqueue(self.apply_pod_changes(changes));
        // Meshed pods can outlive their policy.
        let mut pods = changes.iter().flat_map(|change| &change.after);
        if pods.any(|pod| pod.annotations.contains_key(annotations::MESH)) {
            self.track_addresses();
        }
        let mut added: HashMap<&str, usize> = HashMap::new();
        for CacheChange { key, before, after } in changes {
            let namespace = key.namespace.as_str();
            *added.entry(namespace).or_default() += usize::from(before.is_none());
            let injected = [before, after].into_iter().flatten().filter_map(|pod| pod.injected_policy());
            self.work_queue.enqueue_poll(injected.map(|policy| ObjectKey::new(namespace, policy)));
        }
        for (namespace, added) in added {
            // Cluster policies apply only to namespaces that have pods. Requeue them if the namespace just
            // got its first pod or lost its last one.
            if self.pods.count_in(namespace) <= added {
                self.work_queue.enqueue(self.cluster_policy_keys(namespace));
            }
        }
        self.work_queue.request_garbage_collection_if(changes.iter().any(|change| change.after.is_none()));
    }

    /// Updates the set of nodes without native sidecar support. A pod that could be scheduled on such a node
    /// must not get a native sidecar.
    pub fn on_nodes_changed(&self) {
        let nodes = self.nodes.entries().into_iter();
        let older_nodes = nodes.filter_map(|(_, node)| match &*node {
            NodeInfo::LegacyKubelet(labels) => Some(labels.clone()),
            NodeInfo::SupportsNativeSidecars => None,
        });
        let older_nodes: BTreeSet<_> = older_nodes.collect();
        let change = |before: &Arc<ClusterInfo>| ClusterInfo {
            legacy_node_labels: older_nodes.clone(),
            ..ClusterInfo::clone(before)
        };
        if self.cluster.rcu(change).legacy_node_labels != older_nodes {
            self.work_queue.enqueue(self.policies_where(|_| true));
        }
    }

    /// Updates the quotas and LimitRanges used for injection. Nothing is requeued, because they affect only
    /// new pods.
    pub fn on_limits_changed(&self) {
        self.cluster.rcu(|before| {
            let quotas =
                self.compute_quotas.entries().into_iter().map(|(quota, info)| (quota.namespace, info));
            let ranges =
                self.limit_ranges.entries().into_iter().map(|(range, info)| (range.namespace, *info));
            ClusterInfo::clone(before).with_quotas(quotas).with_limit_ranges(ranges)
        });
    }

    pub fn on_owned_objects_changed(&self, changes: &[CacheChange<OwnedObjectInfo>]) {
        for change in changes {
            let versions = [&change.before, &change.after];
            self.work_queue.enqueue(versions.into_iter().flatten().map(|info| info.policy.clone()));
            let [before, after] = versions.map(|info| info.as_ref().map(|info| &info.config_hash));
            if before != after {
                self.addresses.announce([AddressChange::CallersIn(change.key.namespace.clone())]);
                self.work_queue.enqueue_poll(versions.into_iter().flatten().map(|info| info.policy.clone()));
            }
            let [before, after] = versions.map(|info| info.as_ref().and_then(|info| info.store.as_ref()));
            if before != after {
                // Policies that share the store must agree on its digest key.
                self.work_queue.enqueue(self.policies_in(&change.key.namespace));
            }
        }
        self.work_queue.request_garbage_collection_if(!changes.is_empty());
        if !changes.is_empty() {
            self.config_maps_changed.notify_one();
        }
    }

    pub fn requeue_policy(&self, policy: ObjectKey) {
        self.work_queue.enqueue([policy]);
    }

    /// Requeues all work. Called when this replica becomes the leader.
    pub fn requeue_all(&self) {
        self.work_queue.enqueue(self.policies_where(|_| true));
        // Requeue the cluster policies explicitly. Otherwise a cluster policy without pods would never get
        // its status updated.
        self.work_queue.enqueue(self.cluster_policy_keys(""));
        self.work_queue.enqueue_poll(self.policies_where(|_| true));
        self.work_queue.request_garbage_collection_if(true);
        self.work_queue.request_route_sync_if(true);
    }

    fn policies_in(&self, namespace: &str) -> Vec<ObjectKey> {
        let namespaced = self.policies.values_in(namespace);
        let namespaced = namespaced.iter().map(|policy| policy.key.clone());
        let cluster_scoped = self.cluster_policies_for(namespace).into_iter();
        let by_policy = self.pods_by_policy(namespace);
        let others =
            cluster_scoped.map(|(name, _)| name).chain(by_policy.combined_policy_names().iter().cloned());
        namespaced.chain(others.map(|name| ObjectKey::new(namespace, name))).collect()
    }

    /// Returns a key in `namespace` for every cluster policy. Policies that do not select the namespace are
    /// included, because they may have selected it earlier.
    fn cluster_policy_keys(&self, namespace: &str) -> Vec<ObjectKey> {
        let all = self.cluster_policies.entries_in("").into_iter();
        all.map(|(name, _)| ObjectKey::new(namespace, names::qualify_cluster_policy(&name))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Barrier, thread};

    use crds::{names::labels, policy::SidecarPolicy};
    use futures::FutureExt;

    use super::*;
    use crate::index::{
        MaybeParsed,
        objects::{ComputeQuotaInfo, LimitRangeInfo},
        testing,
    };

    fn take_requeued(index: &Index) -> Vec<String> {
        index.work_queue.take_now().policies.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn new_pod_counts_only_get_verified() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "one", "backends: [{addresses: ['10.0.0.1:80']}]");
        let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
        let mut edit = |edit: fn(&mut SidecarPolicy)| {
            edit(&mut policy);
            let change =
                index.policies.set(info.key.clone(), Some(info.with_policy(Arc::new(policy.clone()))));
            index.on_policies_changed(&Vec::from_iter(change));
            let pending = index.work_queue.take_now();
            (pending.policies.len(), pending.statuses_to_verify.len())
        };
        assert_eq!(edit(|policy| policy.status = Some(Default::default())), (1, 0));
        assert_eq!(edit(|policy| policy.status.as_mut().unwrap().pods.matched = 1), (0, 1));
        assert_eq!(edit(|policy| policy.status.as_mut().unwrap().observed_generation = Some(2)), (1, 0));
        assert_eq!(
            edit(|policy| policy.metadata.annotations = Some([("a".into(), "b".into())].into())),
            (1, 0)
        );
        assert_eq!(edit(|policy| policy.spec.http.clear()), (1, 0));
    }

    #[test]
    fn new_leader_reconciles_unused_cluster_policy() {
        let index = Index::default();
        let policy = "{apiVersion: sidecar.io/v1alpha1, kind: ClusterSidecarPolicy, metadata: {name: mesh}, spec: {kv: {}}}";
        let policy = MaybeParsed(Ok(serde_yaml::from_str(policy).unwrap()));
        index.cluster_policies.set(ObjectKey::new("", "mesh"), ClusterPolicyInfo::parse(policy));
        index.requeue_all();
        assert_eq!(take_requeued(&index), ["cluster/mesh"]);
    }

    #[test]
    fn namespace_opt_in_change_relists_pods() {
        let index = Index::default();
        for (label, relists) in [
            (None, false),
            (Some("enabled"), true),
            (Some("enabled"), false),
            (Some("no"), true),
            (None, false),
        ] {
            let labels = label.map(|value| (labels::INJECT.to_owned(), value.to_owned()));
            let mut info = NamespaceInfo::from_export_annotation("");
            info.labels = labels.into_iter().collect();
            let change = index.namespaces.set(ObjectKey::new("", "shop"), Some(info));
            index.on_namespaces_changed(&Vec::from_iter(change));
            assert_eq!(index.pod_relist_requested.notified().now_or_never().is_some(), relists, "{label:?}");
            assert_eq!(index.is_injection_enabled("shop"), label == Some("enabled"));
        }
    }

    #[test]
    fn changes_requeue_only_affected_policies() {
        let index = Index::default();
        testing::add_policy(&index, "a", "one", "backends: [{service: {name: web, port: 80}}]");
        testing::add_policy(&index, "a", "two", "backends: [{addresses: ['10.0.0.1:80']}]");
        testing::add_policy(
            &index,
            "b",
            "three",
            "backends: [{service: {name: web, namespace: a, port: 80}}]",
        );

        let change = index.services.set(ObjectKey::new("a", "web"), Some(ServiceInfo::default()));
        index.on_services_changed(&Vec::from_iter(change));
        assert_eq!(take_requeued(&index), ["a/one", "b/three"]);

        let change =
            index.namespaces.set(ObjectKey::new("", "a"), Some(NamespaceInfo::from_export_annotation("b")));
        index.on_namespaces_changed(&Vec::from_iter(change));
        let pending = index.work_queue.take_now();
        assert_eq!(
            Vec::from_iter(&pending.policies),
            [&ObjectKey::new("a", "one"), &ObjectKey::new("b", "three")]
        );
        assert!(pending.needs_garbage_collection, "access may have been revoked");

        let pod = PodInfo { opted_in: true, ..PodInfo::default() };
        let change = index.pods.set(ObjectKey::new("a", "pod"), Some(pod));
        index.on_pods_changed(&Vec::from_iter(change));
        assert_eq!(take_requeued(&index), ["a/one", "a/two"], "only the policies that select the pod");

        index.nodes.set(ObjectKey::new("", "node"), Some(NodeInfo::LegacyKubelet(Default::default())));
        index.on_nodes_changed();
        assert_eq!(take_requeued(&index).len(), 3);
        let platform =
            |namespace: &str| index.cluster.load().platform_for_namespace(namespace, &Default::default());
        assert!(!platform("a").supports_native_sidecars);
        index.on_nodes_changed();
        assert!(take_requeued(&index).is_empty());

        index.compute_quotas.set(ObjectKey::new("a", "quota"), Some(ComputeQuotaInfo::CPU_LIMITS));
        index.on_limits_changed();
        assert!(platform("a").needs_cpu_limit && !platform("b").needs_cpu_limit);
        assert!(!platform("b").supports_native_sidecars, "node state is preserved");

        let range = serde_json::json!({"metadata": {"name": "small"}, "spec": {"limits": [{"type": "Container", "max": {"memory": "1Gi"}}]}});
        let range = LimitRangeInfo::parse(serde_json::from_value(range).unwrap());
        index.limit_ranges.set(ObjectKey::new("b", "small"), range);
        index.on_limits_changed();
        assert!(platform("b").limit_range == range.unwrap() && platform("a").limit_range != range.unwrap());
        assert!(platform("a").needs_cpu_limit, "quota state is preserved");
    }

    /// Each watch runs in its own task, so updates can race.
    #[test]
    fn concurrent_watch_updates_are_not_lost() {
        for _ in 0..1000 {
            let index = Index::default();
            let start = Barrier::new(2);
            index.nodes.set(ObjectKey::new("", "node"), Some(NodeInfo::LegacyKubelet(Default::default())));
            index.compute_quotas.set(ObjectKey::new("a", "quota"), Some(ComputeQuotaInfo::CPU_LIMITS));
            thread::scope(|scope| {
                let index = &index;
                let start = &start;
                for changed in [Index::on_nodes_changed, Index::on_limits_changed] {
                    scope.spawn(move || {
                        start.wait();
                        changed(index);
                    });
                }
            });
            let platform = index.cluster.load().platform_for_namespace("a", &Default::default());
            assert!(!platform.supports_native_sidecars && platform.needs_cpu_limit);
        }
    }

    #[test]
    fn combined_policies_are_requeued_together() {
        let index = Index::default();
        testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let extra = testing::add_policy(&index, "a", "extra", "backends: [{addresses: ['10.0.0.2:80']}]");
        let edited = |port: u16| {
            let mut policy = SidecarPolicy::clone(extra.policy.as_ref().unwrap());
            (policy.spec.combine, policy.spec.http[0].port) = (true, Some(port));
            let info = PolicyInfo { policy: Ok(Arc::new(policy)), ..(*extra).clone() };
            index.policies.set(extra.key.clone(), Some(info)).unwrap().after
        };
        let before = edited(9_000);
        let both = [("sidecar.io/injected-policy", "data+extra")];
        testing::add_pod(&index, "a", "pod", &both);
        let pod = index.pods.get(&ObjectKey::new("a", "pod"));
        index.on_pods_changed(&[CacheChange { key: ObjectKey::new("a", "pod"), before: None, after: pod }]);
        assert_eq!(
            take_requeued(&index),
            ["a/data", "a/data+extra", "a/extra"],
            "every member counts the pod"
        );
        let after = edited(9_001);
        index.on_policies_changed(&[CacheChange { key: extra.key.clone(), before, after }]);
        assert_eq!(
            take_requeued(&index),
            ["a/data", "a/data+extra", "a/extra"],
            "an edit requeues the combination"
        );
    }
}
