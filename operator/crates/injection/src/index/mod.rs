//! The watch cache: cluster objects reduced to the fields that the operator needs, and the mapping from
//! changes to affected policies.
//!
//! Every replica holds a complete index. The watches write to it; the controller, the webhook, the identity
//! endpoint, the lookups and the relay read from it. The plugin fills an index with only the objects that
//! it needs.

mod addresses;
mod cache;
mod changes;
mod effective;
pub mod empty_features;
mod groups;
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
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod work_queue;

pub use addresses::{AddressBook, AddressChange, ChangeQueue, MeshedPod, ServiceEntry};
pub use cache::{CacheChange, ObjectKey};
pub use effective::{PolicyList, merge_policies};
pub use intern::MetadataMap;
pub use lenient::MaybeParsed;
pub(crate) use mesh::MeshBlock;
pub use mesh::{EffectiveMesh, MeshSelection, applied_mesh_blocks};
pub(crate) use objects::ServicePortInfo;
pub use objects::{
    ComputeQuotaInfo, LimitRangeInfo, NamespaceInfo, NodeInfo, OwnedObjectInfo, PodInfo, ServiceInfo,
};
pub use owned::stored_config;
pub use owned::{
    Digest, OwnedKind, config_map_digest, parse_config, role_binding_digest, role_digest, service_digest,
};
pub use policy_info::{ClusterPolicyInfo, PolicyInfo};
pub use reports::{ConfigSyncState, SidecarReports, SidecarSyncStatus};
pub(crate) use routes::{BackendRef, RouteRule};
pub use routes::{
    CONTROLLER_NAME, GrantObject, ParentRef, ParentStatus, ReferenceGrantInfo, RouteId, RouteInfo, RouteKind,
    RouteObject,
};
pub use slices::{HEADLESS_LABEL, SlicePorts};
pub use store::{Index, StaleConfigMap, depends_on_policy};

/// Field selector for pods that have not finished. Filtering must be server-side, because the phase is not
/// part of a pod's metadata.
pub const UNFINISHED_PODS_SELECTOR: &str = "status.phase!=Succeeded,status.phase!=Failed";
