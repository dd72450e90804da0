//! Test support that needs no cluster: polling helpers, free ports, child processes (including the sidecar),
//! mock and real servers, a real API server, certificates and benchmark results.
//!
//! Any crate may use it in its tests, so it must not depend on the sidecar's crates or on the operator.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod apiserver;
pub mod ca;
mod certificates;
mod child;
mod injected;
mod isolated;
pub mod manifests;
pub mod mesh;
pub mod mesh_pods;
mod metrics;
pub mod output;
mod paths;
mod pattern;
mod ports;
pub mod program;
pub mod raw_http;
pub mod s3;
mod servers;
mod sidecar_process;
pub mod sigv4;
pub mod smuggling;
pub mod tls;
mod waiting;
mod web_identity;

pub use certificates::subject_alt_names;
pub use child::{
    Process, checked_stdout, kill_on_parent_exit, prebuilt_tool_path, run, tool_path_from_script,
};
pub use injected::{injected_sidecar, sidecar_restarts};
pub use isolated::{is_root, reexec_in_netns};
pub use metrics::{metric_sum, metric_values};
pub use paths::{repo_root, tls_fixture};
pub use pattern::pattern;
pub use ports::free_port;
pub use servers::{Minio, PythonServer, python_interpreter, run_python};
pub use sidecar_process::{Sidecar, built_binary_path, get};
pub use waiting::{
    STEP_TIMEOUT, eventually, poll_until_true, retry, retry_with_timeout, timeout_or_panic, wait_until,
    with_step_timeout,
};
pub use web_identity::WebIdentityFixture;
