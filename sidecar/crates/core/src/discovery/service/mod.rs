//! Discovers a Service's backends from its EndpointSlices (see [`slices`]). Falls back to core/v1 Endpoints
//! on clusters without the EndpointSlice API.

pub mod endpoints;
mod fallback;
mod lookup;
pub mod slices;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crds::config::ServiceBackend;
use futures::future::OptionFuture;
use k8s_openapi::api::{
    core::v1::{Endpoints, ObjectReference},
    discovery::v1::EndpointSlice,
};
use kube::{Api, runtime::watcher};

use self::fallback::FallbackCause;
pub(super) use self::{
    fallback::{ApiOutage, ServiceFallback},
    lookup::ServiceLookup,
};
use super::{BackendSetPublisher, Locality};
use crate::{
    balance::{Endpoint, UnavailableSource},
    kubernetes::{Cluster, WatchErrorKind, WatchUpdate, watch_objects as follow_objects},
};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The endpoints that one EndpointSlice or Endpoints object contributes to a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceEndpoints {
    /// The usable endpoints of the configured port.
    pub endpoints: Vec<Endpoint>,
    /// Number of endpoints that are neither ready nor serving.
    pub not_ready_count: usize,
    /// Number of endpoints excluded because they are on other nodes and the Service is node-local.
    pub other_node_count: usize,
    /// The names of all ports, for the error message if the configured port is missing.
    port_names: Vec<String>,
}

/// The source of one Service port's backends.
#[derive(Clone, Copy)]
pub(super) struct ServiceWatch<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) service: &'a ServiceBackend,
    /// The location of this process.
    pub(super) locality: &'a Locality,
    pub(super) publisher: &'a BackendSetPublisher,
    pub(super) fallback: &'a ServiceFallback<'a>,
}

/// Publishes a Service's backends until the future is dropped.
pub(super) async fn watch_service(watch: ServiceWatch<'_>) {
    watch_slices(watch).await;
    tracing::warn!(
        service = display_name(watch.service),
        "this cluster has no EndpointSlice API; falling back to Endpoints, which list at most 1000 addresses"
    );
    watch_endpoints(watch).await;
}

/// Returns only if the cluster has no EndpointSlice API.
async fn watch_slices(ServiceWatch { cluster, service, locality, publisher, fallback }: ServiceWatch<'_>) {
    let watch_config = watcher::Config::default().labels(&format!("{SERVICE_NAME_LABEL}={}", service.name));
    let api = |client| Api::<EndpointSlice>::namespaced(client, &service.namespace);
    let description = format!("EndpointSlices of {}", display_name(service));
    let mut events = follow_objects(cluster, description, api, watch_config, |slice| {
        slices::extract_endpoints(&slice, service, locality)
    })
    .via_relay();
    // The endpoints are stale at startup and after an error, until the next successful list from the API.
    let mut is_stale = true;
    let mut running_fallback = None;
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = publisher.source.wait_until_backends_unreachable(), if events.is_relay_unreachable() => {
                events.fall_back_to_api_server();
                continue;
            }
            () = fallback.wait_until_no_reachable_endpoint(), if is_stale && running_fallback.is_none() => {
                events.relist();
                running_fallback = Some(Box::pin(fallback.run(FallbackCause::Outage)));
                continue;
            }
            Some(()) = OptionFuture::from(running_fallback.as_mut()) => continue,
        };
        is_stale = matches!(event, WatchUpdate::WatchError(_));
        match event {
            WatchUpdate::Objects(parts) => {
                running_fallback = None;
                fallback.record_recovery();
                publish_merged(service, parts.values(), publisher);
            }
            WatchUpdate::WatchError(error)
                if service.endpoints_optional && error.kind == WatchErrorKind::Forbidden =>
            {
                running_fallback = Some(Box::pin(fallback.run(FallbackCause::NotGranted)));
            }
            WatchUpdate::WatchError(error) => {
                fallback.record_error(&error.message);
                // A 404 suggests that the cluster has no EndpointSlice API, because a missing Service only
                // yields an empty list.
                if error.kind == WatchErrorKind::NotServed
                    && cluster.is_api_missing("discovery.k8s.io/v1").await
                {
                    return;
                }
                let message = format!("failed to read EndpointSlices: {}", error.message);
                publisher.publish_error(unavailable_service(service, message));
            }
        }
    }
}

async fn watch_endpoints(ServiceWatch { cluster, service, publisher, fallback, .. }: ServiceWatch<'_>) {
    let watch_config = watcher::Config::default().fields(&format!("metadata.name={}", service.name));
    let api = |client| Api::<Endpoints>::namespaced(client, &service.namespace);
    let description = format!("Endpoints of {}", display_name(service));
    let mut events = follow_objects(cluster, description, api, watch_config, |object| {
        endpoints::extract_endpoints(&object, service)
    });
    loop {
        match events.next().await {
            WatchUpdate::Objects(parts) => {
                fallback.record_recovery();
                publish_merged(service, parts.values(), publisher);
            }
            WatchUpdate::WatchError(error) => {
                let message = format!("failed to read Endpoints: {}", error.message);
                publisher.publish_error(unavailable_service(service, message));
            }
        }
    }
}

fn publish_merged<'a>(
    service: &ServiceBackend,
    parts: impl Iterator<Item = &'a ServiceEndpoints>,
    publisher: &BackendSetPublisher,
) {
    let mut merged = ServiceEndpoints::default();
    let mut objects = 0;
    for part in parts {
        objects += 1;
        merged.endpoints.extend_from_slice(&part.endpoints);
        merged.not_ready_count += part.not_ready_count;
        merged.other_node_count += part.other_node_count;
        merged.port_names.extend_from_slice(&part.port_names);
    }
    publisher.publish(std::mem::take(&mut merged.endpoints), || {
        let (message, fix) = explain_no_backends(service, objects, merged);
        UnavailableSource { fix: Some(fix), ..unavailable_service(service, message) }
    });
}

/// Returns why a Service has no backends, and the remedy.
fn explain_no_backends(
    service: &ServiceBackend,
    object_count: usize,
    merged: ServiceEndpoints,
) -> (String, &'static str) {
    let ServiceEndpoints { not_ready_count, other_node_count, mut port_names, .. } = merged;
    if object_count == 0 {
        let fix = "create the Service, give it a selector, or correct its name";
        return ("no EndpointSlices found".to_owned(), fix);
    }
    if other_node_count > 0 {
        let message = format!(
            "all {other_node_count} serving pods are on other nodes and internalTrafficPolicy is Local"
        );
        return (message, "run a pod on each node, or set the policy to Cluster");
    }
    if not_ready_count > 0 {
        let message = format!("none of its {not_ready_count} pods is ready");
        return (message, "check their readiness probes and logs");
    }
    port_names.sort();
    port_names.dedup();
    if !port_names.is_empty() && !port_names.contains(&service.port_name) {
        return (format!("no port named {:?}, only {port_names:?}", service.port_name), "correct the port");
    }
    ("no pods found".to_owned(), "check the Service's selector and whether the Deployment is scaled to zero")
}

/// Returns the name in an endpoint's `targetRef`, if it refers to a pod.
fn pod_name(target: Option<&ObjectReference>) -> Option<Arc<str>> {
    target.filter(|target| target.kind.as_deref() == Some("Pod"))?.name.as_deref().map(Arc::from)
}

/// Returns the UID in an endpoint's `targetRef`, if it refers to a pod.
fn pod_uid(target: Option<&ObjectReference>) -> Option<Arc<str>> {
    target.filter(|target| target.kind.as_deref() == Some("Pod"))?.uid.as_deref().map(Arc::from)
}

fn unavailable_service(service: &ServiceBackend, message: String) -> UnavailableSource {
    UnavailableSource { name: display_name(service), message, fix: None }
}

fn display_name(service: &ServiceBackend) -> String {
    format!("Service {}/{}", service.namespace, service.name)
}
