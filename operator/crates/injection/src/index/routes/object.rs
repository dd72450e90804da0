//! HTTPRoute and GRPCRoute as returned by the API server. The spec and status are untyped, because other
//! Gateway API releases may add fields.

use k8s_openapi::{
    Metadata, NamespaceResourceScope, Resource, apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) const GATEWAY_API_GROUP: &str = "gateway.networking.k8s.io";

/// A GRPCRoute if `GRPC` is true, otherwise an HTTPRoute.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RouteObject<const GRPC: bool> {
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Value,
    #[serde(default)]
    pub status: Value,
}

impl<const GRPC: bool> Resource for RouteObject<GRPC> {
    const API_VERSION: &str = "gateway.networking.k8s.io/v1";
    const GROUP: &str = GATEWAY_API_GROUP;
    const KIND: &str = if GRPC { "GRPCRoute" } else { "HTTPRoute" };
    const VERSION: &str = "v1";
    const URL_PATH_SEGMENT: &str = if GRPC { "grpcroutes" } else { "httproutes" };
    type Scope = NamespaceResourceScope;
}

impl<const GRPC: bool> Metadata for RouteObject<GRPC> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
