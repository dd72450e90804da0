//! Everything that was observed, and what a change concerns. No client required.

use std::sync::Arc;

use arc_swap::ArcSwap;
use crds::names::{self, labels};
use k8s_openapi::api::core::v1::Pod;
use kube::core::PartialObjectMeta;
use tokio::sync::Notify;

use super::{
    cache::{Cache, Key},
    effective::Effective,
    facts::{CpuQuotaFact, LimitRangeFact, NamespaceFact, NodeFact, OwnedFact, PodFact, ServiceFact},
    owned::{self, Kind},
    pods_by_policy::PodsByNamespace,
    policy_facts::{ClusterPolicyFact, PolicyFact},
    reports::SidecarReports,
    routes::{GrantFact, RouteFact},
    slices::SlicePorts,
    texts::KnownTexts,
    work::Work,
};
use crate::{
    inject::{SYSTEM_NAMESPACE, cluster::Cluster},
    sidecars::DesiredConfig,
    source::Source,
};

/// What the watches saw. The plan reads it, only the watches write it.
pub struct Index {
    pub policies: Cache<PolicyFact>,
    /// Only by name. A cluster may not have this kind.
    pub cluster_policies: Cache<ClusterPolicyFact>,
    pub services: Cache<ServiceFact>,
    /// Only for headless Services.
    pub slices: Cache<SlicePorts>,
    pub namespaces: Cache<NamespaceFact>,
    pub pods: Cache<PodFact>,
    /// Of the pods.
    pub(crate) texts: KnownTexts,
    pub nodes: Cache<NodeFact>,
    pub cpu_quotas: Cache<CpuQuotaFact>,
    pub limit_ranges: Cache<LimitRangeFact>,
    /// Of Gateway API, which a cluster may not have.
    pub(super) http_routes: Cache<RouteFact>,
    pub(super) grpc_routes: Cache<RouteFact>,
    pub(super) grants: Cache<GrantFact>,
    config_maps: Cache<OwnedFact>,
    kv_services: Cache<OwnedFact>,
    roles: Cache<OwnedFact>,
    role_bindings: Cache<OwnedFact>,
    pub(super) effective: Effective,
    pub(super) pods_by_policy: PodsByNamespace,
    /// What the sidecars of each policy reported that they run, as far as this replica has asked.
    pub reports: Cache<SidecarReports>,
    /// Made from nodes, quotas and LimitRanges; shared with the webhook.
    pub cluster: Arc<ArcSwap<Cluster>>,
    /// Policies that a change concerns, until the controller takes them.
    pub work: Work,
    /// Wakes the task that keeps the identity's CAs in the ConfigMaps.
    pub config_maps_changed: Notify,
    /// Has all pods listed again: those of a namespace that did not ask for sidecars were not kept.
    pub(super) relist_pods: Notify,
    /// Where all of this comes from.
    pub source: Arc<Source>,
    /// Whose pods never get a sidecar.
    excluded_namespaces: Vec<String>,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            policies: Cache::default(),
            cluster_policies: Cache::default(),
            services: Cache::default(),
            slices: Cache::default(),
            namespaces: Cache::default(),
            pods: Cache::default(),
            texts: KnownTexts::default(),
            nodes: Cache::default(),
            cpu_quotas: Cache::default(),
            limit_ranges: Cache::default(),
            http_routes: Cache::default(),
            grpc_routes: Cache::default(),
            grants: Cache::default(),
            config_maps: Cache::default(),
            kv_services: Cache::default(),
            roles: Cache::default(),
            role_bindings: Cache::default(),
            effective: Effective::default(),
            pods_by_policy: PodsByNamespace::default(),
            reports: Cache::default(),
            cluster: Arc::default(),
            work: Work::default(),
            config_maps_changed: Notify::new(),
            relist_pods: Notify::new(),
            source: Arc::default(),
            excluded_namespaces: vec![SYSTEM_NAMESPACE.to_owned()],
        }
    }
}

impl Index {
    /// For an operator that never injects pods of these namespaces.
    pub(crate) fn excluding<'a>(namespaces: impl Iterator<Item = &'a str>) -> Self {
        Self { excluded_namespaces: namespaces.map(str::to_owned).collect(), ..Self::default() }
    }

    pub fn owned(&self, kind: Kind) -> &Cache<OwnedFact> {
        match kind {
            Kind::ConfigMap => &self.config_maps,
            Kind::Service => &self.kv_services,
            Kind::Role => &self.roles,
            Kind::RoleBinding => &self.role_bindings,
        }
    }

    /// Returns once admissions can be decided: with the first complete lists of what they depend on. Quotas and LimitRanges are not
    /// among them, for no pod should wait for those.
    pub async fn admits(&self) {
        self.policies.synced().await;
        // Without them, pods would lack the platform's defaults, such as rate limits.
        self.cluster_policies.synced().await;
        self.services.synced().await;
        self.slices.synced().await;
        self.namespaces.synced().await;
        self.pods.synced().await;
        self.nodes.synced().await;
    }

    /// Returns once every watch has delivered a first complete list, but for those of quotas and LimitRanges.
    pub async fn synced(&self) {
        self.admits().await;
        // Without them, what they keep away from a Service would reach it.
        self.http_routes.synced().await;
        self.grpc_routes.synced().await;
        self.grants.synced().await;
        for kind in Kind::ALL {
            self.owned(kind).synced().await;
        }
    }

    pub fn is_synced(&self) -> bool {
        self.policies.is_synced()
            && self.cluster_policies.is_synced()
            && self.services.is_synced()
            && self.slices.is_synced()
            && self.namespaces.is_synced()
            && self.pods.is_synced()
            && self.nodes.is_synced()
            && self.http_routes.is_synced()
            && self.grpc_routes.is_synced()
            && self.grants.is_synced()
            && Kind::ALL.into_iter().all(|kind| self.owned(kind).is_synced())
    }

    /// The names of those that it cannot read, in order.
    pub fn unreadable_policies(&self, namespace: &str) -> Vec<String> {
        let facts = self.policies.in_namespace(namespace);
        let mut names: Vec<String> =
            facts.iter().filter(|fact| fact.policy.is_err()).map(|fact| fact.key.name.clone()).collect();
        names.sort();
        names
    }

    /// Whether a pod that was injected by this policy is left, finished pods aside.
    pub fn is_used(&self, policy: &Key) -> bool {
        let by_policy = self.pods_by_policy(&policy.namespace);
        let together = by_policy.together().iter().filter(|name| uses(name, &policy.name));
        together.chain([&policy.name]).any(|name| by_policy.injected(name).next().is_some())
    }

    /// The names and uids of the pods whose sidecars are to run the policy's configuration.
    pub fn sidecars_of(&self, policy: &Key) -> Vec<(String, String)> {
        let by_policy = self.pods_by_policy(&policy.namespace);
        let pods = by_policy.injected(&policy.name).filter(|pod| !pod.deleting);
        pods.map(|pod| (pod.name.clone(), pod.uid.clone())).collect()
    }

    /// Whether all pods with this policy have its label. Those of early releases have not.
    pub fn are_labelled(&self, policy: &Key) -> bool {
        let label = names::policy_label(&policy.name);
        let by_policy = self.pods_by_policy(&policy.namespace);
        by_policy.injected(&policy.name).all(|pod| pod.labels.get(labels::KV_GROUP) == Some(&label))
    }

    /// The configuration that is applied for a policy.
    pub fn desired(&self, policy: &Key) -> Option<DesiredConfig> {
        let generation = self.policy(policy)?.generation;
        let object = Key::new(&policy.namespace, names::policy_object(&policy.name));
        let applied = self.config_maps.get(&object).filter(|applied| applied.policy == *policy)?;
        Some(DesiredConfig { generation, hashes: applied.configurations.clone() })
    }

    /// Keeps the reports of a policy's sidecars. What is new goes into the policy's status.
    pub fn heard(&self, policy: &Key, reports: Option<SidecarReports>) {
        if self.reports.set(policy.clone(), reports).is_some() {
            self.work.add([policy.clone()]);
        }
    }

    /// Whether a namespace asks for a sidecar in all pods that say nothing themselves.
    pub(crate) fn opts_in(&self, namespace: &str) -> bool {
        let found = self.namespaces.get(&Key::new("", namespace));
        !self.excludes(namespace) && found.is_some_and(|namespace| namespace.opts_in())
    }

    fn excludes(&self, namespace: &str) -> bool {
        self.excluded_namespaces.iter().any(|excluded| excluded == namespace)
    }

    /// What there is to know of a pod, as its namespace has it. One that could not get a sidecar there has not asked for any.
    pub(super) fn pod_fact(&self, pod: PartialObjectMeta<Pod>) -> Option<PodFact> {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let fact = PodFact::parse(pod, self.opts_in(&namespace))?.sharing(&self.texts);
        if !self.excludes(&namespace) {
            return Some(fact);
        }
        let is_injected = fact.injected_policy().is_some();
        is_injected.then_some(PodFact { opted_in: false, ..fact })
    }

    /// The ConfigMaps of all policies whose CAs of the identity are not this bundle.
    pub(crate) fn config_maps_without(&self, bundle: &str) -> Vec<Unpublished> {
        let desired = Some(owned::bundle_digest(bundle));
        let config_maps = self.config_maps.all().into_iter();
        config_maps
            .filter(|(_, fact)| fact.identity_bundle != desired)
            .map(|(key, fact)| Unpublished {
                key,
                uid: fact.uid.clone(),
                outdated: fact.identity_bundle.is_some(),
            })
            .collect()
    }

    /// How many namespaces have pods that a policy of the cluster is for.
    pub fn namespaces_of(&self, cluster_policy: &str) -> usize {
        let found = self.cluster_policies.get(&Key::new("", cluster_policy));
        let Some(cluster_policy) = found.filter(|policy| !policy.only_fills()) else { return 0 };
        let namespaces = self.pods.namespaces();
        namespaces.iter().filter(|namespace| cluster_policy.selects(&self.labels_of(namespace))).count()
    }

    pub(super) fn policies_where(&self, concerned: impl Fn(&PolicyFact) -> bool) -> Vec<Key> {
        let own = self.policies.all().into_iter().filter(|(_, policy)| concerned(policy)).map(|(key, _)| key);
        let mut all: Vec<Key> = own.collect();
        for (name, fact) in self.cluster_policies.named_in_namespace("") {
            let namespaces = self.pods.namespaces().into_iter();
            let keys = namespaces.map(|namespace| Key::new(namespace, names::cluster_policy(&name)));
            let concerned = |key: &Key| self.policy(key).is_some() && concerned(&fact.within(key.clone()));
            all.extend(keys.filter(concerned));
        }
        // A policy that adds to others may name what these do not.
        let namespaces = if self.any_combines() { self.pods.namespaces() } else { Vec::new() };
        for namespace in namespaces {
            let by_policy = self.pods_by_policy(&namespace);
            let keys = by_policy.together().iter().map(|name| Key::new(&namespace, name));
            all.extend(keys.filter(|key| self.policy(key).is_some_and(|fact| concerned(&fact))));
        }
        all
    }
}

/// A ConfigMap that lacks the identity's present CAs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unpublished {
    pub(crate) key: Key,
    pub(crate) uid: String,
    /// Whether it has others, which sidecars may trust by now.
    pub(crate) outdated: bool,
}

/// Whether a pod with these policies uses what belongs to this one: what belongs to the main one, such as its group, others need too.
pub(crate) fn uses(injected: &str, policy: &str) -> bool {
    injected == policy || names::main_policy(injected) == policy
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_of_a_namespace_that_is_never_injected_miss_nothing() {
        let index = Index::excluding(["monitoring"].into_iter());
        let pod = |namespace: &str, annotation: &str, value: &str| {
            let metadata = json!({"name": "a", "namespace": namespace, "annotations": {annotation: value}});
            let fact = index.pod_fact(serde_json::from_value(json!({"metadata": metadata})).unwrap());
            fact.map(|fact| fact.opted_in)
        };
        assert_eq!(pod("shop", "sidecar.io/inject", "true"), Some(true));
        assert_eq!(pod("monitoring", "sidecar.io/inject", "true"), None);
        assert_eq!(pod("monitoring", "sidecar.io/injected-policy", "data"), Some(false), "it was before");
    }
}
