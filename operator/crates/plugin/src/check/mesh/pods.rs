//! The metadata of the pods and pod templates that the mesh's checks look at.

use std::collections::BTreeMap;

use crds::names::annotations;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Client, api::ListParams};
use operator_diagnosis::traffic::SurveyedPod;
use operator_injection::inject::{captured::BypassedHostname, mesh::PodMesh};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    cluster::injected_pods::visit_unfinished_pods,
    manifests::{
        documents::{self, Document, all_objects},
        templates,
    },
    output::format_names,
};

pub(super) type Labels = BTreeMap<String, String>;

/// A running pod, or a pod template in a manifest.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckedPod {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) labels: Labels,
    /// The policy that the pod was injected with.
    pub(super) policy: Option<String>,
    /// The ServiceAccount. It is unknown for a running pod without a sidecar.
    pub(super) account: Option<String>,
    pub(super) mesh: PodMesh,
    pub(super) bypassed: Vec<BypassedHostname>,
}

impl CheckedPod {
    /// Returns what [`describe_bypasses`] needs, without the fallback that the diagnosis reports.
    pub(super) fn with_bypassed_names(pod: &SurveyedPod) -> Self {
        let mesh = PodMesh { why: None, ..pod.mesh.clone() };
        Self { name: pod.name.clone(), mesh, bypassed: pod.not_captured.clone(), ..Self::default() }
    }

    pub(super) fn from_metadata(metadata: ObjectMeta) -> Self {
        let mut all = metadata.annotations.unwrap_or_default();
        Self {
            namespace: metadata.namespace.unwrap_or_default(),
            name: metadata.name.unwrap_or_default(),
            labels: metadata.labels.unwrap_or_default(),
            bypassed: BypassedHostname::from_annotations(&all),
            mesh: PodMesh::from_annotations(&all),
            policy: all.remove(annotations::INJECTED_POLICY),
            account: all.remove(annotations::SERVICE_ACCOUNT),
        }
    }
}

/// Lists the running pods, sorted by namespace and name.
pub(super) async fn list_pods(
    client: &Client,
    namespace: Option<&str>,
) -> Result<Vec<CheckedPod>, kube::Error> {
    let mut pods = Vec::new();
    visit_unfinished_pods(client, namespace, ListParams::default(), |metadata| {
        if metadata.deletion_timestamp.is_none() {
            pods.push(CheckedPod::from_metadata(metadata));
        }
    })
    .await?;
    pods.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    Ok(pods)
}

/// The manifests that `check -f` was given.
#[derive(Clone, Copy)]
pub(crate) struct Manifests<'a> {
    pub(crate) documents: &'a [Document],
    /// The namespace of objects that do not set one.
    pub(crate) default_namespace: &'a str,
}

impl<'a> Manifests<'a> {
    fn objects_in(self, namespace: &'a str) -> impl Iterator<Item = &'a Value> {
        all_objects(self.documents).filter(move |object| {
            object["metadata"]["namespace"].as_str().unwrap_or(self.default_namespace) == namespace
        })
    }

    /// Returns the valid objects of one kind in a namespace.
    pub(super) fn parse<K: k8s_openapi::Resource + DeserializeOwned>(self, namespace: &'a str) -> Vec<K> {
        let objects = self.objects_in(namespace).filter(|object| object["kind"] == K::KIND);
        objects.filter_map(|object| K::deserialize(object).ok()).collect()
    }

    /// Returns the pods and pod templates in a namespace, each with the name of its object.
    fn templates(self, namespace: &'a str) -> impl Iterator<Item = (String, &'a Value)> {
        self.objects_in(namespace).flat_map(|object| {
            let paths = templates::find_pods(object).into_iter();
            paths.filter_map(move |path| Some((documents::display_name(object), object.pointer(&path)?)))
        })
    }

    pub(super) fn pods(self, namespace: &'a str) -> Vec<CheckedPod> {
        let pods = self.templates(namespace).map(|(name, pod)| CheckedPod {
            namespace: namespace.to_owned(),
            name,
            labels: serde_json::from_value(pod["metadata"]["labels"].clone()).unwrap_or_default(),
            account: Some(pod["spec"]["serviceAccountName"].as_str().unwrap_or("default").to_owned()),
            ..CheckedPod::default()
        });
        pods.collect()
    }

    /// Like [`Self::pods`], with the containers' ports and the annotations.
    pub(super) fn surveyed_pods(self, namespace: &'a str) -> impl Iterator<Item = (SurveyedPod, Labels)> {
        self.templates(namespace).filter_map(move |(name, pod)| {
            let metadata = &pod["metadata"];
            let metadata = json!({
                "namespace": namespace, "name": name, "labels": metadata["labels"], "annotations": metadata["annotations"],
            });
            let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
            let containers: Vec<Value> = containers.map(|container| json!({"ports": container["ports"]})).collect();
            let spec = json!({"serviceAccountName": pod["spec"]["serviceAccountName"], "containers": containers});
            let mut pod = SurveyedPod::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).ok()?);
            pod.workload.name = name;
            Some((pod, serde_json::from_value(metadata["annotations"].clone()).unwrap_or_default()))
        })
    }
}

/// Returns each distinct problem that `find` reports, with the names of the workloads that have it.
pub(super) fn group_by_problem<T: Ord>(
    pods: &[&SurveyedPod],
    find: impl Fn(&SurveyedPod) -> Vec<T>,
) -> impl Iterator<Item = (T, String)> {
    let mut names = BTreeMap::<T, Vec<&str>>::new();
    for pod in pods {
        for problem in find(pod) {
            names.entry(problem).or_default().push(pod.workload.name.trim_start_matches("pod/"));
        }
    }
    names.into_iter().filter_map(|(problem, names)| Some((problem, format_names(names)?)))
}

/// Names the first of `pods` and counts the others, as in "web-0 and 2 more".
pub(super) fn name_pods(pods: &[&CheckedPod]) -> String {
    match pods {
        [] => String::new(),
        [only] => only.name.clone(),
        [first, others @ ..] => format!("{} and {} more", first.name, others.len()),
    }
}

/// Describes each name that meshed pods cannot capture, and each fallback to the hosts file.
pub(super) fn describe_bypasses(pods: &[&CheckedPod]) -> Vec<String> {
    let mut pods_by_text: BTreeMap<String, Vec<&CheckedPod>> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.mesh.capture.is_some()) {
        let fallback =
            pod.mesh.why.iter().map(|why| format!("the hosts file replaces capture: Redirect: {why}"));
        let truncated = pod
            .mesh
            .truncated
            .then(|| "yet more Services are called directly: use capture: Redirect".to_owned());
        for text in pod.bypassed.iter().map(BypassedHostname::describe).chain(fallback).chain(truncated) {
            pods_by_text.entry(text).or_default().push(pod);
        }
    }
    pods_by_text.iter().map(|(text, pods)| format!("in pod {}, {text}", name_pods(pods))).collect()
}
