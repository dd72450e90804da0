//! Counts a policy's pods by state and collects their ServiceAccounts.
//!
//! Policy selection and the sidecar template use the same code as the webhook. A configuration edit affects
//! neither, so it never makes a pod outdated. Whether a sidecar has loaded the configuration is taken from
//! its own report.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use crds::{
    captured::CapturedPort,
    names::{self, annotations},
    policy::{PodCounts, SidecarPolicy},
};
use operator_injection::{
    index::{ConfigSyncState, Index, MetadataMap, ObjectKey, PodInfo},
    inject::{
        InjectSettings,
        captured::{RedirectedServices, names::captured_service_ports},
        cluster::ClusterInfo,
        mesh_drift::MeshDrift,
        pod_profile::PodProfile,
        template,
    },
    sidecar_report::DesiredConfig,
};
use sha2::{Digest, Sha256};

/// Pod annotations that the webhook sets for information only. They do not affect the sidecar template, so
/// they are ignored when hashing it.
const INFORMATIONAL_ANNOTATIONS: [&str; 9] = [
    annotations::INJECTED_GENERATION,
    annotations::SIDECAR_TEMPLATE_HASH,
    annotations::INJECTION_DECISION,
    annotations::SERVICE_ACCOUNT,
    annotations::INTERCEPTED_PORTS,
    annotations::NOT_INTERCEPTED_HOSTS,
    annotations::SHARED_PORTS,
    annotations::REDIRECTED_SERVICES,
    annotations::MESH,
];

/// How a pod deviates from its policy. Variants are in eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PodDrift {
    /// The pod has no sidecar.
    NotInjected,
    /// The pod's sidecar differs from the one that a new pod would get.
    Outdated,
}

/// A pod that does not match its policy.
#[derive(Debug, Clone)]
pub(crate) struct DriftedPod {
    pub(crate) pod: Arc<PodInfo>,
    pub(crate) drift: PodDrift,
    /// Hash of the sidecar template that a new pod without annotation overrides would get. While the hash is
    /// unchanged, replacing the pod again yields the same sidecar.
    pub(super) template_hash: Arc<str>,
}

/// Returns the pods with a missing or outdated sidecar whose main policy is `policy`. This includes pods that
/// merge other policies into it.
pub(crate) fn drifted_pods(
    key: &ObjectKey,
    policy: &SidecarPolicy,
    index: &Index,
    settings: &InjectSettings,
) -> Vec<DriftedPod> {
    let by_policy = index.pods_by_policy(&key.namespace);
    let cluster = index.cluster.load();
    let mut drifted = Vec::new();
    let mut add = |key: &ObjectKey, policy: &SidecarPolicy, pods: &mut dyn Iterator<Item = &Arc<PodInfo>>| {
        let mut detector = DriftDetector::new(key, policy, index, &cluster, settings);
        let mesh_fingerprint = detector.mesh.fingerprint();
        let mut drifts =
            pods.filter_map(|pod| Some((Arc::clone(pod), detector.detect_drift(key, pod)?))).peekable();
        if drifts.peek().is_some() {
            let template_hash = default_template_hash(key, policy, &cluster, settings, mesh_fingerprint);
            let drifts = drifts.map(|(pod, drift)| DriftedPod {
                pod,
                drift,
                template_hash: Arc::clone(&template_hash),
            });
            drifted.extend(drifts);
        }
    };
    add(key, policy, &mut by_policy.matched_pods(&key.name));
    for (name, mut pods) in by_policy
        .matched_pods_by_combined_policy(&key.name)
        .filter(|(name, _)| names::first_policy_name(name) == key.name)
    {
        let key = ObjectKey::new(&key.namespace, name);
        if let Some(info) = index.policy(&key)
            && let Ok(policy) = &info.policy
        {
            add(&key, policy, &mut pods);
        }
    }
    drifted
}

/// Counts the pods that `policy` selects, including pods that merge it with other policies. If `desired` is
/// `None`, the policy has no valid configuration, so no sidecar counts as current.
pub(super) fn count_pods(
    key: &ObjectKey,
    policy: &SidecarPolicy,
    index: &Index,
    settings: &InjectSettings,
    desired: Option<&DesiredConfig>,
) -> PodCounts {
    let by_policy = index.pods_by_policy(&key.namespace);
    let combined = by_policy.matched_pods_by_combined_policy(&key.name).filter_map(|(name, pods)| {
        let key = ObjectKey::new(&key.namespace, name);
        let info = index.policy(&key)?;
        let policy = info.policy.as_ref().ok()?;
        let desired = desired.and_then(|_| index.desired_config(&key));
        Some(count_pods_by_state(&key, policy, pods, index, settings, desired.as_ref()))
    });
    let standalone =
        count_pods_by_state(key, policy, by_policy.matched_pods(&key.name), index, settings, desired);
    combined.fold(standalone, |total, counts| total + counts)
}

/// Counts a group of pods that should all have the same sidecar.
fn count_pods_by_state<'a>(
    key: &ObjectKey,
    policy: &SidecarPolicy,
    pods: impl Iterator<Item = &'a Arc<PodInfo>>,
    index: &Index,
    settings: &InjectSettings,
    desired: Option<&DesiredConfig>,
) -> PodCounts {
    let reports = index.sidecar_reports.get(key).filter(|reports| Some(&reports.desired) == desired);
    let cluster = index.cluster.load();
    let mut detector = DriftDetector::new(key, policy, index, &cluster, settings);
    let mut counts = PodCounts::default();
    for pod in pods {
        counts.matched += 1;
        match detector.detect_drift(key, pod) {
            Some(PodDrift::NotInjected) => counts.missed += 1,
            None => {
                let status = reports.as_ref().and_then(|reports| reports.by_pod.get(&pod.uid));
                match status.map(|status| &status.state) {
                    Some(ConfigSyncState::Current) => counts.current += 1,
                    Some(ConfigSyncState::Rejected(_) | ConfigSyncState::Outdated) => counts.behind += 1,
                    _ if desired.is_none() => counts.behind += 1,
                    _ => {
                        counts.current += 1;
                        counts.unknown += 1;
                    }
                }
            }
            Some(PodDrift::Outdated) => counts.outdated += 1,
        }
    }
    counts
}

/// Returns the ServiceAccounts of the pods injected with `policy`. Invalid names are skipped, because one bad
/// annotation would otherwise break the RoleBinding for all pods.
pub(super) fn service_accounts(policy: &ObjectKey, index: &Index) -> BTreeSet<String> {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let pods = by_policy.injected_pods(&policy.name);
    pods.filter_map(|pod| pod.service_account())
        .filter(|name| names::is_valid_object_name(name))
        .map(str::to_owned)
        .collect()
}

fn default_template_hash(
    key: &ObjectKey,
    policy: &SidecarPolicy,
    cluster: &ClusterInfo,
    settings: &InjectSettings,
    mesh_fingerprint: Option<String>,
) -> Arc<str> {
    let platform = cluster.platform_for_namespace(&key.namespace, &BTreeMap::new());
    let mut hashes = template::acceptable_template_hashes(policy, &BTreeMap::new(), platform, settings)
        .unwrap_or_default();
    hashes.extend(mesh_fingerprint);
    hex::encode(&Sha256::digest(hashes.join(" "))[..8]).into()
}

/// Compares pods with the policy's current sidecar template. Template hashes are cached per distinct set of
/// pod annotations.
struct DriftDetector<'a> {
    policy: &'a SidecarPolicy,
    namespace: &'a str,
    index: &'a Index,
    cluster: &'a ClusterInfo,
    settings: &'a InjectSettings,
    template_hashes_by_annotations: HashMap<BTreeMap<String, String>, Vec<String>>,
    /// Service ports whose traffic would be redirected to the sidecar in a new pod.
    captured_ports: Vec<CapturedPort>,
    mesh: MeshDrift,
    /// The comparison depends only on a pod's annotations, which the pods of a workload share.
    is_current_by_annotations: HashMap<MetadataMap, bool>,
}

impl<'a> DriftDetector<'a> {
    fn new(
        key: &'a ObjectKey,
        policy: &'a SidecarPolicy,
        index: &'a Index,
        cluster: &'a ClusterInfo,
        settings: &'a InjectSettings,
    ) -> Self {
        let captured_ports =
            captured_service_ports(&policy.spec, &key.namespace, index, &settings.cluster_domain);
        Self {
            policy,
            namespace: &key.namespace,
            index,
            cluster,
            settings,
            template_hashes_by_annotations: HashMap::new(),
            captured_ports,
            mesh: MeshDrift::new(&policy.spec, &key.namespace, index, settings),
            is_current_by_annotations: HashMap::new(),
        }
    }

    fn detect_drift(&mut self, key: &ObjectKey, pod: &PodInfo) -> Option<PodDrift> {
        match pod.injected_policy() {
            None => Some(PodDrift::NotInjected),
            Some(name) if name != key.name => Some(PodDrift::Outdated),
            Some(_) => (!self.is_current(pod)).then_some(PodDrift::Outdated),
        }
    }

    fn is_current(&mut self, pod: &PodInfo) -> bool {
        if let Some(is_current) = self.is_current_by_annotations.get(&pod.annotations) {
            return *is_current;
        }
        let is_current = self.has_current_template(pod)
            && !has_stale_redirect(pod, self.index)
            && !is_missing_captured_port(pod, &self.captured_ports)
            && !self.is_mesh_outdated(pod);
        self.is_current_by_annotations.insert(pod.annotations.clone(), is_current);
        is_current
    }

    fn is_mesh_outdated(&self, pod: &PodInfo) -> bool {
        pod.annotations.contains_key(annotations::MESH) && self.mesh.is_outdated(&pod.annotations)
    }

    fn has_current_template(&mut self, pod: &PodInfo) -> bool {
        let mut overrides = BTreeMap::clone(&pod.annotations);
        overrides.retain(|name, _| !INFORMATIONAL_ANNOTATIONS.contains(&name.as_str()));
        let current_hashes = match self.template_hashes_by_annotations.get(&overrides) {
            Some(hashes) => hashes,
            None => {
                let selector = PodProfile::from_annotations(&overrides);
                let platform = self.cluster.platform_for_namespace(self.namespace, selector.node_selector());
                let hashes =
                    template::acceptable_template_hashes(self.policy, &overrides, platform, self.settings);
                self.template_hashes_by_annotations.entry(overrides).or_insert(hashes.unwrap_or_default())
            }
        };
        pod.sidecar_template_hash().is_some_and(|hash| current_hashes.iter().any(|current| current == hash))
    }
}

/// Returns `true` if a Service has different cluster IPs than the pod's redirect rules use. This happens when
/// the Service is recreated, and its traffic then bypasses the sidecar.
fn has_stale_redirect(pod: &PodInfo, index: &Index) -> bool {
    let Some(redirected) = pod.annotations.get(annotations::REDIRECTED_SERVICES) else { return false };
    RedirectedServices::from_annotation(redirected).iter().any(|(namespace, name, addresses)| {
        let service = index.services.get(&ObjectKey::new(namespace, name));
        service.is_some_and(|service| service.cluster_ips != addresses)
    })
}

/// Returns `true` if a Service whose hostname resolves to the sidecar has a port that the sidecar does not
/// listen on. Connections to that port are refused.
fn is_missing_captured_port(pod: &PodInfo, captured: &[CapturedPort]) -> bool {
    let Some(recorded) = pod.annotations.get(annotations::INTERCEPTED_PORTS).filter(|_| !captured.is_empty())
    else {
        return false;
    };
    let recorded = CapturedPort::parse_list(recorded);
    captured.iter().any(|expected| {
        let mut same_name = recorded.iter().filter(|port| port.name == expected.name).peekable();
        same_name.peek().is_some()
            && same_name.all(|port| (port.port, port.transport) != (expected.port, expected.transport))
    })
}

#[cfg(test)]
mod tests {
    use operator_injection::{
        index::{MaybeParsed, NodeInfo, PolicyInfo, ServiceInfo, SidecarReports},
        inject::PlatformInfo,
    };
    use serde_json::json;

    use super::*;
    use crate::controller::testing;

    #[test]
    fn counts_pods_by_template_and_report() {
        let index = Index::default();
        let info = testing::add_policy(&index, "ns", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let policy = info.policy.as_ref().unwrap();
        let settings = InjectSettings::new("sidecar:1", "sidecar-system");
        let hash = template::template_hash_for_policy(
            policy,
            &BTreeMap::new(),
            PlatformInfo::UNCONSTRAINED,
            &settings,
        )
        .unwrap();
        testing::add_pod(&index, "ns", "bare", &[]);
        testing::add_pod(
            &index,
            "ns",
            "old",
            &[("sidecar.io/injected-policy", "data"), ("sidecar.io/shape-hash", "0")],
        );
        testing::add_pod(
            &index,
            "ns",
            "now",
            &[("sidecar.io/injected-policy", "data"), ("sidecar.io/shape-hash", &hash)],
        );
        testing::add_pod(
            &index,
            "ns",
            "by a newer release",
            &[
                ("sidecar.io/injected-policy", "data"),
                ("sidecar.io/shape-hash", &hash),
                ("sidecar.io/of-the-next-release", "x"),
            ],
        );
        testing::add_pod(&index, "ns", "else", &[("sidecar.io/policy", "other")]);
        testing::add_pod(&index, "other", "bare", &[]);

        let desired = DesiredConfig::new(1, "first");
        let count_for =
            |desired: Option<&DesiredConfig>| count_pods(&info.key, policy, &index, &settings, desired);
        let unpolled =
            PodCounts { matched: 4, current: 2, unknown: 2, outdated: 1, missed: 1, ..PodCounts::default() };
        assert_eq!(count_for(Some(&desired)), unpolled, "no sidecar has been polled yet");

        let count_with_state = |state: ConfigSyncState| {
            let states =
                [("now", state.clone()), ("by a newer release", state), ("old", ConfigSyncState::Current)];
            let reports = SidecarReports::from_states(desired.clone(), &states, true);
            index.record_reports(&info.key, Some(reports));
            count_for(Some(&desired))
        };
        let behind = PodCounts { current: 0, unknown: 0, behind: 2, ..unpolled };
        assert_eq!(count_with_state(ConfigSyncState::Unresponsive), unpolled);
        assert_eq!(count_with_state(ConfigSyncState::Rejected("port 80 is taken".to_owned())), behind);
        assert_eq!(count_with_state(ConfigSyncState::Current), PodCounts { unknown: 0, ..unpolled });
        assert_eq!(count_for(None), behind, "no sidecar can run an invalid configuration");

        let next = DesiredConfig::new(2, "second");
        assert_eq!(count_for(Some(&next)), unpolled, "a report applies to one configuration only");
    }

    #[test]
    fn legacy_node_spares_pod_with_node_selector() {
        let index = Index::default();
        let info = testing::add_policy(&index, "ns", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let policy = info.policy.as_ref().unwrap();
        let settings = InjectSettings::new("sidecar:1", "");
        let hash = template::template_hash_for_policy(
            policy,
            &BTreeMap::new(),
            PlatformInfo::UNCONSTRAINED,
            &settings,
        )
        .unwrap();
        let injected = [("sidecar.io/injected-policy", "data"), ("sidecar.io/shape-hash", hash.as_str())];
        let profile = ("sidecar.io/derived", r#"{"nodeSelector":{"pool":"new"}}"#);
        testing::add_pod(&index, "ns", "anywhere", &injected);
        testing::add_pod(&index, "ns", "new-nodes", &[&injected[..], &[profile]].concat());
        let current_and_outdated = || {
            let counts = count_pods(&info.key, policy, &index, &settings, Some(&DesiredConfig::default()));
            (counts.current, counts.outdated)
        };
        assert_eq!(current_and_outdated(), (2, 0));
        let labels = [("pool".to_owned(), "old".to_owned())].into();
        index.nodes.set(ObjectKey::new("", "node"), Some(NodeInfo::LegacyKubelet(labels)));
        index.on_nodes_changed();
        assert_eq!(current_and_outdated(), (1, 1));
    }

    #[test]
    fn changed_cluster_ip_makes_pod_outdated() {
        let index = Index::default();
        let redirected = (annotations::REDIRECTED_SERVICES, r#"{"shop/web":["10.96.0.10"]}"#);
        testing::add_pod(&index, "shop", "client", &[("sidecar.io/injected-policy", "data"), redirected]);
        let pod = index.pods.get(&ObjectKey::new("shop", "client")).unwrap();
        assert!(!has_stale_redirect(&pod, &index), "the Service is deleted or being recreated");
        for (address, expected) in [("10.96.0.10", false), ("10.96.0.11", true)] {
            let service =
                ServiceInfo { cluster_ips: vec![address.parse().unwrap()], ..ServiceInfo::default() };
            index.services.set(ObjectKey::new("shop", "web"), Some(service));
            assert_eq!(has_stale_redirect(&pod, &index), expected, "{address}");
        }
    }

    #[test]
    fn new_service_port_makes_pod_outdated() {
        let index = Index::default();
        let listeners = json!({"tcp": [
            {"name": "a", "service": {"name": "web", "port": 80}}, {"name": "b", "service": {"name": "gone", "port": 81}},
        ]});
        let mut policy = SidecarPolicy::new("data", serde_json::from_value(listeners).unwrap());
        policy.metadata.namespace = Some("shop".to_owned());
        let key = ObjectKey::new("shop", "data");
        let settings = InjectSettings::new("sidecar:1", "sidecar-system");
        index.policies.set(key.clone(), PolicyInfo::parse(MaybeParsed(Ok(policy.clone()))));
        let hash = template::template_hash_for_policy(
            &policy,
            &BTreeMap::new(),
            PlatformInfo::UNCONSTRAINED,
            &settings,
        )
        .unwrap();
        let injected =
            [(annotations::INJECTED_POLICY, "data"), (annotations::SIDECAR_TEMPLATE_HASH, hash.as_str())];
        let captured = "127.80.0.1:80=web.shop.svc.cluster.local,127.80.0.2:80=gone.shop.svc.cluster.local";
        testing::add_pod(&index, "shop", "before", &injected);
        testing::add_pod(
            &index,
            "shop",
            "direct",
            &[&injected[..], &[(annotations::INTERCEPTED_PORTS, "127.80.0.1:80=other")]].concat(),
        );
        testing::add_pod(
            &index,
            "shop",
            "client",
            &[&injected[..], &[(annotations::INTERCEPTED_PORTS, captured)]].concat(),
        );
        let outdated = |ports: &[(&str, u16)]| {
            testing::add_service(&index, "shop", "web", ports);
            let drifted = drifted_pods(&key, &policy, &index, &settings);
            drifted.iter().map(|drifted| drifted.pod.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(outdated(&[("http", 80)]), [""; 0]);
        assert_eq!(outdated(&[("http", 80), ("metrics", 9090)]), ["client"]);
        assert_eq!(outdated(&[]), [""; 0], "a removed port is refused by the Service too");
    }

    #[test]
    fn collects_service_accounts_of_injected_pods() {
        let index = Index::default();
        let injected = ("sidecar.io/injected-policy", "data");
        testing::add_pod(&index, "ns", "a", &[injected, ("sidecar.io/service-account", "default")]);
        testing::add_pod(&index, "ns", "b", &[injected, ("sidecar.io/service-account", "default")]);
        testing::add_pod(&index, "ns", "c", &[injected, ("sidecar.io/service-account", "Not A Name")]);
        testing::add_pod(&index, "ns", "d", &[("sidecar.io/service-account", "bare")]);
        let accounts = service_accounts(&ObjectKey::new("ns", "data"), &index);
        assert_eq!(accounts, ["default".to_owned()].into());
    }
}
