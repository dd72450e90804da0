//! Compatibility with oauth2-proxy: its command line, and the rules, headers and providers that it configures.

pub(super) mod access;
pub mod command;
pub(super) mod exemptions;
pub(super) mod headers;
mod list;
pub(super) mod providers;
