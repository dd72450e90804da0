//! Merges the sidecars' reports into one view of the mesh's traffic, which `kubectl sidecar stat`, `edges`,
//! `check` and the status page share.

mod counters;
mod fold;
mod merge;
mod paths;
mod pod;
mod protocols;
mod survey;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod verdict;
mod window;

pub use counters::{TrafficCounters, TrafficSummary};
pub use fold::fold_edges;
pub use merge::{MeshEdge, merge_edges, summarize_services};
pub use paths::{PathTable, PathTraffic};
pub use pod::{Peer, SurveyedPod};
pub use protocols::describe_protocol_conflicts;
pub use survey::{MeshSurvey, OUT_OF_TIME, UnreachablePod};
pub use window::EdgeTotals;
