//! Webhook metrics. All labels have bounded cardinality, regardless of input.

use prometheus_client::{
    encoding::EncodeLabelValue,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

/// The outcome of an admission request.
#[crds::apply(crds::named_enum!)]
#[derive(Hash, EncodeLabelValue)]
pub(super) enum AdmissionOutcome {
    Injected,
    /// The pod already had the sidecar from an earlier webhook call.
    Kept,
    Skipped,
    /// The pod would have been denied, but its namespace is warn-only.
    Warned,
    Denied,
    /// The policies could not be read.
    Failed,
}

/// The reason that a request got an HTTP error instead of an AdmissionReview.
#[crds::apply(crds::named_enum!)]
#[derive(Hash, EncodeLabelValue)]
pub(super) enum RejectionReason {
    ContentType,
    TooLarge,
    Malformed,
    Slow,
    Busy,
}

crds::metrics! {
    /// Descriptors of the webhook's metrics.
    pub(crate) const DESCRIPTORS;

    ADMISSIONS: Counter = "sidecar_operator_webhook_admissions", &["outcome"],
        "Admission decisions by outcome: `Injected`, `Kept` (already injected), `Skipped`, `Warned` (in \
         a warn-only namespace), `Denied`, or `Failed` (policies could not be read)",
        "When pods are missing: `Denied` pods have an event with the reason, and `Failed` pods are \
         retried by their controllers";

    DURATION: Histogram = "sidecar_operator_webhook_admission_duration_seconds", &[],
        "Time from the first byte of a request's body to the response",
        "When pod creation is slow; the API server waits up to `webhook.timeoutSeconds`";

    IN_FLIGHT: Gauge = "sidecar_operator_webhook_in_flight", &[],
        "Admission requests currently in flight",
        "When admissions are slow: a high value means that more replicas are needed";

    LIVE_READS: Counter = "sidecar_operator_webhook_live_reads", &[],
        "Admissions that read policies from the API server instead of the cache",
        "When admissions are slow: live reads should be rare once a replica's caches have synced";

    REJECTIONS: Counter = "sidecar_operator_webhook_rejections", &["reason"],
        "Requests rejected with an HTTP error, by reason: `ContentType`, `TooLarge`, `Malformed`, \
         `Slow`, or `Busy` (too many concurrent requests)",
        "When it increases: only the API server should call the webhook, and `Slow` and `Busy` mean \
         that pods were not admitted";
}

/// Admission counters and latency.
#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub struct WebhookMetrics {
    admissions: Family<[(&'static str, AdmissionOutcome); 1], Counter>,
    rejections: Family<[(&'static str, RejectionReason); 1], Counter>,
    pub(super) uncached_policy_reads: Counter,
    pub(super) in_flight: Gauge,
    #[educe(Default = Histogram::new(exponential_buckets(0.000_1, 2.0, 16)))]
    pub(super) duration: Histogram,
}

impl WebhookMetrics {
    /// Registers the metrics. Call this once per process.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        // Initialize every series to zero, or its first increment would not show up as an increase.
        for outcome in AdmissionOutcome::ALL {
            drop(metrics.admissions.get_or_create(&[("outcome", outcome)]));
        }
        for reason in RejectionReason::ALL {
            drop(metrics.rejections.get_or_create(&[("reason", reason)]));
        }
        ADMISSIONS.register(registry, metrics.admissions.clone());
        REJECTIONS.register(registry, metrics.rejections.clone());
        LIVE_READS.register(registry, metrics.uncached_policy_reads.clone());
        IN_FLIGHT.register(registry, metrics.in_flight.clone());
        DURATION.register(registry, metrics.duration.clone());
        metrics
    }

    pub(super) fn record_admission(&self, outcome: AdmissionOutcome) {
        self.admissions.get_or_create(&[("outcome", outcome)]).inc();
    }

    pub(super) fn record_rejection(&self, reason: RejectionReason) {
        self.rejections.get_or_create(&[("reason", reason)]).inc();
    }
}
