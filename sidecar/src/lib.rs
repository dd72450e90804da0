//! The sidecar: configuration -> discovery -> backend sets -> balance -> forward.
//!
//! Control tasks (configuration, discovery, checks, admin) run on a separate runtime; the data plane runs one
//! current-thread runtime per core and only reads their snapshots.

pub mod acme;
pub mod admin;
mod backoff;
pub mod balance;
pub mod cache;
mod captured;
mod clock;
pub mod command;
pub mod config;
pub mod credentials;
pub mod discovery;
pub mod disk;
pub mod dns;
pub mod files;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod http;
pub mod identity;
pub mod kubernetes;
pub mod kv;
pub mod l4;
pub mod limits;
pub mod net;
pub mod preflight;
pub mod probe;
mod problem;
mod redirect;
pub mod reference;
pub mod remote;
pub mod runtime;
pub mod state;
mod system;
pub mod telemetry;
pub mod top;
pub mod watched_file;
mod weak_map;
