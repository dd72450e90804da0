//! Sets up the watches that populate the index.
//!
//! They run on every replica, because the webhook reads policies, nodes and quotas from the index, and a new
//! leader needs a warm cache.

mod api_probe;
mod events;
mod gateway;
mod watch_loop;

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
use operator_injection::index::{
    ClusterPolicyInfo, ComputeQuotaInfo, HEADLESS_LABEL, Index, LimitRangeInfo, MaybeParsed, NamespaceInfo,
    NodeInfo, ObjectKey, OwnedKind, OwnedObjectInfo, PolicyInfo, ServiceInfo, SlicePorts,
    UNFINISHED_PODS_SELECTOR,
};

pub(crate) use self::watch_loop::run_watch;
use self::{
    api_probe::run_probe_loop,
    gateway::{watch_grants, watch_optional_kind, watch_routes},
    watch_loop::run_watch_loop,
};

/// Page size for listing pods and EndpointSlices, which are large.
const OBJECTS_PER_PAGE: u32 = 100;

/// Page size for listing nodes. It is small because Node objects are large.
const NODES_PER_PAGE: u32 = 100;

/// Returns the watches that populate the index. Each must be polled for the lifetime of the process.
pub fn index_watches(client: &Client, index: &Arc<Index>) -> Vec<BoxFuture<'static, ()>> {
    let all = watcher::Config::default;
    // A pod that finishes appears as a deletion in this watch.
    let unfinished = all().fields(UNFINISHED_PODS_SELECTOR);
    let mut watches = vec![
        run_watch(client, all(), index, |index, event: Event<MaybeParsed<SidecarPolicy>>| {
            let changes = index.policies.apply_event(event, PolicyInfo::parse);
            index.on_policies_changed(&changes);
        }),
        run_watch(client, all(), index, |index, event: Event<MaybeParsed<ClusterSidecarPolicy>>| {
            let parse = |policy: MaybeParsed<ClusterSidecarPolicy>| {
                let before = index.cluster_policies.get(&ObjectKey::new("", policy.name_any()));
                Some(ClusterPolicyInfo::parse(policy)?.keep_previous_defaults_if_invalid(before.as_deref()))
            };
            let changes = index.cluster_policies.apply_event(event, parse);
            index.on_cluster_policies_changed(&changes);
        }),
        run_watch(client, all(), index, |index, event: Event<Service>| {
            let changes = index.services.apply_event(event, ServiceInfo::parse);
            if !changes.is_empty() {
                index.update_estimated_service_range();
            }
            index.on_services_changed(&changes);
        }),
        run_watch(client, all(), index, |index, event: Event<PartialObjectMeta<Namespace>>| {
            let changes = index.namespaces.apply_event(event, NamespaceInfo::parse);
            index.on_namespaces_changed(&changes);
        }),
        watch_pods(client, unfinished, index),
        run_watch(client, all().page_size(NODES_PER_PAGE), index, |index, event: Event<Node>| {
            index.apply_node_addresses(event.clone());
            index.record_node_networks(event.clone());
            if !index.nodes.apply_event(event, NodeInfo::parse).is_empty() {
                index.on_nodes_changed();
            }
        }),
        run_watch(client, all(), index, |index, event: Event<ResourceQuota>| {
            if !index.compute_quotas.apply_event(event, ComputeQuotaInfo::parse).is_empty() {
                index.on_limits_changed();
            }
        }),
        run_watch(client, all(), index, |index, event: Event<LimitRange>| {
            if !index.limit_ranges.apply_event(event, LimitRangeInfo::parse).is_empty() {
                index.on_limits_changed();
            }
        }),
    ];
    watches.push(run_watch(client, managed_objects_config(), index, |index, event: Event<ConfigMap>| {
        let changes =
            index.owned_objects(OwnedKind::ConfigMap).apply_event(event, OwnedObjectInfo::from_config_map);
        index.on_owned_objects_changed(&changes);
    }));
    watches.push(run_watch(client, managed_objects_config(), index, |index, event: Event<Service>| {
        let changes =
            index.owned_objects(OwnedKind::Service).apply_event(event, OwnedObjectInfo::from_service);
        index.on_owned_objects_changed(&changes);
    }));
    watches.push(run_watch(client, managed_objects_config(), index, |index, event: Event<Role>| {
        let changes = index.owned_objects(OwnedKind::Role).apply_event(event, OwnedObjectInfo::from_role);
        index.on_owned_objects_changed(&changes);
    }));
    watches.push(run_watch(client, managed_objects_config(), index, |index, event: Event<RoleBinding>| {
        let changes = index
            .owned_objects(OwnedKind::RoleBinding)
            .apply_event(event, OwnedObjectInfo::from_role_binding);
        index.on_owned_objects_changed(&changes);
    }));
    let on_slice_event = |index: &Index, event: Event<DeserializeGuard<EndpointSlice>>| {
        let changes = index.endpoint_slices.apply_event(event, |slice| SlicePorts::parse(slice.0.ok()?));
        index.on_slices_changed(&changes);
    };
    watches.push(watch_optional_kind(client, all().labels(HEADLESS_LABEL), index, on_slice_event, |index| {
        index.endpoint_slices.is_synced()
    }));
    watches.push(watch_routes::<false>(client, index));
    watches.push(watch_routes::<true>(client, index));
    watches.push(watch_optional_kind(
        client,
        all(),
        index,
        Index::record_service_ranges,
        Index::has_listed_service_ranges,
    ));
    watches.push(watch_grants(client, index));
    watches.push(watch_addresses(client, index));
    watches.push(run_probe_loop(Arc::clone(&index.api_health), client.clone()).boxed());
    watches
}

/// Returns a watcher config that selects the objects applied by the controller.
pub(crate) fn managed_objects_config() -> watcher::Config {
    watcher::Config::default().labels(&format!("{}={}", labels::MANAGED_BY, labels::MANAGED_BY_VALUE))
}

/// Watches pods. Starts once namespaces are synced, because a pod can inherit its opt-in from its namespace.
fn watch_pods(client: &Client, config: watcher::Config, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let on_event = |index: &Index, event: Event<PartialObjectMeta<Pod>>| {
        let changes = index.pods.apply_event(event, |pod| index.parse_pod(pod));
        index.on_pods_changed(&changes);
    };
    let relist: fn(&Index) -> BoxFuture<'_, ()> = |index| index.pod_relist_requested.notified().boxed();
    let watch_task = run_watch_loop(client, config, index, on_event, relist, false);
    let index = Arc::clone(index);
    async move {
        index.namespaces.wait_until_synced().await;
        watch_task.await;
    }
    .boxed()
}

/// Waits until the cluster has a mesh, and then watches injected pods and EndpointSlices. Never completes.
fn watch_addresses(client: &Client, index: &Arc<Index>) -> BoxFuture<'static, ()> {
    let all = watcher::Config::default().page_size(OBJECTS_PER_PAGE);
    let injected = all.clone().labels(labels::MAIN_POLICY_NAME).fields(UNFINISHED_PODS_SELECTOR);
    let pods = run_watch(client, injected, index, Index::apply_pod_addresses);
    let slices = run_watch(client, all, index, Index::apply_slice_addresses);
    let index = Arc::clone(index);
    async move {
        index.addresses.wait_until_active().await;
        // Until the pods are listed, every endpoint would look unmeshed.
        let pods_listed = index.addresses.wait_until(|book| book.has_listed_pods);
        futures::join!(pods, async {
            pods_listed.await;
            slices.await;
        });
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
    async fn admission_waits_for_cluster_policies_if_available() {
        for (code, is_synced) in [(404, true), (403, true), (500, false)] {
            let server = tower::service_fn(move |request: Request<Body>| async move {
                let query = request.uri().query().unwrap_or_default();
                let code = match request.uri().path().ends_with("/clustersidecarpolicies") {
                    true => code,
                    // This server does not support streaming lists.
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
            let client = Client::new(server, "default");
            let index = Arc::new(Index::default());
            let watch_task = tokio::spawn(futures::future::join_all(index_watches(&client, &index)));
            let ready = timeout(Duration::from_secs(60), index.wait_until_admission_ready()).await;
            assert_eq!(ready.is_ok(), is_synced, "{code}");
            watch_task.abort();
        }
    }
}
