//! Metrics for address lookups.

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::error::LookupError;

crds::metrics! {
    /// Descriptors of the lookup metrics.
    pub(crate) const DESCRIPTORS;

    STREAMS: Gauge = "sidecar_operator_lookup_streams", &[],
        "Meshed sidecars that are connected to this replica",
        "When sizing the operator: the sum over all replicas should equal the number of meshed pods";

    SUBSCRIPTIONS: Gauge = "sidecar_operator_lookup_subscriptions", &[],
        "Subscriptions to addresses and Services, summed over this replica's sidecars",
        "When the operator's memory grows";

    ANSWERS: Counter = "sidecar_operator_lookup_answers", &[],
        "Answers sent to sidecars, including updates",
        "When the operator's CPU usage is high";

    ERRORS: Counter = "sidecar_operator_lookup_errors", &["cause"],
        "Lookup streams that the operator refused or ended, by cause: `Request`, `Identity`, `NotSynced`, \
         `Stale` if it has lost the API server, `Closing` at shutdown and after a day, or `Limit`",
        "When sidecars cannot look up addresses: their logs have the details";
}

#[derive(Default)]
pub(super) struct LookupMetrics {
    pub(super) streams: Gauge,
    pub(super) subscriptions: Gauge,
    pub(super) answers: Counter,
    errors: Family<[(&'static str, &'static str); 1], Counter>,
}

impl LookupMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        for cause in LookupError::CAUSES {
            drop(metrics.errors.get_or_create(&[("cause", cause)]));
        }
        STREAMS.register(registry, metrics.streams.clone());
        SUBSCRIPTIONS.register(registry, metrics.subscriptions.clone());
        ANSWERS.register(registry, metrics.answers.clone());
        ERRORS.register(registry, metrics.errors.clone());
        metrics
    }

    pub(super) fn record_error(&self, error: &LookupError) {
        self.errors.get_or_create(&[("cause", error.cause())]).inc();
    }
}
