//! The `ClusterSidecarPolicy` resource, a policy that spans namespaces. Its schema is derived from that of
//! `SidecarPolicy` by [`cluster_policy_crd`](crate::generate::cluster_policy_crd).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::{CustomResource, ResourceExt};
use serde::{Deserialize, Serialize};

use super::{HttpListenerSpec, SidecarPolicy, SidecarPolicySpec, SidecarPolicyStatus, TracingSpec};
use crate::{
    names,
    settings::{AccessLog, BackendLimits, RateLimit},
    units::ByteSize,
};

/// Injects a sidecar into opted-in pods in the selected namespaces, unless a SidecarPolicy in their namespace
/// applies.
#[derive(CustomResource, Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "sidecar.io",
    version = "v1alpha1",
    kind = "ClusterSidecarPolicy",
    plural = "clustersidecarpolicies",
    status = "SidecarPolicyStatus",
    derive = "PartialEq",
    schema = "disabled"
)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSidecarPolicySpec {
    /// Selects the namespaces that this policy applies to. Empty selects all namespaces.
    #[serde(default)]
    pub namespace_selector: LabelSelector,

    /// Default values for policies in the selected namespaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defaults: Option<PolicyDefaults>,

    #[serde(flatten)]
    pub policy: SidecarPolicySpec,
}

/// Default values for namespaced policies, grouped by section.
#[apply(api_object_with_defaults)]
pub struct PolicyDefaults {
    pub http: HttpDefaults,
}

/// Defaults for the HTTP listener fields of the same names. Values that a listener sets take precedence.
#[apply(api_object_with_defaults)]
pub struct HttpDefaults {
    pub access_log: Option<AccessLog>,
    pub tracing: Option<TracingSpec>,
    pub max_body_size: Option<ByteSize>,
    pub rate_limits: Vec<RateLimit>,
    pub backend_limits: BackendLimits,
}

/// Serialized names of the fields of [`HttpDefaults`].
pub(crate) const HTTP_DEFAULT_FIELDS: [&str; 5] =
    ["accessLog", "tracing", "maxBodySize", "rateLimits", "backendLimits"];

impl HttpDefaults {
    /// Returns `true` if applying these defaults would change `listener`.
    pub fn would_change(&self, listener: &HttpListenerSpec) -> bool {
        let mut filled = listener.clone();
        self.apply_to(&mut filled);
        filled != *listener
    }

    pub fn apply_to(&self, listener: &mut HttpListenerSpec) {
        fn set_if_none<T: Clone>(field: &mut Option<T>, default: &Option<T>) {
            if field.is_none() {
                field.clone_from(default);
            }
        }
        set_if_none(&mut listener.tracing, &self.tracing);
        let settings = &mut listener.settings;
        set_if_none(&mut settings.access_log, &self.access_log);
        set_if_none(&mut settings.max_body_size, &self.max_body_size);
        if settings.rate_limits.is_empty() {
            settings.rate_limits.clone_from(&self.rate_limits);
        }
        let limits = &mut settings.backend_limits;
        let default = &self.backend_limits;
        set_if_none(&mut limits.max_requests, &default.max_requests);
        set_if_none(&mut limits.max_connections, &default.max_connections);
        set_if_none(&mut limits.max_pending, &default.max_pending);
    }
}

impl ClusterSidecarPolicy {
    /// Converts this into a `SidecarPolicy` without a namespace. Its name gets the prefix `cluster/`, so that
    /// it cannot collide with a namespaced policy.
    pub fn into_policy(self) -> SidecarPolicy {
        let name = names::qualify_cluster_policy(&self.name_any());
        let mut policy = SidecarPolicy::new(&name, self.spec.policy);
        policy.metadata = self.metadata;
        policy.metadata.name = Some(name);
        policy.status = self.status;
        policy
    }
}
