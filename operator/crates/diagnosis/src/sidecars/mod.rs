//! Queries running sidecars, and reads the states of their containers. The controller connects to pod IPs,
//! while `operator status` goes through the API server.

mod pod_state;
mod query;
mod requests;

pub use pod_state::PodState;
pub use query::{QueryError, query, query_direct, query_mesh_direct};
pub use requests::{SidecarRequest, thousandths};
