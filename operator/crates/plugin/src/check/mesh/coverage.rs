//! Reports where a namespace's mesh does less, or admits more, than its users may expect.

use std::net::IpAddr;

use crds::{mesh::MeshCapture, settings::MeshDefault};
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod, describe_protocol_conflicts};

use super::pods::{format_workloads, group_by_problem};
use crate::{
    finding::{Finding, Severity},
    output::format_names,
};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Checks the meshed `pods` of a namespace.
pub(super) fn check_coverage(survey: &MeshSurvey, namespace: &str, pods: &[&SurveyedPod]) -> Vec<Finding> {
    let conflicts =
        group_by_problem(pods, |pod| describe_protocol_conflicts(survey.pod_services(pod), &pod.port_names));
    let notes = conflicts
        .map(|(text, _)| text)
        .chain(describe_lost_address(pods))
        .chain(describe_unknown_zone(survey, namespace, pods));
    let notes = notes.map(Finding::note);
    notes.chain(check_networks(survey, namespace, pods)).chain(check_unrestricted_accounts(pods)).collect()
}

fn describe_lost_address(pods: &[&SurveyedPod]) -> Option<String> {
    let affected = pods.iter().filter(|pod| pod.mesh.capture != Some(MeshCapture::Transparent));
    Some(format!(
        "in {}, meshed calls seem to come from the pod's own address, so a rule that trusts it, such as \
         PostgreSQL's samehost, admits every meshed caller: remove such rules, or recreate the pods with \
         capture: Redirect, which needs NET_ADMIN or the node agent",
        format_workloads(affected.map(|pod| &pod.workload.name))?
    ))
}

fn describe_unknown_zone(survey: &MeshSurvey, namespace: &str, pods: &[&SurveyedPod]) -> Option<String> {
    let services =
        survey.zonal_services.iter().filter_map(|name| name.strip_prefix(namespace)?.strip_prefix('/'));
    // Kubernetes adds the label when it schedules a pod.
    let callers = pods.iter().filter(|pod| !pod.ips.is_empty() && !pod.labels.contains_key(ZONE_LABEL));
    Some(format!(
        "calls from {} ignore the zone preference of Service {}, because the pods have no label {ZONE_LABEL}: \
         set it in per-zone pod templates, or use Kubernetes 1.35 or newer, which copies it from the node",
        format_workloads(callers.map(|pod| &pod.workload.name))?,
        format_names(services)?
    ))
}

/// Reports the addresses that some pod's kernel rules do not redirect, other than those that it skips.
fn check_networks(survey: &MeshSurvey, namespace: &str, pods: &[&SurveyedPod]) -> Option<Finding> {
    let running = pods.iter().filter(|pod| !pod.ips.is_empty());
    let callers = running.map(|pod| &pod.mesh).filter(|mesh| mesh.capture == Some(MeshCapture::Transparent));
    let mut callers: Vec<_> = callers.collect();
    callers.dedup();
    let is_outside = |ip: &&IpAddr| {
        callers.iter().any(|mesh| {
            !mesh.redirects_to(**ip) && !mesh.skip_networks.iter().any(|network| network.contains(**ip))
        })
    };
    let services = survey.services_in(namespace).filter(|(_, info)| !info.selector.is_empty());
    let services = services.map(|(name, info)| ("Service", name, &info.cluster_ips));
    let all = services.chain(pods.iter().map(|pod| ("pod", pod.name.as_str(), &pod.ips)));
    let outside =
        all.filter_map(|(kind, name, ips)| Some(format!("{kind} {name} ({})", ips.iter().find(is_outside)?)));
    let text = format!(
        "calls to {} are outside the cluster networks, so they are plaintext, which Strict mode rejects: add \
         the range to the chart value clusterNetworks, and restart the meshed pods",
        format_names(outside)?
    );
    Some(Finding::new(
        if pods.iter().any(|pod| pod.is_strict()) { Severity::Error } else { Severity::Note },
        text,
    ))
}

/// Names the accounts that any namespace may call.
fn check_unrestricted_accounts(pods: &[&SurveyedPod]) -> Option<Finding> {
    let unrestricted = pods.iter().filter(|pod| {
        pod.is_strict()
            && pod.mesh.capture.is_some_and(MeshCapture::redirects)
            && pod.access().is_some_and(|access| access.default == MeshDefault::Allow)
            && pod.allow_rules().next().is_none()
    });
    let text = format!(
        "no rule names ServiceAccount {}, so meshed callers of every namespace are admitted. To limit \
         them, set mesh.default to Deny and allow \"./*\"",
        format_names(unrestricted.map(|pod| pod.account_name()))?
    );
    Some(Finding::new(Severity::Ok, text))
}
