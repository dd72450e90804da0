//! Decides what is wrong. The sidecars report their own problems; this module combines those of many pods, and
//! adds what only the cluster's objects reveal. Commands and the dashboard only select and print. Does no I/O.

mod calls;
mod events;
mod mesh;
mod pods;
mod policies;
mod problem;
mod reported;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use k8s_openapi::jiff::Timestamp;

pub use self::{
    events::{EVENT_REPORTER, PastProblem, past_problems},
    pods::{NamespaceLabels, WorkloadFault},
    policies::{NO_MATCHING_PODS_REASON, PolicyState},
    problem::{Problem, format_names},
};
use crate::traffic::{MeshEdge, MeshSurvey};

/// The whole message of the MutualTLS condition in Permissive mode if no plaintext is known.
pub const PERMISSIVE_MESSAGE: &str =
    "the mode is Permissive: calls use mutual TLS where they can, and plaintext is accepted";

/// The objects that a viewer has read with their own permissions, besides the survey.
#[derive(Default)]
pub struct ClusterObjects {
    pub policies: Vec<PolicyState>,
    pub namespaces: Vec<NamespaceLabels>,
    pub workloads: Vec<WorkloadFault>,
    /// Whether `workloads` includes what replacing their pods would do.
    pub has_prediction: bool,
}

/// Returns the problems, with the most failed calls first. Without `objects`, the viewer is anonymous, and the
/// problems name neither pods nor accounts.
pub fn diagnose(
    survey: &MeshSurvey,
    edges: &[MeshEdge],
    objects: Option<&ClusterObjects>,
    now: Timestamp,
) -> Vec<Problem> {
    let mut problems = mesh::check_edges(survey, edges, objects.is_some());
    problems.extend(mesh::check_services(survey, edges));
    problems.extend(pods::check_reports(survey, objects.is_some(), now));
    let mut reported = reported::group_problems(survey, now);
    reported.retain(|group| !mesh::explains_misses(survey, &problems, group));
    if let Some(objects) = objects {
        problems.extend(pods::check_pods(survey, objects, now));
        problems.extend(policies::check_policies(survey, objects));
        reported.retain(|group| !policies::explains(objects, group));
    }
    calls::add_failed_calls(survey, edges, reported, objects.is_some(), &mut problems);
    problems.sort_by_key(|problem| (Reverse(problem.failed_calls), problem.severity));
    if let Some(objects) = objects {
        policies::promote_restarts(survey, objects, &mut problems);
    }
    problems
}
