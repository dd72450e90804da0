//! What the operator and a meshed sidecar exchange besides the configuration: the settings that are fixed
//! when the pod is created, address lookups, and the sidecar's report of its traffic.

pub mod kernel;
mod listener_name;
pub mod lookup;
mod pod;
mod probe;
mod report;

pub use listener_name::MeshListenerName;
pub use pod::{
    ACCOUNT_ENV_VAR, MESH_ENV_VAR, MeshCapture, POD_UID_ENV_VAR, PORT_NAMES_ENV_VAR, SERVED_PORTS_ENV_VAR,
    STRICT_GENERATION_ENV_VAR, ServedPort,
};
pub use probe::{PROBE_TOKEN_HEADER, PROBES_ENV_VAR, RewrittenProbe};
pub use report::{Direction, Edge, EdgeKey, EdgeProtocol, EdgeStats, EdgeTransport, MESH_PATH, MeshReport};
