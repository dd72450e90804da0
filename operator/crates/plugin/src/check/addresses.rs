//! Holds the addresses that the manifests show a workload to call against its sidecar and the mesh's rules.
//! Like `suggest`, it names a setting, but never prints its value.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    names::annotations::INJECT,
    policy::{CapturedName, SidecarPolicy},
};
use kube::{Client, ResourceExt};
use operator_diagnosis::traffic::MeshSurvey;
use operator_injection::prediction::{Effect, Finding, Forecast, Workload, WorkloadSource};

use super::mesh::{Manifests, survey_proposed};
use crate::{
    addresses::{
        Address, Addresses,
        environment::{Environment, fetch_config_maps, find_config_maps},
    },
    manifests::{documents::all_objects, templates::containers, values::items},
    prediction::inputs::PredictionInputs,
};

/// Adds the findings for the workloads in the files.
pub(super) async fn check_addresses(
    inputs: &PredictionInputs,
    forecast: &mut Forecast,
    manifests: Manifests<'_>,
    client: Option<&Client>,
) {
    let mut config_maps = find_config_maps(all_objects(manifests.documents), manifests.default_namespace);
    let mut surveys = BTreeMap::new();
    let mut policies = BTreeMap::new();
    for (index, workload) in inputs.workloads.iter().enumerate() {
        let Workload { namespace, template, .. } = workload;
        let policy = forecast.pods[index].as_ref().map(|pod| &*pod.policy);
        let has_unknown_sidecar = policy.is_none() && template["metadata"]["annotations"][INJECT] == "true";
        if workload.source != WorkloadSource::Files || has_unknown_sidecar {
            continue;
        }
        if let Some(client) = client {
            fetch_config_maps(client, template, namespace, &mut config_maps).await;
        }
        let Addresses { remote, loopback, .. } =
            Addresses::find(&Environment::new(template, namespace, &config_maps));
        let effective = || inputs.change.after.effective(namespace, inputs.namespaces.get(namespace));
        let all = policies.entry(namespace).or_insert_with(effective);
        let mut found: Vec<_> =
            loopback.iter().filter_map(|address| check_loopback(address, workload, policy, all)).collect();

        let listeners = policy.into_iter().flat_map(captured_addresses).map(|address| (address, true));
        let mut calls = BTreeMap::new();
        for (address, is_listener) in remote.into_iter().map(|address| (address, false)).chain(listeners) {
            let Some((owner, name)) = address.service_name(namespace) else { continue };
            if !surveys.contains_key(&owner) {
                surveys.insert(owner.clone(), survey_proposed(inputs, &owner, manifests, client).await);
            }
            let service = format!("{owner}/{name}");
            let Some(denial) = check_rules(&address, &service, workload, policy, &surveys[&owner]) else {
                continue;
            };
            // A policy gives its listeners to workloads that never use them, and a running one shows its real calls.
            let pods = surveys.get(namespace).into_iter().flat_map(|survey| &survey.pods);
            let users = pods.filter(|pod| pod.policy_name == policy.map(ResourceExt::name_any));
            let is_doubtful = is_listener && users.count() != 1 || !workload.running.is_empty();
            let effect = if is_doubtful { Effect::Warning } else { Effect::Outage };
            calls.entry((owner, name)).or_insert(Finding { effect, ..denial });
        }
        found.extend(calls.into_values());
        forecast.workloads[index].extend(found);
    }
}

/// Reports a call to a port that one of `all` policies serves on loopback, but nothing in this pod does.
fn check_loopback(
    address: &Address,
    workload: &Workload,
    policy: Option<&SidecarPolicy>,
    all: &[Arc<SidecarPolicy>],
) -> Option<Finding> {
    let port = address.likely_ports().next()?;
    let describe_server = |policy: &SidecarPolicy| {
        let listener =
            policy.spec.listeners().find(|listener| !listener.is_captured && listener.port == port);
        let store = policy.spec.kv.iter().find(|store| store.uses_port(port)).map(|_| "the store".to_owned());
        let part = store.or(listener.map(|listener| format!("listener {}", listener.name)))?;
        Some(format!("{part} of policy {}", policy.name_any()))
    };
    let mut declared = containers(&workload.template).flat_map(|container| items(&container["ports"]));
    if policy.and_then(describe_server).is_some()
        || declared.any(|declared| declared["containerPort"] == port)
    {
        return None;
    }
    let server = all.iter().find_map(|policy| describe_server(policy))?;
    let lack = if policy.is_some() { "a policy without it" } else { "no sidecar" };
    let message = format!(
        "{} names {server} at port {port}, but these pods get {lack}, so those calls would be refused",
        address.source
    );
    // Another container may serve the port without declaring it.
    let effect = if containers(&workload.template).count() == 1 { Effect::Outage } else { Effect::Warning };
    Some(
        Finding::new(effect, message)
            .with_fix("give them that policy, remove the setting, or declare the port if the pod serves it"),
    )
}

fn captured_addresses(policy: &SidecarPolicy) -> impl Iterator<Item = Address> {
    policy.spec.capturing_listeners().filter_map(|listener| {
        let CapturedName::Service(service) = listener.name else { return None };
        Some(Address {
            source: format!("listener {}", listener.listener),
            host: service
                .namespace
                .iter()
                .fold(service.name.clone(), |name, owner| format!("{name}.{owner}")),
            port: service.port.number(),
            ..Address::default()
        })
    })
}

/// Reports a call that every pod of `service` would reject.
fn check_rules(
    address: &Address,
    service: &str,
    workload: &Workload,
    policy: Option<&SidecarPolicy>,
    survey: &MeshSurvey,
) -> Option<Finding> {
    let port = address.find_port(survey.services.get(service)?)?;
    let account = workload.template["spec"]["serviceAccountName"].as_str().unwrap_or("default");
    let caller =
        policy.and_then(|policy| policy.spec.mesh.as_ref()).map(|_| (workload.namespace.as_str(), account));
    let callees = survey.service_pods(service);
    let callee = callees.first()?.account_name();
    if !callees.iter().all(|pod| pod.target_port(port).is_some_and(|port| pod.rejects(caller, port))) {
        return None;
    }
    let fix = match caller {
        Some((namespace, _)) => {
            format!("add `{{to: [{callee}], from: [{namespace}/{account}]}}` to mesh.allow")
        }
        None => "mesh these pods, or add the port to mesh.open".to_owned(),
    };
    let message = format!(
        "{} names Service {service}:{}, whose mesh would deny these pods",
        address.source, port.number
    );
    Some(Finding::new(Effect::Outage, message).with_fix(fix))
}
