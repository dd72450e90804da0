//! Tests of admission, the controller, certificates and identity against a real API server (etcd and
//! kube-apiserver, without a kubelet or other controllers).
//!
//! Two controller replicas run for the whole test binary, with leader election and only the RBAC permissions
//! that the chart grants. Each test uses its own namespaces.

mod admission;
mod certificates;
mod chart;
mod commands;
mod controller;
mod empty_settings;
mod evictions;
mod garbage_collection;
mod identity;
mod ineffective_settings;
mod lifecycle;
mod lookup;
mod mesh;
mod mesh_rules;
mod metrics;
mod openshift;
mod other_webhook;
mod plugin;
mod rollouts;
mod routes;
mod support;
