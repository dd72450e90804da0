//! Gives `kubectl apply` and `kubectl delete` the predicted effects of a policy as warnings. It never rejects one.
//!
//! The operator may not read workloads, so the newest pod of each stands in for its template. Clients are not
//! authenticated, so the work per request is bounded, and a prediction never runs on a thread that admits pods.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crds::{
    names::annotations::INJECT,
    settings::{MAX_ITEMS_PER_MESH_RULE, MAX_MESH_RULES, MeshAccess},
};
use futures::future::join_all;
use operator_diagnosis::diagnosis::format_names;
use operator_injection::{
    index::{Index, ObjectKey},
    inject::mesh_warnings::mesh_warnings,
    prediction::{Effect, Environment, Finding, Forecast, Workload, controller_of, predict},
};
use serde_json::Value;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use super::{
    WebhookState,
    policy_edit::{PolicyEdit, affected_workloads},
    review::AdmissionRequest,
};

/// Must be below the 2 s for which the API server waits.
const PREDICTION_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of pods that are fetched for one prediction.
const MAX_WORKLOADS: usize = 20;
/// Maximum size of a predicted policy's spec, as JSON.
const MAX_SPEC_BYTES: usize = 128 << 10;
/// The API server cuts the warnings short if they exceed 4 KiB in total.
const MAX_WARNINGS: usize = 12;
const RUN_CHECK: &str = "run `kubectl sidecar check -f` on the policy";

pub(super) async fn warnings_for_policy(
    state: &WebhookState,
    permits: &Arc<Semaphore>,
    admission: &AdmissionRequest,
) -> Vec<String> {
    let Some(edit) = PolicyEdit::parse(admission) else { return Vec::new() };
    let index = state.policies.index();
    let mesh = describe_mesh(&edit, index.map(Arc::as_ref));
    let spec = &admission.object["spec"];
    let Some(index) = index.filter(|_| *spec != admission.old_object["spec"]) else { return mesh };
    let prediction = timeout(PREDICTION_TIMEOUT, predict_edit(state, permits, Arc::clone(index), edit));
    let predicted =
        if spec.to_string().len() <= MAX_SPEC_BYTES { prediction.await.ok().flatten() } else { None };
    let unknown = || vec![format!("the operator could not predict the effects in time: {RUN_CHECK}")];
    [predicted.unwrap_or_else(unknown), mesh].concat()
}

fn describe_mesh(edit: &PolicyEdit, index: Option<&Index>) -> Vec<String> {
    let policy = &edit.policy;
    if edit.is_deletion || !policy.spec.mesh.as_ref().is_some_and(|mesh| is_within_limits(&mesh.access)) {
        return Vec::new();
    }
    let namespaces = index.map(|index| index.mesh_namespaces_for(policy, edit.selected_namespaces(index)));
    mesh_warnings(policy, &namespaces.unwrap_or_default()).iter().map(ToString::to_string).collect()
}

/// Repeats the schema's limits, because comparing rules takes quadratic time.
fn is_within_limits(access: &MeshAccess) -> bool {
    let allow = access.allow.iter().flat_map(|rule| {
        [rule.to.len(), rule.from.len(), rule.networks.len(), rule.ports.len(), rule.requests.len()]
    });
    let open = access.open.iter().flat_map(|rule| [rule.to.len(), rule.ports.len()]);
    access.allow.len().max(access.open.len()) <= MAX_MESH_RULES as usize
        && allow.chain(open).all(|length| length <= MAX_ITEMS_PER_MESH_RULE as usize)
}

/// Runs the prediction. The blocking tasks hold the permit, because they outlive a timeout.
async fn predict_edit(
    state: &WebhookState,
    permits: &Arc<Semaphore>,
    index: Arc<Index>,
    edit: PolicyEdit,
) -> Option<Vec<String>> {
    let permit = Arc::clone(permits).acquire_owned().await.ok()?;
    let find_workloads = spawn_blocking(move || {
        let namespaces = edit.namespaces(&index);
        let change = edit.into_change(&index, &namespaces);
        (affected_workloads(&index, &change, &namespaces), change, namespaces, index, permit)
    });
    let (affected, change, namespaces, index, permit) = find_workloads.await.ok()?;
    let total = affected.len();
    let fetches = affected.into_iter().take(MAX_WORKLOADS).map(|workload| fetch_template(state, workload));
    let workloads: Vec<Workload> = join_all(fetches).await.into_iter().flatten().collect();
    let cluster = state.cluster.load_full();
    let settings = Arc::clone(&state.settings);
    let run = spawn_blocking(move || {
        let _permit = permit;
        let environment = Environment {
            services: &*index,
            index: &index,
            cluster: &cluster,
            settings: &settings,
            namespaces: &namespaces,
            has_cluster: true,
            has_all_policies: true,
        };
        let mut warnings =
            to_warnings(predict(&change, &workloads, &environment), &workloads, namespaces.len() > 1);
        if workloads.len() < total {
            warnings.push(format!("only {} of {total} workloads were checked: {RUN_CHECK}", workloads.len()));
        }
        warnings
    });
    run.await.ok()
}

async fn fetch_template(state: &WebhookState, workload: Workload) -> Option<Workload> {
    let mut pod = state.policies.fetch_pod(&ObjectKey::new(&workload.namespace, &workload.name)).await?;
    // No field manager owns the annotation that the webhook gives a pod whose namespace opts in.
    let field = format!("f:{INJECT}");
    let is_owner = |entry: &Value| entry["fieldsV1"]["f:metadata"]["f:annotations"].get(&field).is_some();
    if pod["metadata"]["managedFields"].as_array().is_some_and(|entries| !entries.iter().any(is_owner)) {
        pod["metadata"]["annotations"].as_object_mut()?.remove(INJECT);
    }
    let (kind, name) = controller_of(&pod);
    Some(Workload { kind: kind.to_owned(), name: name.to_owned(), template: pod, ..workload })
}

/// Lists the findings that need attention, with the most severe first, and each once for all of its workloads.
fn to_warnings(forecast: Forecast, workloads: &[Workload], has_several_namespaces: bool) -> Vec<String> {
    let needs_attention = |finding: &Finding| finding.effect <= Effect::Restart;
    let mut subjects = BTreeMap::<(Effect, String), Vec<String>>::new();
    for finding in forecast.policies.into_iter().flatten().filter(needs_attention) {
        // A first installation may create the Services after the policy.
        if finding.effect != Effect::MissingReference || !workloads.is_empty() {
            subjects.entry((finding.effect, finding.to_string())).or_default();
        }
    }
    for (Workload { namespace, kind, name, .. }, findings) in workloads.iter().zip(forecast.workloads) {
        let place = if has_several_namespaces { format!("{namespace}/") } else { String::new() };
        for finding in findings.into_iter().filter(needs_attention) {
            subjects
                .entry((finding.effect, finding.to_string()))
                .or_default()
                .push(format!("{kind} {place}{name}"));
        }
    }
    let describe = |((_, text), names): ((Effect, String), Vec<String>)| match format_names(names) {
        Some(names) => format!("{names}: {text}"),
        None => text,
    };
    let mut warnings: Vec<String> = subjects.into_iter().map(describe).collect();
    if warnings.len() > MAX_WARNINGS {
        let omitted = warnings.split_off(MAX_WARNINGS);
        warnings.push(format!("and {} more: {RUN_CHECK}", omitted.len()));
    }
    warnings
}
