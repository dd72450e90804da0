//! The HTTP load balancer. A request passes through these layers in order: [`server`], [`filters`],
//! [`route`], [`cache`], [`upstream`] and [`stream`].
//!
//! Worker threads share only snapshots and counters. A request is never retried unless that is safe, and a
//! truncated body never looks complete to its receiver.

mod cache;
mod context;
mod downstream;
mod filters;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod hedging;
mod metrics;
mod retry;
mod route;
mod server;
mod settings;
mod sign;
mod stream;
mod upstream;

/// ALPN protocols that a TLS listener offers, in order of preference.
pub const ALPN: &[&[u8]] = &[b"h2", b"http/1.1"];

pub use cache::CacheRegistry;
pub use filters::{Filters, HttpChallenge, SharedServices};
pub use server::metric_groups;
pub use server::{HttpMetrics, Listener, ListenerResources};
pub use sign::SigningServices;

pub use sidecar_core::balance::SiteInput;
