//! Cached representations of namespaced and cluster policies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crds::{
    names,
    policy::{
        CapturedName, ClusterSidecarPolicy, HttpDefaults, PodCounts, ServiceReference, SidecarPolicy,
        SidecarPolicyStatus,
    },
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::{cache::ObjectKey, lenient::MaybeParsed};
use crate::inject::{
    kv_group,
    select::{self, CombinedPolicySources},
};

/// A cached policy, which may be one that this release cannot parse.
#[derive(Debug, Clone, PartialEq)]
pub struct PolicyInfo {
    pub key: ObjectKey,
    pub uid: String,
    pub generation: i64,
    /// The parsed policy, or the parse error.
    pub policy: Result<Arc<SidecarPolicy>, String>,
    /// For an unparsable policy, a placeholder that selects the same pods.
    pub selector_placeholder: Option<Arc<SidecarPolicy>>,
    /// Every Service that the policy references, whether or not it exists, plus the Services of its key-value
    /// group.
    pub referenced_services: BTreeSet<ObjectKey>,
    /// Set if this entry represents several policies merged into one sidecar.
    pub combined_sources: Option<CombinedPolicySources>,
}

impl PolicyInfo {
    pub fn parse(object: MaybeParsed<SidecarPolicy>) -> Option<Self> {
        let key = ObjectKey::from_object(&object);
        Some(match object.0 {
            Ok(policy) => Self::new(key, &policy.metadata.clone(), Ok(Arc::new(policy))),
            Err(unparsable) => Self {
                selector_placeholder: unparsable.to_selector_placeholder(&key.name),
                ..Self::new(key, &unparsable.metadata, Err(unparsable.error))
            },
        })
    }

    pub(super) fn new(
        key: ObjectKey,
        metadata: &ObjectMeta,
        policy: Result<Arc<SidecarPolicy>, String>,
    ) -> Self {
        let services = policy.as_deref().map(|policy| referenced_services(policy, &key.namespace));
        Self {
            referenced_services: services.unwrap_or_default(),
            key,
            uid: metadata.uid.clone().unwrap_or_default(),
            generation: metadata.generation.unwrap_or_default(),
            policy,
            selector_placeholder: None,
            combined_sources: None,
        }
    }

    /// Returns the policy to use for pod matching: the parsed one, or else its placeholder.
    pub fn policy_or_placeholder(&self) -> Option<&Arc<SidecarPolicy>> {
        self.policy.as_ref().ok().or(self.selector_placeholder.as_ref())
    }

    /// Returns a copy that holds the effective `policy` instead of the original.
    pub fn with_policy(&self, policy: Arc<SidecarPolicy>) -> Self {
        let services = referenced_services(&policy, &self.key.namespace);
        Self { policy: Ok(policy), referenced_services: services, ..self.clone() }
    }

    /// Returns `false` if this entry merges several policies and one of them has been deleted.
    pub fn has_all_source_policies(&self) -> bool {
        self.combined_sources.as_ref().is_none_or(|parts| parts.deleted_policies.is_empty())
    }

    pub fn status(&self) -> Option<&SidecarPolicyStatus> {
        self.policy.as_ref().ok()?.status.as_ref()
    }

    /// Returns `true` if `other` differs at most in the pod counts and the messages of its status. Nothing depends
    /// on those, and they change with every pod.
    pub(super) fn differs_only_in_counts(&self, other: &Self) -> bool {
        let without_counts = |info: &Self| {
            let policy = info.policy.as_ref().ok()?;
            let mut status = SidecarPolicyStatus { pods: PodCounts::default(), ..policy.status.clone()? };
            status.conditions.iter_mut().for_each(|condition| condition.message.clear());
            Some((ObjectMeta { resource_version: None, ..policy.metadata.clone() }, status))
        };
        matches!((&self.policy, &other.policy), (Ok(own), Ok(other)) if own.spec == other.spec)
            && without_counts(self).is_some_and(|own| Some(own) == without_counts(other))
    }

    /// Returns `true` if both policies select the same pods with the same precedence.
    pub(crate) fn has_same_selection(&self, other: &Self) -> bool {
        match (&self.policy, &other.policy) {
            (Ok(policy), Ok(other)) => select::selects_identically(policy, other),
            (Err(_), Err(_)) => self.uid == other.uid,
            _ => false,
        }
    }
}

/// A cached cluster policy, which may be one that this release cannot parse.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterPolicyInfo {
    uid: String,
    generation: i64,
    policy: Result<Arc<SidecarPolicy>, String>,
    /// For an unparsable policy, a placeholder that selects the same pods.
    selector_placeholder: Option<Arc<SidecarPolicy>>,
    /// Whether an unparsable policy configures any sidecar feature.
    has_sidecar_features: bool,
    namespace_selector: LabelSelector,
    defaults: Option<HttpDefaults>,
    /// Whether some of the defaults failed to parse.
    has_invalid_defaults: bool,
}

impl ClusterPolicyInfo {
    pub fn parse(object: MaybeParsed<ClusterSidecarPolicy>) -> Option<Self> {
        let base = |metadata: &ObjectMeta, policy| Self {
            uid: metadata.uid.clone().unwrap_or_default(),
            generation: metadata.generation.unwrap_or_default(),
            policy,
            selector_placeholder: None,
            has_sidecar_features: false,
            namespace_selector: LabelSelector::default(),
            defaults: None,
            has_invalid_defaults: false,
        };
        Some(match object.0 {
            Ok(policy) => Self {
                namespace_selector: policy.spec.namespace_selector.clone(),
                defaults: policy.spec.defaults.as_ref().map(|defaults| defaults.http.clone()),
                ..base(&policy.metadata.clone(), Ok(Arc::new(policy.into_policy())))
            },
            Err(unparsable) => {
                let name =
                    names::qualify_cluster_policy(unparsable.metadata.name.as_deref().unwrap_or_default());
                let (defaults, all_valid) = unparsable.parse_defaults();
                Self {
                    selector_placeholder: unparsable.to_selector_placeholder(&name),
                    has_sidecar_features: unparsable.has_sidecar_features(),
                    namespace_selector: unparsable.parse_field("namespaceSelector").unwrap_or_default(),
                    defaults,
                    has_invalid_defaults: !all_valid,
                    ..base(&unparsable.metadata, Err(unparsable.error.clone()))
                }
            }
        })
    }

    /// Keeps the defaults of the `previous` version if some of the new ones failed to parse.
    #[must_use]
    pub fn keep_previous_defaults_if_invalid(mut self, previous: Option<&Self>) -> Self {
        if let Some(previous) =
            previous.filter(|previous| self.has_invalid_defaults && previous.uid == self.uid)
        {
            self.defaults.clone_from(&previous.defaults);
        }
        self
    }

    /// Returns the policy to use for pod matching and precedence: the parsed one, or else its placeholder.
    pub fn policy_or_placeholder(&self) -> Option<&Arc<SidecarPolicy>> {
        self.policy().or(self.selector_placeholder.as_ref())
    }

    pub fn policy(&self) -> Option<&Arc<SidecarPolicy>> {
        self.policy.as_ref().ok()
    }

    /// Returns the defaults for listener fields that are left unset.
    pub(crate) fn defaults(&self) -> Option<&HttpDefaults> {
        self.defaults.as_ref()
    }

    /// Returns `true` if the policy provides defaults but no sidecar features. Such a policy matches no pods.
    pub fn is_defaults_only(&self) -> bool {
        let is_empty = |policy: &Arc<SidecarPolicy>| {
            policy.spec.mesh.is_none() && !select::has_features_besides_mesh(&policy.spec)
        };
        self.defaults.is_some() && self.policy().map_or(!self.has_sidecar_features, is_empty)
    }

    /// Returns `true` if both have the same UID, generation and rollout status. Other status
    /// fields are ignored.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let rollout = |info: &Self| info.policy()?.status.as_ref()?.rollout.clone();
        (&self.uid, self.generation) == (&other.uid, other.generation) && rollout(self) == rollout(other)
    }

    pub fn selects_namespace(&self, labels: &BTreeMap<String, String>) -> bool {
        select::selector_matches(&self.namespace_selector, labels)
    }

    /// Returns this cluster policy as it applies in the namespace of `key`. If that namespace is empty, the
    /// result represents the ClusterSidecarPolicy object itself, which holds the status.
    pub(crate) fn to_policy_info(&self, key: ObjectKey) -> PolicyInfo {
        let metadata = ObjectMeta {
            uid: Some(self.uid.clone()),
            generation: Some(self.generation),
            ..ObjectMeta::default()
        };
        let info = PolicyInfo::new(key, &metadata, self.policy.clone());
        PolicyInfo { selector_placeholder: self.selector_placeholder.clone(), ..info }
    }
}

fn referenced_services(policy: &SidecarPolicy, namespace: &str) -> BTreeSet<ObjectKey> {
    let name = kv_group::cache_service_owner(policy);
    let group = kv_group::store_name(policy).into_iter().flat_map(|store| kv_group::service_names(&store));
    let group = group.chain(policy.spec.cache_groups().map(|(_, cache, _)| {
        kv_group::cache_service_name(cache.members.as_ref().map_or(&name, |members| &members.policy))
    }));
    let group = group.map(|service| ObjectKey::new(namespace, service));
    let backends = policy.spec.listeners().flat_map(|listener| listener.backends).flatten();
    let captured = policy.spec.capturing_listeners().filter_map(|listener| match listener.name {
        CapturedName::Service(service) => Some(service),
        CapturedName::Hostname(..) => None,
    });
    let services = backends.filter_map(|backend| backend.service.as_ref()).chain(captured);
    let key = |service: &ServiceReference| {
        ObjectKey::new(service.namespace.as_deref().unwrap_or(namespace), &service.name)
    };
    let routed = policy.spec.routed_services().map(|service| key(&service));
    services.map(key).chain(routed).chain(group).collect()
}
