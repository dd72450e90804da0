//! The properties of a pod's spec that affect its sidecar. They are recorded in an annotation, because the
//! controller watches only pod metadata and needs them to recompute the sidecar template.

use std::collections::BTreeMap;

use crds::{names::annotations, units::Quantity};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    PlatformInfo,
    limit_range::LimitRange,
    pod::{PodView, string_entries},
};

/// Maximum size of a node selector that is recorded in the annotation. A pod with a larger selector is
/// assumed to be schedulable on any node.
const MAX_NODE_SELECTOR_BYTES: usize = 2048;

/// Inputs to the sidecar template that come from the pod's spec and its namespace's quotas and LimitRanges.
#[serde_with::apply(bool => #[serde(skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(getset::Getters)]
pub struct PodProfile {
    /// The pod is in the Guaranteed QoS class. To keep it there, the sidecar's requests must equal its
    /// limits.
    pub(super) guaranteed: bool,
    /// The pod sets pod-level CPU resources, which the sidecar shares.
    pub(super) cpu_of_pod: bool,
    /// The pod sets pod-level memory resources, which the sidecar shares.
    pub(super) memory_of_pod: bool,
    /// A quota rejects containers without a CPU limit.
    pub(super) needs_cpu_limit: bool,
    /// A container limits its ephemeral storage. The kubelet then caps the whole pod, including its emptyDirs,
    /// at the sum of all containers' limits.
    pub(super) has_storage_limit: bool,
    /// Per-container resource range imposed by LimitRanges.
    #[serde(skip_serializing_if = "LimitRange::is_unbounded")]
    pub(super) limit_range: LimitRange,
    /// The pod's `nodeSelector`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[getset(get = "pub")]
    pub(super) node_selector: BTreeMap<String, String>,
}

impl PodProfile {
    pub fn from_pod(pod: &PodView<'_>, platform: PlatformInfo) -> Self {
        let has_pod_level = |resource: &str| {
            let resources = pod.spec.and_then(|spec| spec.get("resources"));
            ["requests", "limits"].iter().any(|kind| {
                resources
                    .and_then(|resources| resources.get(kind)?.get(resource))
                    .is_some_and(|v| !v.is_null())
            })
        };
        let cpu_of_pod = has_pod_level("cpu");
        let memory_of_pod = has_pod_level("memory");
        Self {
            guaranteed: !cpu_of_pod && !memory_of_pod && is_guaranteed(pod),
            cpu_of_pod,
            memory_of_pod,
            needs_cpu_limit: platform.needs_cpu_limit,
            has_storage_limit: has_storage_limit(pod),
            limit_range: platform.limit_range,
            node_selector: node_selector(pod),
        }
    }

    /// Reads the profile recorded by the webhook. A pod without one has the default.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let recorded = annotations.get(annotations::POD_SPEC_SUMMARY);
        recorded.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Serializes the profile for its annotation. Returns `None` if all fields have default values.
    pub(super) fn to_annotation(&self) -> Option<String> {
        if *self == Self::default() { None } else { serde_json::to_string(self).ok() }
    }
}

/// Returns the pod's `nodeSelector`, or an empty one if it is too long to record.
pub(super) fn node_selector(pod: &PodView<'_>) -> BTreeMap<String, String> {
    let labels = string_entries(pod.spec.and_then(|spec| spec.get("nodeSelector")?.as_object()));
    let length: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if length > MAX_NODE_SELECTOR_BYTES { BTreeMap::new() } else { labels }
}

fn has_storage_limit(pod: &PodView<'_>) -> bool {
    pod.containers_besides_sidecar()
        .any(|container| container.pointer("/resources/limits/ephemeral-storage").is_some())
}

/// Returns `true` if the pod would be in the Guaranteed QoS class without the sidecar.
fn is_guaranteed(pod: &PodView<'_>) -> bool {
    let mut user_containers = pod.containers_besides_sidecar().peekable();
    user_containers.peek().is_some() && user_containers.all(requests_equal_limits)
}

fn requests_equal_limits(container: &Value) -> bool {
    let raw_quantity = |kind: &str, resource: &str| -> Option<String> {
        let quantity = container.get("resources")?.get(kind)?.get(resource)?;
        Some(quantity.as_str().map_or_else(|| quantity.to_string(), str::to_owned))
    };
    // Kubernetes accepts quantity formats that [`Quantity`] does not. Those are compared as strings.
    let amount = |text: &str| text.parse::<Quantity>().ok();
    ["cpu", "memory"].into_iter().all(|resource| {
        let Some(limit) = raw_quantity("limits", resource) else { return false };
        let equals_limit = |request: String| {
            request == limit || amount(&request).is_some_and(|request| Some(request) == amount(&limit))
        };
        let is_zero = amount(&limit).is_some_and(|limit| limit.thousandths() == 0);
        // An omitted request defaults to the limit.
        !is_zero && raw_quantity("requests", resource).is_none_or(equals_limit)
    })
}
