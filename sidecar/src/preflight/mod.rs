//! Checks that go beyond validating the configuration: whether cache stores work, and whether a backend loops
//! back to its own listener. `sidecar check` uses them to report problems before `sidecar run` encounters
//! them.

pub(crate) mod loops;
pub(crate) mod stores;
