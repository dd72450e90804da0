//! The admission webhook, which injects pods and warns about policies. It has a dedicated TLS
//! [listener](crate::server).
//!
//! All buffers and waits are bounded, and every request gets a response. The webhook fails closed: an
//! internal error never admits an opted-in pod without its sidecar, except in warn-only namespaces.

mod body_memory;
mod handler;
mod metrics;
mod policy_edit;
mod policy_warnings;
mod review;
#[cfg(test)]
mod tests;
mod uncached_services;

use std::sync::Arc;

use arc_swap::ArcSwap;
pub use handler::router;
pub(crate) use metrics::DESCRIPTORS;
pub use metrics::WebhookMetrics;
use operator_diagnosis::policy_source::PolicySource;
use operator_injection::inject::{InjectSettings, cluster::ClusterInfo};
#[cfg(any(test, fuzzing))]
pub(crate) use review::AdmissionRequest;

/// State shared by all admission requests. Cheap to clone.
#[derive(Clone)]
pub struct WebhookState {
    pub policies: Arc<dyn PolicySource>,
    pub cluster: Arc<ArcSwap<ClusterInfo>>,
    pub settings: Arc<InjectSettings>,
    pub metrics: Arc<WebhookMetrics>,
}
