//! Writes the status of Gateway API routes.
//!
//! All controllers share the `status.parents` list, and server-side apply cannot update only part of it. The
//! writer therefore reads the list, replaces its own entries and writes it back with optimistic concurrency.

use futures::{StreamExt, stream};
use kube::{Api, Client, Resource, api::PostParams};
use operator_injection::index::{CONTROLLER_NAME, RouteKind, RouteObject};
use serde_json::{Value, json};

use super::{apply::is_namespace_terminating, route_status::DesiredRouteStatus};

const MAX_CONCURRENT_WRITES: usize = 4;

/// API limit on `status.parents`, including the entries of other controllers.
const MAX_PARENTS: usize = 32;

/// Writes every status and returns the first error.
pub(super) async fn write_all(client: &Client, statuses: Vec<DesiredRouteStatus>) -> kube::Result<()> {
    let writes = stream::iter(statuses).map(|status| async move {
        let result = match status.route.kind {
            RouteKind::Http => replace_status::<false>(client, &status).await,
            RouteKind::Grpc => replace_status::<true>(client, &status).await,
        };
        match result {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) if is_namespace_terminating(&error) => Ok(()),
            result => result,
        }
    });
    // A failed write does not stop the others.
    let results: Vec<kube::Result<()>> = writes.buffer_unordered(MAX_CONCURRENT_WRITES).collect().await;
    results.into_iter().collect()
}

async fn replace_status<const GRPC: bool>(client: &Client, status: &DesiredRouteStatus) -> kube::Result<()> {
    let key = &status.route.key;
    let api = Api::<RouteObject<GRPC>>::namespaced(client.clone(), &key.namespace);
    let mut object = api.get(&key.name).await?;
    if object.metadata.generation.unwrap_or_default() != status.generation {
        // The route's spec changed after this status was computed. The watch will trigger another update.
        return Ok(());
    }
    let parents = object.status.get("parents").and_then(Value::as_array).cloned().unwrap_or_default();
    let other_controller_entries =
        parents.into_iter().filter(|parent| parent["controllerName"] != CONTROLLER_NAME);
    let ours = status.parents.iter().map(|parent| json!(parent));
    let parents: Vec<Value> = other_controller_entries.chain(ours).take(MAX_PARENTS).collect();
    object.status = json!({"parents": parents});
    let kind = RouteObject::<GRPC>::kind(&());
    let body = json!({
        "apiVersion": RouteObject::<GRPC>::api_version(&()), "kind": kind,
        "metadata": object.metadata, "spec": object.spec, "status": object.status,
    });
    api.replace_subresource("status", &key.name, &PostParams::default(), &body).await.map(drop)
}
