//! The pods and pod templates that the mesh's checks look at.

use std::collections::BTreeMap;

use itertools::Itertools;
use kube::{Client, api::ListParams};
use operator_diagnosis::{
    listing::scoped_api,
    traffic::{MeshSurvey, SurveyedPod},
};
use operator_injection::inject::captured::BypassedHostname;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    manifests::{
        documents::{self, Document, all_objects},
        templates,
    },
    output::format_names,
};

pub(super) type Labels = BTreeMap<String, String>;

/// Lists the running pods, sorted by namespace and name.
pub(super) async fn list_pods(
    client: &Client,
    namespace: Option<&str>,
) -> Result<Vec<SurveyedPod>, kube::Error> {
    let mut survey = MeshSurvey::default();
    survey.list_pods(&scoped_api(client, namespace), &ListParams::default()).await?;
    survey.pods.retain(|pod| !pod.state.is_terminating);
    survey.pods.sort_by(|a, b| (a.namespace(), &a.name).cmp(&(b.namespace(), &b.name)));
    Ok(survey.pods)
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

    /// Returns the pods that the templates describe, each with its annotations.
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
    let mut names = BTreeMap::<T, Vec<&String>>::new();
    for pod in pods {
        for problem in find(pod) {
            names.entry(problem).or_default().push(&pod.workload.name);
        }
    }
    names.into_iter().filter_map(|(problem, names)| Some((problem, format_workloads(names)?)))
}

/// Lists each workload once, although one that runs as `deploy/web` may also be in the manifests as `Deployment web`.
pub(super) fn format_workloads<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let key = |name: &&'a String| (name.get(..1).map(str::to_lowercase), name.rsplit([' ', '/']).next());
    format_names(names.into_iter().unique_by(key).map(|name| name.trim_start_matches("pod/")))
}

/// Names the first of `pods` and counts the others, as in "web-0 and 2 more".
pub(super) fn name_pods(pods: &[&SurveyedPod]) -> String {
    match pods {
        [] => String::new(),
        [only] => only.name.clone(),
        [first, others @ ..] => format!("{} and {} more", first.name, others.len()),
    }
}

/// Describes each name that the pods cannot capture.
pub(crate) fn describe_bypasses<'a>(pods: impl IntoIterator<Item = &'a SurveyedPod>) -> Vec<String> {
    let mut pods_by_text: BTreeMap<String, Vec<&SurveyedPod>> = BTreeMap::new();
    for pod in pods {
        let truncated = pod
            .mesh
            .truncated
            .then(|| "yet more Services are called directly: use capture: Redirect".to_owned());
        for text in pod.not_captured.iter().map(BypassedHostname::describe).chain(truncated) {
            pods_by_text.entry(text).or_default().push(pod);
        }
    }
    pods_by_text.iter().map(|(text, pods)| format!("in pod {}, {text}", name_pods(pods))).collect()
}
