//! Logging, metrics and health endpoints of the operator.

mod admin;
mod logs;
mod metrics;
mod metrics_auth;

pub(crate) use admin::Readiness;
pub use admin::router;
pub use logs::init;
pub use metrics::{metric_groups, metrics_reference};
pub(crate) use metrics::{register_replica_metrics, register_watch_metrics};
pub use metrics_auth::authenticated_metrics_router;
