//! Lenient parsing of policies that this release does not fully understand, for example after
//! `helm rollback`.
//!
//! The pod selector of such a policy is still parsed, so that its pods are not matched to another policy
//! instead. So is its mesh, so that its access rules can still be changed.

use std::{borrow::Cow, sync::Arc};

use crds::policy::{HttpDefaults, PolicyDefaults, SidecarPolicy, SidecarPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::empty_features;
use crate::inject::select;

/// A parsed policy, or the raw contents of one that failed to parse.
#[derive(Debug, Clone)]
pub struct MaybeParsed<K>(pub Result<K, UnparsablePolicy>);

#[derive(Debug, Clone)]
pub struct UnparsablePolicy {
    pub metadata: ObjectMeta,
    pub error: String,
    spec: Value,
}

/// Spec fields that enable a sidecar feature. A cluster policy that sets `defaults` but none of these fields
/// matches no pods.
const SIDECAR_FEATURE_FIELDS: [&str; 8] =
    ["http", "tcp", "udp", "s3", "mesh", "kv", "files", "awsCredentials"];

impl UnparsablePolicy {
    /// Returns a spec field if it is present and valid.
    pub(super) fn parse_field<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        T::deserialize(self.spec.get(name)?).ok()
    }

    /// Returns a placeholder policy called `name` with only the mesh and the fields that affect pod selection,
    /// or `None` if the pod selector is invalid too.
    pub(super) fn to_selector_placeholder(&self, name: &str) -> Option<Arc<SidecarPolicy>> {
        let mut spec = SidecarPolicySpec::default();
        if self.spec.get("podSelector").is_some() {
            spec.pod_selector = self.parse_field("podSelector")?;
        }
        spec.priority = self.parse_field("priority").unwrap_or_default();
        spec.combine = self.parse_field("combine").unwrap_or_default();
        spec.mesh = self.parse_field("mesh");
        // A mesh that cannot be read still applies to every pod that it selects, so those are rejected.
        spec.combine |= spec.mesh.is_none() && self.spec.get("mesh").is_some_and(|mesh| !mesh.is_null());
        let mut policy = SidecarPolicy::new(name, spec);
        policy.metadata = ObjectMeta { name: Some(name.to_owned()), ..self.metadata.clone() };
        Some(Arc::new(select::mark_unreadable(policy)))
    }

    /// Returns `true` if the policy configures any sidecar feature.
    pub(super) fn has_sidecar_features(&self) -> bool {
        SIDECAR_FEATURE_FIELDS.iter().any(|field| self.spec.get(field).is_some_and(|value| !value.is_null()))
    }

    /// Returns the HTTP defaults that can be parsed, and `true` if none failed to parse.
    pub(super) fn parse_defaults(&self) -> (Option<HttpDefaults>, bool) {
        let Some(raw) = self.spec.get("defaults") else { return (None, true) };
        if let Ok(defaults) = PolicyDefaults::deserialize(raw) {
            return (Some(defaults.http), true);
        }
        let mut valid = Map::new();
        for (name, value) in raw.get("http").and_then(Value::as_object).into_iter().flatten() {
            let single = Map::from_iter([(name.clone(), value.clone())]);
            if HttpDefaults::deserialize(&Value::Object(single.clone())).is_ok() {
                valid.extend(single);
            }
        }
        (HttpDefaults::deserialize(&Value::Object(valid)).ok(), false)
    }
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for MaybeParsed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut object = Value::deserialize(deserializer)?;
        empty_features::record(&mut object);
        let error = match K::deserialize(&object) {
            Ok(policy) => return Ok(Self(Ok(policy))),
            Err(error) => error.to_string(),
        };
        let mut take = |field: &str| object.get_mut(field).map(Value::take).unwrap_or_default();
        let metadata = ObjectMeta::deserialize(take("metadata")).map_err(serde::de::Error::custom)?;
        Ok(Self(Err(UnparsablePolicy { metadata, error, spec: take("spec") })))
    }
}

impl<K: Resource> Resource for MaybeParsed<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        match &self.0 {
            Ok(policy) => policy.meta(),
            Err(unreadable) => &unreadable.metadata,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match &mut self.0 {
            Ok(policy) => policy.meta_mut(),
            Err(unreadable) => &mut unreadable.metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crds::policy::ClusterSidecarPolicy;
    use kube::runtime::watcher::Event;
    use serde_json::json;

    use super::*;
    use crate::{
        index::{ClusterPolicyInfo, Index, ObjectKey, PolicyInfo, testing},
        inject::{InjectError, select::choose_policy},
    };

    fn object<K: DeserializeOwned>(name: &str, spec: Value) -> MaybeParsed<K> {
        let metadata = json!({"name": name, "namespace": "shop", "uid": name, "generation": 1});
        let object =
            json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "Any", "metadata": metadata, "spec": spec});
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn unparsable_policy_keeps_its_pods() {
        let index = Index::default();
        testing::add_policy(&index, "shop", "rest", "backends: [{addresses: ['10.0.0.1:80']}]");
        let choice = |app: &str| {
            let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]);
            choose_policy(&index.effective_policies("shop"), "shop", &labels, &BTreeMap::new())
        };
        let newer = |combine: bool| {
            let listener = json!({"name": "api", "port": 9000, "balance": "OfTheNextRelease", "sites": []});
            let selector = json!({"matchLabels": {"app": "web"}});
            object::<SidecarPolicy>(
                "newer",
                json!({"priority": 7, "combine": combine, "podSelector": selector, "http": [listener]}),
            )
        };
        for combine in [false, true] {
            index.policies.apply_event(Event::Apply(newer(combine)), PolicyInfo::parse);
            assert_eq!(
                choice("web"),
                Err(InjectError::UnreadablePolicy { names: vec!["newer".to_owned()], otherwise: None })
            );
            assert!(matches!(choice("other"), Ok(policy) if policy.metadata.name.as_deref() == Some("rest")));
        }
        assert!(index.policy(&ObjectKey::new("shop", "newer")).unwrap().policy.is_err());
    }

    #[test]
    fn defaults_survive_unparsable_policy() {
        let limits = json!([{"name": "all", "requests": 100, "per": "1s"}]);
        let readable = json!({"http": {"maxBodySize": "50Mi", "rateLimits": limits}});
        let newer = json!({"http": {"maxBodySize": "1Mi", "rateLimits": "OfTheNextRelease"}});
        let parse =
            |spec: Value| ClusterPolicyInfo::parse(object::<ClusterSidecarPolicy>("all", spec)).unwrap();
        let before = parse(json!({"defaults": readable}));
        let other = parse(json!({"defaults": readable, "injection": {"logLevel": "OfTheNextRelease"}}));
        assert!(other.policy().is_none() && other.is_defaults_only());
        assert_eq!(other.defaults(), before.defaults());

        let partly = parse(json!({"defaults": newer}));
        assert_eq!(partly.defaults().unwrap().max_body_size, Some("1Mi".parse().unwrap()));
        assert_eq!(
            partly.keep_previous_defaults_if_invalid(Some(&before)).defaults(),
            before.defaults(),
            "the last valid defaults are kept"
        );
    }
}
