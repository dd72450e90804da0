//! Reads that bypass the watch caches and go directly to the API server.
//!
//! Pods are read directly because a pod that is not cached yet must still prevent deletion of its ConfigMap
//! and RBAC objects. The applied configuration is read directly because it is not cached.

use std::{collections::HashMap, net::IpAddr};

use crds::names::{self, annotations::INJECTED_POLICY, labels};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_diagnosis::{listing::visit_all, sidecars::PodState};
use operator_injection::index::{ObjectKey, PodInfo, UNFINISHED_PODS_SELECTOR, depends_on_policy};

/// Page size for pod lists. A namespace may have thousands of pods.
const PAGE_SIZE: u32 = 500;

/// Returns `true` if any unfinished pod was injected with this policy.
pub(super) async fn is_policy_in_use(client: &Client, policy: &ObjectKey) -> kube::Result<bool> {
    let api = Api::<Pod>::namespaced(client.clone(), &policy.namespace);
    let mut params = ListParams::default().fields(UNFINISHED_PODS_SELECTOR).limit(PAGE_SIZE);
    loop {
        let page = api.list_metadata(&params).await?;
        let mut pods = page.items.into_iter().filter_map(|pod| PodInfo::parse(pod, false));
        if pods.any(|pod| depends_on_policy(&pod, &policy.name)) {
            return Ok(true);
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params.continue_token = Some(token),
            None => return Ok(false),
        }
    }
}

/// Returns the IPs of the pods injected with this policy, and the states of their containers, keyed by pod UID.
/// A pod whose IP is missing is looked up again later.
///
/// Pass the value of [`labels::MAIN_POLICY_NAME`] as `group_label` if all of these pods have the same. The API
/// server can then filter the list by that label and serve it from its watch cache.
pub(super) async fn fetch_pod_ips(
    client: &Client,
    policy: &ObjectKey,
    group_label: Option<String>,
) -> kube::Result<(HashMap<String, IpAddr>, HashMap<String, PodState>)> {
    let api = Api::<Pod>::namespaced(client.clone(), &policy.namespace);
    let unfinished = ListParams::default().fields(UNFINISHED_PODS_SELECTOR);
    let params = match group_label {
        Some(label) => unfinished.labels(&format!("{}={label}", labels::MAIN_POLICY_NAME)).match_any(),
        None => unfinished,
    };
    let mut addresses = HashMap::new();
    let mut states = HashMap::new();
    visit_all(&api, params, |pod| {
        states.extend(pod.uid().map(|uid| (uid, PodState::new(&pod))));
        addresses.extend(pollable_ip(pod, policy));
    })
    .await?;
    Ok((addresses, states))
}

/// Returns the pod's UID and IP if it belongs to this policy. Host-network pods and node-local addresses are
/// excluded, so they are never polled.
fn pollable_ip(pod: Pod, policy: &ObjectKey) -> Option<(String, IpAddr)> {
    let annotations = pod.metadata.annotations.unwrap_or_default();
    let belongs_to_policy = annotations.get(INJECTED_POLICY).is_some_and(|name| *name == policy.name);
    let host_network = pod.spec.and_then(|spec| spec.host_network).unwrap_or_default();
    let address: IpAddr = pod.status?.pod_ip?.parse().ok()?;
    (belongs_to_policy && !host_network && is_pod_address(address)).then_some((pod.metadata.uid?, address))
}

/// Returns `false` for node-local addresses, which the operator never polls.
pub(crate) fn is_pod_address(address: IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !link_local && !address.is_loopback() && !address.is_unspecified()
}

/// Reads the ConfigMap with the policy's last applied configuration.
pub(super) async fn fetch_config_map(client: &Client, policy: &ObjectKey) -> kube::Result<Option<ConfigMap>> {
    let api = Api::<ConfigMap>::namespaced(client.clone(), &policy.namespace);
    api.get_opt(&names::policy_object_name(&policy.name)).await
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// Serves a pod list of two pages with one pod each.
    fn pod_list_page(request: &Request<Body>) -> Value {
        let query = request.uri().query().unwrap_or_default();
        assert!(query.contains("status.phase"), "{query}");
        let (policy, token) =
            if query.contains("continue=next") { ("second", "") } else { ("first", "next") };
        json!({
            "apiVersion": "meta.k8s.io/v1",
            "kind": "PartialObjectMetadataList",
            "metadata": {"continue": token},
            "items": [{"metadata": {"name": policy, "annotations": {"sidecar.io/injected-policy": policy}}}],
        })
    }

    #[tokio::test]
    async fn finds_injected_pod_on_any_page() {
        let server = tower::service_fn(async |request: Request<Body>| {
            Ok::<_, Infallible>(Response::new(Body::from(pod_list_page(&request).to_string().into_bytes())))
        });
        let client = Client::new(server, "default");
        for (policy, used) in [("first", true), ("second", true), ("third", false)] {
            assert_eq!(
                is_policy_in_use(&client, &ObjectKey::new("ns", policy)).await.unwrap(),
                used,
                "{policy}"
            );
        }
    }

    #[test]
    fn polls_only_policy_pod_ips() {
        let is_pollable = |annotation: &str, host_network: bool, ip: &str| {
            let pod = json!({
                "metadata": {"uid": "u", "annotations": {"sidecar.io/injected-policy": annotation}},
                "spec": {"containers": [], "hostNetwork": host_network},
                "status": {"podIP": ip},
            });
            pollable_ip(serde_json::from_value(pod).unwrap(), &ObjectKey::new("ns", "data")).is_some()
        };
        assert!(is_pollable("data", false, "10.0.0.7") && is_pollable("data", false, "fd00::7"));
        assert!(!is_pollable("other", false, "10.0.0.7") && !is_pollable("data", true, "10.0.0.7"));
        for ip in ["127.0.0.1", "169.254.169.254", "::1", "fe80::1", "0.0.0.0", ""] {
            assert!(!is_pollable("data", false, ip), "{ip}");
        }
    }
}
