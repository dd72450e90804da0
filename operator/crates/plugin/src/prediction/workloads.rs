//! Finds the workloads in manifests and in the cluster.

use std::collections::BTreeMap;

use crds::names::annotations::{INJECT, INJECTED_POLICY};
use kube::{
    Client, ResourceExt,
    api::{DynamicObject, ListParams},
};
use operator_diagnosis::listing::{describe_scope, visit_all};
use operator_injection::{
    index::UNFINISHED_PODS_SELECTOR,
    inject::uninject::without_sidecar,
    prediction::{Workload, WorkloadSource, controller_of},
};
use serde_json::{Value, json};

use crate::{
    cluster::workloads::controller_api,
    finding::Finding,
    manifests::{
        documents::{Document, all_objects},
        templates,
    },
};

/// The group and kind of the objects whose templates are read. Other workloads are known by their pods.
const TEMPLATE_OWNERS: [(&str, &str); 4] =
    [("apps", "Deployment"), ("apps", "StatefulSet"), ("apps", "DaemonSet"), ("batch", "CronJob")];

/// Returns a workload for each pod and pod template. `namespace` is the default for documents without one.
pub(super) fn from_manifests(documents: &[Document], namespace: &str) -> Vec<Workload> {
    let autoscalers =
        Vec::from_iter(all_objects(documents).filter(|object| object["spec"]["scaleTargetRef"].is_object()));
    let with_autoscaler = |workload: Workload| {
        let autoscaler = autoscalers.iter().find(|object| {
            let target = &object["spec"]["scaleTargetRef"];
            let owner = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
            owner == workload.namespace && target["kind"] == workload.kind && target["name"] == workload.name
        });
        let replicas = workload.replicas.or_else(|| autoscaler?["spec"]["minReplicas"].as_u64());
        Workload { replicas, ..workload }
    };
    let found =
        all_objects(documents).flat_map(|object| from_object(object, namespace, WorkloadSource::Files));
    found.map(with_autoscaler).collect()
}

fn from_object(object: &Value, namespace: &str, source: WorkloadSource) -> Vec<Workload> {
    let metadata = |field: &str| object["metadata"][field].as_str();
    let namespace = metadata("namespace").unwrap_or(namespace);
    let kind = object["kind"].as_str().unwrap_or("document");
    let name = metadata("name").or(metadata("generateName")).unwrap_or("without a name");
    let paths = templates::find_pods(object);
    let to_workload = |path: &String| {
        let suffix =
            if paths.len() > 1 { format!(", {}", templates::to_field_path(path)) } else { String::new() };
        let template = object.pointer(path)?.clone();
        let mut workload = Workload::new(namespace, kind, format!("{name}{suffix}"), source, template);
        workload.claim_templates =
            templates::volume_claim_names(object).into_iter().map(str::to_owned).collect();
        workload.replicas = object["spec"]["replicas"].as_u64();
        workload.pods_stopped_first = pods_stopped_first(kind, &object["spec"]);
        Some(workload)
    };
    paths.iter().filter_map(to_workload).collect()
}

fn pods_stopped_first(kind: &str, spec: &Value) -> u64 {
    let max_surge = &spec["strategy"]["rollingUpdate"]["maxSurge"];
    match kind {
        "Deployment" if spec["strategy"]["type"] == "Recreate" => u64::MAX,
        "Deployment" => u64::from(*max_surge == 0 || max_surge == "0%"),
        _ => u64::from(kind == "StatefulSet"),
    }
}

pub(super) fn key(workload: &Workload) -> (String, String, String) {
    (workload.namespace.clone(), workload.kind.clone(), workload.name.clone())
}

/// Lists the workloads of a namespace, or of all, with their running sidecars. Also returns a note for each
/// failed request.
pub(super) async fn from_cluster(client: &Client, namespace: Option<&str>) -> (Vec<Workload>, Vec<Finding>) {
    let mut workloads = BTreeMap::new();
    let mut unread = Vec::new();
    let unknown =
        |kind: &str, error| Finding::unknown(&format!("{kind}s of {}", describe_scope(namespace)), &error);
    for (group, kind) in TEMPLATE_OWNERS {
        let api = controller_api(client, namespace, group, kind);
        let listed = visit_all(&api, ListParams::default(), |object| {
            let mut found = from_object(&to_manifest(kind, &object), "", WorkloadSource::Cluster);
            found.retain(|_| object.metadata.deletion_timestamp.is_none());
            workloads.extend(found.into_iter().map(|workload| (key(&workload), workload)));
        })
        .await;
        unread.extend(listed.err().map(|error| unknown(kind, error)));
    }
    let unfinished = ListParams::default().fields(UNFINISHED_PODS_SELECTOR);
    let api = controller_api(client, namespace, "", "Pod");
    let listed = visit_all(&api, unfinished, |pod| add_pod(&mut workloads, &pod)).await;
    unread.extend(listed.err().map(|error| unknown("Pod", error)));
    (workloads.into_values().collect(), unread)
}

fn to_manifest(kind: &str, object: &DynamicObject) -> Value {
    json!({"kind": kind, "metadata": object.metadata, "spec": object.data["spec"]})
}

fn add_pod(workloads: &mut BTreeMap<(String, String, String), Workload>, object: &DynamicObject) {
    if object.metadata.deletion_timestamp.is_some() || !object.annotations().contains_key(INJECTED_POLICY) {
        return;
    }
    let mut pod = to_manifest("Pod", object);
    // The pod has opted in once, even if the annotation has been removed since.
    pod["metadata"]["annotations"][INJECT] = "true".into();
    let (kind, name) = controller_of(&pod);
    let own =
        Workload::new(object.namespace().unwrap_or_default(), kind, name, WorkloadSource::Pod, pod.clone());
    let workload = workloads.entry(key(&own)).or_insert(own);
    workload.add_running_pod(object.annotations());
    if workload.source == WorkloadSource::Cluster {
        add_missing_volumes(&mut workload.template, &pod);
    } else if pod["metadata"]["creationTimestamp"].as_str()
        > workload.template["metadata"]["creationTimestamp"].as_str()
    {
        workload.template = pod;
    }
}

/// Adds the volumes that another webhook has given a pod, because it will give them to the next one too.
fn add_missing_volumes(template: &mut Value, pod: &Value) {
    let mut volumes = template["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    for volume in without_sidecar(pod)["spec"]["volumes"].as_array().into_iter().flatten() {
        if volumes.iter().all(|known| known["name"] != volume["name"]) {
            volumes.push(volume.clone());
        }
    }
    template["spec"]["volumes"] = volumes.into();
}
