//! Compact representations of watched objects, holding only the fields that the planner needs.
//!
//! Everything else is dropped when the event arrives, so memory scales with opted-in pods and policies rather
//! than with cluster size.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use crds::{
    admin::configuration_hash,
    names::{self, IDENTITY_BUNDLE, annotations, labels},
};
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Namespace, Node, Pod, Service},
        rbac::v1::{Role, RoleBinding},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::core::PartialObjectMeta;
use serde::Deserialize;

use super::{
    cache::ObjectKey,
    intern::{MetadataInterner, MetadataMap},
    mesh::MeshSelection,
    owned::{self, Digest},
};
pub(crate) use crate::inject::services::ServicePortInfo;
use crate::inject::{self, openshift::IdRanges};
pub use crate::inject::{
    limit_range::LimitRange as LimitRangeInfo, quota::ComputeQuota as ComputeQuotaInfo, services::ServiceInfo,
};

/// Owner kinds that replace an evicted pod. Jobs are excluded, because they count an eviction as a failure.
const OWNER_KINDS_THAT_REPLACE_PODS: [&str; 4] =
    ["ReplicaSet", "StatefulSet", "DaemonSet", "ReplicationController"];

/// Labels that workload controllers use to identify a pod's template revision.
const REVISION_LABELS: [&str; 2] = ["controller-revision-hash", "pod-template-hash"];

/// The first Kubernetes 1.x minor version whose kubelet runs native sidecars without a feature gate.
const NATIVE_SIDECARS_MIN_MINOR: u32 = 29;

/// A cached Namespace: its labels, which cluster policies select on, the namespaces that may use its
/// Services, and its ID ranges on OpenShift.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceInfo {
    pub(super) uid: Option<String>,
    export_to: BTreeSet<String>,
    pub labels: BTreeMap<String, String>,
    pub id_ranges: Option<IdRanges>,
}

impl NamespaceInfo {
    pub fn parse(namespace: PartialObjectMeta<Namespace>) -> Option<Self> {
        let ObjectMeta { annotations, labels, uid, .. } = namespace.metadata;
        let annotations = annotations.unwrap_or_default();
        let export_to = annotations.get(annotations::EXPORT_TO).map_or("", String::as_str);
        Some(Self {
            uid,
            labels: labels.unwrap_or_default(),
            id_ranges: IdRanges::from_annotations(&annotations),
            ..Self::from_export_annotation(export_to)
        })
    }

    /// Parses the value of the export annotation: a comma-separated list of namespaces, or `*`.
    pub fn from_export_annotation(value: &str) -> Self {
        let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
        Self { export_to: names.map(str::to_owned).collect(), ..Self::default() }
    }

    pub fn exports_to(&self, namespace: &str) -> bool {
        self.export_to.contains("*") || self.export_to.contains(namespace)
    }

    /// Returns `true` if the namespace enables injection by default for its pods.
    pub fn is_injection_enabled(&self) -> bool {
        self.labels.get(labels::INJECT).is_some_and(|value| value == labels::INJECT_ENABLED)
    }
}

/// A cached pod that opted in to injection or already has a sidecar. The watch excludes finished pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodInfo {
    pub name: String,
    pub uid: String,
    /// Whether `sidecar.io/inject` is `"true"`, or the pod inherits injection from its namespace.
    pub opted_in: bool,
    /// Whether the pod is terminating. It still uses its policy's objects, but is no longer counted.
    pub terminating: bool,
    /// UID of the pod's controller, if that controller would replace it after an eviction.
    pub owner_uid: Option<String>,
    /// Identifies that controller, or its Deployment, within the namespace.
    pub workload: Option<u64>,
    /// Whether the pod has no controller.
    pub has_no_controller: bool,
    /// Creation time in Unix seconds, by the API server's clock.
    pub created_at: i64,
    pub labels: MetadataMap,
    /// Only the `sidecar.io/` annotations.
    pub annotations: MetadataMap,
}

impl PodInfo {
    /// Returns `None` for a pod that neither opted in nor has a sidecar. `namespace_opted_in` is whether its
    /// namespace enables injection.
    pub fn parse(pod: PartialObjectMeta<Pod>, namespace_opted_in: bool) -> Option<Self> {
        let ObjectMeta { name, annotations, labels, uid, owner_references, .. } = pod.metadata;
        let owner =
            owner_references.unwrap_or_default().into_iter().find(|owner| owner.controller == Some(true));
        let mut annotations = annotations.unwrap_or_default();
        let opted_in = annotations.get(annotations::INJECT).is_some_and(|value| value == "true")
            || namespace_opted_in && inject::inherits_namespace_opt_in(&annotations);
        annotations.retain(|name, _| {
            name.strip_prefix(crds::names::API_GROUP).is_some_and(|rest| rest.starts_with('/'))
        });
        let info = Self {
            name: name.unwrap_or_default(),
            uid: uid.unwrap_or_default(),
            opted_in,
            terminating: pod.metadata.deletion_timestamp.is_some(),
            has_no_controller: owner.is_none(),
            workload: owner.as_ref().and_then(|owner| {
                let template_hash = labels.as_ref()?.get("pod-template-hash");
                workload_id(&owner.kind, &owner.name, template_hash.map(String::as_str))
            }),
            owner_uid: owner
                .filter(|owner| OWNER_KINDS_THAT_REPLACE_PODS.contains(&owner.kind.as_str()))
                .map(|owner| owner.uid),
            created_at: pod.metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
            labels: labels.unwrap_or_default().into(),
            annotations: annotations.into(),
        };
        (info.opted_in || info.injected_policy().is_some()).then_some(info)
    }

    /// Deduplicates the pod's labels and annotations against those of other pods.
    pub(crate) fn interned(self, interner: &MetadataInterner) -> Self {
        Self { labels: interner.intern(self.labels), annotations: interner.intern(self.annotations), ..self }
    }

    /// Returns the hash of the pod's template revision, or an empty string if it has none.
    pub fn template_revision(&self) -> &str {
        REVISION_LABELS.iter().find_map(|label| self.labels.get(*label)).map_or("", String::as_str)
    }

    /// Returns the name of the policy that the pod was injected with.
    pub fn injected_policy(&self) -> Option<&str> {
        self.annotation(annotations::INJECTED_POLICY)
    }

    /// Returns the names of the stores and cache groups that the pod is labeled with.
    pub fn groups(&self) -> impl Iterator<Item = String> {
        let keys = [labels::MAIN_POLICY_NAME, labels::ADDED_KV_GROUP].into_iter();
        keys.filter_map(|key| self.labels.get(key)).map(|label| names::policy_from_label(label))
    }

    /// Returns the pod's ServiceAccount. The webhook records it, so it is known only for injected pods.
    pub fn service_account(&self) -> Option<&str> {
        self.annotation(annotations::SERVICE_ACCOUNT)
    }

    pub fn sidecar_template_hash(&self) -> Option<&str> {
        self.annotation(annotations::SIDECAR_TEMPLATE_HASH)
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }
}

/// Returns a value that the pods of one workload share, also across its revisions, if the workload replaces its pods.
pub(super) fn workload_id(owner_kind: &str, owner_name: &str, template_hash: Option<&str>) -> Option<u64> {
    let name = template_hash.and_then(|hash| owner_name.strip_suffix(hash)).unwrap_or(owner_name);
    let id = BuildHasherDefault::<DefaultHasher>::new().hash_one((owner_kind, name));
    OWNER_KINDS_THAT_REPLACE_PODS.contains(&owner_kind).then_some(id)
}

/// Whether a node's kubelet supports native sidecars.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeInfo {
    /// The kubelet supports native sidecars.
    SupportsNativeSidecars,
    /// The kubelet is too old for native sidecars. Pods that can run on a node with these labels get a
    /// regular container instead.
    LegacyKubelet(BTreeMap<String, String>),
}

impl NodeInfo {
    /// Returns `None` for Windows and virtual-kubelet nodes, which never run injected pods, and for nodes
    /// with an unparsable version.
    pub fn parse(node: Node) -> Option<Self> {
        let labels = node.metadata.labels.unwrap_or_default();
        let has_label = |name: &str, value: &str| labels.get(name).is_some_and(|actual| actual == value);
        if has_label("type", "virtual-kubelet") || has_label("kubernetes.io/os", "windows") {
            return None;
        }
        let version = node.status?.node_info?.kubelet_version;
        Some(if supports_native_sidecars(&version)? {
            Self::SupportsNativeSidecars
        } else {
            Self::LegacyKubelet(labels)
        })
    }
}

/// Checks a kubelet version such as `v1.37.0` or `v1.29.3-eks-abc`. Returns `None` if it is unparsable.
fn supports_native_sidecars(version: &str) -> Option<bool> {
    let mut numbers = version.trim_start_matches('v').split(['.', '-', '+']).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(1)), Some(Ok(minor))) => Some(minor >= NATIVE_SIDECARS_MIN_MINOR),
        (Some(Ok(major)), _) => Some(major > 1),
        _ => None,
    }
}

/// A cached object that the controller applied, identified by its labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnedObjectInfo {
    /// The policy that the object belongs to.
    pub policy: ObjectKey,
    pub uid: String,
    /// Digest of the fields that the controller owns.
    pub digest: Digest,
    /// Digest of the identity trust bundle, if this is a ConfigMap that has one.
    pub identity_bundle_digest: Option<Digest>,
    /// Set for a ConfigMap that has a configuration.
    pub config_hash: Option<String>,
    /// Set for a ConfigMap whose configuration has a mesh.
    pub mesh: Option<MeshSelection>,
    /// Set for a ConfigMap whose configuration has a key-value store.
    pub store: Option<AppliedStore>,
}

/// The settings on which the peers of a store must agree.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppliedStore {
    pub(super) group: String,
    pub(super) digest_key: Option<String>,
}

impl AppliedStore {
    fn from_config_map(object: &ConfigMap) -> Option<Self> {
        #[derive(Deserialize)]
        struct Config {
            kv: AppliedStore,
        }
        // Most configurations need not be parsed at all.
        let text = owned::stored_config(object).filter(|text| text.contains("digestKey"))?;
        serde_yaml::from_str::<Config>(text).ok().map(|config| config.kv)
    }
}

impl OwnedObjectInfo {
    pub fn from_config_map(object: ConfigMap) -> Option<Self> {
        let digest = owned::config_map_digest(&object);
        let bundle = object.data.as_ref().and_then(|data| data.get(IDENTITY_BUNDLE));
        let identity_bundle = bundle.map(|bundle| owned::bundle_digest(bundle));
        let config_hash = owned::stored_config(&object).map(configuration_hash);
        let mesh = object.metadata.annotations.as_ref().and_then(|all| all.get(annotations::MESH_SELECTION));
        Some(Self {
            mesh: mesh.and_then(|text| serde_json::from_str(text).ok()),
            store: AppliedStore::from_config_map(&object),
            identity_bundle_digest: identity_bundle,
            config_hash,
            ..Self::new(object.metadata, digest)?
        })
    }

    pub fn from_service(object: Service) -> Option<Self> {
        let digest = owned::service_digest(&object);
        Self::new(object.metadata, digest)
    }

    pub fn from_role(object: Role) -> Option<Self> {
        let digest = owned::role_digest(&object);
        Self::new(object.metadata, digest)
    }

    pub fn from_role_binding(object: RoleBinding) -> Option<Self> {
        let digest = owned::role_binding_digest(&object);
        Self::new(object.metadata, digest)
    }

    /// Returns `None` if the object lacks the operator's labels, regardless of its name.
    fn new(metadata: ObjectMeta, digest: Digest) -> Option<Self> {
        let object_labels = metadata.labels.unwrap_or_default();
        let label = |name: &str| object_labels.get(name).cloned();
        (label(labels::MANAGED_BY)? == labels::MANAGED_BY_VALUE).then_some(())?;
        let combination = metadata.annotations.unwrap_or_default().remove(annotations::POLICIES);
        let policy = combination.or_else(|| Some(names::policy_from_label(&label(labels::POLICY)?)))?;
        Some(Self {
            policy: ObjectKey::new(label(labels::POLICY_NAMESPACE)?, policy),
            uid: metadata.uid.unwrap_or_default(),
            digest,
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_sidecars_require_kubelet_1_29() {
        for (version, native) in [
            ("v1.28.15", Some(false)),
            ("v1.29.0", Some(true)),
            ("v1.37.0-alpha.1+abc", Some(true)),
            ("v1.30.4-gke.100", Some(true)),
            ("v1.29-custom", Some(true)),
            ("v2.0.0", Some(true)),
            ("", None),
            ("master", None),
        ] {
            assert_eq!(supports_native_sidecars(version), native, "{version:?}");
        }
    }

    #[test]
    fn ignores_windows_and_virtual_nodes() {
        let node = |labels: serde_json::Value| {
            let status = serde_json::json!({"nodeInfo": {
                "kubeletVersion": "v1.19.10", "architecture": "", "bootID": "", "containerRuntimeVersion": "", "kernelVersion": "",
                "kubeProxyVersion": "", "machineID": "", "operatingSystem": "", "osImage": "", "systemUUID": "",
            }});
            let node = serde_json::json!({"metadata": {"name": "a", "labels": labels}, "status": status});
            NodeInfo::parse(serde_json::from_value(node).unwrap())
        };
        assert_eq!(node(serde_json::json!({"type": "virtual-kubelet"})), None);
        assert_eq!(node(serde_json::json!({"kubernetes.io/os": "windows"})), None);
        let labels = [("kubernetes.io/os".to_owned(), "linux".to_owned())].into();
        assert_eq!(
            node(serde_json::json!({"kubernetes.io/os": "linux"})),
            Some(NodeInfo::LegacyKubelet(labels))
        );
    }

    #[test]
    fn export_annotation_accepts_list_or_wildcard() {
        for (value, allowed) in
            [("", false), ("other", false), ("analytics", true), (" a , analytics,", true), ("*", true)]
        {
            assert_eq!(
                NamespaceInfo::from_export_annotation(value).exports_to("analytics"),
                allowed,
                "{value:?}"
            );
        }
    }

    #[test]
    fn drops_unrelated_pods_and_annotations() {
        let parse = |annotations: &[(&str, &str)], namespace_opted_in: bool| {
            let annotations =
                annotations.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            let pod = PartialObjectMeta {
                metadata: ObjectMeta { annotations: Some(annotations), ..ObjectMeta::default() },
                ..PartialObjectMeta::default()
            };
            PodInfo::parse(pod, namespace_opted_in)
        };
        let pod = |annotations| parse(annotations, false);
        assert_eq!(pod(&[("other/inject", "true")]), None);
        assert_eq!(pod(&[("sidecar.io/inject", "false")]), None);
        let kept = pod(&[("sidecar.io/inject", "true"), ("other", "long")]).unwrap();
        assert_eq!(kept.annotations.len(), 1);
        assert!(!pod(&[("sidecar.io/injected-policy", "data")]).unwrap().opted_in);

        for (annotations, opted_in) in [
            (&[][..], true),
            (&[("other", "long")], true),
            (&[("sidecar.io/inject", "true")], true),
            (&[("sidecar.io/inject", "false")], false),
            (&[("kubernetes.io/config.mirror", "a")], false),
            (&[("sidecar.io/decision", "bare: no policy of namespace shop selects it")], true),
            (&[("sidecar.io/decision", "bare: it uses its node's network")], false),
            (&[("sidecar.io/decision", "bare: it runs on Windows")], false),
        ] {
            let info = parse(annotations, true);
            assert_eq!(info.is_some_and(|pod| pod.opted_in), opted_in, "{annotations:?}");
        }
    }
}
