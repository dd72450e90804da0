//! API server requests that the evictor makes.

use std::time::Duration;

use k8s_openapi::{
    api::{
        admissionregistration::v1::MutatingWebhookConfiguration, apps::v1::Deployment, core::v1::Pod,
        policy::v1::Eviction,
    },
    apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta, Preconditions},
};
use kube::{Api, Client, api::PostParams};
use operator_diagnosis::sidecars::PodState;
use operator_injection::index::ObjectKey;
use serde_json::Value;
use tokio::time::timeout;

/// Timeout for one eviction request.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The API server's response to an eviction request.
pub(super) enum EvictionResult {
    Evicted,
    PodNotFound,
    Rejected(String),
}

pub(super) async fn is_pod_ready(client: &Client, namespace: &str, pod: &str) -> kube::Result<bool> {
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    Ok(pods.get_opt(pod).await?.is_some_and(|pod| PodState::new(&pod).is_ready))
}

/// Returns `true` if the MutatingWebhookConfiguration does not exist. Returns `false` if reading it is
/// forbidden; a missing webhook is then detected when the first replacement pod has no sidecar.
pub(super) async fn is_webhook_missing(client: &Client, configuration: &str) -> kube::Result<bool> {
    let configurations = Api::<MutatingWebhookConfiguration>::all(client.clone());
    match configurations.get_metadata_opt(configuration).await {
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(false),
        result => Ok(result?.is_none()),
    }
}

/// Returns `true` while the operator's own Deployment is rolling out.
pub(super) async fn is_operator_upgrading(client: &Client, deployment_key: &ObjectKey) -> kube::Result<bool> {
    let deployments = Api::<Deployment>::namespaced(client.clone(), &deployment_key.namespace);
    let existing = deployments.get_opt(&deployment_key.name).await?;
    Ok(existing.is_some_and(|deployment| {
        let status = deployment.status.unwrap_or_default();
        status.updated_replicas != status.replicas
            || status.observed_generation < deployment.metadata.generation
    }))
}

/// Evicts the pod with this UID, never a newer pod with the same name.
pub(super) async fn evict_pod(pods: &Api<Pod>, name: &str, uid: &str) -> kube::Result<EvictionResult> {
    let preconditions = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
    // Build the Eviction manually. kube's helper serializes the delete options under a field name that the
    // API server does not recognize.
    let eviction = Eviction {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        delete_options: Some(DeleteOptions {
            preconditions: Some(preconditions),
            ..DeleteOptions::default()
        }),
    };
    let params = PostParams::default();
    let request = pods.create_subresource::<_, Value>("eviction", name, &params, &eviction);
    match timeout(EVICTION_TIMEOUT, request).await {
        Ok(Ok(_)) => Ok(EvictionResult::Evicted),
        Ok(Err(kube::Error::Api(status))) if status.is_not_found() || status.is_conflict() => {
            Ok(EvictionResult::PodNotFound)
        }
        // These errors affect only this pod: its PodDisruptionBudget is exhausted, it matches two budgets, or
        // a webhook denied the request.
        Ok(Err(kube::Error::Api(status))) => {
            let message = if status.message.is_empty() { &status.reason } else { &status.message };
            Ok(EvictionResult::Rejected(format!("{}.", message.trim_end_matches('.'))))
        }
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(EvictionResult::Rejected(format!(
            "the API server did not respond within {EVICTION_TIMEOUT:?}."
        ))),
    }
}
