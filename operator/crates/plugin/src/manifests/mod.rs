//! Reads manifests, and finds the policies and pod templates in them.

pub(super) mod documents;
pub(super) mod labels;
pub(super) mod policies;
mod schema;
pub(super) mod templates;
mod typed;
pub(super) mod values;
pub(super) mod yaml;
