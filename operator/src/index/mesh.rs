//! Determines the mesh of a policy's sidecars, and the Services that a policy depends on.
//!
//! Meshed pods need their directory for as long as they run, even if the policy no longer has a mesh. The
//! selection of Services is therefore recorded on the ConfigMap, where it survives operator restarts.

use std::{collections::BTreeSet, iter};

use crds::{
    names,
    policy::{MeshSpec, SidecarPolicySpec},
};
use serde::{Deserialize, Serialize};

use super::{Index, ObjectKey, OwnedKind, PolicyInfo};
use crate::inject::mesh::PodMesh;

/// The policy that defined a ConfigMap's mesh, and its selection of Services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeshSelection {
    policy: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exclude: Vec<String>,
}

/// The mesh that a configuration must contain.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct EffectiveMesh {
    /// Name of the policy that defines or defined the mesh. With `combine`, it need not be the main policy.
    pub(crate) policy: String,
    /// Permissive and without rules, unless the state is [`MeshState::Active`].
    pub(crate) spec: MeshSpec,
    pub(crate) state: MeshState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MeshState {
    Active,
    /// The policy no longer has a mesh, but meshed pods still run.
    Removed,
    /// The policy was deleted, but its pods also use other policies. They keep the last applied rules.
    PolicyDeleted,
}

impl EffectiveMesh {
    pub(crate) fn selection(&self) -> MeshSelection {
        MeshSelection {
            policy: self.policy.clone(),
            namespaces: self.spec.namespaces.clone(),
            exclude: self.spec.exclude.clone(),
        }
    }

    /// Returns `true` if a ClusterSidecarPolicy defines the mesh. Its names without a namespace need not exist
    /// in every namespace.
    pub(crate) fn is_cluster_scoped(&self) -> bool {
        names::strip_cluster_prefix(&self.policy).is_some()
    }
}

impl Index {
    /// Returns the mesh for the configuration of `key`, whose effective policy is `spec`.
    pub(crate) fn effective_mesh(&self, key: &ObjectKey, spec: &SidecarPolicySpec) -> Option<EffectiveMesh> {
        let main = names::first_policy_name(&key.name);
        let policies = self.effective_policies(&key.namespace);
        let find = |name: &str| policies.iter().find(|policy| policy.metadata.name.as_deref() == Some(name));
        if let Some(mesh) = &spec.mesh {
            let mut parts = iter::once(main).chain(names::policy_names_after_first(&key.name));
            let policy = parts.find(|name| find(name).is_some_and(|policy| policy.spec.mesh.is_some()));
            let policy = policy.unwrap_or(main).to_owned();
            return Some(EffectiveMesh { policy, spec: mesh.clone(), state: MeshState::Active });
        }
        let by_policy = self.pods_by_policy(&key.namespace);
        by_policy
            .injected_pods(&key.name)
            .find(|pod| PodMesh::from_annotations(&pod.annotations).capture.is_some())?;
        let default = || MeshSelection { policy: main.to_owned(), ..MeshSelection::default() };
        let MeshSelection { policy, namespaces, exclude } = self.recorded_mesh(key).unwrap_or_else(default);
        let state = if find(&policy).is_some() { MeshState::Removed } else { MeshState::PolicyDeleted };
        Some(EffectiveMesh { policy, spec: MeshSpec { namespaces, exclude, ..MeshSpec::default() }, state })
    }

    fn recorded_mesh(&self, policy: &ObjectKey) -> Option<MeshSelection> {
        let key = ObjectKey::new(&policy.namespace, names::policy_object_name(&policy.name));
        let config_map = self.owned_objects(OwnedKind::ConfigMap).get(&key)?;
        config_map.mesh.clone().filter(|_| config_map.policy == *policy)
    }

    /// Returns the policy whose status reports on the mesh in the applied configuration of `key`.
    pub(super) fn mesh_owner(&self, key: &ObjectKey) -> Option<ObjectKey> {
        Some(ObjectKey::new(&key.namespace, self.recorded_mesh(key)?.policy))
    }

    /// Returns the namespaces whose Services may be in the policy's directory. Empty if it has no mesh.
    pub(super) fn mesh_namespaces(&self, info: &PolicyInfo) -> Vec<String> {
        let mesh = info.policy.as_ref().ok().and_then(|policy| policy.spec.mesh.as_ref());
        let others = mesh.map(|mesh| mesh.namespaces.clone());
        let Some(mut namespaces) = others.or_else(|| Some(self.recorded_mesh(&info.key)?.namespaces)) else {
            return Vec::new();
        };
        namespaces.push(info.key.namespace.clone());
        namespaces
    }

    /// Returns `true` if the policy references one of `services`, or its mesh covers the namespace of one.
    pub(super) fn uses_any_service(&self, info: &PolicyInfo, services: &BTreeSet<ObjectKey>) -> bool {
        let has_service_in = |namespace: &String| {
            let first = services.range(ObjectKey::new(namespace, "")..).next();
            first.is_some_and(|service| service.namespace == *namespace)
        };
        !info.referenced_services.is_disjoint(services)
            || self.mesh_namespaces(info).iter().any(has_service_in)
    }

    /// Returns `true` if the policy uses `service`, directly or as the backend of a route.
    pub(crate) fn uses_service(&self, info: &PolicyInfo, service: &ObjectKey) -> bool {
        self.uses_any_service(info, &BTreeSet::from([service.clone()]))
            || self.uses_any_service(info, &self.services_routing_to(|backend| backend == service))
    }
}
