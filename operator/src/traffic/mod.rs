//! Merges the sidecars' reports into one view of the mesh's traffic, which `kubectl sidecar stat`, `edges` and
//! the status page share.

mod counters;
mod merge;
mod pod;
mod survey;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub(crate) use counters::{TrafficCounters, TrafficSummary};
pub(crate) use merge::{MeshEdge, merge_edges, summarize_services};
pub(crate) use pod::{Peer, SurveyedPod};
pub(crate) use survey::{MeshSurvey, UnreachablePod};
