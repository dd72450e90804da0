//! Access to a cluster and its running sidecars, for all subcommands.

pub(super) mod applied_config;
pub(super) mod connection;
pub(super) mod error;
pub(super) mod health;
pub(super) mod injected_pods;
pub(super) mod listeners;
mod mesh_state;
pub(super) mod node_agent;
pub(super) mod observation;
pub(super) mod pod_proxy;
pub(super) mod sidecar_state;
pub(super) mod targets;
pub(super) mod workloads;
