//! API server -> watches -> index. Client required.
//!
//! Runs in every replica: the webhook reads policies, nodes and quotas from here, and a replica that begins to lead has it all.

use std::sync::Arc;

use crds::{
    names::labels,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::api::{
    core::v1::{ConfigMap, LimitRange, Namespace, Node, Pod, ResourceQuota, Service},
    discovery::v1::EndpointSlice,
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    Client, ResourceExt,
    core::{DeserializeGuard, PartialObjectMeta},
    runtime::watcher::{self, Event},
};

use super::{
    cache::Key,
    facts::{CpuQuotaFact, LimitRangeFact, NamespaceFact, NodeFact, OwnedFact, ServiceFact},
    follow::{follow, follow_until},
    follow_gateway::{follow_grants, follow_kind, follow_routes},
    guarded::Guarded,
    owned::Kind,
    policy_facts::{ClusterPolicyFact, PolicyFact},
    slices::{HEADLESS_LABEL, SlicePorts},
    watched::Index,
};

/// Selects the pods that have not finished: the phase is not in a pod's metadata, but the API server knows it.
pub(crate) const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// Nodes are large objects of which one line is read.
const NODES_PER_PAGE: u32 = 100;

/// The watches, each to be run for as long as the process lives.
pub fn watches(client: &Client, index: &Arc<Index>) -> Vec<BoxFuture<'static, ()>> {
    let all = watcher::Config::default;
    // A pod that finishes leaves the watch.
    let unfinished = all().fields(UNFINISHED);
    let mut watches = vec![
        follow(client, all(), index, |index, event: Event<Guarded<SidecarPolicy>>| {
            let changes = index.policies.take(event, PolicyFact::parse);
            index.policies_changed(&changes);
        }),
        follow(client, all(), index, |index, event: Event<Guarded<ClusterSidecarPolicy>>| {
            let parse = |policy: Guarded<ClusterSidecarPolicy>| {
                let before = index.cluster_policies.get(&Key::new("", policy.name_any()));
                Some(ClusterPolicyFact::parse(policy)?.after(before.as_deref()))
            };
            let changes = index.cluster_policies.take(event, parse);
            index.cluster_policies_changed(&changes);
        }),
        follow(client, all(), index, |index, event: Event<Service>| {
            let changes = index.services.take(event, ServiceFact::parse);
            index.services_changed(&changes);
        }),
        follow(client, all(), index, |index, event: Event<PartialObjectMeta<Namespace>>| {
            let changes = index.namespaces.take(event, NamespaceFact::parse);
            index.namespaces_changed(&changes);
        }),
        follow_pods(client, unfinished, index),
        follow(client, all().page_size(NODES_PER_PAGE), index, |index, event: Event<Node>| {
            if !index.nodes.take(event, NodeFact::parse).is_empty() {
                index.nodes_changed();
            }
        }),
        follow(client, all(), index, |index, event: Event<ResourceQuota>| {
            if !index.cpu_quotas.take(event, CpuQuotaFact::parse).is_empty() {
                index.limits_changed();
            }
        }),
        follow(client, all(), index, |index, event: Event<LimitRange>| {
            if !index.limit_ranges.take(event, LimitRangeFact::parse).is_empty() {
                index.limits_changed();
            }
        }),
    ];
    watches.push(follow(client, ours(), index, |index, event: Event<ConfigMap>| {
        let changes = index.owned(Kind::ConfigMap).take(event, OwnedFact::config_map);
        index.owned_changed(&changes);
    }));
    watches.push(follow(client, ours(), index, |index, event: Event<Service>| {
        let changes = index.owned(Kind::Service).take(event, OwnedFact::service);
        index.owned_changed(&changes);
    }));
    watches.push(follow(client, ours(), index, |index, event: Event<Role>| {
        let changes = index.owned(Kind::Role).take(event, OwnedFact::role);
        index.owned_changed(&changes);
    }));
    watches.push(follow(client, ours(), index, |index, event: Event<RoleBinding>| {
        let changes = index.owned(Kind::RoleBinding).take(event, OwnedFact::role_binding);
        index.owned_changed(&changes);
    }));
    let take_slice = |index: &Index, event: Event<DeserializeGuard<EndpointSlice>>| {
        let changes = index.slices.take(event, |slice| SlicePorts::parse(slice.0.ok()?));
        index.slices_changed(&changes);
    };
    watches.push(follow_kind(client, all().labels(HEADLESS_LABEL), index, take_slice, |index| {
        index.slices.is_synced()
    }));
    watches.push(follow_routes::<false>(client, index));
    watches.push(follow_routes::<true>(client, index));
    watches.push(follow_grants(client, index));
    watches.push(Arc::clone(&index.source).follow(client.clone()).boxed());
    watches
}

/// The objects that the controller has applied.
pub(crate) fn ours() -> watcher::Config {
    watcher::Config::default().labels(&format!("{}={}", labels::MANAGED_BY, labels::MANAGER))
}

/// The pods, as their namespaces have them: what these say is known first.
fn follow_pods(client: &Client, config: watcher::Config, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let take = |index: &Index, event: Event<PartialObjectMeta<Pod>>| {
        let changes = index.pods.take(event, |pod| index.pod_fact(pod));
        index.pods_changed(&changes);
    };
    let following = follow_until(client, config, index, take, |index| index.relist_pods.notified().boxed());
    let index = Arc::clone(index);
    async move {
        index.namespaces.synced().await;
        following.await;
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::pending, time::Duration};

    use hyper::{Request, Response, StatusCode};
    use kube::client::Body;
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn admissions_wait_for_the_policies_of_the_cluster_unless_there_is_no_such_kind() {
        for (code, is_synced) in [(404, true), (403, true), (500, false)] {
            let server = tower::service_fn(move |request: Request<Body>| async move {
                let query = request.uri().query().unwrap_or_default();
                let code = match request.uri().path().ends_with("/clustersidecarpolicies") {
                    true => code,
                    // It knows no lists that come as a watch.
                    false if query.contains("sendInitialEvents") => 400,
                    false if query.contains("watch=true") => return pending().await,
                    false => 200,
                };
                let body = json!({
                    "kind": "Status", "status": "Failure", "code": code, "message": "", "reason": "", "metadata": {"resourceVersion": "1"}, "items": [],
                });
                let mut response = Response::new(Body::from(body.to_string().into_bytes()));
                *response.status_mut() = StatusCode::from_u16(code).unwrap();
                Ok::<_, Infallible>(response)
            });
            let (client, index) = (Client::new(server, "default"), Arc::new(Index::default()));
            let following = tokio::spawn(futures::future::join_all(watches(&client, &index)));
            let admits = timeout(Duration::from_secs(60), index.admits()).await;
            assert_eq!(admits.is_ok(), is_synced, "{code}");
            following.abort();
        }
    }
}
