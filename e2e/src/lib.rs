//! What tests share: waiting, free ports, the sidecar and other programs as processes, a real API server, a real cluster.
//!
//! A scenario on the cluster runs in [`with_namespace`], or without others in [`with_whole_cluster`]. What it promises is waited for
//! with [`eventually`], and a promise that is not kept is reported with what pods, events and logs say.

pub mod apiserver;
mod certificates;
mod child;
mod cluster;
mod diagnosis;
mod injected;
mod isolated;
mod keys_for_token;
pub mod manifests;
mod metrics;
mod namespace;
mod operator;
mod ports;
mod process;
mod program;
mod servers;
mod traffic;
mod waiting;
pub mod workload;

pub use certificates::subject_alt_names;
pub use child::{Process, dying_with_parent, finished, path_from, prebuilt, run};
pub use cluster::Cluster;
pub use injected::{sidecar, sidecar_restarts};
pub use isolated::{in_a_namespace, is_root};
pub use keys_for_token::KeysForToken;
pub use metrics::{metric_sum, metric_values};
pub use namespace::{Namespace, has_condition, with_namespace, with_operator, with_whole_cluster};
pub use operator::Operator;
pub use ports::free_port;
pub use process::Output;
pub use program::{Sidecar, built, get};
pub use servers::{Minio, PythonServer, interpreter, python};
pub use traffic::Load;
pub use waiting::{DEADLINE, eventually, holds, in_time, retry, retry_within, until, within};
