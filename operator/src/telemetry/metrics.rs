//! Process-level metrics, and the generated documentation of all operator metrics.

use std::{fmt, sync::Arc};

use crds::metrics::MetricGroup;
use operator_injection::api_health::ApiServerHealth;
use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{gauge::Gauge, info::Info},
    registry::Registry,
};

use crate::{certificates, controller, identity, lookup, webhook};

const REFERENCE_INTRO: &str = "Served at `/metrics` on port 8080 of each replica, and through the Service `sidecar-operator-metrics`. `process_*` metrics are not
exported, because the kubelet's container metrics cover them.";

crds::metrics! {
    BUILD_INFO: Info = "sidecar_operator_build", &["version"],
        "The running operator version",
        "During an upgrade: all replicas should converge on the same version";

    LEADING: Gauge = "sidecar_operator_leading", &[],
        "1 while this replica holds the lease",
        "When policies are not accepted: the sum over all replicas should be 1, except briefly during failover";

    WATCH_FAILING: Gauge = "sidecar_operator_watch_failing", &["resource"],
        "1 while listing objects of this kind fails, so the operator's cache may be stale; absent for all other kinds",
        "When edits have no effect: the operator's log has the API server's error";
}

/// Registers the replica's version and leadership, and returns the gauge that is 1 while it holds the lease.
pub(crate) fn register_replica_metrics(registry: &mut Registry) -> Gauge {
    let leader_gauge = Gauge::default();
    BUILD_INFO.register(registry, Info::new([("version", env!("CARGO_PKG_VERSION"))]));
    LEADING.register(registry, leader_gauge.clone());
    leader_gauge
}

/// Reports the resource kinds with failing watches at scrape time.
#[derive(Debug)]
struct FailingWatchCollector(Arc<ApiServerHealth>);

/// Registers the metric that reports failing watches. Call once per process.
pub(crate) fn register_watch_metrics(registry: &mut Registry, source: &Arc<ApiServerHealth>) {
    registry.register_collector(Box::new(FailingWatchCollector(Arc::clone(source))));
}

impl Collector for FailingWatchCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut failing = WATCH_FAILING.encode(&mut encoder)?;
        for kind in self.0.outage().stale_resources() {
            failing.encode_family(&[("resource", kind)])?.encode_gauge(&1i64)?;
        }
        Ok(())
    }
}

/// Renders the operator's section of the generated metrics documentation.
pub fn metrics_reference() -> String {
    crds::metrics::render_reference("The operator", REFERENCE_INTRO, &metric_groups())
}

/// Returns all operator metrics, grouped into the sections of the generated metrics documentation.
pub fn metric_groups() -> [MetricGroup; 5] {
    [
        MetricGroup { title: "Webhook", metrics: webhook::DESCRIPTORS.to_vec() },
        MetricGroup { title: "Policies", metrics: controller::metrics::DESCRIPTORS.to_vec() },
        MetricGroup { title: "Identity", metrics: identity::DESCRIPTORS.to_vec() },
        MetricGroup { title: "Address lookups", metrics: lookup::DESCRIPTORS.to_vec() },
        MetricGroup {
            title: "Replica",
            metrics: vec![&certificates::SERVING_CERT_EXPIRY, &LEADING, &WATCH_FAILING, &BUILD_INFO],
        },
    ]
}
