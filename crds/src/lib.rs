//! The project's API types. Users apply a [`policy::SidecarPolicy`], and the operator delivers a
//! [`config::SidecarConfig`] to each sidecar. [`settings`] holds the types that both share, and [`units`] the
//! scalar values, which are validated when parsed.

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
mod api_object;

pub mod admin;
pub mod captured;
pub mod config;
pub mod diagnosis;
pub mod empty_settings;
pub mod generate;
pub mod json_pointer;
pub mod listener;
pub mod mesh;
pub mod metrics;
mod named_enum;
pub mod names;
pub mod policy;
pub mod s3_clients;
mod schema;
pub mod schema_check;
pub mod settings;
#[cfg(test)]
mod stored;
mod text;
pub mod units;

pub use macro_rules_attribute::apply;
pub use text::{format_error_chain, format_error_chain_with, pluralize, truncate};
