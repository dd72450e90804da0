//! Explains the injection of a workload such as `deploy/web`: the decision for a new pod, and the recorded
//! decision for each running pod.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use crds::names::annotations::INJECTED_POLICY;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt, api::ListParams};
use operator_diagnosis::{
    diagnosis::Problem, errors::format_error_chain, listing::visit_all, traffic::SurveyedPod,
};
use operator_injection::prediction::{Prediction, names::pod_captured_hosts};
use serde::Serialize;
use serde_json::json;

use super::pod::{predict_decision, recorded_decision};
use crate::{
    cluster::{
        connection::Connection,
        error::ClusterError,
        observation::{Observation, TIME_LIMIT},
        targets::Target,
    },
    manifests::templates,
    output::Printable,
    problems::write_problems,
};

/// Maximum number of pods in the text output.
const MAX_LISTED_PODS: usize = 20;

/// The result of `kubectl sidecar explain` for an object that has pods.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WorkloadExplanation {
    kind: &'static str,
    namespace: String,
    name: String,
    /// `None` if the object has no pod template.
    new_pod: Option<Prediction>,
    notes: Vec<String>,
    /// The names that any of its pods captures.
    captured: BTreeSet<String>,
    pods: Vec<PodDecision>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip)]
    context_flags: String,
}

#[derive(Serialize)]
struct PodDecision {
    name: String,
    decision: String,
    /// `None` if the pod has no sidecar.
    policy: Option<String>,
}

/// Explains what a workload's new pods would get, and lists its existing pods.
pub(super) async fn explain_workload(
    connection: &Connection,
    target: &Target<'_>,
    context_flags: &str,
) -> Result<WorkloadExplanation, ClusterError> {
    let Connection { client, namespace } = connection;
    let workload = target.fetch_object(connection).await?;
    let kind = target.kind.kind;
    let object = json!({"kind": kind, "metadata": workload.metadata, "spec": workload.data["spec"]});
    let template_paths = templates::find_pods(&object);
    let new_pod = match template_paths.first().and_then(|path| object.pointer(path)) {
        Some(template) => {
            Some(predict_decision(client, namespace, template, &templates::volume_claim_names(&object)).await)
        }
        None => None,
    };
    let notes = templates::find_misplaced_inject_keys(&object, &template_paths);
    let mut notes: Vec<String> = notes.into_iter().map(|note| note.text).collect();
    let mut pods = Vec::new();
    let mut captured = BTreeSet::new();
    let add_pod = |pod: Pod| {
        let hosts = pod_captured_hosts(&pod);
        captured.extend(hosts.by_hosts_file.into_iter().chain(hosts.by_redirect_rule));
        let policy = pod.annotations().get(INJECTED_POLICY).cloned();
        pods.push(PodDecision {
            name: pod.name_any(),
            decision: recorded_decision(pod.annotations()),
            policy,
        });
    };
    if let Some(params) = target.pod_list_params(&workload)
        && let Err(error) = visit_all(&Api::namespaced(client.clone(), namespace), params, add_pod).await
    {
        notes.push(format_error_chain(&target.list_error(connection, error)));
    }
    let mut observation =
        Observation::list(client, Some(namespace), &ListParams::default()).await.unwrap_or_default();
    let is_selected = |listed: &SurveyedPod| pods.iter().any(|pod| pod.name == listed.name);
    observation.query_sidecars(client, is_selected, TIME_LIMIT).await;
    Ok(WorkloadExplanation {
        problems: observation.diagnose_pods(is_selected),
        context_flags: context_flags.to_owned(),
        kind,
        namespace: namespace.clone(),
        name: target.name.to_owned(),
        new_pod,
        notes,
        captured,
        pods,
    })
}

impl Printable for WorkloadExplanation {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} {}/{}", self.kind, self.namespace, self.name)?;
        if let Some(prediction) = &self.new_pod {
            writeln!(out, "  a new pod:  {prediction}")?;
        }
        for note in &self.notes {
            writeln!(out, "  note:       {note}")?;
        }
        if !self.captured.is_empty() {
            writeln!(
                out,
                "  captured:   {}",
                Vec::from_iter(self.captured.iter().map(String::as_str)).join(", ")
            )?;
        }
        for pod in self.pods.iter().take(MAX_LISTED_PODS) {
            writeln!(out, "  pod {}:  {}", pod.name, pod.decision)?;
        }
        if self.pods.len() > MAX_LISTED_PODS {
            writeln!(
                out,
                "  and {}",
                crds::pluralize(self.pods.len() - MAX_LISTED_PODS, "more pod", "more pods")
            )?;
        }
        write_problems(out, &self.problems, &self.context_flags)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response, StatusCode};
    use kube::{Client, client::Body};

    use super::*;

    #[tokio::test]
    async fn notes_failure_to_list_pods() {
        let server = tower::service_fn(|request: Request<Body>| {
            let (status, body) = if request.uri().path().ends_with("/deployments/web") {
                let template = json!({"metadata": {}, "spec": {"containers": [{"name": "app"}]}});
                let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
                (StatusCode::OK, json!({"metadata": {"name": "web"}, "spec": spec}))
            } else {
                (StatusCode::FORBIDDEN, json!({"status": "Failure", "reason": "Forbidden", "code": 403}))
            };
            let response = Response::builder().status(status).body(Body::from(body.to_string().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        let connection = Connection { client: Client::new(server, "shop"), namespace: "shop".to_owned() };
        let explanation =
            explain_workload(&connection, &Target::parse("deploy/web").unwrap(), "").await.unwrap();
        assert!(explanation.new_pod.is_some());
        let [note] = &explanation.notes[..] else { panic!("{:?}", explanation.notes) };
        assert!(note.starts_with("failed to list the pods of Deployment shop/web"), "{note}");
    }
}
