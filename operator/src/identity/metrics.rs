//! Metrics for certificate issuance. Rejections are also logged, at most once a minute per cause, because any
//! client that can reach the port can trigger them.

use std::{collections::HashMap, time::Duration};

use operator_diagnosis::errors::format_error_chain;
use parking_lot::Mutex;
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use tokio::time::Instant;
use tracing::warn;

use super::{
    error::{IssueCertError, RejectionCause},
    signer::IdentitySigner,
};

const LOG_INTERVAL: Duration = Duration::from_secs(60);

crds::metrics! {
    /// Descriptors of the identity metrics.
    pub(crate) const DESCRIPTORS;

    ISSUED: Counter = "sidecar_operator_identity_certificates", &[],
        "Certificates issued to sidecars",
        "When sidecars have no identity: each requests a certificate at startup and after two thirds of its lifetime";

    REJECTED: Counter = "sidecar_operator_identity_refusals", &["cause"],
        "Rejected certificate requests, by cause: `Token`, `Pod` if it was deleted or not injected, \
         `Request`, `Busy`, `ApiServer` if it did not respond, or `Authority` if the CA cannot be read",
        "When sidecars have no identity: `Busy`, `ApiServer` and `Authority` are operator-side \
         problems, which are either transient or explained in its log";

    ADDRESS_WAIT: Histogram = "sidecar_operator_identity_address_wait_seconds", &[],
        "Time that the certificate of a meshed pod waited for the kubelet to report the pod's IP address",
        "When meshed pods start slowly: the wait ends after three seconds";

    CA_EXPIRY: Gauge = "sidecar_operator_identity_ca_expiry_timestamp_seconds", &[],
        "Expiry time of the CA that this replica signs identity certificates with, in seconds since the \
         epoch; 0 if none is loaded",
        "Always: alert if less than a sixth of its lifetime remains; it is normally rotated well before that";
}

/// Counts issued certificates and rejected requests.
#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub struct IssuerMetrics {
    pub(super) issued: Counter,
    rejected: Family<[(&'static str, RejectionCause); 1], Counter>,
    #[educe(Default = Histogram::new(exponential_buckets(0.01, 4.0, 5)))]
    pub(super) address_wait: Histogram,
    last_logged: Mutex<HashMap<RejectionCause, Instant>>,
}

impl IssuerMetrics {
    /// Registers the metrics. Call this once per process.
    pub fn register(registry: &mut Registry, signer: &IdentitySigner) -> Self {
        let metrics = Self::default();
        // Initialize every series to 0. Otherwise the first increment would not show up as an increase.
        for cause in RejectionCause::ALL {
            drop(metrics.rejected.get_or_create(&[("cause", cause)]));
        }
        ISSUED.register(registry, metrics.issued.clone());
        REJECTED.register(registry, metrics.rejected.clone());
        ADDRESS_WAIT.register(registry, metrics.address_wait.clone());
        CA_EXPIRY.register(registry, signer.ca_expiry.clone());
        metrics
    }

    pub(super) fn record_rejection(&self, rejection: &IssueCertError) {
        let cause = rejection.cause();
        self.rejected.get_or_create(&[("cause", cause)]).inc();
        if self.should_log(cause) {
            warn!(
                ?cause,
                error = format_error_chain(rejection),
                "rejected a certificate request; suppressing this message for the same cause for one minute"
            );
        }
    }

    fn should_log(&self, cause: RejectionCause) -> bool {
        let mut logged = self.last_logged.lock();
        let due = logged.get(&cause).is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if due {
            logged.insert(cause, Instant::now());
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logs_each_cause_once_per_minute() {
        let metrics = IssuerMetrics::default();
        assert!(metrics.should_log(RejectionCause::Token) && metrics.should_log(RejectionCause::Pod));
        assert!(!metrics.should_log(RejectionCause::Token));
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(metrics.should_log(RejectionCause::Token) && !metrics.should_log(RejectionCause::Token));
    }
}
