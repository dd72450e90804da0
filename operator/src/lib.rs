//! The parts of the operator that run in the cluster, chiefly the admission [`webhook`] and the [`controller`].
//! Both are built on [`operator_injection`]. The kubectl plugin is in [`operator_plugin`].

pub mod certificates;
pub mod controller;
mod crypto;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod identity;
mod lookup;
pub mod relay;
pub mod run;
pub mod server;
mod status_page;
pub mod telemetry;
mod watch_backoff;
pub mod watches;
pub mod webhook;
