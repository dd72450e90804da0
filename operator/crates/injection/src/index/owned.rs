//! The object kinds that the controller applies, and the digests used to detect drift.
//!
//! A digest covers only the fields that the controller owns. Edits to those fields are reverted, while labels
//! and keys added by other managers are ignored, so controllers do not fight over them.

use crds::{
    config::SidecarConfig,
    names::{self, KV_PEERS_PORT, annotations, labels},
};
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Service},
        rbac::v1::{Role, RoleBinding},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub type Digest = [u8; 32];

/// A kind of object that the controller applies. Variants are in apply order, so an object exists before the
/// RBAC rules that refer to it.
#[crds::apply(crds::named_enum!)]
#[derive(Hash, PartialOrd, Ord, derive_more::Display)]
pub enum OwnedKind {
    ConfigMap,
    Service,
    Role,
    RoleBinding,
}

pub fn config_map_digest(object: &ConfigMap) -> Digest {
    // Every version counts, so that applying the configuration removes a stored one under another key.
    let versions = object.data.iter().flatten().filter(|(key, _)| names::config_version(key).is_some());
    let records = [annotations::SOURCE_POLICIES, annotations::MESH_SELECTION]
        .map(|name| object.metadata.annotations.as_ref()?.get(name));
    compute_digest(&object.metadata, &(versions.collect::<Vec<_>>(), records))
}

/// Returns the text of the sidecar configuration in the ConfigMap.
pub fn stored_config(object: &ConfigMap) -> Option<&str> {
    let data = object.data.as_ref()?;
    Some(&data[names::newest_config_key(data.keys().map(String::as_str))?])
}

/// Parses a configuration. Going through JSON reuses the validator's compiled parser.
pub fn parse_config(text: &str) -> Option<SidecarConfig> {
    SidecarConfig::deserialize(&serde_yaml::from_str::<Value>(text).ok()?).ok()
}

pub(crate) fn bundle_digest(bundle: &str) -> Digest {
    Sha256::digest(bundle).into()
}

pub fn service_digest(object: &Service) -> Digest {
    let spec = object.spec.as_ref();
    let ports = spec.and_then(|spec| spec.ports.as_ref()).into_iter().flatten();
    let port = ports.into_iter().find(|port| port.port == i32::from(KV_PEERS_PORT));
    let port = port.map(|port| (&port.name, &port.protocol, &port.target_port));
    let spec = spec.map(|spec| (&spec.cluster_ip, &spec.publish_not_ready_addresses, &spec.selector));
    compute_digest(&object.metadata, &(spec, port))
}

pub fn role_digest(object: &Role) -> Digest {
    compute_digest(&object.metadata, &object.rules.as_deref().unwrap_or_default())
}

pub fn role_binding_digest(object: &RoleBinding) -> Digest {
    compute_digest(&object.metadata, &(&object.role_ref, object.subjects.as_deref().unwrap_or_default()))
}

fn compute_digest(metadata: &ObjectMeta, content: &impl Serialize) -> Digest {
    let managed_labels: Vec<Option<&String>> = [labels::MANAGED_BY, labels::POLICY, labels::POLICY_NAMESPACE]
        .iter()
        .map(|name| metadata.labels.as_ref().and_then(|labels| labels.get(*name)))
        .collect();
    let combination =
        metadata.annotations.as_ref().and_then(|annotations| annotations.get(annotations::POLICIES));
    // Serializing string keys and plain values cannot fail. Even if it did, the only effect would be an extra
    // write.
    Sha256::digest(serde_json::to_vec(&(managed_labels, combination, content)).unwrap_or_default()).into()
}
