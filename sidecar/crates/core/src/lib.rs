//! The parts of the sidecar that every kind of listener needs: configuration, backend discovery, load
//! balancing, health checks and telemetry.

pub mod balance;
pub mod config;
pub mod discovery;
pub mod flags;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod kubernetes;
pub mod probe;
pub mod shared_store;
pub mod state;
pub mod telemetry;
