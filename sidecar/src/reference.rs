//! Generates the sidecar's section of the metrics reference.

use crds::metrics::{self, MetricGroup};
use sidecar_core::telemetry::{self, log_writer, process, spans};
use sidecar_http_balancer as http;
use sidecar_kv_server as kv;
use sidecar_kv_server::files;
use sidecar_l4_proxy as l4;
use sidecar_net::tls;
use sidecar_s3_cache as cache;

use crate::{acme, identity};

const INTRODUCTION: &str = "Metrics are served at `/metrics` on port 15470 of each injected pod, and on `--admin-address` of a standalone sidecar. Listeners
and sites are labeled with their configured names, and backends with their addresses. A backend's series are removed along
with the backend, so cardinality is bounded by the number of current backends. Backends of a TCP listener's route also have a
`route` label, and backends of a TCP or UDP listener with `sites` have a `site` label.";

/// Renders the sidecar's section of the metrics reference.
pub fn render_metrics_reference() -> String {
    metrics::render_reference("The sidecar", INTRODUCTION, &metric_groups())
}

/// Returns all metric groups of the sidecar.
pub fn metric_groups() -> Vec<MetricGroup> {
    let mut groups = Vec::from(http::metric_groups());
    groups.extend(l4::metric_groups());
    groups.push(MetricGroup { title: "Mesh", metrics: sidecar_mesh::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Cache store", metrics: cache::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Key-value store", metrics: kv::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "TLS", metrics: tls::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "ACME certificates", metrics: acme::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Identity", metrics: identity::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Configuration", metrics: telemetry::metrics::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Configuration files", metrics: files::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Access log", metrics: vec![&log_writer::DROPPED] });
    groups.push(MetricGroup { title: "Traces", metrics: spans::DESCRIPTORS.to_vec() });
    groups.push(MetricGroup { title: "Process", metrics: process::DESCRIPTORS.to_vec() });
    groups
}
