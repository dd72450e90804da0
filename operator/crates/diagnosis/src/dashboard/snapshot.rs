//! The data that the page receives for a namespace.

use std::collections::BTreeSet;

use crds::policy::CapturedName;
use k8s_openapi::jiff::Timestamp;
use serde::Serialize;

use super::graph::{Graph, PodMetrics};
use crate::{
    diagnosis::{PastProblem, Problem},
    traffic::{MeshEdge, MeshSurvey},
};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    /// Seconds since the Unix epoch.
    pub time: i64,
    #[serde(flatten)]
    pub graph: Graph,
    problems: Vec<PlacedProblem>,
    pub past_problems: Vec<PastProblem>,
    /// The number of pods that can only sample their plaintext connections.
    sampled_pods: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PlacedProblem {
    /// The node that has the problem, if any.
    node: Option<String>,
    /// Whether the subject is a Service that a policy's listener captures, which then counts its calls.
    is_captured: bool,
    #[serde(flatten)]
    problem: Problem,
}

impl Snapshot {
    /// Builds a snapshot. Without `metrics`, its graph reveals only callers, called Services and counts.
    pub fn new(
        namespace: &str,
        survey: &MeshSurvey,
        edges: &[MeshEdge],
        metrics: Option<&PodMetrics>,
        problems: &[Problem],
    ) -> Self {
        let graph = Graph::build(namespace, survey, edges, metrics);
        let policies = survey.policies.get(namespace).into_iter().flatten();
        let listeners = policies.flat_map(|policy| policy.spec.capturing_listeners());
        let captured = BTreeSet::from_iter(listeners.filter_map(|listener| match listener.name {
            CapturedName::Service(service) => Some(service.name.as_str()),
            CapturedName::Hostname(..) => None,
        }));
        let problems = problems.iter().filter(|problem| problem.affects_namespace(namespace));
        let problems = problems.map(|problem| {
            let mut problem = problem.clone();
            if problem.namespace != namespace {
                problem.caller = problem
                    .caller
                    .map(|caller| caller.trim_start_matches(&format!("{namespace}/")).to_owned());
            }
            let is_captured =
                problem.subject.strip_prefix("svc/").is_some_and(|name| captured.contains(name));
            PlacedProblem { node: graph.find_node(&problem), is_captured, problem }
        });
        let sampled = survey.pods.iter().filter(|pod| pod.namespace() == namespace && pod.is_sampled());
        Self {
            time: Timestamp::now().as_second(),
            problems: problems.collect(),
            past_problems: Vec::new(),
            graph,
            sampled_pods: sampled.count(),
        }
    }
}
