//! A pod template, and what identifies its pods.

use operator_injection::inject::{services::ServicePortInfo, uninject::without_sidecar};
use serde_json::Value;

use crate::manifests::{
    documents::display_name,
    templates,
    values::{StringMap, items, string_map, text},
};

/// The end of the label keys whose values change with a release, or differ between a workload's pods.
const VOLATILE_LABELS: [&str; 8] =
    ["-hash", "-uid", "-index", "-generation", "job-name", "pod-name", "chart", "version"];

pub(super) struct Workload {
    pub(super) title: String,
    pub(super) kind: String,
    pub(super) name: String,
    /// `None` if the manifest leaves the namespace to the command that applies it.
    pub(super) declared_namespace: Option<String>,
    /// Whether a controller created the object from another workload's template.
    pub(super) is_owned: bool,
    /// The path of the template's metadata, such as `spec.template.metadata`.
    pub(super) metadata_field: String,
    /// The pod or template, without a sidecar.
    pub(super) pod: Value,
    pub(super) labels: StringMap,
    /// The labels that all present and future pods have.
    pub(super) selector: StringMap,
}

impl Workload {
    /// Returns one workload for each pod template in `object`.
    pub(super) fn find_all(object: &Value, default_namespace: Option<&str>) -> Vec<Self> {
        let metadata = &object["metadata"];
        let to_workload = |pointer: &String| {
            let pod = without_sidecar(object.pointer(pointer)?);
            let labels = string_map(&pod["metadata"]["labels"]);
            let selected = string_map(&object["spec"]["selector"]["matchLabels"]);
            let mut selector = labels.clone();
            selector.retain(|key, _| !VOLATILE_LABELS.iter().any(|end| key.ends_with(end)));
            if selector.keys().any(|key| selected.contains_key(key)) {
                selector.retain(|key, _| selected.contains_key(key));
            }
            let mut owners = items(&metadata["ownerReferences"]);
            Some(Self {
                title: display_name(object),
                kind: text(&object["kind"]).to_owned(),
                name: text(&metadata["name"]).to_owned(),
                declared_namespace: metadata["namespace"].as_str().or(default_namespace).map(str::to_owned),
                is_owned: owners.any(|owner| ["apps/v1", "batch/v1"].contains(&text(&owner["apiVersion"]))),
                metadata_field: templates::to_field_path(&format!("{pointer}/metadata")),
                pod,
                labels,
                selector,
            })
        };
        templates::find_pods(object).iter().filter_map(to_workload).collect()
    }

    /// Returns the scheme of an HTTP probe of the container port behind a Service's `port`.
    pub(super) fn probe_scheme(&self, port: &ServicePortInfo) -> Option<&str> {
        templates::containers(&self.pod).find_map(|container| {
            let number = |port: &Value| match items(&container["ports"]).find(|named| named["name"] == *port)
            {
                Some(named) => named["containerPort"].as_u64(),
                None => port.as_u64(),
            };
            let target = port
                .target_port
                .map(u64::from)
                .or_else(|| number(&port.target_port_name.as_deref()?.into()))?;
            let probes = ["readinessProbe", "livenessProbe", "startupProbe"]
                .map(|kind| container[kind].get("httpGet"));
            let probe = probes.into_iter().flatten().find(|probe| number(&probe["port"]) == Some(target))?;
            Some(probe["scheme"].as_str().unwrap_or("HTTP"))
        })
    }

    pub(super) fn namespace(&self) -> &str {
        self.declared_namespace.as_deref().unwrap_or("default")
    }
}
