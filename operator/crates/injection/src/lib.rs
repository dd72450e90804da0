//! Computes what a policy does: which pods it selects, how they are patched, and how their sidecars are
//! configured. Does no I/O: callers pass in the cluster's objects, or fill an [`index::Index`] with them.

pub mod api_health;
#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod fuzzing;
pub mod index;
pub mod inject;
pub mod listeners;
pub mod prediction;
pub mod resolve;
pub mod sidecar_report;
