//! Gateway API ReferenceGrants, with which a namespace allows routes in other namespaces to use its Services.

use std::collections::BTreeSet;

use kube::{CustomResource, core::DeserializeGuard};
use serde::{Deserialize, Serialize};

use super::{RouteKind, object::GATEWAY_API_GROUP};

/// The access to Services that a grant allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReferenceGrantInfo {
    client_namespaces: BTreeSet<String>,
    /// The names of the Services. `None` stands for all Services in the grant's namespace.
    services: BTreeSet<Option<String>>,
}

/// The spec of a ReferenceGrant. The API server returns it in a [`GrantObject`].
#[derive(Debug, Clone, Serialize, Deserialize, CustomResource)]
#[kube(group = "gateway.networking.k8s.io", version = "v1beta1", kind = "ReferenceGrant", namespaced)]
#[kube(root = "GrantObject", schema = "disabled")]
pub struct GrantSpec {
    from: Vec<GrantEntry>,
    to: Vec<GrantEntry>,
}

/// An entry in a grant's `from` or `to` list.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct GrantEntry {
    group: String,
    kind: String,
    /// Namespace of the referencing objects. Only used in `from`.
    namespace: Option<String>,
    /// Name of the referenced object, or `None` for all objects of the kind. Only used in `to`.
    name: Option<String>,
}

impl ReferenceGrantInfo {
    /// Returns `None` unless the grant allows routes to reference Services.
    pub fn parse(object: DeserializeGuard<GrantObject>) -> Option<Self> {
        let GrantSpec { from, to } = object.0.ok()?.spec;
        let is_service = |to: &GrantEntry| ["", "core"].contains(&&*to.group) && to.kind == "Service";
        let services: BTreeSet<Option<String>> =
            to.into_iter().filter(is_service).map(|to| to.name).collect();
        let kinds = RouteKind::ALL.map(RouteKind::name);
        let is_route = |from: &GrantEntry| from.group == GATEWAY_API_GROUP && kinds.contains(&&*from.kind);
        let namespaces = from.into_iter().filter(is_route).filter_map(|from| from.namespace);
        let client_namespaces: BTreeSet<String> = namespaces.collect();
        (!services.is_empty() && !client_namespaces.is_empty())
            .then_some(Self { client_namespaces, services })
    }

    /// Returns `true` if `namespace` may use the named Service, or all Services if `service` is `None`.
    pub(in crate::index) fn allows(&self, namespace: &str, service: Option<&str>) -> bool {
        self.client_namespaces.contains(namespace)
            && self.services.iter().any(|granted| granted.is_none() || granted.as_deref() == service)
    }
}
