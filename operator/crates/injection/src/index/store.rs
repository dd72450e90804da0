//! Defines [`Index`], which holds all watch caches and the work queue.

use std::sync::Arc;

use arc_swap::ArcSwap;
use crds::{
    names::{self, labels},
    units::IpNetwork,
};
use itertools::Itertools;
use k8s_openapi::api::core::v1::Pod;
use kube::core::PartialObjectMeta;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    addresses::AddressIndex,
    cache::{ObjectKey, WatchCache},
    effective::EffectivePolicyCache,
    intern::MetadataInterner,
    objects::{
        ComputeQuotaInfo, LimitRangeInfo, NamespaceInfo, NodeInfo, OwnedObjectInfo, PodInfo, ServiceInfo,
    },
    owned::{self, OwnedKind},
    pods_by_policy::PodsByNamespace,
    policy_info::{ClusterPolicyInfo, PolicyInfo},
    reports::SidecarReports,
    routes::{ReferenceGrantInfo, RouteInfo},
    slices::SlicePorts,
    work_queue::WorkQueue,
};
use crate::{
    api_health::ApiServerHealth,
    inject::{ClusterNetworks, SYSTEM_NAMESPACE, cluster::ClusterInfo},
    sidecar_report::DesiredConfig,
};

/// The cached cluster state, which the watches keep up to date.
#[derive(educe::Educe)]
#[educe(Default)]
pub struct Index {
    pub policies: WatchCache<PolicyInfo>,
    /// ClusterSidecarPolicies, keyed by name only. Empty if their CRD is not installed.
    pub cluster_policies: WatchCache<ClusterPolicyInfo>,
    pub services: WatchCache<ServiceInfo>,
    /// EndpointSlice ports of headless Services only.
    pub endpoint_slices: WatchCache<SlicePorts>,
    pub namespaces: WatchCache<NamespaceInfo>,
    pub pods: WatchCache<PodInfo>,
    pub addresses: AddressIndex,
    /// Deduplicates pod labels and annotations.
    pub(crate) interner: MetadataInterner,
    pub nodes: WatchCache<NodeInfo>,
    pub networks: NetworkSources,
    pub compute_quotas: WatchCache<ComputeQuotaInfo>,
    pub limit_ranges: WatchCache<LimitRangeInfo>,
    /// Gateway API HTTPRoutes. Empty if the Gateway API CRDs are not installed.
    pub(super) http_routes: WatchCache<RouteInfo>,
    pub(super) grpc_routes: WatchCache<RouteInfo>,
    pub reference_grants: WatchCache<ReferenceGrantInfo>,
    config_maps: WatchCache<OwnedObjectInfo>,
    kv_services: WatchCache<OwnedObjectInfo>,
    roles: WatchCache<OwnedObjectInfo>,
    role_bindings: WatchCache<OwnedObjectInfo>,
    pub(super) effective_policy_cache: EffectivePolicyCache,
    pub(super) pods_by_policy: PodsByNamespace,
    /// The sidecar reports that this replica has collected, keyed by policy.
    pub sidecar_reports: WatchCache<SidecarReports>,
    /// Cluster constraints derived from nodes, quotas and LimitRanges. Shared with the webhook.
    pub cluster: Arc<ArcSwap<ClusterInfo>>,
    /// Policies affected by changes, waiting for the controller.
    pub work_queue: WorkQueue,
    /// Wakes the task that distributes the identity trust bundle to ConfigMaps.
    pub config_maps_changed: Notify,
    /// Triggers a pod relist when a namespace's injection label changes. The relist is needed because only
    /// opted-in pods are cached.
    pub pod_relist_requested: Notify,
    /// Health of the API server and of the watches that feed this index.
    pub api_health: Arc<ApiServerHealth>,
    /// Namespaces whose pods are never injected.
    #[educe(Default = vec![SYSTEM_NAMESPACE.to_owned()])]
    excluded_namespaces: Vec<String>,
}

/// The cluster's networks, and the objects from which they are derived.
#[derive(Default)]
pub struct NetworkSources {
    /// The value of `--cluster-networks`. Its lock also orders the updates of `current`.
    pub(super) configured: Mutex<Vec<IpNetwork>>,
    /// Empty before Kubernetes 1.33.
    pub(super) service_ranges: WatchCache<Vec<IpNetwork>>,
    pub nodes: WatchCache<Vec<IpNetwork>>,
    pub current: ArcSwap<ClusterNetworks>,
}

impl Index {
    /// Creates an index that treats pods in these namespaces as never opted in to injection.
    pub fn with_excluded_namespaces<'a>(namespaces: impl Iterator<Item = &'a str>) -> Self {
        Self { excluded_namespaces: namespaces.map(str::to_owned).collect(), ..Self::default() }
    }

    pub fn owned_objects(&self, kind: OwnedKind) -> &WatchCache<OwnedObjectInfo> {
        match kind {
            OwnedKind::ConfigMap => &self.config_maps,
            OwnedKind::Service => &self.kv_services,
            OwnedKind::Role => &self.roles,
            OwnedKind::RoleBinding => &self.role_bindings,
        }
    }

    /// Waits until the caches needed for admission are synced. Quotas and LimitRanges are excluded, so that
    /// they never delay a pod.
    pub async fn wait_until_admission_ready(&self) {
        self.policies.wait_until_synced().await;
        // Without cluster policies, pods would miss platform defaults such as rate limits.
        self.cluster_policies.wait_until_synced().await;
        self.services.wait_until_synced().await;
        self.endpoint_slices.wait_until_synced().await;
        self.namespaces.wait_until_synced().await;
        self.pods.wait_until_synced().await;
        self.nodes.wait_until_synced().await;
        self.networks.service_ranges.wait_until_synced().await;
        if self.addresses.is_active() {
            self.addresses.pods.wait_until_synced().await;
        }
    }

    /// Waits until all caches except quotas and LimitRanges are synced.
    pub async fn wait_until_synced(&self) {
        self.wait_until_admission_ready().await;
        // Wait for routes too. Otherwise requests that a route redirects elsewhere would go to the original
        // Service.
        self.http_routes.wait_until_synced().await;
        self.grpc_routes.wait_until_synced().await;
        self.reference_grants.wait_until_synced().await;
        for kind in OwnedKind::ALL {
            self.owned_objects(kind).wait_until_synced().await;
        }
    }

    pub fn is_synced(&self) -> bool {
        self.policies.is_synced()
            && self.cluster_policies.is_synced()
            && self.services.is_synced()
            && self.endpoint_slices.is_synced()
            && self.namespaces.is_synced()
            && self.pods.is_synced()
            && self.nodes.is_synced()
            && self.networks.service_ranges.is_synced()
            && self.http_routes.is_synced()
            && self.grpc_routes.is_synced()
            && self.reference_grants.is_synced()
            && OwnedKind::ALL.into_iter().all(|kind| self.owned_objects(kind).is_synced())
    }

    /// Returns the sorted names of the namespace's policies that failed to parse.
    pub fn unparsable_policies(&self, namespace: &str) -> Vec<String> {
        let infos = self.policies.values_in(namespace);
        infos.iter().filter(|info| info.policy.is_err()).map(|info| info.key.name.clone()).sorted().collect()
    }

    /// Returns `true` if any unfinished pod was injected with this policy.
    pub fn is_policy_in_use(&self, policy: &ObjectKey) -> bool {
        let by_policy = self.pods_by_policy(&policy.namespace);
        by_policy
            .combinations_with(&policy.name)
            .chain([&policy.name])
            .any(|name| by_policy.injected_pods(name).any(|pod| depends_on_policy(pod, &policy.name)))
    }

    /// Returns the name and UID of each pod whose sidecar should run the policy's configuration.
    pub fn sidecar_pods(&self, policy: &ObjectKey) -> Vec<(String, String)> {
        let by_policy = self.pods_by_policy(&policy.namespace);
        let pods = by_policy.injected_pods(&policy.name).filter(|pod| !pod.terminating);
        pods.map(|pod| (pod.name.clone(), pod.uid.clone())).collect()
    }

    /// Returns the generation and hash of the configuration currently applied for a policy.
    pub fn desired_config(&self, policy: &ObjectKey) -> Option<DesiredConfig> {
        let generation = self.policy(policy)?.generation;
        let object = ObjectKey::new(&policy.namespace, names::policy_object_name(&policy.name));
        let applied = self.config_maps.get(&object).filter(|applied| applied.policy == *policy)?;
        Some(DesiredConfig { generation, hash: applied.config_hash.clone() })
    }

    /// Stores the reports of a policy's sidecars. If they changed, requeues the policy to update its status.
    pub fn record_reports(&self, policy: &ObjectKey, reports: Option<SidecarReports>) {
        if self.sidecar_reports.set(policy.clone(), reports).is_some() {
            self.work_queue.enqueue([policy.clone()]);
        }
    }

    /// Returns `true` if the namespace enables injection by default and is not excluded.
    pub fn is_injection_enabled(&self, namespace: &str) -> bool {
        let cached = self.namespaces.get(&ObjectKey::new("", namespace));
        !self.is_excluded(namespace) && cached.is_some_and(|namespace| namespace.is_injection_enabled())
    }

    fn is_excluded(&self, namespace: &str) -> bool {
        self.excluded_namespaces.iter().any(|excluded| excluded == namespace)
    }

    /// Parses a pod, applying its namespace's opt-in. A pod in an excluded namespace never counts as opted
    /// in.
    pub fn parse_pod(&self, pod: PartialObjectMeta<Pod>) -> Option<PodInfo> {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let info = PodInfo::parse(pod, self.is_injection_enabled(&namespace))?.interned(&self.interner);
        if !self.is_excluded(&namespace) {
            return Some(info);
        }
        let is_injected = info.injected_policy().is_some();
        is_injected.then_some(PodInfo { opted_in: false, ..info })
    }

    /// Returns the policy ConfigMaps whose identity trust bundle is missing or differs from `bundle`.
    pub fn config_maps_missing_bundle(&self, bundle: &str) -> Vec<StaleConfigMap> {
        let desired = Some(owned::bundle_digest(bundle));
        let config_maps = self.config_maps.entries().into_iter();
        config_maps
            .filter(|(_, info)| info.identity_bundle_digest != desired)
            .map(|(key, info)| StaleConfigMap {
                key,
                uid: info.uid.clone(),
                has_other_bundle: info.identity_bundle_digest.is_some(),
            })
            .collect()
    }

    /// Returns the namespaces that have pods and are selected by this cluster policy.
    pub fn selected_namespaces(&self, cluster_policy: &str) -> Vec<String> {
        let cached = self.cluster_policies.get(&ObjectKey::new("", cluster_policy));
        let Some(cluster_policy) = cached.filter(|policy| !policy.is_defaults_only()) else {
            return Vec::new();
        };
        let mut namespaces = self.pods.namespaces();
        namespaces.retain(|namespace| cluster_policy.selects_namespace(&self.namespace_labels(namespace)));
        namespaces
    }

    pub(super) fn policies_where(&self, predicate: impl Fn(&PolicyInfo) -> bool) -> Vec<ObjectKey> {
        let namespaced =
            self.policies.entries().into_iter().filter(|(_, policy)| predicate(policy)).map(|(key, _)| key);
        let mut all: Vec<ObjectKey> = namespaced.collect();
        for (name, info) in self.cluster_policies.entries_in("") {
            let namespaces = self.pods.namespaces().into_iter();
            let keys =
                namespaces.map(|namespace| ObjectKey::new(namespace, names::qualify_cluster_policy(&name)));
            let predicate =
                |key: &ObjectKey| self.policy(key).is_some() && predicate(&info.to_policy_info(key.clone()));
            all.extend(keys.filter(predicate));
        }
        // Also check merged policies, which may reference Services that their main policy does not.
        // Pods keep their combination even if no policy sets `combine` any more.
        for namespace in self.pods.namespaces() {
            let by_policy = self.pods_by_policy(&namespace);
            let keys = by_policy.combined_policy_names().iter().map(|name| ObjectKey::new(&namespace, name));
            all.extend(keys.filter(|key| self.policy(key).is_some_and(|info| predicate(&info))));
        }
        all
    }
}

/// A ConfigMap that lacks the current identity trust bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaleConfigMap {
    pub key: ObjectKey,
    pub uid: String,
    /// `true` if the ConfigMap has an outdated bundle, which sidecars may be using. `false` if it has no
    /// bundle.
    pub has_other_bundle: bool,
}

/// Returns `true` if a pod needs the objects of `policy`. A pod with merged policies also needs those of its
/// main policy, and the Services of its key-value group.
pub fn depends_on_policy(pod: &PodInfo, policy: &str) -> bool {
    let is_group = |label: &String| names::policy_from_label(label) == policy;
    pod.injected_policy()
        .is_some_and(|injected| injected == policy || names::first_policy_name(injected) == policy)
        || pod.labels.get(labels::ADDED_KV_GROUP).is_some_and(is_group)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn excluded_namespace_ignores_opt_in() {
        let index = Index::with_excluded_namespaces(["monitoring"].into_iter());
        let pod = |namespace: &str, annotation: &str, value: &str| {
            let metadata = json!({"name": "a", "namespace": namespace, "annotations": {annotation: value}});
            let info = index.parse_pod(serde_json::from_value(json!({"metadata": metadata})).unwrap());
            info.map(|info| info.opted_in)
        };
        assert_eq!(pod("shop", "sidecar.io/inject", "true"), Some(true));
        assert_eq!(pod("monitoring", "sidecar.io/inject", "true"), None);
        assert_eq!(
            pod("monitoring", "sidecar.io/injected-policy", "data"),
            Some(false),
            "already injected pods stay cached"
        );
    }
}
