//! The watch cache: cluster objects reduced to the fields that the operator needs, and the mapping from
//! changes to affected policies.
//!
//! Every replica holds a complete index. The watches write to it; the controller, the webhook, the identity
//! endpoint, the lookups and the relay read from it.

mod addresses;
mod cache;
mod changes;
mod effective;
pub(crate) mod empty_features;
mod gateway_watches;
mod intern;
mod lenient;
mod mesh;
mod mesh_namespaces;
mod networks;
mod objects;
mod owned;
mod pods_by_policy;
mod policies;
mod policy_info;
mod recount;
mod reports;
mod routes;
mod routing;
mod services;
mod slices;
mod source;
mod store;
#[cfg(test)]
pub(crate) mod testing;
mod watch_loop;
mod watches;
mod work_queue;

pub(crate) use addresses::{AddressBook, AddressChange, ChangeQueue, MeshedPod, ServiceEntry};
pub(crate) use cache::CacheChange;
pub use cache::ObjectKey;
pub(crate) use intern::MetadataMap;
pub(crate) use lenient::MaybeParsed;
pub(crate) use mesh::{EffectiveMesh, MeshBlock, MeshSelection, applied_mesh_blocks};
pub use objects::PodInfo;
pub(crate) use objects::{
    ComputeQuotaInfo, LimitRangeInfo, NamespaceInfo, NodeInfo, ServiceInfo, ServicePortInfo,
};
pub(crate) use owned::{
    Digest, OwnedKind, config_map_digest, config_versions, role_binding_digest, role_digest, service_digest,
};
pub(crate) use policy_info::PolicyInfo;
pub(crate) use reports::{ConfigSyncState, SidecarReports, SidecarSyncStatus};
pub(crate) use routes::{
    BackendRef, CONTROLLER_NAME, ParentRef, ParentStatus, RouteId, RouteInfo, RouteKind, RouteObject,
    RouteRule,
};
pub(crate) use slices::{HEADLESS_LABEL, SlicePorts};
pub(crate) use source::KubePolicySource;
pub use store::Index;
pub(crate) use store::{StaleConfigMap, depends_on_policy};
pub(crate) use watch_loop::run_watch;
pub use watches::index_watches;
pub(crate) use watches::{UNFINISHED_PODS_SELECTOR, managed_objects_config};
#[cfg(test)]
pub(crate) use {objects::OwnedObjectInfo, policy_info::ClusterPolicyInfo};
