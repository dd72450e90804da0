//! Checks whether a pod's replacement would get the sidecar that the policy specifies, and the pod's data.

use crds::names;
use k8s_openapi::api::core::v1::Pod;
use kube::{Client, ResourceExt};
use operator_diagnosis::sidecars::PodState;
use operator_injection::{
    index::{Index, ObjectKey},
    inject::InjectSettings,
    prediction::{Environment, Workload, WorkloadSource, find_eviction_obstacle},
    resolve::deleted::LastAppliedConfig,
};
use serde_json::json;

use crate::controller::live::fetch_config_map;

/// Returns the reason why evicting the pod would not help or would lose data, if there is one.
pub(super) async fn ineligibility_reason(
    client: &Client,
    pod: &Pod,
    namespace: &str,
    index: &Index,
    settings: &InjectSettings,
) -> kube::Result<Option<String>> {
    if has_sidecar_in_manifest(pod) {
        let remedy = "run `operator inject` on the manifest again, or remove the sidecar from it";
        return Ok(Some(format!(
            "its sidecar is defined in its manifest, so a replacement would get the same one: {remedy}"
        )));
    }
    // The ConfigMap outlives a deleted policy. A sidecar that is not running has no data to lose.
    let policy = pod.annotations().get(names::annotations::INJECTED_POLICY);
    let config_map = match policy.filter(|_| !PodState::new(pod).is_sidecar_waiting) {
        Some(policy) => fetch_config_map(client, &ObjectKey::new(namespace, policy)).await?,
        None => None,
    };
    let store = config_map.and_then(|found| LastAppliedConfig::from_config_map(&found)?.config.kv);
    let environment = Environment {
        services: index,
        index,
        cluster: &index.cluster.load(),
        settings,
        namespaces: &[(namespace.to_owned(), index.namespace_labels(namespace))].into(),
        has_cluster: true,
        has_all_policies: true,
    };
    let pod = Workload::new(namespace, "Pod", pod.name_any(), WorkloadSource::Pod, json!(pod));
    Ok(find_eviction_obstacle(&pod, store.as_ref(), &environment))
}

/// Returns `true` if the sidecar was in the submitted manifest. `managedFields` records what the creator
/// sent, before webhooks mutate the pod.
fn has_sidecar_in_manifest(pod: &Pod) -> bool {
    let container = format!(r#"k:{{"name":"{}"}}"#, names::SIDECAR_CONTAINER);
    let managers =
        pod.metadata.managed_fields.iter().flatten().filter(|manager| manager.subresource.is_none());
    managers.filter_map(|manager| manager.fields_v1.as_ref()?.0.get("f:spec")).any(|spec| {
        let lists = ["f:initContainers", "f:containers"].into_iter().filter_map(|list| spec.get(list));
        // In `managedFields`, only the manager that created the container has the `.` key. Managers that only
        // edited its fields do not.
        lists.into_iter().any(|list| list.get(&container).is_some_and(|fields| fields.get(".").is_some()))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn distinguishes_manifest_sidecar_from_injected() {
        let pod = |containers: Value, subresource: Option<&str>| {
            let fields = json!({"f:spec": {"f:containers": {r#"k:{"name":"app"}"#: {".": {}}}, "f:initContainers": containers}});
            let manager = json!({"manager": "kube-controller-manager", "operation": "Update", "fieldsV1": fields, "subresource": subresource});
            has_sidecar_in_manifest(
                &serde_json::from_value(json!({"metadata": {"managedFields": [manager]}})).unwrap(),
            )
        };
        let sidecar_key = r#"k:{"name":"sidecar"}"#;
        assert!(pod(json!({sidecar_key: {".": {}, "f:image": {}}}), None));
        assert!(!pod(json!({}), None), "injected by the webhook");
        assert!(!pod(json!({sidecar_key: {"f:image": {}}}), None), "only edited after creation");
        assert!(!pod(json!({sidecar_key: {".": {}}}), Some("status")));
    }
}
