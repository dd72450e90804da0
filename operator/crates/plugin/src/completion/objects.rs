//! Looks up names in the kubeconfig and the cluster for completion.

use crds::policy::SidecarPolicy;
use k8s_openapi::api::core::v1::{Namespace, Service, ServiceAccount};
use kube::{
    Api, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams},
};

use crate::cluster::{
    connection::{Connection, ConnectionArgs, connect, load_kubeconfig},
    targets::{KINDS, POD, ResourceKind},
};

/// Maximum number of objects to list.
const MAX_NAMES: u32 = 5000;

/// Returns the candidates for the argument `id`, or `None` if they cannot be looked up.
pub(super) async fn list_names(id: &str, prefix: &str, flags: &ConnectionArgs) -> Option<Vec<String>> {
    match id {
        "context" => {
            Some(load_kubeconfig(flags).ok()?.contexts.into_iter().map(|entry| entry.name).collect())
        }
        "cluster" => {
            Some(load_kubeconfig(flags).ok()?.clusters.into_iter().map(|entry| entry.name).collect())
        }
        "user" => Some(load_kubeconfig(flags).ok()?.auth_infos.into_iter().map(|entry| entry.name).collect()),
        "namespace" => {
            list(Api::all_with(connect(flags).ok()?.client, &ApiResource::erase::<Namespace>(&()))).await
        }
        "reference" => list_references(&POD.api_resource(), prefix, flags).await,
        "cache_group" => list_in_namespace(&ApiResource::erase::<SidecarPolicy>(&()), flags).await,
        "to" => list_in_namespace(&ApiResource::erase::<Service>(&()), flags).await,
        "from" => list_in_namespace(&ApiResource::erase::<ServiceAccount>(&()), flags).await,
        "filter" => list_references(&ApiResource::erase::<SidecarPolicy>(&()), prefix, flags).await,
        _ => None,
    }
}

/// Completes `TYPE/NAME`, or the name of an object of the `default` type.
async fn list_references(default: &ApiResource, prefix: &str, flags: &ConnectionArgs) -> Option<Vec<String>> {
    if let Some((spelling, _)) = prefix.split_once('/') {
        let names = list_in_namespace(&ResourceKind::find(spelling)?.api_resource(), flags).await?;
        return Some(names.iter().map(|name| format!("{spelling}/{name}")).collect());
    }
    let mut candidates = list_in_namespace(default, flags).await.unwrap_or_default();
    candidates.extend(KINDS.iter().map(|kind| format!("{}/", kind.singular())));
    Some(candidates)
}

async fn list_in_namespace(resource: &ApiResource, flags: &ConnectionArgs) -> Option<Vec<String>> {
    let Connection { client, namespace } = connect(flags).ok()?;
    list(Api::namespaced_with(client, &namespace, resource)).await
}

async fn list(api: Api<DynamicObject>) -> Option<Vec<String>> {
    let objects = api.list_metadata(&ListParams::default().limit(MAX_NAMES)).await.ok()?;
    Some(objects.iter().map(ResourceExt::name_any).collect())
}
