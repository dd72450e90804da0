//! What the watches have shown: objects of the cluster, parsed into the little that is needed of them, and what a change concerns.
//!
//! Every replica has all of it. Only the watches write; the controller, the webhook, the identity's endpoint and the relay read.

mod cache;
mod changes;
mod effective;
mod facts;
mod follow;
mod follow_gateway;
mod guarded;
mod observe;
mod owned;
mod pods_by_policy;
mod policies;
mod policy_facts;
mod recount;
mod reports;
mod routes;
mod routing;
mod services;
mod slices;
mod source;
#[cfg(test)]
pub(crate) mod testing;
mod texts;
mod watched;
mod work;

pub use cache::{Cache, Change, Key};
pub use facts::{
    CpuQuotaFact, LimitRangeFact, NamespaceFact, NodeFact, OwnedFact, PodFact, PortFact, ServiceFact,
};
pub(crate) use follow::follow;
pub use guarded::{Guarded, Unreadable};
pub use observe::watches;
pub(crate) use observe::{UNFINISHED, ours};
pub use owned::Kind;
pub(crate) use owned::{Digest, config_map_digest, role_binding_digest, role_digest, service_digest};
pub use policy_facts::{ClusterPolicyFact, PolicyFact};
pub use reports::{Heard, SidecarReports, State};
pub use routes::{
    BackendRef, CONTROLLER_NAME, ParentRef, ParentStatus, RouteFact, RouteId, RouteKind, RouteObject, Rule,
};
pub(crate) use slices::HEADLESS_LABEL;
pub use slices::SlicePorts;
pub use source::Policies;
pub use texts::Texts;
pub use watched::Index;
pub(crate) use watched::{Unpublished, uses};
