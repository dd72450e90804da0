//! Answers the address lookups of meshed sidecars, on every replica. [`crds::mesh::lookup`] has the protocol.
//!
//! A change in the index reaches the [`hub`], which marks the key in the mailbox of each of its
//! [`subscribers`]. A [`stream`] computes its [`answers`] only when the sidecar can receive them, so a slow
//! sidecar gets the latest state and no backlog.

mod answers;
mod caller;
mod error;
mod handler;
mod hub;
mod metrics;
mod overview;
mod requests;
mod stream;
mod subscribers;
#[cfg(test)]
mod tests;
mod throttle;

#[cfg(any(test, fuzzing))]
pub(crate) use self::requests::RequestReader;
pub(crate) use self::{caller::LookupSettings, handler::router, hub::LookupHub, metrics::DESCRIPTORS};
