//! Finds the workloads whose pods get no sidecar, although somebody asked for one.

use std::collections::{BTreeMap, BTreeSet};

use crds::names::annotations::{INJECT, POLICY};
use k8s_openapi::{api::core::v1::Event, jiff::Timestamp};
use kube::{
    Api, Client, ResourceExt, Result,
    api::{ApiResource, DynamicObject, GroupVersionKind, ListParams},
};
use operator_diagnosis::{
    diagnosis::{EVENT_REPORTER, PastProblem, Problem, WorkloadFault, past_problems},
    listing::{list_all, scoped_api, visit_all},
    traffic::{MeshSurvey, Peer},
};
use operator_injection::sidecar_report::{sanitize, sanitize_within};

use crate::manifests::values::string_map;

/// The group and kind of each controller, and its prefix in a workload's name.
const CONTROLLERS: [(&str, &str, &str); 5] = [
    ("apps", "Deployment", "deploy"),
    ("apps", "ReplicaSet", "rs"),
    ("apps", "StatefulSet", "sts"),
    ("apps", "DaemonSet", "ds"),
    ("batch", "Job", "job"),
];
/// The API server's message names our webhook, our admission policy or our container.
const REJECTION_MARKERS: [&str; 3] =
    ["inject.sidecar.io", "ValidatingAdmissionPolicy 'sidecar", "for: sidecar"];
const MAX_REJECTED_WORKLOADS: usize = 20;
/// The webhook's messages end with their remedies, which must not be cut off.
const MAX_REJECTION_CHARS: usize = 1000;

/// Returns a workload as problems name it, such as `deploy/web`.
pub(crate) fn to_peer(namespace: &str, kind: &str, name: &str) -> Peer {
    let known = CONTROLLERS.into_iter().find(|controller| controller.1 == kind);
    let prefix = known.map_or_else(|| kind.to_ascii_lowercase(), |(.., prefix)| prefix.to_owned());
    Peer { namespace: namespace.to_owned(), name: sanitize(&format!("{prefix}/{name}")), account: None }
}

pub(crate) fn controller_api(
    client: &Client,
    namespace: Option<&str>,
    group: &str,
    kind: &str,
) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

pub(super) async fn find_annotated(
    client: &Client,
    namespace: Option<&str>,
    survey: &MeshSurvey,
    params: &ListParams,
) -> Result<Vec<WorkloadFault>> {
    let mut without_sidecar = BTreeMap::new();
    for pod in &survey.pods {
        if pod.policy_name.is_none() && !(pod.is_opted_in || pod.is_opted_out || pod.state.is_terminating) {
            without_sidecar.insert((pod.namespace(), pod.workload.name.as_str()), &pod.workload);
        }
    }
    // A workload that is rolling out its fix has both kinds of pod.
    for pod in survey.pods.iter().filter(|pod| pod.policy_name.is_some()) {
        without_sidecar.remove(&(pod.namespace(), pod.workload.name.as_str()));
    }
    let prefixes: BTreeSet<_> =
        without_sidecar.keys().filter_map(|(_, name)| name.split('/').next()).collect();
    let mut faults = Vec::new();
    for (group, kind, prefix) in CONTROLLERS {
        if !prefixes.contains(prefix) {
            continue;
        }
        for object in controller_api(client, namespace, group, kind).list_metadata(params).await? {
            let value = object.annotations().get(INJECT).or(object.labels().get(INJECT));
            let (namespace, name) =
                (object.namespace().unwrap_or_default(), format!("{prefix}/{}", object.name_any()));
            if value.is_some_and(|value| ["true", "enabled"].contains(&value.as_str()))
                && let Some(workload) = without_sidecar.get(&(namespace.as_str(), name.as_str()))
            {
                faults.push(WorkloadFault::Annotated(Peer::clone(workload)));
            }
        }
    }
    Ok(faults)
}

/// Finds the workloads that are scaled to zero behind the Services without pods, as far as the user may list them.
pub(crate) async fn find_idle(client: &Client, namespace: &str, survey: &MeshSurvey) -> Vec<(String, Peer)> {
    let mut services: Vec<_> = survey.services_in(namespace).collect();
    services.retain(|(name, info)| !info.selector.is_empty() && survey.service_pods(name).is_empty());
    let mut idle = Vec::new();
    for kind in ["Deployment", "StatefulSet"].into_iter().filter(|_| !services.is_empty()) {
        let add = |object: DynamicObject| {
            let labels = string_map(&object.data["spec"]["template"]["metadata"]["labels"]);
            let selecting = services.iter().filter(|(_, info)| info.selects(&labels));
            idle.extend(
                selecting.map(|(name, _)| ((*name).to_owned(), to_peer(namespace, kind, &object.name_any()))),
            );
        };
        _ = visit_all(
            &controller_api(client, Some(namespace), "apps", kind),
            ListParams::default().match_any(),
            add,
        )
        .await;
    }
    idle
}

/// Returns the namespace and name of each policy that a pod template names, including the earlier revisions of
/// Deployments. A kind that the user may not list is left out.
pub(super) async fn find_pinned(client: &Client, namespace: Option<&str>) -> BTreeSet<(String, String)> {
    let mut pinned = BTreeSet::new();
    for (group, kind) in
        CONTROLLERS.map(|(group, kind, _)| (group, kind)).into_iter().chain([("batch", "CronJob")])
    {
        let add = |object: DynamicObject| {
            let owner = object.data["spec"].get("jobTemplate").unwrap_or(&object.data);
            let policy = owner["spec"]["template"]["metadata"]["annotations"][POLICY].as_str();
            pinned.extend(object.namespace().zip(policy.map(str::to_owned)));
        };
        _ = visit_all(&controller_api(client, namespace, group, kind), ListParams::default(), add).await;
    }
    pinned
}

/// Lists the problems of the last hour that are not among the `current` ones.
pub(crate) async fn list_past_problems(
    client: &Client,
    namespace: Option<&str>,
    current: &[Problem],
) -> Result<Vec<PastProblem>> {
    let events = list_events(client, namespace, &format!("reportingComponent={EVENT_REPORTER}")).await?;
    Ok(past_problems(events, current, Timestamp::now()))
}

/// Lists the events that have these fields, oldest first.
pub(super) async fn list_events(
    client: &Client,
    namespace: Option<&str>,
    fields: &str,
) -> Result<Vec<Event>> {
    let params = ListParams::default().fields(fields);
    let mut events = list_all(&scoped_api::<Event>(client, namespace), &params).await?;
    events.sort_by_key(|event| event.last_timestamp.clone());
    Ok(events)
}

/// Finds the controllers that we kept from creating a pod, and that still lack one.
pub(super) async fn find_rejected(client: &Client, namespace: Option<&str>) -> Result<Vec<WorkloadFault>> {
    let mut messages = BTreeMap::new();
    for Event { involved_object: object, message, .. } in
        list_events(client, namespace, "reason=FailedCreate").await?
    {
        messages.insert((object.namespace, object.kind, object.name), message.unwrap_or_default());
    }
    messages.retain(|_, message| REJECTION_MARKERS.iter().any(|marker| message.contains(marker)));
    let mut faults = BTreeMap::new();
    for (key, message) in messages.into_iter().take(MAX_REJECTED_WORKLOADS) {
        let (Some(namespace), Some(kind), Some(name)) = key else { continue };
        let Some((group, _, prefix)) = CONTROLLERS.into_iter().find(|controller| controller.1 == kind) else {
            continue;
        };
        let object = controller_api(client, Some(&namespace), group, &kind).get_opt(&name).await?;
        let Some(object) = object.filter(lacks_pods) else { continue };
        let deployment = object.owner_references().iter().find(|owner| owner.kind == "Deployment");
        let name =
            deployment.map_or_else(|| format!("{prefix}/{name}"), |owner| format!("deploy/{}", owner.name));
        let reason =
            message.split_once("denied the request: ").map_or(message.as_str(), |(_, reason)| reason);
        faults.insert(Peer { namespace, name, account: None }, sanitize_within(reason, MAX_REJECTION_CHARS));
    }
    Ok(faults.into_iter().map(|(workload, message)| WorkloadFault::Rejected(workload, message)).collect())
}

fn lacks_pods(controller: &DynamicObject) -> bool {
    let (spec, status) = (&controller.data["spec"], &controller.data["status"]);
    let count = |value: &serde_json::Value| value.as_u64().unwrap_or_default();
    let is_job_waiting = spec.get("backoffLimit").is_some() && status.get("conditions").is_none();
    count(&spec["replicas"]) > count(&status["replicas"])
        || count(&status["desiredNumberScheduled"]) > count(&status["currentNumberScheduled"])
        || is_job_waiting && count(&status["active"]) == 0
}
