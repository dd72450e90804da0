//! Lists objects in one namespace or in all.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::{Api, Client, Resource, api::ListParams};
use serde::de::DeserializeOwned;

const PAGE_SIZE: u32 = 500;

pub fn scoped_api<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    namespace.map_or_else(|| Api::all(client.clone()), |namespace| Api::namespaced(client.clone(), namespace))
}

pub fn describe_scope(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| "all namespaces".to_owned(), |namespace| format!("namespace {namespace}"))
}

/// Reads all pages of a list.
pub async fn list_all<K>(api: &Api<K>, params: &ListParams) -> Result<Vec<K>, kube::Error>
where
    K: Clone + DeserializeOwned + Debug,
{
    let mut objects = Vec::new();
    visit_all(api, params.clone(), |object| objects.push(object)).await?;
    Ok(objects)
}

/// Calls `visit` for each object of a list. Only one page is in memory at a time.
pub async fn visit_all<K: Clone + DeserializeOwned + Debug>(
    api: &Api<K>,
    mut params: ListParams,
    mut visit: impl FnMut(K),
) -> Result<(), kube::Error> {
    // The API server's cache returns everything at once.
    params.limit = params.limit.or(params.resource_version.is_none().then_some(PAGE_SIZE));
    loop {
        let page = api.list(&params).await?;
        page.items.into_iter().for_each(&mut visit);
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(());
        }
    }
}
