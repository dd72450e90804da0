//! Explains one pod: what became of it, and what a new one would get.

use std::{collections::BTreeMap, io::Write, sync::Arc};

use crds::names::{
    self, annotations,
    labels::{ENABLED, INJECT},
};
use k8s_openapi::api::core::v1::{ContainerStatus, Namespace, Pod};
use kube::{Api, Client, ResourceExt};
use serde_json::Value;

use super::{
    labels, limits, names as captured_names,
    services::ServiceLookup,
    status::{self, StatusError},
};
use crate::{
    index::Policies,
    inject::{self, Decision, Request, Settings, cluster::Cluster, undo::without_sidecar},
    sidecars::SidecarReport,
    webhook::PolicySource,
};

pub(super) async fn explain(
    client: &Client,
    namespace: &str,
    name: &str,
    mut out: impl Write,
) -> Result<(), StatusError> {
    let failed = |source| StatusError::Api { namespace: namespace.to_owned(), source };
    let pod = Api::<Pod>::namespaced(client.clone(), namespace).get(name).await.map_err(failed)?;
    writeln!(out, "pod {namespace}/{name}: {}", decided(pod.annotations()))?;
    let bare = without_sidecar(&serde_json::to_value(&pod).unwrap_or(Value::Null));
    writeln!(out, "  a new one now:  {}", now(client, namespace, &bare, &[]).await)?;
    let Some(policy) = pod.annotations().get(annotations::INJECTED_POLICY) else { return Ok(()) };
    writeln!(out, "  its container:  {}", container(&pod))?;
    let (configuration, report) = status::of_pod(client, namespace, name, policy).await.map_err(failed)?;
    let generation = report.as_ref().and_then(SidecarReport::generation);
    let of = generation.map(|generation| format!(", of generation {generation}")).unwrap_or_default();
    writeln!(out, "  configuration:  {configuration}{of}")?;
    let captured = captured_names::captured(&pod);
    if !captured.by_hosts_file.is_empty() {
        writeln!(out, "  leads to it:    {}", captured.by_hosts_file.join(", "))?;
    }
    if !captured.redirected.is_empty() {
        writeln!(out, "  redirected:     {}", captured.redirected.join(", "))?;
    }
    for left_out in captured_names::left_out(&pod) {
        writeln!(out, "  left out:       {left_out}")?;
    }
    if let Some(remark) = report.as_ref().and_then(SidecarReport::remark) {
        writeln!(out, "  it does without: {}", remark.text)?;
    }
    Ok(())
}

/// What became of a pod with these annotations.
pub(super) fn decided(annotations: &BTreeMap<String, String>) -> String {
    match (annotations.get(annotations::DECISION), annotations.get(annotations::INJECT)) {
        (Some(decision), _) => decision.clone(),
        (None, Some(value)) => format!("annotated {}: {value:?}, and without a sidecar", annotations::INJECT),
        (None, None) => format!("not annotated {}", annotations::INJECT),
    }
}

/// What the webhook would do with a pod that has no sidecar yet. `claims`: volumes that it gets in addition to its own.
pub(super) async fn now(client: &Client, namespace: &str, pod: &Value, claims: &[&str]) -> String {
    let policies = Policies { client: client.clone(), index: Arc::default() };
    let policies = match policies.live(namespace).await {
        Ok(policies) => policies,
        Err(error) => return format!("unknown, for {error} ({})", error.source),
    };
    let found = Api::<Namespace>::all(client.clone()).get_metadata(namespace).await;
    let found = found.map(|namespace| namespace.metadata).unwrap_or_default();
    let by_namespace = found.labels.iter().flatten().any(|(key, value)| key == INJECT && value == ENABLED);
    let mut services = ServiceLookup::default();
    services.add_cluster(client, &[namespace], policies.iter().map(|policy| &**policy)).await;
    let mut cluster = Cluster::default();
    // What its user may not see is taken for none.
    limits::add_live(&mut cluster, client, namespace).await;
    let request = Request { pod, namespace, claims, by_namespace, uid: "", services: &services };
    let mut decision =
        inject::inject(&request, &policies, cluster.platform(&request), &Settings::new("", ""));
    if by_namespace {
        decision = decision.for_namespace(pod);
    }
    match decision {
        Decision::Inject { policy, generation, warnings, .. } => {
            let warnings = warnings.iter().map(|warning| format!("; {warning}")).collect::<String>();
            format!("{}{warnings}", inject::in_words(&policy, generation))
        }
        Decision::Skip { reason, .. } => {
            let near =
                labels::near_misses(&found).into_iter().map(|near| format!("; of the namespace, {near}"));
            format!("without a sidecar: {reason}{}", near.collect::<String>())
        }
        Decision::Deny { error } => format!("denied: {error}"),
    }
}

fn container(pod: &Pod) -> String {
    let status = pod.status.as_ref();
    let all = [
        status.and_then(|status| status.init_container_statuses.as_ref()),
        status.and_then(|status| status.container_statuses.as_ref()),
    ];
    let mut all = all.into_iter().flatten().flatten();
    let Some(status) = all.find(|status| status.name == names::CONTAINER) else {
        return "not started".to_owned();
    };
    let ready = if status.ready { "ready" } else { "not ready" };
    format!("{}, {ready}, {} restarts, {}", state(status), status.restart_count, status.image)
}

fn state(status: &ContainerStatus) -> String {
    let Some(state) = &status.state else { return "unknown".to_owned() };
    let because = |reason: Option<&String>| reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    match (&state.running, &state.waiting, &state.terminated) {
        (Some(_), _, _) => "running".to_owned(),
        (_, Some(waiting), _) => format!("waiting{}", because(waiting.reason.as_ref())),
        (_, _, Some(terminated)) => format!("ended{}", because(terminated.reason.as_ref())),
        _ => "unknown".to_owned(),
    }
}
