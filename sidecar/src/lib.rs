//! The sidecar proxy. It loads its configuration, discovers backends and balances traffic across them.
//!
//! Control tasks (configuration, discovery, health checks, admin) run on their own runtime. The data plane
//! runs one current-thread runtime per core, and only reads snapshots that the control tasks publish.

pub mod acme;
pub mod admin;
pub mod command;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod identity;
mod preflight;
mod redirect;
pub mod reference;
pub mod runtime;
pub mod top;
