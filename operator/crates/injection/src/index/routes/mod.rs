//! Compact representations of Gateway API routes that attach to Services.

mod check;
mod grant;
mod object;
mod retry;
mod rule;
mod session;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::core::DeserializeGuard;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::grant::{GrantObject, ReferenceGrantInfo};
use self::object::GATEWAY_API_GROUP;
pub use self::object::RouteObject;
pub(crate) use self::rule::{BackendRef, RouteRule};
use super::{cache::ObjectKey, objects::ServicePortInfo};

/// The operator's `controllerName` in route statuses.
pub const CONTROLLER_NAME: &str = "sidecar.io/operator";

/// The kind of a route. If both kinds attach to the same Service port, GRPCRoutes take precedence.
#[crds::apply(crds::named_enum!)]
#[derive(Hash, PartialOrd, Ord)]
pub enum RouteKind {
    Http = "HTTPRoute",
    Grpc = "GRPCRoute",
}

/// Identifies a route in the index.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display("{} {key}", kind.name())]
pub struct RouteId {
    pub kind: RouteKind,
    pub key: ObjectKey,
}

/// A cached route that attaches to a Service, or still has a status entry from this operator.
#[derive(Debug, Clone, PartialEq)]
pub struct RouteInfo {
    pub id: RouteId,
    pub generation: i64,
    /// Creation time in Unix seconds, by the API server's clock. Older routes take precedence.
    pub created_at: i64,
    pub parents: Vec<ParentRef>,
    /// The route's rules. A rule whose matches cannot be parsed is an `Err`.
    pub rules: Vec<Result<RouteRule, String>>,
    /// The status entries written by this operator.
    pub status: Vec<ParentStatus>,
}

/// A reference to the object that a route attaches to.
#[serde_inline_default::serde_inline_default]
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ParentRef {
    #[serde_inline_default(GATEWAY_API_GROUP.to_owned())]
    pub group: String,
    #[serde_inline_default("Gateway".to_owned())]
    pub kind: String,
    pub namespace: Option<String>,
    pub name: String,
    /// The port name, if the parent is a Service.
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

/// A controller's status for one parent of a route.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ParentStatus {
    pub parent_ref: ParentRef,
    pub controller_name: String,
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

impl ParentRef {
    /// Returns the referenced Service, or `None` for other kinds. `namespace` is the default namespace.
    pub(crate) fn service_key(&self, namespace: &str) -> Option<ObjectKey> {
        let is_service = self.kind == "Service" && ["", "core"].contains(&self.group.as_str());
        is_service.then(|| ObjectKey::new(self.namespace.as_deref().unwrap_or(namespace), &self.name))
    }
}

impl BackendRef {
    /// Returns the referenced Service, or `None` for other kinds. `namespace` is the default namespace.
    pub(crate) fn service_key(&self, namespace: &str) -> Option<ObjectKey> {
        let is_service = self.kind == "Service" && ["", "core"].contains(&self.group.as_str());
        is_service.then(|| ObjectKey::new(self.namespace.as_deref().unwrap_or(namespace), &self.name))
    }
}

impl RouteInfo {
    /// Returns `None` for a route that attaches to no Service and has no status from this operator.
    pub fn parse<const GRPC: bool>(object: DeserializeGuard<RouteObject<GRPC>>) -> Option<Self> {
        let object = object.0.ok()?;
        let key = ObjectKey::from_object(&object);
        let RouteObject { metadata, spec, status } = object;
        let list = |value: &Value, field: &str| {
            value.get(field).and_then(Value::as_array).cloned().unwrap_or_default()
        };
        let parents =
            list(&spec, "parentRefs").into_iter().filter_map(|item| serde_json::from_value(item).ok());
        let parents: Vec<ParentRef> = parents.collect();
        let status =
            list(&status, "parents").into_iter().filter_map(|item| serde_json::from_value(item).ok());
        let status: Vec<ParentStatus> =
            status.filter(|parent: &ParentStatus| parent.controller_name == CONTROLLER_NAME).collect();
        let is_for_service = parents.iter().any(|parent| parent.service_key(&key.namespace).is_some());
        (is_for_service || !status.is_empty()).then(|| Self {
            id: RouteId { kind: if GRPC { RouteKind::Grpc } else { RouteKind::Http }, key },
            generation: metadata.generation.unwrap_or_default(),
            created_at: metadata.creation_timestamp.map(|time| time.0.as_second()).unwrap_or_default(),
            rules: list(&spec, "rules").iter().map(|rule| RouteRule::parse(rule, GRPC)).collect(),
            parents,
            status,
        })
    }

    /// Returns the Services that the route attaches to.
    pub fn parent_services(&self) -> impl Iterator<Item = ObjectKey> {
        self.parents.iter().filter_map(|parent| parent.service_key(&self.id.key.namespace))
    }

    /// Returns `true` if a parent reference covers this port of `service`.
    pub fn attaches_to(&self, service: &ObjectKey, port: &ServicePortInfo) -> bool {
        self.parents.iter().any(|parent| {
            parent.service_key(&self.id.key.namespace).as_ref() == Some(service)
                && parent.port.is_none_or(|number| number == port.number)
                && parent.section_name.as_ref().is_none_or(|name| *name == port.name)
        })
    }

    /// Returns the Services among the backends and mirror targets.
    pub fn backend_services(&self) -> impl Iterator<Item = ObjectKey> {
        let backends = self.rules.iter().flatten().flat_map(|rule| rule.backends.iter().chain(&rule.mirrors));
        backends.filter_map(|backend| backend.service_key(&self.id.key.namespace))
    }

    /// Returns `true` if the two routes are equal apart from their status.
    pub(super) fn has_same_spec(&self, other: &Self) -> bool {
        (self.created_at, &self.parents, &self.rules) == (other.created_at, &other.parents, &other.rules)
    }
}
