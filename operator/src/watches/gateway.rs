//! Watches Gateway API resources.
//!
//! The Gateway API CRDs are optional and installed separately. Missing kinds are probed once a minute, and
//! everything else works without them.

use std::{future::pending, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use kube::{
    Client, Resource,
    core::DeserializeGuard,
    runtime::watcher::{self, Event},
};
use operator_injection::index::{GrantObject, Index, ReferenceGrantInfo, RouteInfo, RouteKind, RouteObject};
use serde::de::DeserializeOwned;
use tracing::{debug, warn};

use super::watch_loop::{KindUnavailable, run_watch_loop};

/// Interval between attempts to watch an unavailable kind.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);

/// Watches HTTPRoutes, or GRPCRoutes if `GRPC` is true. Never completes.
pub(super) fn watch_routes<const GRPC: bool>(client: &Client, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let kind = if GRPC { RouteKind::Grpc } else { RouteKind::Http };
    let on_event = move |index: &Index, event: Event<DeserializeGuard<RouteObject<GRPC>>>| {
        let changes = index.routes(kind).apply_event(event, RouteInfo::parse);
        index.on_routes_changed(&changes);
    };
    watch_optional_kind(client, watcher::Config::default(), index, on_event, move |index| {
        index.routes(kind).is_synced()
    })
}

/// Watches ReferenceGrants. Never completes.
pub(super) fn watch_grants(client: &Client, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let on_event = |index: &Index, event: Event<DeserializeGuard<GrantObject>>| {
        let changes = index.reference_grants.apply_event(event, ReferenceGrantInfo::parse);
        index.on_grants_changed(&changes);
    };
    watch_optional_kind(client, watcher::Config::default(), index, on_event, |index| {
        index.reference_grants.is_synced()
    })
}

/// Watches a kind that may be missing or forbidden, in which case it is treated as empty.
pub(super) fn watch_optional_kind<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    on_event: impl Fn(&Index, Event<DeserializeGuard<K>>) + Copy + Send + Sync + 'static,
    is_synced: impl Fn(&Index) -> bool + Send + 'static,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Send + 'static,
{
    let client = client.clone();
    let index = Arc::clone(index);
    async move {
        let mut was_not_found = false;
        loop {
            let reason = run_watch_loop(&client, config.clone(), &index, on_event, |_| pending().boxed(), true).await;
            let resource = K::plural(&());
            match reason {
                KindUnavailable::NotFound => debug!(%resource, "the API server does not serve this resource"),
                KindUnavailable::Forbidden => {
                    warn!(%resource, "not allowed to watch this resource: install the operator's ClusterRole from this release");
                }
            }
            // Clear the cache only after two consecutive 404s, because a single one may come from an API
            // server that is still starting. A 403 leaves cached objects in place.
            let is_not_found = reason == KindUnavailable::NotFound;
            if is_not_found && was_not_found || !is_synced(&index) {
                on_event(&index, Event::Init);
                on_event(&index, Event::InitDone);
            }
            was_not_found = is_not_found;
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use hyper::{Request, Response, StatusCode};
    use kube::client::Body;
    use serde_json::json;
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn discovers_gateway_api_installed_later() {
        let requests = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests);
        let server = tower::service_fn(move |request: Request<Body>| {
            let query = request.uri().query().unwrap_or_default().to_owned();
            let number = count.fetch_add(1, Ordering::Relaxed);
            async move {
                let respond = |status: StatusCode, body: serde_json::Value| {
                    let mut response = Response::new(Body::from(body.to_string().into_bytes()));
                    *response.status_mut() = status;
                    Ok::<_, Infallible>(response)
                };
                let failure = |code: u16| json!({"kind": "Status", "status": "Failure", "code": code, "reason": "", "message": ""});
                match number {
                    0 => respond(StatusCode::NOT_FOUND, json!("404 page not found")),
                    // This server does not support streaming lists.
                    _ if query.contains("sendInitialEvents") => {
                        respond(StatusCode::BAD_REQUEST, failure(400))
                    }
                    _ if query.contains("watch") => std::future::pending().await,
                    _ => {
                        let parents = json!([{"group": "", "kind": "Service", "name": "web"}]);
                        let route = json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": {"parentRefs": parents}});
                        let list = json!({"kind": "HTTPRouteList", "apiVersion": "gateway.networking.k8s.io/v1", "metadata": {"resourceVersion": "1"}, "items": [route]});
                        respond(StatusCode::OK, list)
                    }
                }
            }
        });
        let client = Client::new(server, "default");
        let index = Arc::new(Index::default());
        let watch_task = tokio::spawn(watch_routes::<false>(&client, &index));
        let cache = index.routes(RouteKind::Http);
        let start = Instant::now();
        timeout(Duration::from_secs(1), cache.wait_until_synced()).await.unwrap();
        assert!(cache.entries().is_empty());
        while cache.entries().is_empty() {
            assert!(
                start.elapsed() < DISCOVERY_INTERVAL * 2,
                "not discovered after {} requests",
                requests.load(Ordering::Relaxed)
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(start.elapsed() >= DISCOVERY_INTERVAL);
        watch_task.abort();
    }
}
