//! Explains the injection decision for a pod, and predicts the decision if the pod were recreated.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::Arc,
};

use crds::{
    names::{
        self, annotations,
        labels::{INJECT, INJECT_ENABLED},
    },
    pluralize,
};
use k8s_openapi::api::core::v1::{ContainerStatus, Namespace, Pod};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_diagnosis::{
    diagnosis::Problem,
    errors::format_error_chain,
    policy_source::{KubePolicySource, PolicySource},
    traffic::{MeshSurvey, SurveyedPod},
};
use operator_injection::{
    inject::{
        self, InjectRequest, InjectSettings, cluster::ClusterInfo, openshift::IdRanges, opt_in,
        uninject::without_sidecar,
    },
    prediction::{Outcome, Prediction, names as captured_names},
};
use serde::Serialize;
use serde_json::Value;
use top_view::{MetricsSource, Report};

use crate::{
    cluster::{
        applied_config::{POLICY_DELETED, fetch_applied_config},
        connection::Connection,
        listeners::ListenerSummary,
        observation::{Observation, TIME_LIMIT},
        pod_proxy::PodProxy,
        sidecar_state::SidecarState,
    },
    manifests::labels,
    output::Printable,
    prediction::{limits, services::ServiceLookup},
    problems::write_problems,
};

/// The result of `kubectl sidecar explain` for a pod.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodExplanation {
    kind: &'static str,
    namespace: String,
    name: String,
    decision: String,
    if_recreated: Prediction,
    notes: Vec<String>,
    sidecar: Option<SidecarDetails>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip)]
    context_flags: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SidecarDetails {
    policy: String,
    container: String,
    #[serde(flatten)]
    state: SidecarState,
    captured: Vec<String>,
    redirected: Vec<String>,
    not_captured: Vec<String>,
    listeners: Vec<ListenerSummary>,
    /// The counts since the sidecar started, by listener.
    cache_usage: BTreeMap<String, CacheUsage>,
}

#[derive(Serialize)]
struct CacheUsage {
    hits: u64,
    misses: u64,
}

pub(crate) async fn explain_pod(connection: &Connection, pod: &Pod, context_flags: &str) -> PodExplanation {
    let Connection { client, namespace } = connection;
    let name = pod.name_any();
    // The user may be allowed to read only this pod, and a finished pod is not listed.
    let mut observation =
        Observation::list(client, Some(namespace), &ListParams::default()).await.unwrap_or_default();
    if observation.survey.pods.iter().all(|listed| listed.name != name) {
        observation.survey.pods.push(SurveyedPod::new(pod.clone()));
    }
    observation.query_sidecars(client, |listed| listed.name == name, TIME_LIMIT).await;
    let mut notes = opt_in::ineffective_keys(&pod.metadata);
    let sidecar = inspect_sidecar(connection, pod, &observation.survey, &mut notes).await;
    let uninjected = without_sidecar(&serde_json::to_value(pod).unwrap_or(Value::Null));
    let if_recreated = predict_decision(client, namespace, &uninjected, &[]).await;
    if sidecar.is_none() && if_recreated.outcome == Outcome::Injected {
        notes.push("that decision is older than the policy or the opt-in: recreate the pod".to_owned());
    }
    PodExplanation {
        kind: "Pod",
        namespace: namespace.clone(),
        decision: recorded_decision(pod.annotations()),
        if_recreated,
        notes,
        sidecar,
        problems: observation.diagnose_pods(|listed| listed.name == name),
        context_flags: context_flags.to_owned(),
        name,
    }
}

/// Describes a pod's sidecar, if it has one. Adds to `notes` if its policy cannot be read.
async fn inspect_sidecar(
    connection: &Connection,
    pod: &Pod,
    survey: &MeshSurvey,
    notes: &mut Vec<String>,
) -> Option<SidecarDetails> {
    let Connection { client, namespace } = connection;
    let surveyed = survey.pods.iter().find(|listed| listed.name == pod.name_any())?;
    let policy = surveyed.policy_name.as_deref()?;
    let proxy = PodProxy::new(client, namespace, &pod.name_any());
    let applied = fetch_applied_config(client, namespace, policy).await;
    let applied = match &applied {
        Ok(applied) => applied.as_ref().ok_or(POLICY_DELETED),
        Err(error) => {
            notes.push(format!("failed to read policy {policy}: {}", format_error_chain(error)));
            Err("the policy could not be read")
        }
    };
    let captured = captured_names::pod_captured_hosts(pod);
    let listeners = applied.map(|applied| applied.listeners.clone()).unwrap_or_default();
    let has_cache = listeners.iter().any(|listener| listener.cache.is_some());
    Some(SidecarDetails {
        policy: policy.to_owned(),
        container: describe_sidecar_container(pod),
        state: SidecarState::fetch(client, survey, surveyed, applied).await,
        captured: captured.by_hosts_file,
        redirected: captured.by_redirect_rule,
        not_captured: captured_names::bypassed_hostnames(pod),
        listeners,
        cache_usage: if has_cache { fetch_cache_usage(&proxy).await } else { BTreeMap::new() },
    })
}

async fn fetch_cache_usage(proxy: &PodProxy) -> BTreeMap<String, CacheUsage> {
    let report = proxy.scrape().await.ok().and_then(|metrics| Report::from_metrics(&metrics).ok());
    let usage = report.into_iter().flat_map(|report| report.listeners).filter_map(|listener| {
        let cache = listener.cache?;
        Some((listener.name, CacheUsage { hits: cache.hits.total, misses: cache.misses.total }))
    });
    usage.collect()
}

impl Printable for PodExplanation {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "pod {}/{}: {}", self.namespace, self.name, self.decision)?;
        writeln!(out, "  if recreated:   {}", self.if_recreated)?;
        for note in &self.notes {
            writeln!(out, "  note:           {note}")?;
        }
        self.sidecar.iter().try_for_each(|sidecar| sidecar.write_text(out))?;
        write_problems(out, &self.problems, &self.context_flags)
    }
}

impl SidecarDetails {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let state = &self.state;
        writeln!(out, "  container:      {}", self.container)?;
        let generation = state.generation.map(|number| format!(", generation {number}")).unwrap_or_default();
        writeln!(out, "  configuration:  {}{generation}", state.configuration)?;
        if let Some(mesh) = &state.mesh {
            writeln!(out, "  mesh:           {mesh}")?;
            mesh.plaintext.iter().flatten().try_for_each(|call| writeln!(out, "  plaintext:      {call}"))?;
            mesh.rejected.iter().try_for_each(|call| writeln!(out, "  rejected:       {call}"))?;
        }
        for listener in &self.listeners {
            writeln!(out, "  listener:       {listener}")?;
            let Some(cache) = &listener.cache else { continue };
            let usage = self.cache_usage.get(&listener.name).map(|CacheUsage { hits, misses }| {
                format!("; {}, {}", pluralize(hits, "hit", "hits"), pluralize(misses, "miss", "misses"))
            });
            writeln!(out, "    cache:        {cache}{}", usage.unwrap_or_default())?;
        }
        if !self.captured.is_empty() {
            writeln!(out, "  captured:       {}", self.captured.join(", "))?;
        }
        if !self.redirected.is_empty() {
            writeln!(out, "  redirected:     {}", self.redirected.join(", "))?;
        }
        for bypassed in &self.not_captured {
            writeln!(out, "  not captured:   {bypassed}")?;
        }
        for listener in state.unhealthy_listeners.iter().flatten() {
            writeln!(out, "  backends:       {listener}")?;
        }
        state.degraded.iter().try_for_each(|problem| writeln!(out, "  degraded:       {problem}"))
    }
}

/// Describes the injection decision recorded in a pod's annotations.
pub(crate) fn recorded_decision(annotations: &BTreeMap<String, String>) -> String {
    match (annotations.get(annotations::INJECTION_DECISION), annotations.get(annotations::INJECT)) {
        (Some(decision), _) => decision.clone(),
        (None, Some(value)) => format!("annotated {}: {value:?}, but has no sidecar", annotations::INJECT),
        (None, None) => format!("not annotated {}", annotations::INJECT),
    }
}

/// Describes what the webhook would do now with an uninjected pod. `claims` are the volumes that it gets from
/// claim templates.
pub(crate) async fn predict_decision(
    client: &Client,
    namespace: &str,
    pod: &Value,
    claims: &[&str],
) -> Prediction {
    let policies = KubePolicySource { client: client.clone(), index: Arc::default() };
    let policies = match policies.fetch_policies(namespace).await {
        Ok(policies) => policies,
        Err(error) => return Prediction::unknown(format_error_chain(&error)),
    };
    let object = Api::<Namespace>::all(client.clone()).get_metadata(namespace).await.unwrap_or_default();
    let namespace_opt_in = object.labels().get(INJECT).is_some_and(|value| value == INJECT_ENABLED);
    let mut services = ServiceLookup::default();
    services.load_services_from_cluster(client, &[namespace], policies.iter().map(|policy| &**policy)).await;
    let mut cluster = ClusterInfo::default();
    cluster.set_id_ranges(namespace, IdRanges::from_annotations(object.annotations()));
    // Quotas and LimitRanges that the user cannot list are treated as absent.
    limits::load_limits_from_cluster(&mut cluster, client, Some(namespace)).await;
    let request = InjectRequest {
        pod,
        namespace,
        claim_templates: claims,
        namespace_opted_in: namespace_opt_in,
        uid: "",
        services: &services,
    };
    let node_agent = crate::cluster::node_agent::is_installed(client).await;
    let settings = InjectSettings { node_agent, ..InjectSettings::new("", "") };
    let mut decision = inject::inject(&request, &policies, cluster.platform_for_pod(&request), &settings);
    if namespace_opt_in {
        decision = decision.skip_instead_of_deny_for_namespace_opt_in(pod);
    }
    let mut prediction = Prediction::from_decision(decision);
    if prediction.outcome == Outcome::Skipped {
        let hints = labels::ineffective_labels(&object.metadata).into_iter();
        prediction.warnings = hints.map(|hint| format!("on the namespace, {hint}")).collect();
    }
    prediction
}

fn describe_sidecar_container(pod: &Pod) -> String {
    let status = pod.status.as_ref();
    let statuses = [
        status.and_then(|status| status.init_container_statuses.as_ref()),
        status.and_then(|status| status.container_statuses.as_ref()),
    ];
    let mut statuses = statuses.into_iter().flatten().flatten();
    let Some(status) = statuses.find(|status| status.name == names::SIDECAR_CONTAINER) else {
        return "not started".to_owned();
    };
    let ready = if status.ready { "ready" } else { "not ready" };
    format!(
        "{}, {ready}, {}, {}",
        describe_container_state(status),
        pluralize(status.restart_count, "restart", "restarts"),
        status.image
    )
}

fn describe_container_state(status: &ContainerStatus) -> String {
    let Some(state) = &status.state else { return "unknown".to_owned() };
    let reason_suffix =
        |reason: Option<&String>| reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    match (&state.running, &state.waiting, &state.terminated) {
        (Some(_), _, _) => "running".to_owned(),
        (_, Some(waiting), _) => format!("waiting{}", reason_suffix(waiting.reason.as_ref())),
        (_, _, Some(terminated)) => format!("terminated{}", reason_suffix(terminated.reason.as_ref())),
        _ => "unknown".to_owned(),
    }
}
