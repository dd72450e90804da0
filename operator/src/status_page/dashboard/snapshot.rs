//! The data that the page receives for a namespace.

use k8s_openapi::jiff::Timestamp;
use serde::Serialize;

use super::{
    graph::{Graph, NamespaceDetails},
    problems::{Problem, find_problems},
};
use crate::traffic::{MeshEdge, MeshSurvey};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Snapshot {
    /// Seconds since the Unix epoch.
    pub(super) time: i64,
    #[serde(flatten)]
    pub(crate) graph: Graph,
    problems: Vec<Problem>,
    /// The number of pods that can only sample their plaintext connections.
    sampled_pods: usize,
}

impl Snapshot {
    /// Builds a snapshot. Without `details`, it reveals only callers, called Services and counts.
    pub(crate) fn new(
        namespace: &str,
        survey: &MeshSurvey,
        edges: &[MeshEdge],
        details: Option<&NamespaceDetails>,
    ) -> Self {
        let (graph, placed) = Graph::build(namespace, survey, edges, details);
        let sampled = survey.pods.iter().filter(|pod| pod.namespace() == namespace && pod.is_sampled());
        Self {
            time: Timestamp::now().as_second(),
            problems: find_problems(&graph, survey, &placed, details),
            graph,
            sampled_pods: sampled.count(),
        }
    }
}
