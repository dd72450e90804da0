//! The workloads that a prediction is about.

use std::collections::BTreeMap;

use crds::{config::SidecarConfig, names::annotations};
use serde_json::Value;

#[derive(Debug, Clone, derive_ctor::ctor)]
pub struct Workload {
    #[ctor(into)]
    pub namespace: String,
    #[ctor(into)]
    pub kind: String,
    #[ctor(into)]
    pub name: String,
    pub source: WorkloadSource,
    /// The pod or pod template from which new pods are created.
    pub template: Value,
    /// The names of a StatefulSet's volume claim templates.
    #[ctor(default)]
    pub claim_templates: Vec<String>,
    /// `None` if nothing sets the number of pods, which then defaults to one.
    #[ctor(default)]
    pub replicas: Option<u64>,
    /// The number of old pods that an update stops before it starts a new one.
    #[ctor(default)]
    pub pods_stopped_first: u64,
    /// The distinct sidecars of the existing pods.
    #[ctor(default)]
    pub running: Vec<RunningPod>,
    /// The template before the change. It stands in for the running pods if they cannot be read.
    #[ctor(default)]
    pub previous_template: Option<Value>,
}

/// Where a workload's template comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadSource {
    /// The manifests that are applied along with the policies.
    Files,
    /// The manifests of the previous release, if the new ones lack the workload.
    Removed,
    /// An object in the cluster.
    Cluster,
    /// The workload's newest pod.
    Pod,
}

/// The sidecar of one or more existing pods.
#[derive(Debug, Clone, PartialEq)]
pub struct RunningPod {
    /// The injected policy, or combination of policies.
    pub policy: String,
    pub(super) template_hash: Option<String>,
    /// The policy that the pod names in `sidecar.io/policy`.
    pub(super) pinned_policy: Option<String>,
    /// The configuration that the pod has kept, if its policy has been deleted.
    pub retained_config: Option<SidecarConfig>,
}

impl Workload {
    pub fn labels(&self) -> BTreeMap<String, String> {
        metadata_map(&self.template, "labels")
    }

    pub fn annotations(&self) -> BTreeMap<String, String> {
        metadata_map(&self.template, "annotations")
    }

    /// Records an existing pod, unless it has no sidecar.
    pub fn add_running_pod(&mut self, pod_annotations: &BTreeMap<String, String>) {
        let pod = RunningPod::from_annotations(pod_annotations).filter(|pod| !self.running.contains(pod));
        self.running.extend(pod);
    }
}

impl RunningPod {
    pub(super) fn from_annotations(pod_annotations: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            policy: pod_annotations.get(annotations::INJECTED_POLICY)?.clone(),
            template_hash: pod_annotations.get(annotations::SIDECAR_TEMPLATE_HASH).cloned(),
            pinned_policy: pod_annotations.get(annotations::POLICY).cloned(),
            retained_config: None,
        })
    }
}

/// Returns the kind and name of a pod's controller, or of the pod itself if it has none. A Deployment stands for
/// its ReplicaSets.
pub fn controller_of(pod: &Value) -> (&str, &str) {
    let metadata = &pod["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let Some(owner) = owners.find(|owner| owner["controller"] == true) else {
        return ("Pod", metadata["name"].as_str().unwrap_or_default());
    };
    let kind = owner["kind"].as_str().unwrap_or_default();
    let name = owner["name"].as_str().unwrap_or_default();
    let hash = metadata["labels"]["pod-template-hash"].as_str().filter(|_| kind == "ReplicaSet");
    match hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-')) {
        Some(deployment) => ("Deployment", deployment),
        None => (kind, name),
    }
}

/// Returns a pod's `labels` or `annotations`.
pub(super) fn metadata_map(pod: &Value, field: &str) -> BTreeMap<String, String> {
    let entries = pod["metadata"][field].as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}
