//! API server -> watch of one kind of Gateway API -> index. Client required.
//!
//! Gateway API comes with other software, or never: its kinds are looked for every minute, and all else works without them.

use std::{fmt::Debug, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use kube::{
    Client, Resource,
    core::DeserializeGuard,
    runtime::watcher::{self, Event},
};
use serde::de::DeserializeOwned;
use tracing::{debug, warn};

use super::{
    follow::{Withheld, follow_while_there},
    routes::{GrantFact, GrantObject, RouteFact, RouteKind, RouteObject},
    watched::Index,
};

/// Between two looks for a kind that the API server does not have.
const AGAIN: Duration = Duration::from_secs(60);

/// Follows HTTPRoutes, or GRPCRoutes where `GRPC` is true, for as long as the process lives.
pub(super) fn follow_routes<const GRPC: bool>(client: &Client, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let kind = if GRPC { RouteKind::Grpc } else { RouteKind::Http };
    let take = move |index: &Index, event: Event<DeserializeGuard<RouteObject<GRPC>>>| {
        let changes = index.routes(kind).take(event, RouteFact::parse);
        index.routes_changed(&changes);
    };
    follow_kind(client, watcher::Config::default(), index, take, move |index| index.routes(kind).is_synced())
}

/// Follows ReferenceGrants in the same way.
pub(super) fn follow_grants(client: &Client, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let take = |index: &Index, event: Event<DeserializeGuard<GrantObject>>| {
        let changes = index.grants.take(event, GrantFact::parse);
        index.grants_changed(&changes);
    };
    follow_kind(client, watcher::Config::default(), index, take, |index| index.grants.is_synced())
}

/// Follows a kind that the API server may lack or withhold, in which case it counts as empty.
pub(super) fn follow_kind<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    take: impl Fn(&Index, Event<DeserializeGuard<K>>) + Copy + Send + Sync + 'static,
    is_synced: impl Fn(&Index) -> bool + Send + 'static,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (client, index) = (client.clone(), Arc::clone(index));
    async move {
        let mut was_unknown = false;
        loop {
            let withheld = follow_while_there(&client, config.clone(), &index, take).await;
            let resource = K::plural(&());
            match withheld {
                Withheld::Unknown => debug!(%resource, "the API server has no such kind"),
                Withheld::Forbidden => {
                    warn!(%resource, "not allowed to read them: install the operator's ClusterRole of this release");
                }
            }
            // What was there before stays in force where only the right is gone, and while an API server that starts does not know it yet.
            let is_unknown = withheld == Withheld::Unknown;
            if is_unknown && was_unknown || !is_synced(&index) {
                take(&index, Event::Init);
                take(&index, Event::InitDone);
            }
            was_unknown = is_unknown;
            tokio::time::sleep(AGAIN).await;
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
    async fn without_gateway_api_all_else_works_and_it_is_found_within_a_minute() {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        let server = tower::service_fn(move |request: Request<Body>| {
            let (query, number) =
                (request.uri().query().unwrap_or_default().to_owned(), count.fetch_add(1, Ordering::Relaxed));
            async move {
                let respond = |status: StatusCode, body: serde_json::Value| {
                    let mut response = Response::new(Body::from(body.to_string().into_bytes()));
                    *response.status_mut() = status;
                    Ok::<_, Infallible>(response)
                };
                let refused = |code: u16| json!({"kind": "Status", "status": "Failure", "code": code, "reason": "", "message": ""});
                match number {
                    0 => respond(StatusCode::NOT_FOUND, json!("404 page not found")),
                    // It knows no lists that come as a watch.
                    _ if query.contains("sendInitialEvents") => {
                        respond(StatusCode::BAD_REQUEST, refused(400))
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
        let (client, index) = (Client::new(server, "default"), Arc::new(Index::default()));
        let following = tokio::spawn(follow_routes::<false>(&client, &index));
        let cache = index.routes(RouteKind::Http);
        let start = Instant::now();
        timeout(Duration::from_secs(1), cache.synced()).await.unwrap();
        assert!(cache.all().is_empty());
        while cache.all().is_empty() {
            assert!(start.elapsed() < AGAIN * 2, "asked {} times", asked.load(Ordering::Relaxed));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(start.elapsed() >= AGAIN);
        following.abort();
    }
}
