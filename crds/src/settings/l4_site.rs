//! The sites of TCP and UDP listeners.

use serde_json::json;

use super::SettingsTypes;
use crate::schema;

/// A group of backends in the failover order of a TCP or UDP listener.
#[apply(api_object)]
#[serde(bound = "")]
#[schemars(bound = "", rename = "L4Site")]
pub struct L4Site<F: SettingsTypes> {
    /// Name of the site in logs and metrics.
    #[schemars(
        length(min = 1, max = 63),
        transform = F::constrain_name_schema,
        extend("x-kubernetes-validations" = [json!({
            "rule": "self != 'all'",
            "message": "\"all\" is reserved for listeners without sites: choose another name",
            "refusedIf": "it is `all`, which is reserved for listeners without sites",
        })]),
    )]
    pub name: String,

    /// Backend sources, balanced as one set.
    #[schemars(length(min = 1, max = F::MAX_BACKEND_SOURCES_PER_L4_GROUP), transform = schema::atomic_list)]
    #[serde_with(skip_apply)]
    pub backends: Vec<F::Backend>,
}

impl<F: SettingsTypes> L4Site<F> {
    /// Returns the backend set of each site, or `backends` if there are no sites.
    pub(super) fn backend_sets<'a>(
        sites: &'a [Self],
        backends: &'a [F::Backend],
    ) -> impl Iterator<Item = &'a [F::Backend]> {
        sites
            .is_empty()
            .then_some(backends)
            .into_iter()
            .chain(sites.iter().map(|site| site.backends.as_slice()))
    }
}
