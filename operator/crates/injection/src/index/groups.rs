//! Looks up what the policies that share a store or a cache group have in common.

use crds::names::{self, annotations, labels};
use kube::ResourceExt;
use serde_json::Value;

use super::{ObjectKey, OwnedKind, objects::workload_id, store::Index};
use crate::inject::{InjectError, SYSTEM_NAMESPACE, kv_group, select::resolve_recorded_policy};

impl Index {
    /// Returns the [`labels::MAIN_POLICY_NAME`] label of the pods injected with this policy, if they all have the
    /// same. Pods injected by early releases have none.
    pub fn common_group_label(&self, policy: &ObjectKey) -> Option<String> {
        let by_policy = self.pods_by_policy(&policy.namespace);
        let mut values =
            by_policy.injected_pods(&policy.name).map(|pod| pod.labels.get(labels::MAIN_POLICY_NAME));
        let first = values.next()??;
        values.all(|value| value == Some(first)).then(|| first.clone())
    }

    /// Returns `true` if a policy of another name, or one of its pods, needs the Services of `group`.
    pub fn is_group_shared(&self, group: &ObjectKey) -> bool {
        let policies = self.effective_policies(&group.namespace);
        let mut others = policies.iter().filter(|policy| policy.name_any() != group.name);
        others.any(|policy| kv_group::main_group(policy) == group.name)
            || self.pods.values_in(&group.namespace).iter().any(|pod| {
                !names::is_part_of_combined_policy(&group.name, pod.injected_policy().unwrap_or_default())
                    && pod.groups().any(|name| name == group.name)
            })
    }

    /// Returns what tells this cluster from others, if the namespaces are known.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.namespaces.get(&ObjectKey::new("", SYSTEM_NAMESPACE))?.uid.clone()
    }

    /// Fails if a new pod that gets `policy` would lack a store that running pods of its workload have through another
    /// policy. Its rollout would erase the data.
    pub fn check_store_succession(
        &self,
        namespace: &str,
        pod: &Value,
        policy: &str,
    ) -> Result<(), InjectError> {
        let metadata = &pod["metadata"];
        let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let workload = owners.find(|owner| owner["controller"] == true).and_then(|owner| {
            let template_hash = metadata["labels"]["pod-template-hash"].as_str();
            workload_id(owner["kind"].as_str()?, owner["name"].as_str()?, template_hash)
        });
        for config_map in self.owned_objects(OwnedKind::ConfigMap).values_in(namespace) {
            let former = &config_map.policy.name;
            let store = config_map.store.as_ref().and_then(|store| store.group.split_once('/'));
            let Some((_, store)) = store.filter(|_| workload.is_some() && former != policy) else { continue };
            let is_held = || {
                let by_policy = self.pods_by_policy(namespace);
                by_policy.injected_pods(former).any(|old| old.workload == workload && !old.terminating)
            };
            let is_kept = || {
                let new = resolve_recorded_policy(&self.effective_policies(namespace), namespace, policy);
                new.and_then(|new| kv_group::store_name(&new)).as_deref() == Some(store)
            };
            if metadata["annotations"][annotations::DISCARD_STORE] != store && is_held() && !is_kept() {
                return Err(InjectError::StoreLeftBehind {
                    policy: policy.to_owned(),
                    store: store.to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Returns the digest key that the applied configurations give to a store. Peers reject any other.
    ///
    /// Policies that are created together start with different keys. The key of a deleted policy then wins,
    /// because its configuration no longer changes, and otherwise the lowest.
    pub(crate) fn applied_digest_key(&self, store: &ObjectKey) -> Option<String> {
        let group = store.to_string();
        let config_maps = self.owned_objects(OwnedKind::ConfigMap).values_in(&store.namespace);
        let keys = config_maps.iter().filter_map(|config_map| {
            let key =
                config_map.store.as_ref().filter(|applied| applied.group == group)?.digest_key.clone()?;
            let can_change =
                self.policy(&config_map.policy).is_some_and(|info| info.has_all_source_policies());
            Some((can_change, key))
        });
        keys.min().map(|(_, key)| key)
    }
}

#[cfg(test)]
mod tests {
    use crds::config::{BackendSource, SidecarConfig};
    use serde_json::json;

    use super::*;
    use crate::{
        index::{OwnedObjectInfo, PodInfo, testing},
        resolve::resolve,
    };

    fn config(index: &Index, policy: &str) -> SidecarConfig {
        let key = ObjectKey::new("a", policy);
        resolve(&key, index.policy(&key).unwrap().policy.as_ref().unwrap(), index, "cluster.local").config
    }

    #[test]
    fn new_pod_must_not_leave_its_workloads_store_behind() {
        let index = Index::default();
        let pod = |replica_set: &str, annotations: Value| {
            let (_, hash) = replica_set.split_once('-').unwrap();
            let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": replica_set, "uid": hash, "controller": true});
            json!({"metadata": {
                "name": "pod", "labels": {"pod-template-hash": hash}, "annotations": annotations, "ownerReferences": [owner],
            }})
        };
        let old =
            serde_json::from_value(pod("site-1", json!({annotations::INJECTED_POLICY: "web"}))).unwrap();
        let changes = Vec::from_iter(index.pods.set(ObjectKey::new("a", "pod"), PodInfo::parse(old, false)));
        index.apply_pod_changes(&changes);
        add_applied_key(&index, "web", "key");
        for (policy, spec) in [("renamed", "kv: {}"), ("named", "kv: {name: web}"), ("plain", "priority: 1")]
        {
            testing::add_policy_with_spec(&index, "a", policy, spec);
        }
        for (replica_set, discarded, policy, is_admitted) in [
            ("site-2", "", "web", true),
            ("site-2", "", "named", true),
            ("site-2", "", "renamed", false),
            ("site-1", "", "plain", false),
            ("site-2", "other", "renamed", false),
            ("site-2", "web", "renamed", true),
            ("job-2", "", "renamed", true),
        ] {
            let new = pod(replica_set, json!({annotations::DISCARD_STORE: discarded}));
            let verdict = index.check_store_succession("a", &new, policy);
            assert_eq!(verdict.is_ok(), is_admitted, "{replica_set} {discarded} {policy}: {verdict:?}");
        }
    }

    fn add_applied_key(index: &Index, policy: &str, key: &str) {
        let labels = json!({
            labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::POLICY: policy, labels::POLICY_NAMESPACE: "a",
        });
        let data = json!({"sidecar.v1.yaml": format!("kv: {{group: a/web, digestKey: {key}}}")});
        let object = serde_json::from_value(json!({"metadata": {"labels": labels}, "data": data})).unwrap();
        let info = OwnedObjectInfo::from_config_map(object);
        index.owned_objects(OwnedKind::ConfigMap).set(ObjectKey::new("a", policy), info);
    }

    fn add_pod(index: &Index, policy: &str, group: &str) {
        let labels = [(labels::MAIN_POLICY_NAME.to_owned(), group.to_owned())].into_iter().collect();
        let pod = PodInfo { labels, ..testing::pod_info("pod", &[("sidecar.io/injected-policy", policy)]) };
        index.apply_pod_changes(&Vec::from_iter(index.pods.set(ObjectKey::new("a", "pod"), Some(pod))));
    }

    #[test]
    fn named_store_and_cache_equal_those_of_former_policy() {
        let index = Index::default();
        let listener =
            |cache: &str| format!("http: [{{name: s3, hostnames: [s3.test], port: 80, cache: {cache}}}]");
        let grouped = listener("{group: {}}");
        testing::add_policy_with_spec(&index, "a", "web", &format!("{{kv: {{}}, {grouped}}}"));
        testing::add_policy_with_spec(&index, "a", "shop", &format!("{{kv: {{name: web}}, {grouped}}}"));
        testing::add_policy_with_spec(&index, "a", "disks", &listener("{name: web, group: {}}"));
        testing::add_policy_with_spec(&index, "a", "alone", &listener("{name: web}"));
        add_applied_key(&index, "web", "secret");
        let former = config(&index, "web");
        assert_eq!(former.kv.as_ref().unwrap().digest_key.as_deref(), Some("secret"));
        index.policies.set(ObjectKey::new("a", "web"), None);
        assert_eq!(config(&index, "shop").kv, former.kv);
        assert_eq!(config(&index, "shop").http, former.http);
        assert_eq!(config(&index, "disks").http, former.http);
        assert_eq!(config(&index, "alone").http[0].cache.as_ref().unwrap().name, "sidecar.a.web");
    }

    #[test]
    fn digest_keys_converge_on_one_that_cannot_change() {
        let index = Index::default();
        for (policy, key) in [("v1", "b"), ("v2", "a")] {
            testing::add_policy_with_spec(&index, "a", policy, "kv: {name: web}");
            add_applied_key(&index, policy, key);
        }
        let key = |policy| config(&index, policy).kv.unwrap().digest_key.unwrap();
        assert_eq!([key("v1"), key("v2")], ["a", "a"]);
        index.policies.set(ObjectKey::new("a", "v1"), None);
        assert_eq!(key("v2"), "b");
    }

    #[test]
    fn group_is_shared_while_another_policy_or_its_pod_exists() {
        let index = Index::default();
        let group = ObjectKey::new("a", "web");
        testing::add_policy_with_spec(&index, "a", "web", "kv: {}");
        add_pod(&index, "web", "web");
        assert!(!index.is_group_shared(&group));
        testing::add_policy_with_spec(&index, "a", "shop", "kv: {name: web}");
        assert!(index.is_group_shared(&group));
        add_pod(&index, "shop", "web");
        index.policies.set(ObjectKey::new("a", "shop"), None);
        assert!(index.is_group_shared(&group));
        testing::remove_pod(&index, "a", "pod");
        assert!(!index.is_group_shared(&group));
    }

    #[test]
    fn combination_keeps_its_names_after_main_policy_is_deleted() {
        let index = Index::default();
        testing::add_policy_with_spec(&index, "a", "store-v1", "{combine: true, kv: {name: store}}");
        add_pod(&index, "web-v1+store-v1", "web");
        let info = index.policy(&ObjectKey::new("a", "web-v1+store-v1")).unwrap();
        assert_eq!(kv_group::main_group(info.policy.as_ref().unwrap()), "web");
        let store = config(&index, "web-v1+store-v1").kv.unwrap();
        assert_eq!(store.group, "a/store");
        let services = store.peer_sources().iter().map(|source| match &source.source {
            BackendSource::Service(service) => service.name.clone(),
            other => panic!("{other:?}"),
        });
        assert!(services.eq(kv_group::service_names("store")));
    }
}
