//! Lists the pods that have a sidecar.

use crds::names::annotations::INJECTED_POLICY;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{Client, api::ListParams, core::PartialObjectMeta};
use operator_diagnosis::listing::{scoped_api, visit_all};
use operator_injection::index::UNFINISHED_PODS_SELECTOR;
use serde::Serialize;

/// A pod with a sidecar.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct InjectedPod {
    pub(crate) namespace: String,
    #[serde(rename = "pod")]
    pub(crate) name: String,
    pub(crate) policy: String,
}

impl InjectedPod {
    /// Returns `None` for a pod without a sidecar.
    pub(crate) fn from_metadata(metadata: &ObjectMeta) -> Option<Self> {
        Some(Self {
            policy: metadata.annotations.as_ref()?.get(INJECTED_POLICY)?.clone(),
            namespace: metadata.namespace.clone()?,
            name: metadata.name.clone()?,
        })
    }

    /// Returns the namespace and the policy, which identify the sidecar's configuration.
    pub(crate) fn config_key(&self) -> (&str, &str) {
        (&self.namespace, &self.policy)
    }
}

/// Calls `visit` for each pod that matches `params` and has not terminated, in `namespace` or else in all
/// namespaces.
pub(crate) async fn visit_unfinished_pods(
    client: &Client,
    namespace: Option<&str>,
    params: ListParams,
    mut visit: impl FnMut(ObjectMeta),
) -> kube::Result<()> {
    let fields = params.field_selector.iter().map(String::as_str).chain([UNFINISHED_PODS_SELECTOR]);
    let fields = fields.collect::<Vec<_>>().join(",");
    visit_all(&scoped_api(client, namespace), params.fields(&fields), |mut pod: PartialObjectMeta<Pod>| {
        pod.metadata.namespace = namespace.map(str::to_owned).or(pod.metadata.namespace);
        visit(pod.metadata);
    })
    .await
}
