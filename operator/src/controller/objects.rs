//! Builds the objects that the controller applies, and the digests used to detect external edits to them.
//!
//! A digest covers only the fields that the controller owns. Edits to those fields are reverted, while labels
//! or keys added by other field managers are left alone.

use crds::{
    names::{self, KV_PEERS_PORT, KV_PEERS_PORT_NAME, annotations, labels},
    policy::SidecarPolicy,
};
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Service, ServicePort, ServiceSpec},
        rbac::v1::{PolicyRule, Role, RoleBinding, RoleRef, Subject},
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString},
};
use operator_injection::{
    index::{
        Digest, MeshSelection, ObjectKey, OwnedKind, config_map_digest, role_binding_digest, role_digest,
        service_digest,
    },
    inject::kv_group,
    resolve::deleted::ConfigProvenance,
};

/// The desired state of an object that the operator manages.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum DesiredObject {
    ConfigMap(Box<ConfigMap>),
    Service(Box<Service>),
    Role(Box<Role>),
    RoleBinding(Box<RoleBinding>),
}

impl DesiredObject {
    /// Builds the ConfigMap. If several policies are merged, `provenance` records which policy each setting came
    /// from.
    pub(super) fn config_map(
        key: &ObjectKey,
        policy: &ObjectKey,
        config: String,
        provenance: Option<&ConfigProvenance>,
    ) -> Self {
        let mut metadata = managed_metadata(key, policy);
        if let Some(text) = provenance.and_then(|provenance| serde_json::to_string(provenance).ok()) {
            metadata
                .annotations
                .get_or_insert_default()
                .insert(annotations::SOURCE_POLICIES.to_owned(), text);
        }
        let data = Some([(names::CONFIG_KEY.to_owned(), config)].into());
        Self::ConfigMap(Box::new(ConfigMap { metadata, data, ..ConfigMap::default() }))
    }

    /// Records the selection of a mesh's Services on a ConfigMap.
    pub(super) fn with_mesh_selection(mut self, selection: Option<MeshSelection>) -> Self {
        let text = selection.and_then(|selection| serde_json::to_string(&selection).ok());
        if let (Self::ConfigMap(object), Some(text)) = (&mut self, text) {
            let all = object.metadata.annotations.get_or_insert_default();
            all.insert(annotations::MESH_SELECTION.to_owned(), text);
        }
        self
    }

    /// Builds the headless Service for peer discovery in a key-value store. It includes unready pods, because a
    /// sidecar becomes ready only after syncing from its peers.
    ///
    /// The Service is labeled with the store's name, so that all policies that share it apply the same object.
    pub(super) fn kv_service(store: &ObjectKey) -> Self {
        Self::peer_service(store, names::kv_service_name(&store.name), labels::MAIN_POLICY_NAME, &store.name)
    }

    /// Like [`Self::kv_service`], for the pods that get the store from an added policy.
    pub(super) fn added_kv_service(store: &ObjectKey) -> Self {
        let [_, name] = kv_group::service_names(&store.name);
        Self::peer_service(store, name, labels::ADDED_KV_GROUP, &store.name)
    }

    /// Like [`Self::kv_service`], for cache groups. A server that loads a model before it is ready needs them too.
    pub(super) fn cache_group_service(namespace: &str, policy: &SidecarPolicy) -> Self {
        let owner = ObjectKey::new(namespace, kv_group::cache_service_owner(policy));
        let name = kv_group::cache_service_name(&owner.name);
        Self::peer_service(&owner, name, labels::MAIN_POLICY_NAME, &kv_group::main_group(policy))
    }

    fn peer_service(policy: &ObjectKey, name: String, label: &str, group: &str) -> Self {
        let key = ObjectKey::new(&policy.namespace, name);
        let port = ServicePort {
            name: Some(KV_PEERS_PORT_NAME.to_owned()),
            port: KV_PEERS_PORT.into(),
            protocol: Some("TCP".to_owned()),
            target_port: Some(IntOrString::Int(KV_PEERS_PORT.into())),
            ..ServicePort::default()
        };
        Self::Service(Box::new(Service {
            metadata: managed_metadata(&key, policy),
            spec: Some(ServiceSpec {
                cluster_ip: Some("None".to_owned()),
                publish_not_ready_addresses: Some(true),
                selector: Some([(label.to_owned(), names::policy_label(group))].into()),
                ports: Some(vec![port]),
                ..ServiceSpec::default()
            }),
            ..Service::default()
        }))
    }

    pub(super) fn role(key: &ObjectKey, policy: &ObjectKey, rules: Vec<PolicyRule>) -> Self {
        Self::Role(Box::new(Role { metadata: managed_metadata(key, policy), rules: Some(rules) }))
    }

    /// Binds the Role of the same name to ServiceAccounts of the policy's namespace.
    pub(super) fn role_binding(
        key: &ObjectKey,
        policy: &ObjectKey,
        service_accounts: impl IntoIterator<Item = String>,
    ) -> Self {
        let subjects = service_accounts
            .into_iter()
            .map(|name| Subject {
                kind: "ServiceAccount".to_owned(),
                name,
                namespace: Some(policy.namespace.clone()),
                api_group: None,
            })
            .collect();
        Self::RoleBinding(Box::new(RoleBinding {
            metadata: managed_metadata(key, policy),
            role_ref: RoleRef {
                api_group: "rbac.authorization.k8s.io".to_owned(),
                kind: "Role".to_owned(),
                name: key.name.clone(),
            },
            subjects: Some(subjects),
        }))
    }

    pub(super) fn kind(&self) -> OwnedKind {
        match self {
            Self::ConfigMap(_) => OwnedKind::ConfigMap,
            Self::Service(_) => OwnedKind::Service,
            Self::Role(_) => OwnedKind::Role,
            Self::RoleBinding(_) => OwnedKind::RoleBinding,
        }
    }

    pub(super) fn key(&self) -> ObjectKey {
        match self {
            Self::ConfigMap(object) => ObjectKey::from_object(&**object),
            Self::Service(object) => ObjectKey::from_object(&**object),
            Self::Role(object) => ObjectKey::from_object(&**object),
            Self::RoleBinding(object) => ObjectKey::from_object(&**object),
        }
    }

    pub(super) fn digest(&self) -> Digest {
        match self {
            Self::ConfigMap(object) => config_map_digest(object),
            Self::Service(object) => service_digest(object),
            Self::Role(object) => role_digest(object),
            Self::RoleBinding(object) => role_binding_digest(object),
        }
    }
}

fn managed_metadata(key: &ObjectKey, policy: &ObjectKey) -> ObjectMeta {
    let name = names::policy_label(&policy.name);
    let labels = [
        (labels::MANAGED_BY, labels::MANAGED_BY_VALUE),
        (labels::POLICY, &name),
        (labels::POLICY_NAMESPACE, &policy.namespace),
    ];
    let is_combined = names::first_policy_name(&policy.name) != policy.name;
    let combined_annotations =
        is_combined.then(|| [(annotations::POLICIES.to_owned(), policy.name.clone())].into());
    ObjectMeta {
        annotations: combined_annotations,
        name: Some(key.name.clone()),
        namespace: Some(key.namespace.clone()),
        labels: Some(labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_map_digest_ignores_unowned_fields() {
        let key = ObjectKey::new("ns", "sidecar-data");
        let policy = ObjectKey::new("ns", "data");
        let config = "http: []".to_owned();
        let DesiredObject::ConfigMap(ours) = DesiredObject::config_map(&key, &policy, config, None) else {
            panic!("not a ConfigMap")
        };
        let mut other = (*ours).clone();
        other.metadata.resource_version = Some("7".to_owned());
        other.metadata.labels.as_mut().unwrap().insert("team".to_owned(), "data".to_owned());
        other.data.as_mut().unwrap().insert("theirs".to_owned(), "x".to_owned());
        assert_eq!(config_map_digest(&ours), config_map_digest(&other));

        for key in ["sidecar.v1.yaml", names::CONFIG_KEY] {
            let mut edited = other.clone();
            edited.data.as_mut().unwrap().insert(key.to_owned(), "broken".to_owned());
            assert_ne!(config_map_digest(&ours), config_map_digest(&edited));
        }
        let mut moved = (*ours).clone();
        moved.metadata.labels.as_mut().unwrap().insert(labels::POLICY.to_owned(), "else".to_owned());
        assert_ne!(config_map_digest(&ours), config_map_digest(&moved));
    }

    #[test]
    fn service_digest_ignores_server_defaults() {
        let DesiredObject::Service(ours) = DesiredObject::kv_service(&ObjectKey::new("ns", "data")) else {
            panic!("not a Service")
        };
        let changed = |change: fn(&mut ServiceSpec)| {
            let mut other = (*ours).clone();
            change(other.spec.as_mut().unwrap());
            service_digest(&other) != service_digest(&ours)
        };
        assert!(!changed(|spec| {
            spec.ip_families = Some(vec!["IPv4".to_owned()]);
            spec.session_affinity = Some("None".to_owned());
            spec.ports.as_mut().unwrap().insert(0, ServicePort { port: 80, ..ServicePort::default() });
        }));
        assert!(changed(|spec| spec.selector = None));
        assert!(changed(|spec| spec.publish_not_ready_addresses = None));
        assert!(changed(|spec| spec.ports.as_mut().unwrap()[0].name = None));
    }
}
